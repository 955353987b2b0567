//! Reading the audit log.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Which events to read.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AuditFilter {
    /// The authenticated or the impersonated user.
    pub user: Option<String>,
    pub verb: Option<String>,
    pub since: Option<Timestamp>,
    /// Keeps sending new events.
    pub follow: bool,
}

impl AuditFilter {
    #[must_use]
    pub fn selects(&self, event: &Value) -> bool {
        let users = [&event["user"]["username"], &event["impersonatedUser"]["username"]];
        self.user.as_ref().is_none_or(|user| users.iter().any(|name| **name == **user))
            && self.verb.as_ref().is_none_or(|verb| event["verb"] == **verb)
            && self.since.is_none_or(|since| event_time(event) >= Some(since))
    }
}

/// When an event was logged.
#[must_use]
pub fn event_time(event: &Value) -> Option<Timestamp> {
    event["stageTimestamp"].as_str()?.parse().ok()
}

/// A line of the response to `POST audit`, whose body is an [`AuditFilter`].
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "camelCase")]
pub enum AuditLine {
    /// An event in the format of Kubernetes, and the node that logged it.
    Event { node: String, event: Value },
    /// Some or all of a node's events are missing.
    Gap { node: String, error: String },
    /// All past events were sent. A response that ends without this line was cut off.
    Current,
    /// Keeps the connection alive.
    #[serde(other)]
    Idle,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn events_are_selected_by_user_verb_and_time() {
        let event = json!({
            "stageTimestamp": "2026-01-02T10:00:00.500000Z", "verb": "delete",
            "user": {"username": "admin"}, "impersonatedUser": {"username": "eve"},
        });
        let selects =
            |filter| serde_json::from_value::<AuditFilter>(filter).unwrap().selects(&event);

        assert!(selects(json!({})));
        assert!(selects(
            json!({"user": "eve", "verb": "delete", "since": "2026-01-02T10:00:00.4Z"})
        ));
        assert!(!selects(json!({"user": "bob"})));
        assert!(!selects(json!({"verb": "get"})));
        assert!(!selects(json!({"since": "2026-01-02T10:00:01Z"})));
    }
}
