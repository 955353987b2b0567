//! The history of problems and changes.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The response to `GET /problems`, newest first.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProblemList {
    pub problems: Vec<ListedProblem>,
    /// Why the list may be outdated.
    pub warning: Option<String>,
}

/// The object that a problem or change is about.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ListedSubject {
    pub kind: String,
    /// Empty for a node, and for the cluster.
    pub namespace: String,
    pub name: String,
    /// The name to show to users.
    pub title: String,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ListedProblem {
    /// 0 if the problem couldn't be recorded.
    pub id: u64,
    #[serde(flatten)]
    pub subject: ListedSubject,
    pub topic: String,
    pub severity: String,
    /// A few words, such as `Crashing`.
    pub verdict: String,
    pub cause: String,
    pub since: Option<Timestamp>,
    /// What changed in the hour before, newest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<ListedChange>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deployment: Option<RelatedDeployment>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sites: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
    /// The pod whose log shows the cause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod: Option<String>,
    /// When the leader recorded the problem.
    pub opened: Timestamp,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended: Option<Timestamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outcome: Option<String>,
    /// The ID of the problem that caused this problem.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parent: Option<u64>,
    pub repeats: u32,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_escalated: bool,
    /// Whether the problem is gone, but not yet for long enough to count as resolved.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_recovering: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub silenced_until: Option<Timestamp>,
}

/// The deployment that failed, or that the app is running.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RelatedDeployment {
    pub stack: String,
    pub number: u32,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub user: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub commit: String,
}

/// The response to `GET /changes`, newest first.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ChangeList {
    pub changes: Vec<ListedChange>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ListedChange {
    #[serde(flatten)]
    pub subject: ListedSubject,
    pub at: Timestamp,
    /// For example, `image cart:6 → cart:7`.
    pub what: String,
    /// Who made the change. Empty if that's unknown or hidden, or if nobody did.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub user: String,
    /// The stack that the object is or belongs to.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub stack: String,
    /// The message of a deployment's commit.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub commit: String,
}

/// The response to `GET /pods/NAMESPACE/NAME/reason`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PodReason {
    /// Why the pod isn't running or ready. `None` if it's healthy.
    pub reason: Option<String>,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::services::assert_round_trip;

    #[test]
    fn released_fields_keep_their_names() {
        assert_round_trip::<ProblemList>(json!({
            "warning": null,
            "problems": [{
                "id": 1, "kind": "Node", "namespace": "", "name": "a", "title": "a",
                "topic": "health", "severity": "failing", "verdict": "Down", "cause": "b",
                "since": null, "opened": "2026-01-02T03:04:05Z", "repeats": 0,
                "isRecovering": true, "silencedUntil": "2026-01-02T03:04:05Z",
            }],
        }));
        assert_round_trip::<ChangeList>(json!({
            "changes": [{
                "kind": "Node", "namespace": "", "name": "a", "title": "a",
                "at": "2026-01-02T03:04:05Z", "what": "joined",
            }],
        }));
        assert_round_trip::<PodReason>(json!({"reason": null}));
    }
}
