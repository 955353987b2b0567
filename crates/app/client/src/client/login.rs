//! What `pontoon login` adds to a context: its user, and further ways to the cluster.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::ssh::{SshHost, local_line};

/// The name of the context's extension that holds a [`Login`].
pub(crate) const EXTENSION: &str = "pontoon.io/login";
/// Where the dashboard's port names its CA, and redeems invitations.
pub(crate) const LOGIN_PATH: &str = "/login";
/// A name in the certificate of every manager.
pub(crate) const ANY_MANAGER: &str = "manager.pontoon.internal";

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct Login {
    pub user: String,
    /// Whether the user is named after this computer.
    pub is_own_user: bool,
    pub expires: Option<Timestamp>,
    /// Whether the API's port answered at the login, so that it is tried first.
    pub is_direct: bool,
    /// Other URLs of the API than the cluster's `server`.
    pub other_servers: Vec<String>,
    pub ssh: Option<SshHost>,
    /// The URLs at which the ssh host may reach the API.
    pub ssh_servers: Vec<String>,
    pub session: Option<DashboardSession>,
}

/// A session at the dashboard's port or public host.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct DashboardSession {
    pub url: String,
    /// Whether the host's certificate is from a public CA, and not from the cluster's.
    pub is_public: bool,
    pub cookie: String,
    pub key: String,
}

impl Login {
    /// How the user of this context gets new credentials.
    pub(crate) fn renewal_advice(&self, context: &str) -> String {
        let Some(host) = &self.ssh else {
            return "ask an administrator for a new invitation, and run `pontoon login LINK`"
                .to_owned();
        };

        let mut words = host.options();
        words.push(host.destination.clone());
        words.extend(["--name", context, "--user", &self.user].map(str::to_owned));
        format!("log in again with `pontoon login {}`", local_line(&words))
    }
}
