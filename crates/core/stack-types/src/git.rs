//! The Git branch that a stack follows, and the state of its newest commit.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pontoon_model::stack::LogTail;
use serde::{Deserialize, Serialize};

use super::{AppSettings, ImageRequest, is_default};
use crate::plan::DestructiveChange;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GitSource {
    pub url: String,
    /// Has no effect. It is part of [`GitStatus::attempt`], so dropping it would deploy the newest
    /// commit again.
    #[serde(skip_serializing_if = "is_default")]
    pub compose_semantics: bool,
    /// Empty for the repository's default branch.
    #[serde(skip_serializing_if = "is_default")]
    pub branch: String,
    /// The project's directory in the repository.
    #[serde(skip_serializing_if = "is_default")]
    pub directory: String,
    /// Compose's options `--file`, `--env-file` and `--profile`.
    #[serde(skip_serializing_if = "is_default")]
    pub compose_files: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub env_files: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub profiles: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub build_args: BTreeMap<String, String>,
    /// The settings for commits without a Compose file.
    #[serde(skip_serializing_if = "is_default")]
    pub app: Option<AppSettings>,
    /// A Secret with any of the keys `username`, `password`, `ca.crt`, `ssh-privatekey`,
    /// `known_hosts` and `webhook`.
    #[serde(skip_serializing_if = "is_default")]
    pub secret_name: String,
    /// 0 leaves it to the webhook.
    #[serde(skip_serializing_if = "is_default")]
    pub poll_seconds: Option<u32>,
    /// Any text. A change builds the newest commit again.
    #[serde(skip_serializing_if = "is_default")]
    pub request: String,
    /// Limits that request to some services, which are built on their newest base images.
    #[serde(skip_serializing_if = "is_default")]
    pub images: Option<ImageRequest>,
}

impl GitSource {
    /// [`Self::images`], unless that is left over from an earlier request.
    #[must_use]
    pub fn image_request(&self) -> Option<&ImageRequest> {
        self.images.as_ref().filter(|images| images.request == self.request)
    }

    /// The user, host and port of a URL for SSH; `None` for other URLs.
    #[must_use]
    pub fn ssh_authority(&self) -> Option<&str> {
        let authority = match self.url.strip_prefix("ssh://") {
            Some(rest) => rest.split('/').next()?,
            None if self.url.contains("://") => return None,
            None => self.url.split_once(':').filter(|(front, _)| front.contains('@'))?.0,
        };
        Some(authority).filter(|authority| !authority.is_empty() && !authority.contains('/'))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HostKey {
    pub url: String,
    /// In the format of `known_hosts`.
    pub key: String,
}

/// The state of the newest commit. All fields are written, so that a merge patch replaces them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GitStatus {
    /// The [`GitSource::request`] that this answers.
    pub request: String,
    pub commit: String,
    /// A digest of the commit and the settings with which it was built. It is not built twice.
    pub attempt: String,
    pub is_building: bool,
    /// Whether the request still waits for its deployment. Only that one updates images.
    pub is_requested: bool,
    /// Why the commit was not deployed.
    pub build_error: String,
    /// The grants that the commit waits for.
    pub needs: Vec<String>,
    /// What has stopped the commit.
    #[serde(rename = "harms")]
    pub destructive_changes: Vec<DestructiveChange>,
    /// Why the repository cannot be read.
    pub fetch_error: String,
    pub since: Option<Timestamp>,
    pub log: LogTail,
}
