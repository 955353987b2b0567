//! What the restore of a whole cluster needs for its volumes.

pub mod awaited;
pub mod choice;
