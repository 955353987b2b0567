//! Snapshots: the whole state in one checksummed file.
//!
//! A file is a sequence of blocks, each with a length and a checksum: the head, the client
//! sessions, the keys, the history, and an end block that counts the others. A file without an end
//! block is incomplete, and is not used.

mod files;
mod reader;
mod trailer;
mod writer;

#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub(crate) use files::{SnapshotFiles, SnapshotName, UnfinishedSnapshot};
pub use reader::{SnapshotSummary, inspect_snapshot};
pub(crate) use reader::{TrailerRule, inspect, open, read, read_backup};
pub(crate) use writer::write;

use crate::mvcc::{DumpHead, HistoryImage, KeyImage, SessionImage};

const MAGIC: &[u8; 8] = b"PNTNSNP1";

/// What an error says about a snapshot that a later version wrote.
const NEWER_FORMAT: &str =
    "a snapshot of a newer version of Pontoon, which this one cannot read: install that version";

/// The largest block that is written or read. Blocks usually have a few MiB; one is larger if the
/// versions of a single key are.
const MAX_BLOCK: usize = 1 << 30;

/// A block of a snapshot. Add new kinds at the end, and write them only when the protocol version
/// shows that all members support them.
#[derive(Serialize, Deserialize)]
enum Block {
    /// The raft metadata, and the small parts of the state, such as the revisions.
    Head {
        meta: Vec<u8>,
        head: DumpHead,
    },
    Keys(Vec<KeyImage>),
    History(Vec<HistoryImage>),
    /// The number of blocks before it.
    End {
        blocks: u64,
    },
    Session(SessionImage),
    /// The protocol version. Follows the head. Snapshots of the first version lack it.
    Protocol(u32),
}
