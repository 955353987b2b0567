//! Uploads bring the files of a project's directory into a volume that a service also writes to.
//!
//! Three states are compared: the *baseline* (the [`Manifest`] of the last upload), the project
//! now, and the volume now. Only what changed in the project is uploaded, and only if the service
//! has changed none of it. This crate has the manifest and those rules. It builds on all platforms.

mod digest;
mod manifest;
mod merge;
mod scan;

pub use digest::{buffered, copy_with_digest, digest_of};
pub use manifest::{Content, ENTRIES_MAX, Entry, Manifest, Owner, Upload, is_within};
pub use merge::{Comparison, Found, LiveFiles, compare, conflicts, keep_data};
pub use scan::{mode_and_owner, scan, scan_with_progress, write_files};
