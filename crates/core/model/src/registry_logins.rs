//! A namespace's logins to registries. They are one Secret in the format of Docker's `config.json`,
//! which serves the namespace's stacks, their builds, and the tasks of its services.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use serde::{Deserialize, Serialize};

/// The name of the Secret.
pub const SECRET: &str = "pontoon-registry-logins";
/// The key of the logins in it.
pub const KEY: &str = ".dockerconfigjson";
/// The resource on which `list`, `update` and `delete` allow changing logins without reading them.
pub const RESOURCE_LOGINS: &str = "logins";
/// Followed by the namespace, and for one login by its registry.
pub const LOGINS_PATH: &str = "/logins/";

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RegistryLogins {
    /// By `HOST[:PORT][/PATH]`.
    pub auths: BTreeMap<String, RegistryLogin>,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RegistryLogin {
    pub username: String,
    pub password: String,
    /// Whether `pontoon deploy` has copied it from a client. Such a login replaces no other kind.
    pub is_automatic: bool,
    /// Whether it was only meant to last for its deploy, so that its expiry is not a problem.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_temporary: bool,
    pub stored_by: String,
    pub stored_at: Option<Timestamp>,
}

impl RegistryLogins {
    /// Empty if the Secret has something else.
    #[must_use]
    pub fn of(secret: &Secret) -> Self {
        let bytes = secret.data.as_ref().and_then(|data| data.get(KEY));
        bytes.and_then(|bytes| serde_json::from_slice(&bytes.0).ok()).unwrap_or_default()
    }
}
