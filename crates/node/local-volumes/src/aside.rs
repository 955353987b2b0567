//! Restores volumes aside, and starts [copies](pontoon_agent::aside) of their containers on them:
//! to prove that a backup works, and to rebuild a volume from a dump or from a WAL archive.

mod candidates;
mod project;
mod rebuild;
mod replay;
mod trial;
mod verdict;
mod verify;

pub(crate) use self::rebuild::Rebuild;
