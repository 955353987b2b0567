//! Reads container logs, which are rotated files in CRI's format or in Docker's, for
//! `kubectl logs`, `docker logs` and termination messages. Also keeps logs after their pods, and
//! searches them on all nodes; the README of this crate says how.

mod archive;
pub mod cluster;
mod entry;
mod origin;
mod query;
mod read;
mod search;

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::stream::BoxStream;
use jiff::Timestamp;

pub use archive::{ArchiveLimits, LogArchive};
pub use origin::{LogOrigin, means_pod};
pub use query::LogQuery;
use read::{LogSource, stream};
pub use search::{SEARCH_PATH, search};

/// The maximum part of a log that is used as a termination message.
const MESSAGE_LINES: u64 = 80;
const MESSAGE_BYTES: usize = 2048;

/// The options of `kubectl logs`. By default the whole log is read.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LogOptions {
    /// Follow the log until the container exits.
    pub follow: bool,
    /// The number of lines from the end.
    pub tail: Option<u64>,
    /// Only lines written at this time or later.
    pub since: Option<Timestamp>,
    /// The log of the container's previous run.
    pub previous: bool,
    /// Prefix each line with its timestamp.
    pub timestamps: bool,
    /// The maximum number of bytes.
    pub limit_bytes: Option<u64>,
    /// Send whole entries, `TIME STREAM TAG TEXT`, with the tag `F` at the end of a line and `P`
    /// before it.
    pub entries: bool,
}

/// Reads a log, which is followed as long as `is_running` returns true. Dropping the stream stops
/// reading.
pub fn read_log(
    path: PathBuf,
    options: LogOptions,
    is_running: impl Fn() -> bool + Send + Sync + 'static,
) -> BoxStream<'static, io::Result<Bytes>> {
    Box::pin(stream(LogSource { path, is_running: Box::new(is_running) }, options))
}

/// Reads the termination message from the end of the newest log file. Empty without a log.
pub fn tail_for_message(path: &Path) -> String {
    let Ok(file) = std::fs::File::open(path) else { return String::new() };
    let Ok(tail) = read::tail_offset(&file, MESSAGE_LINES) else { return String::new() };
    let bytes = read::read_from(&file, tail.offset).unwrap_or_default();
    let lines: Vec<_> = bytes.split(|&b| b == b'\n').map(entry::in_cri_format).collect();
    let entries = lines.iter().filter_map(|line| entry::ContainerLogEntry::parse(line));
    let mut text = Vec::new();
    entries.for_each(|entry| entry.write_text(&mut text));
    let start = text.len().saturating_sub(MESSAGE_BYTES);
    String::from_utf8_lossy(&text[start..]).into_owned()
}
