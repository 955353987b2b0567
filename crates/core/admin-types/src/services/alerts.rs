//! Alert channels and silences.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::history::ListedSubject;

/// The response to `GET /channels`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ChannelList {
    pub channels: Vec<ListedChannel>,
}

/// A channel without its credentials.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ListedChannel {
    pub namespace: String,
    pub name: String,
    /// Why the channel's settings are invalid. An invalid channel has no type or target.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub invalid: Option<String>,
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    pub logs: bool,
    pub deployments: bool,
    /// The recipients that the mail server rejected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_sent: Option<Timestamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<Failure>,
}

/// Why the last delivery failed, and when the failures started. The store also uses this format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Failure {
    pub since: Timestamp,
    pub message: String,
}

/// The response to saving, testing or deleting a channel.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ChannelId {
    pub namespace: String,
    pub name: String,
}

/// The response to `GET /silences`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SilenceList {
    pub silences: Vec<ListedSilence>,
}

/// A silence in a list, or the response to `PUT /silences`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ListedSilence {
    #[serde(flatten)]
    pub silence: Silence,
    /// The subjects of the current problems that it covers. Only a list has them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<ListedSubject>,
    /// Says that a new silence matches nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// A period in which some problems send no alerts. The store also uses this format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Silence {
    /// `None` is all namespaces, and the nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// An app, a stack, a host, a volume or a node; `None` is all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    pub since: Timestamp,
    pub until: Timestamp,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub comment: String,
    pub user: String,
    /// Whether the user may manage the cluster's channels. If not, those channels still get alerts.
    pub is_of_cluster: bool,
}

/// The body of `PUT /silences`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NewSilence {
    pub namespace: Option<String>,
    pub name: Option<String>,
    /// 0 ends the silence.
    pub seconds: u32,
    pub comment: Option<String>,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::services::assert_round_trip;

    #[test]
    fn released_fields_keep_their_names() {
        assert_round_trip::<ChannelList>(json!({
            "channels": [
                {"namespace": "a", "name": "b", "invalid": "", "logs": false, "deployments": false},
            ],
        }));
        assert_round_trip::<ListedChannel>(json!({
            "namespace": "a", "name": "b", "type": "email", "target": "c", "logs": true,
            "deployments": true, "refused": "d", "lastSent": "2026-01-02T03:04:05Z",
            "failure": {"since": "2026-01-02T03:04:05Z", "message": "e"},
        }));
        assert_round_trip::<SilenceList>(json!({
            "silences": [{
                "name": "shop", "since": "2026-01-02T03:04:05Z", "until": "2026-01-02T03:04:05Z",
                "user": "eve", "isOfCluster": true,
            }],
        }));
        assert_round_trip::<NewSilence>(json!({
            "namespace": null, "name": "a", "seconds": 1, "comment": null,
        }));
    }
}
