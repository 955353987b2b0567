//! The requests that back up and restore a bind mount.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::host_directory::HostDirectory;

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
}
