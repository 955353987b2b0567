//! The dashboard's sign-in links, sessions and hostname.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The body of `POST /page-links`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NewLink {
    pub user: Option<String>,
    #[serde(default)]
    pub groups: Vec<String>,
    #[serde(default)]
    pub read_only: bool,
    /// How long the session lasts, in seconds.
    pub lifetime: Option<u32>,
    /// How long the link is valid, in seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub valid: Option<u32>,
    /// A manager's name, or `HOST[:PORT]`.
    pub server: Option<String>,
}

/// The response to `POST /page-links`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SignInLink {
    pub url: String,
    pub user: String,
    pub groups: Vec<String>,
    pub expires: Option<Timestamp>,
    /// The dashboard's published hostname, if the link uses it.
    pub host: Option<String>,
    pub warning: Option<String>,
}

/// The response to `DELETE /page-sessions`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct EndedSessions {
    pub sessions: usize,
}

/// The body of `PUT /page-host`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NewHost {
    pub host: String,
}

/// The hostname that was published or removed.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ChangedHost {
    pub host: Option<String>,
}

/// The response to `GET /login` on the dashboard's port.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LoginServer {
    pub product: String,
    /// The cluster's CA, in PEM format.
    pub ca: String,
}

/// The body of `POST /login`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LoginRequest {
    /// The secret from a sign-in link.
    pub once: String,
}

/// The response to `POST /login`. It has no defaults, because incomplete credentials are useless.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Credentials {
    pub user: String,
    pub expires: Option<Timestamp>,
    pub cookie: String,
    pub session_key: String,
    pub certificate: Option<String>,
    pub certificate_key: Option<String>,
    pub api_port: u16,
    /// The managers' IP addresses.
    pub managers: Vec<String>,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::services::assert_round_trip;

    #[test]
    fn released_fields_keep_their_names() {
        assert_round_trip::<NewLink>(json!({
            "user": null, "groups": [], "readOnly": true, "lifetime": null, "server": null,
        }));
        assert_round_trip::<SignInLink>(json!({
            "url": "a", "user": "eve", "groups": [], "expires": "2026-01-02T03:04:05Z",
            "host": null, "warning": null,
        }));
        assert_round_trip::<EndedSessions>(json!({"sessions": 1}));
        assert_round_trip::<ChangedHost>(json!({"host": null}));
        assert_round_trip::<LoginServer>(json!({"product": "pontoon", "ca": "a"}));
        assert_round_trip::<LoginRequest>(json!({"once": "a"}));
        assert_round_trip::<Credentials>(json!({
            "user": "eve", "expires": "2026-01-02T03:04:05Z", "cookie": "a", "sessionKey": "b",
            "certificate": null, "certificateKey": null, "apiPort": 6443, "managers": ["192.0.2.1"],
        }));
    }
}
