//! What callers ask for.

use std::path::PathBuf;
use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// A snapshot to make.
///
/// Only what differs from the parent is read. The parent is the newest snapshot with the same
/// host and the same paths.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    pub host: String,
    /// A tag is not empty, and has no comma.
    pub tags: Vec<String>,
    /// The snapshot's time. By default, the moment that it shows.
    pub time: Option<Timestamp>,
    /// At least one. No source's path lies within another's.
    pub sources: Vec<Source>,
    /// Where the files that changed wait between a pause and their upload. A backup with a
    /// [`crate::Pause`] needs it. The directory is made if it is missing. Nothing in it has a
    /// name, so backups can share it, and a crash leaves nothing behind. On the file system of
    /// the sources, the copies may share their blocks.
    pub spool: Option<PathBuf>,
    /// How long a [`crate::Pause`] lasts. A pause that needs several times that is not repeated.
    pub pause_limit: Option<Duration>,
    /// The path of the file that [`crate::Client::backup_stream`] fills. It sorts before the paths
    /// of the sources.
    pub stream: Option<String>,
    /// Saves only these files of the single source, without a pause or a stream.
    pub growing: Option<GrowingFiles>,
}

/// Files that only grow, such as the segments of a database's log. The snapshot shows them directly
/// below the source's path, and only root can read them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrowingFiles {
    /// Their directory, relative to the source. This path is not trusted.
    pub directory: String,
    pub files: Vec<GrowingFile>,
    /// The snapshot to extend. The new one keeps all of its files, and doesn't read their bytes again.
    pub parent: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrowingFile {
    pub name: String,
    /// How many of its bytes are saved. The backup fails if the file is shorter.
    pub length: u64,
}

impl Backup {
    pub fn new(host: impl Into<String>, sources: Vec<Source>) -> Self {
        Self {
            host: host.into(),
            tags: Vec::new(),
            time: None,
            sources,
            spool: None,
            pause_limit: None,
            stream: None,
            growing: None,
        }
    }
}

/// A directory in a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    /// Where the files are. This path is trusted, and nothing below it is.
    pub directory: PathBuf,
    /// The absolute path under which the snapshot shows them, such as `/volumes/default/data`.
    pub path: String,
}

impl Source {
    pub fn new(directory: impl Into<PathBuf>, path: impl Into<String>) -> Self {
        Self { directory: directory.into(), path: path.into() }
    }
}

/// A directory to bring back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// The snapshot's id, or a prefix that only one id has.
    pub snapshot: String,
    /// A directory in the snapshot: the path of a [`Source`], or one above or below it.
    pub path: String,
    /// Becomes that directory, with its owner and mode. It is missing or empty, and its parent
    /// exists. After a failure it holds a part of the files, which the caller removes.
    pub destination: PathBuf,
}

/// One of `of` parts of a repository's data. Checks of the parts 0 to `of - 1` read all of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subset {
    /// Counts modulo `of`, so the number of the check, or of the day, will do.
    pub part: u32,
    pub of: u32,
}

impl Subset {
    pub const ALL: Self = Self { part: 0, of: 1 };
}
