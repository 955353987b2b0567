//! The names and digests of images, and the credentials that apply to a name. Nodes and clients
//! share this crate, so it builds on every platform.

pub mod digest;
pub mod keychain;
pub mod reference;

pub use digest::Digest;
pub use keychain::{Keychain, RegistryCredentials};
pub use reference::{DefaultRegistry, ImageReference};
