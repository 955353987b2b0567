//! Converts stored problems and changes to API responses, which omit the leader's internal fields.

use pontoon_admin_types::services::history::{
    ListedChange, ListedProblem, ListedSubject, RelatedDeployment,
};
use pontoon_apiserver::history::HistoryEntry;
use pontoon_index::problem::{Change, Subject};
use pontoon_notify::incident::Incident;
use serde::Serialize;
use serde_json::json;

use super::Listed;

impl From<Listed> for ListedProblem {
    fn from(Listed { incident, is_recovering, silenced_until }: Listed) -> Self {
        let Incident { id, problem, opened, ended, outcome, parent, repeats, is_escalated } =
            incident;
        let deployment = problem.deployment.map(|deployment| RelatedDeployment {
            stack: deployment.stack,
            number: deployment.number,
            user: deployment.user,
            commit: deployment.commit,
        });
        Self {
            id,
            subject: subject(problem.subject),
            topic: variant_name(problem.topic),
            severity: variant_name(problem.severity),
            verdict: problem.verdict,
            cause: problem.cause,
            since: problem.since,
            changes: problem.changes.into_iter().map(change).collect(),
            deployment,
            sites: problem.sites,
            nodes: problem.nodes,
            pod: problem.pod,
            opened,
            ended,
            outcome: outcome.map(variant_name),
            parent,
            repeats,
            is_escalated,
            is_recovering,
            silenced_until,
        }
    }
}

fn change(Change { subject: of, at, what, .. }: Change) -> ListedChange {
    ListedChange { subject: subject(of), at, what, ..ListedChange::default() }
}

pub(super) fn entry(entry: HistoryEntry) -> ListedChange {
    let HistoryEntry { kind, namespace, name, title, at, what, user, stack, commit, .. } = entry;
    let subject = ListedSubject { kind, namespace, name, title };
    ListedChange { subject, at, what, user, stack, commit }
}

pub(crate) fn subject(Subject { kind, namespace, name, title }: Subject) -> ListedSubject {
    ListedSubject { kind, namespace, name, title }
}

/// The JSON name of an enum variant. Responses use strings, so older clients can read new variants.
pub(crate) fn variant_name(variant: impl Serialize) -> String {
    json!(variant).as_str().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_has_the_fields_of_the_stored_incident() {
        let stored = json!({
            "id": 2, "kind": "Stack", "namespace": "a", "name": "b", "title": "c",
            "changes": [Change::default()], "sites": ["d"], "nodes": ["e"], "pod": "f",
            "deployment": {"stack": "b", "number": 3, "user": "eve", "commit": "abc"},
            "ended": "2026-01-02T03:04:05Z", "outcome": "resolved", "parent": 1,
            "isEscalated": true,
        });
        let incident: Incident = serde_json::from_value(stored).unwrap();
        let expected = json!(incident);
        let listed = Listed { incident, is_recovering: false, silenced_until: None };
        assert_eq!(json!(ListedProblem::from(listed)), expected);
    }
}
