//! Restores volumes aside, and starts [twins](pontoon_agent::aside) of their containers on them:
//! to prove that a backup works, and to rebuild a volume from a dump.

mod candidates;
mod databases;
mod project;
mod rebuild;
mod trial;
mod verdict;
mod verify;

pub(crate) use self::rebuild::Rebuild;
pub use self::verdict::{Proof, Verdict};
pub use self::verify::VerifyRequest;
