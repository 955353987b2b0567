//! Detects a disk that was restored from a VM snapshot. The README describes the protocol.

mod counter;
mod hold;
mod records;
mod tracker;

pub use self::hold::Hold;
pub use self::records::{PATH, Request, Response, RewindRecords, key_of_node};
pub use self::tracker::{Managers, Tracker, counter_file, state_at_start};
