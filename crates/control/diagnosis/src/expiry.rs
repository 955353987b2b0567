//! Everything that expires and that a person must renew: when to warn, and what to run.
//!
//! Each credential is a problem of its own, so an open alert never hides the next one. A site's own
//! certificate is a problem of its [host](crate::host), with the same [`notice`].

use jiff::Timestamp;
use pontoon_model::resource::CLUSTER_ROLE_BINDINGS;

use crate::cause::{Cause, NodeCause};
use crate::clock::Clock;
use crate::finding::{Finding, Show, State};

const NOTICE_SECONDS: i64 = 30 * 86_400;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Credential {
    /// A user's newest certificate, from a login, a kubeconfig or a signing request.
    User {
        name: String,
        group: Option<String>,
    },
    /// A replaced certificate that a client still uses. Without a user, an admin certificate.
    Replaced {
        user: Option<String>,
        serial: String,
    },
    Authority,
    /// The certificate of an offline worker. Its end is the earliest date at which renewal fails.
    OfflineNode {
        name: String,
    },
}

/// Times are seconds since the epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiring {
    pub credential: Credential,
    pub issued: Option<i64>,
    pub end: i64,
    /// When it no longer matters.
    pub until: Option<i64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpiryCause {
    pub credential: Credential,
    pub end: Timestamp,
    pub has_expired: bool,
}

/// How many seconds ahead to warn. Tools that renew automatically do so with a third of the
/// lifetime left, so the warning waits for the last quarter.
pub fn notice(issued: Option<i64>, end: i64) -> i64 {
    issued.map_or(NOTICE_SECONDS, |issued| NOTICE_SECONDS.min((end - issued) / 4))
}

impl Expiring {
    pub fn finding(&self, clock: &Clock) -> Option<Finding> {
        let since = self.end - notice(self.issued, self.end);
        let has_passed = |time| clock.has_passed(Some(time), 0);
        if !has_passed(since) || self.until.is_some_and(has_passed) {
            return None;
        }

        let has_expired = has_passed(self.end);
        let end = Timestamp::from_second(self.end).ok()?;
        let cause = ExpiryCause { credential: self.credential.clone(), end, has_expired };
        let cause = Cause::Node(NodeCause::Expiry(Box::new(cause)));
        let state = if has_expired { State::Failing } else { State::Warning };
        let finding = Finding::new(state, Show::Events, cause).since(Some(since));
        Some(match self.credential {
            // Only people who may see everyone's roles learn the users' names.
            Credential::User { .. } | Credential::Replaced { .. } => {
                finding.read_from(CLUSTER_ROLE_BINDINGS)
            }
            Credential::Authority | Credential::OfflineNode { .. } => finding,
        })
    }
}

impl Credential {
    /// The name under which its problem is listed and silenced.
    pub fn title(&self) -> String {
        match self {
            Self::User { name, .. } => format!("user {name}"),
            Self::Replaced { serial, .. } => format!("certificate {serial:.12}"),
            Self::Authority => "the cluster CA".to_owned(),
            Self::OfflineNode { name } => name.clone(),
        }
    }
}

impl ExpiryCause {
    pub(crate) fn sentence(&self) -> String {
        let date = self.end.strftime("%F");
        let verb = if self.has_expired { "expired" } else { "expires" };
        match &self.credential {
            Credential::User { name, group } => {
                let group = group.as_ref().map(|it| format!(" --group {it}")).unwrap_or_default();
                format!(
                    "The certificate of user {name} {verb} on {date}. Renew it with `pontoon user \
                     add {name}{group} --file {name}.yaml`, or with `pontoon login` on the user's \
                     computer. If nobody needs it, run `pontoon user rm {name}`"
                )
            }
            Credential::Replaced { user: Some(name), serial } => format!(
                "A client still uses an old certificate of user {name}, which {verb} on {date}. \
                 Give it a new kubeconfig from `pontoon user add {name}`, then run `pontoon cert \
                 revoke {serial:.12}`"
            ),
            Credential::Replaced { user: None, serial } => format!(
                "A client still uses an old admin certificate, which {verb} on {date}. Get a new \
                 copy with `pontoon kubeconfig` or `pontoon etcd-env`, then run `pontoon cert \
                 revoke {serial:.12}`"
            ),
            Credential::Authority => {
                format!("The cluster CA {verb} on {date}. Replace it with `pontoon ca rotate`")
            }
            Credential::OfflineNode { name } if self.has_expired => format!(
                "The node has been offline so long that its certificate may be too old to renew. \
                 If it can't reconnect, run `pontoon node rm {name} --force` on a manager and \
                 `pontoon leave --force` on {name}, then join again"
            ),
            Credential::OfflineNode { name } => format!(
                "The node can't renew its certificate while it's offline. Start it before {date}, \
                 or it may have to join again. If it's gone for good, run `pontoon node rm {name}`"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Node;
    use pontoon_model::names::LABEL_CONTROL_PLANE;
    use serde_json::json;

    use super::*;
    use crate::cause::Topic;

    const DAY: i64 = 86_400;
    const STAGES: [Option<State>; 3] = [None, Some(State::Warning), Some(State::Failing)];

    #[test]
    fn a_credential_is_reported_30_days_ahead_or_in_its_last_quarter() {
        let on_day = |day: i64, life: i64| {
            let credential = Credential::User { name: "ci".to_owned(), group: None };
            let until = Some((life + 7) * DAY);
            let expiring = Expiring { credential, issued: Some(0), end: life * DAY, until };
            expiring.finding(&Clock::new(day * DAY)).map(|finding| finding.state)
        };
        assert_eq!([334, 335, 365].map(|day| on_day(day, 365)), STAGES);
        assert_eq!([29, 30, 40].map(|day| on_day(day, 40)), STAGES);
        assert_eq!(on_day(372, 365), None);
    }

    #[test]
    fn only_an_offline_worker_risks_its_certificate() {
        let on_day = |day: i64, label: &str, status: &str| {
            let time = "1970-01-01T00:00:00Z";
            let ready = json!({"type": "Ready", "status": status, "lastHeartbeatTime": time});
            let metadata = json!({"name": "b", "labels": {label: ""}});
            let node = json!({"metadata": metadata, "status": {"conditions": [ready]}});
            let node: Node = serde_json::from_value(node).unwrap();
            let findings = crate::node::findings(&node, &Clock::new(day * DAY));
            findings.iter().find(|it| it.cause.topic() == Topic::Certificate).map(|it| it.state)
        };
        assert_eq!([29, 30, 60].map(|day| on_day(day, "worker", "Unknown")), STAGES);
        assert_eq!(on_day(60, LABEL_CONTROL_PLANE, "Unknown"), None);
        assert_eq!(on_day(60, "worker", "True"), None);
    }
}
