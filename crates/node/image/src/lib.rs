//! The images of a node: a content-addressed store with layers unpacked for overlayfs, and the
//! sources of images: archives, root filesystems, registries, other nodes, and the built-in image.
//! It does not know containers.

mod archive;
pub mod builtin;
mod compression;
mod config;
mod error;
pub mod headroom;
mod image;
mod import;
mod manifest;
mod needs;
mod peer;
mod progress;
mod registry;
#[cfg(test)]
mod samples;
mod source;
mod store;
mod visibility;

pub use compression::decompress;
pub use config::{ImageConfig, ImageConfiguration, ImageHealthcheck};
pub use digest::{Digest, DigestError, HashingStream};
pub use error::ImageError;
pub use image::{BlobInfo, Image, ImageSummary, ImportChanges, Origin, Removed};
pub use keychain::{Keychain, KeychainError, RegistryCredentials};
pub use manifest::{ImagePlatform, MAX_LAYERS};
pub use needs::ImageNeeds;
pub use peer::BlobSource;
use pontoon_image_name::{digest, keychain, reference};
pub use progress::{Phase, Progress, ProgressEvent};
pub use reference::{DefaultRegistry, ImageReference, ReferenceError};
pub use registry::{
    ClusterAuthorities, ClusterTrust, LoginError, PushedImage, RegistryConfig, RegistryMirror,
    RemoteImage, check_login, web_client,
};
pub use source::ImageSource;
pub use store::{
    BlobPin, BuildCache, CacheDirectory, CacheKind, CacheRecord, ImageLayout, ImageStore,
    LayerStack, LayoutArchive, PinnedImage, PushedManifest, Scratch, UnnamedImage,
    images_in_layout,
};
pub use visibility::Visibility;
