//! What a client and its child say to each other, as lines of JSON.
//!
//! The client sends one [`Job`], and then an [`Answer`] to each event that asks for one. Closing
//! the connection cancels the job. Both sides are the same binary, so nothing here must be stable.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::error::{Error, Result};
use crate::repository::{Repository, Secret};
use crate::requests::{Backup, Restore, Subset};
use crate::results::Progress;
use crate::settings::Settings;
use crate::signing::Question;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Job {
    pub(crate) repository: Repository,
    #[serde(default)]
    pub(crate) settings: Settings,
    pub(crate) task: Task,
}

/// What one call of a client asks for.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Task {
    Init,
    Open,
    Snapshots,
    Backup {
        backup: Backup,
        pauses: bool,
    },
    Restore(Restore),
    RestoreAll(Vec<Restore>),
    Read {
        snapshot: String,
        path: String,
    },
    /// Writes a file to the stream.
    Dump {
        snapshot: String,
        path: String,
    },
    Files {
        snapshot: String,
        path: String,
    },
    /// Writes a tar archive to the stream, in which the path is called `name`.
    Archive {
        snapshot: String,
        path: String,
        name: String,
    },
    CountExtensions {
        snapshots: Vec<String>,
        path: String,
    },
    Forget(Vec<String>),
    Prune,
    /// Removes only the packs that are wholly unused, which takes next to no room.
    PruneInPlace,
    Check(Option<Subset>),
    /// With the packs that a check has found bad.
    Repair(Vec<String>),
    Root(RootTask),
}

/// A task on a root together with its nested repositories.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum RootTask {
    Open(String),
    Create(String),
    OpenAll,
    RemoveEmpty,
    AddPassword(Secret),
    RemovePassword(Secret),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Event {
    Progress(Progress),
    /// Gets a [`crate::Reply`] at any time, instead of an [`Answer`].
    Sign(Question),
    Pause,
    Resume,
    /// Asks whether the client has meant the stream to end.
    StreamEnded,
    /// The last event. The job has released its lock.
    Done(Result<Value>),
}

/// Whether the writers are paused, or have been until now. Any answer confirms a stream's end.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Answer(pub(crate) bool);

pub(crate) fn line(message: &impl Serialize) -> Result<Vec<u8>> {
    let mut line = serde_json::to_vec(message).map_err(Error::crashed)?;
    line.push(b'\n');
    Ok(line)
}
