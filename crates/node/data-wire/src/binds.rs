//! The requests that back up and restore a bind mount.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::host_directory::HostDirectory;

/// How the name of a directory's former files begins. They are in `DIRECTORY.NAME`.
pub const FORMER_PREFIX: &str = "before-restore-";

/// The name of the former files at this path, such as `before-restore-20270108T100000Z`.
#[must_use]
pub fn former_name(path: &Path) -> Option<&str> {
    path.extension()?.to_str().filter(|name| name.starts_with(FORMER_PREFIX))
}

/// `POST bind`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BindRequest {
    pub directory: HostDirectory,
    pub step: BindStep,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum BindStep {
    Inspect,
    /// Puts downloaded files in place.
    Finish {
        operation: String,
        overwrites: bool,
    },
    Discard {
        operation: String,
    },
    /// Puts the former files with this name back in place.
    Revert {
        name: String,
    },
}

/// The directory as it was before the step.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BindAnswer {
    pub has_files: bool,
    /// The uid and the name of each pod that would keep the former files mounted.
    pub users: Vec<(String, String)>,
    /// Where these files are now.
    pub former: Option<PathBuf>,
    /// The names of the files that earlier restores have moved aside.
    pub formers: Vec<String>,
}
