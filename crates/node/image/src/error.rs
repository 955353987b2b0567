//! Errors of the image store and of registries. Their texts are shown to users.

use std::io;
use std::path::PathBuf;

use crate::digest::{Digest, DigestError};
use crate::manifest::{MAX_LAYERS, platform};
use crate::reference::{HELLO, ImageReference, REGISTRY, ReferenceError};

/// A failed operation. The image store is left unchanged.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// A file operation in the store's directory failed, for example on a full disk.
    #[error("cannot {action} {path}: {source}")]
    Io {
        /// The operation.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The kernel's error.
        source: io::Error,
    },
    /// Another process has this store open.
    #[error("the image store {0} is in use by another process")]
    Locked(PathBuf),
    /// The store's index is from a newer version.
    #[error(
        "cannot read the image index {path}: {reason}; install the version of Pontoon that wrote it"
    )]
    UnsupportedIndex {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// An invalid image name.
    #[error(transparent)]
    Reference(#[from] ReferenceError),
    /// An invalid digest.
    #[error(transparent)]
    Digest(#[from] DigestError),
    /// The image is not in this store, or not in the other node's.
    #[error("image `{0}` not found")]
    NotFound(ImageReference),
    /// The blob is not in the store.
    #[error("blob {0} not found")]
    BlobNotFound(Digest),
    /// The content does not match its digest.
    #[error("{what} is damaged: its digest is {actual}, expected {expected}")]
    DigestMismatch {
        /// What was read.
        what: &'static str,
        /// The expected digest.
        expected: Digest,
        /// The actual digest.
        actual: Digest,
    },
    /// A size limit was exceeded.
    #[error("{what} is larger than the limit of {limit}")]
    TooLarge {
        /// What is too large.
        what: &'static str,
        /// The limit, in bytes or in entries as `what` says.
        limit: u64,
    },
    /// More layers than a container's root filesystem can have.
    #[error("the image has {0} layers, and {most} at most can be mounted", most = MAX_LAYERS)]
    TooManyLayers(usize),
    /// A manifest, index or configuration is malformed.
    #[error("malformed {what}: {reason}")]
    Malformed {
        /// Which document.
        what: &'static str,
        /// What is wrong with it.
        reason: String,
    },
    /// The stream is not an image archive, or is truncated.
    #[error("cannot read the archive: {0}")]
    Archive(io::Error),
    /// The files of a new layer cannot be read or stored.
    #[error("cannot make the layer: {0}")]
    Layer(io::Error),
    /// A layer cannot be unpacked.
    #[error("cannot unpack layer {layer}: entry `{entry}`: {reason}")]
    Unpack {
        /// The layer's digest.
        layer: Digest,
        /// The archive entry.
        entry: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The index has no manifest for this machine's platform.
    #[error("`{reference}` has no image for {}; it has: {available}", platform())]
    NoPlatform {
        /// The image.
        reference: ImageReference,
        /// The platforms in the index.
        available: String,
    },
    /// The registry has no such image, or hides it from these credentials.
    #[error(
        "{registry} has no image `{reference}`; check its name and tag, or load it with `pontoon image load`"
    )]
    NotInRegistry {
        /// The image.
        reference: ImageReference,
        /// The registry that was asked.
        registry: String,
    },
    /// The image was loaded into the cluster, and no node that has it responds.
    #[error(
        "image `{0}` was loaded by hand, and no node that answers has a copy; if a stack built it, run `pontoon deploy` again. Otherwise load it again, or let it come from its registry with `pontoon image pull {0}`"
    )]
    NoCopy(ImageReference),
    /// The built-in image cannot be saved: every node creates it from its own executable, so its
    /// layer blob does not exist.
    #[error("`{0}` is built into pontoon: every node has it, and there is nothing to save")]
    NoArchive(ImageReference),
    /// The name has the built-in images' registry, but there is no such image.
    #[error(
        "image `{0}` does not exist: {registry} is reserved for built-in images, and only {hello} is there; load others under another name",
        registry = REGISTRY, hello = HELLO
    )]
    NotBuiltIn(ImageReference),
    /// The registry requires credentials, or denies access with those given.
    #[error("the registry denies access to `{reference}`: {reason}")]
    Denied {
        /// The image.
        reference: ImageReference,
        /// The registry's message, and which credentials were tried.
        reason: String,
    },
    /// The registry returned an error, or could not be reached.
    #[error("cannot pull `{reference}`: {reason}")]
    Registry {
        /// The image.
        reference: ImageReference,
        /// The registry's or the network's error.
        reason: String,
        /// If the failure may pass by itself: the least wait before another attempt.
        /// A `Duration` would make every result of this crate larger.
        retry_seconds: Option<u16>,
    },
    /// The registry did not accept an image, or could not be reached.
    #[error("cannot push `{reference}`: {reason}")]
    Push {
        /// The image.
        reference: ImageReference,
        /// The registry's or the network's error.
        reason: String,
    },
    /// Another node failed to send an image that it should have.
    #[error("cannot fetch `{reference}` from another node: {source}")]
    Peer {
        /// The image.
        reference: ImageReference,
        /// What went wrong.
        source: io::Error,
    },
    /// The process is shutting down.
    #[error("interrupted by shutdown")]
    Interrupted,
}

impl ImageError {
    /// Whether a registry denied access or has no such image for these credentials.
    #[must_use]
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Denied { .. } | Self::NotInRegistry { .. })
    }

    /// Converts an I/O error of this operation on this file.
    pub(crate) fn io(
        action: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { action, path, source }
    }

    pub(crate) fn malformed(what: &'static str, reason: impl ToString) -> Self {
        Self::Malformed { what, reason: reason.to_string() }
    }
}

/// The result of this crate's functions.
pub(crate) type Result<T, E = ImageError> = std::result::Result<T, E>;
