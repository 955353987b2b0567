//! The SQLite databases and uploads that an app has written to its container.
//!
//! A manager asks the node for these [`AppFiles`] before it replaces the container, and gives the
//! service a volume. The node copies the files once the container has ended. Later containers get
//! a symlink at each former path, so every version of the app finds its data, including an old one.

mod find;
mod places;
#[cfg(test)]
mod tests;
mod transfer;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::find::AppContainer;

/// The container label with a service's [`MovedFiles`].
pub const LABEL_MOVED_FILES: &str = "pontoon.moved-files";
/// The [`MovedFiles`] of the next task, on a pod that has to hand its files over.
pub const ANNOTATION_MOVED_FILES: &str = "pontoon.io/moved-files";
/// In the node API. It's followed by a pod's uid, and the response is [`AppFiles`].
pub const APP_FILES_PATH: &str = "/app-files/";
/// Where the volume is mounted unless the app has a place for it.
pub const OWN_DIRECTORY: &str = "/app-data";

/// The files that SQLite keeps beside a database. The first two have parts of its content.
const SQLITE_SUFFIXES: [&str; 3] = ["-wal", "-journal", "-shm"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum AppFramework {
    Django,
    Laravel,
    Rails,
}

impl AppFramework {
    /// Where `pontoon_recipe` mounts the volume of a new app that is in the directory `app`.
    #[must_use]
    pub fn directory(self, app: &str) -> String {
        let app = app.trim_end_matches('/');
        match self {
            Self::Django => "/data".to_owned(),
            Self::Laravel => format!("{app}/storage/app"),
            Self::Rails => format!("{app}/storage"),
        }
    }
}

/// The data in a container that differs from its image. All paths are absolute.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AppFiles {
    /// The container's working directory.
    pub app: String,
    pub framework: Option<AppFramework>,
    pub databases: BTreeSet<String>,
    /// Directories.
    pub uploads: BTreeSet<String>,
    /// Roughly the size of the data.
    pub bytes: u64,
    /// Whether a copy may not fit on the node's disk.
    pub lacks_space: bool,
    /// Whether there are more paths than a service can keep. Only some are listed then.
    pub has_too_many: bool,
}

impl AppFiles {
    pub fn paths(&self) -> impl Iterator<Item = &String> {
        self.databases.iter().chain(&self.uploads)
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.databases.is_empty() && self.uploads.is_empty()
    }
}

/// Where a service's volume has the files that were in its container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MovedFiles {
    /// Where the volume is mounted. What the container had there is at the top of the volume.
    pub directory: String,
    /// The names in the volume of the files and directories that were elsewhere, by their paths.
    pub links: BTreeMap<String, String>,
    /// The paths of the SQLite databases, whether they are linked or not.
    pub databases: BTreeSet<String>,
    /// `None` unless a recipe has adapted the image to it.
    pub framework: Option<AppFramework>,
    /// Whether the app wrote the files although it had a database server, which can't replace them.
    pub is_beside_server: bool,
    /// Counts the moves. A task with another number still has files to hand over.
    pub number: u32,
}

impl MovedFiles {
    /// From the labels of a container.
    #[must_use]
    pub fn of(labels: &BTreeMap<String, String>) -> Option<Self> {
        serde_json::from_str(labels.get(LABEL_MOVED_FILES)?).ok()
    }
}
