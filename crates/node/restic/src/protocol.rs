//! What a client and its child say to each other, as lines of JSON.
//!
//! The client sends one [`Job`], and then an [`Answer`] to each event that asks for one. Closing
//! the connection cancels the job. Both sides are the same binary, so nothing here must be stable.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::error::{Error, Result};
use crate::repository::Repository;
use crate::requests::{Backup, Restore, Subset};
use crate::results::Progress;
use crate::settings::Settings;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Job {
    pub(crate) repository: Repository,
    #[serde(default)]
    pub(crate) settings: Settings,
    pub(crate) task: Task,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Task {
    Init,
    Open,
    Snapshots,
    Backup {
        backup: Backup,
        pauses: bool,
    },
    Restore(Restore),
    Read {
        snapshot: String,
        path: String,
    },
    Forget(Vec<String>),
    Prune,
    /// Removes only the packs that are wholly unused, which takes next to no room.
    PruneInPlace,
    Check(Option<Subset>),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Event {
    Progress(Progress),
    Pause,
    Resume,
    /// The last event. The job has released its lock.
    Done(Result<Value>),
}

/// Whether the writers are paused, or have been until now.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Answer(pub(crate) bool);

pub(crate) fn line(message: &impl Serialize) -> Result<Vec<u8>> {
    let mut line = serde_json::to_vec(message).map_err(Error::crashed)?;
    line.push(b'\n');
    Ok(line)
}
