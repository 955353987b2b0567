//! Runs a verification container, which is a copy of a container, *aside*: on other data, without a
//! network, and unknown to the cluster. That tests a backup, or turns a dump into a volume.
//!
//! A verification container is no pod, so nothing reports, selects or restarts it. It is made from
//! a [`Recipe`], which cannot name a path, device or namespace of the host. The next daemon removes
//! its sandbox, like any other without a pod record, and then its directory.

pub(crate) mod capture;
pub(crate) mod container;
pub(crate) mod directory;
mod image;
mod observe;
pub(crate) mod recipe;
mod start;

pub use container::VerificationContainer;
pub use directory::AsideDirectory;
pub use recipe::{Listening, Recipe};
pub use start::VerificationOptions;
