//! The entries of stack deployments in the history of changes. Pure.

use std::collections::HashMap;

use jiff::Timestamp;
use pontoon_apiserver::history::HistoryEntry;
use pontoon_index::release::Commit;
use pontoon_model::object::Object;
use pontoon_model::resource::STACKS;
use pontoon_model::stack::DeploymentPhase;
use pontoon_stack_types::plan::{PlannedAction, PlannedChange, PlannedKind};
use pontoon_stack_types::{StackDeployment, StackVersion, deployment_name};
use serde::Deserialize;

/// The most variables that an entry names, and the most other changes.
const NAMED_MAX: usize = 5;
/// Release 0.6.0 dates a change at most this much differently.
const TWIN_SECONDS: i64 = 60;

/// Reads only the phase. A deployment also has all its files, and is written for each log line.
fn has_ended(deployment: &Object) -> bool {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Stored {
        status: Status,
    }
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Status {
        phase: DeploymentPhase,
    }
    serde_json::from_slice::<Stored>(&deployment.stored())
        .is_ok_and(|stored| stored.status.phase.is_final())
}

/// The entry for a write of a StackDeployment. It's written when the deployment is created, and
/// again with its outcome.
#[must_use]
pub fn describe_deployment(old: Option<&Object>, new: &Object) -> Option<HistoryEntry> {
    let is_news = old.is_none_or(|old| has_ended(new) && !has_ended(old));
    is_news.then(|| entry(new)).flatten()
}

fn id(deployment: &Object) -> String {
    format!("{}-{}", deployment.meta.name, deployment.meta.uid)
}

fn entry(object: &Object) -> Option<HistoryEntry> {
    let StackDeployment { spec, status, .. } = object.typed().ok()?;
    // This number only holds the settings that a removed stack leaves behind.
    if spec.number == 0 {
        return None;
    }
    let outcome = match status.phase {
        DeploymentPhase::Succeeded => "succeeded",
        DeploymentPhase::RolledBack => "failed, and was rolled back",
        DeploymentPhase::Failed => "failed",
        DeploymentPhase::Superseded => "was superseded",
        DeploymentPhase::Preparing | DeploymentPhase::RollingOut | DeploymentPhase::RollingBack => {
            "started"
        }
    };
    let plan = status.plan.map(|plan| plan.changes).unwrap_or_default();
    let details = match (&spec.version.controls.adjustment, spec.rollback_to) {
        (Some(adjustment), _) => adjustment.to_string(),
        _ if spec.version.stopped => "stop".to_owned(),
        (None, Some(number)) => format!("rollback to deployment {number}"),
        (None, None) => summary(&spec.stack, &plan),
    };
    let separator = if details.is_empty() { "" } else { ": " };

    let entry = HistoryEntry {
        kind: STACKS.kind.to_owned(),
        namespace: object.meta.namespace.clone()?,
        name: spec.stack.clone(),
        title: spec.stack.clone(),
        at: object.meta.creation_timestamp?,
        what: format!("deployment {} {outcome}{separator}{details}", spec.number),
        services: changed_services(&spec.stack, &plan),
        commit: commit(&spec.version),
        is_running: !status.phase.is_final(),
        user: spec.user,
        stack: spec.stack,
        id: id(object),
        ..HistoryEntry::default()
    };
    Some(entry.bounded())
}

fn commit(version: &StackVersion) -> String {
    let commit = Commit::of(version).filter(|_| version.controls.adjustment.is_none());
    commit.as_ref().map(Commit::summary).unwrap_or_default()
}

fn changes_of(plan: &[PlannedChange], kind: PlannedKind) -> impl Iterator<Item = &PlannedChange> {
    let actions = [PlannedAction::Add, PlannedAction::Change, PlannedAction::Remove];
    plan.iter().filter(move |change| change.kind == kind && actions.contains(&change.action))
}

fn short_name<'n>(stack: &str, service: &'n str) -> Option<&'n str> {
    service.strip_prefix(stack)?.strip_prefix('_')
}

/// Empty if the plan only counts some of them.
fn changed_services(stack: &str, plan: &[PlannedChange]) -> Vec<String> {
    let names = changes_of(plan, PlannedKind::Service).map(|change| &change.name);
    let known = names.map(|name| short_name(stack, name).map(|_| name.clone()));
    known.collect::<Option<_>>().unwrap_or_default()
}

fn some_of(mut parts: Vec<String>) -> String {
    let more = if parts.len() > NAMED_MAX { " and more" } else { "" };
    parts.truncate(NAMED_MAX);
    format!("{}{more}", parts.join(", "))
}

/// What a plan changes. A plan has the names of variables, but not their values.
fn summary(stack: &str, plan: &[PlannedChange]) -> String {
    let variables =
        Vec::from_iter(changes_of(plan, PlannedKind::Variable).map(|it| it.name.clone()));
    let mut parts = Vec::new();
    for change in changes_of(plan, PlannedKind::Service) {
        let name = short_name(stack, &change.name).unwrap_or(&change.name);
        parts.push(match change.action {
            PlannedAction::Add => format!("{name} added"),
            PlannedAction::Remove => format!("{name} removed"),
            _ if change.detail.is_empty() => format!("{name} updated"),
            _ => format!("{name} updated ({})", change.detail),
        });
    }
    parts.extend(changes_of(plan, PlannedKind::Domain).map(|change| match change.action {
        PlannedAction::Add => format!("domain {} added", change.name),
        PlannedAction::Remove => format!("domain {} removed", change.name),
        _ => format!("domain {} changed", change.name),
    }));
    if !variables.is_empty() {
        parts.insert(0, format!("env {} changed", some_of(variables)));
    }
    some_of(parts)
}

/// What a new leader corrects in the history after a leader of release 0.6.0. That leader records
/// no deployments, and infers entries from the state of the objects.
#[derive(Debug, Default)]
pub(crate) struct Corrections {
    /// The entries of deployments that have none.
    pub missing: Vec<HistoryEntry>,
    /// The entries of deployments that have ended since their entry was written.
    pub ended: Vec<HistoryEntry>,
    /// The keys of inferred entries that repeat recorded ones.
    pub repeated: Vec<String>,
}

impl Corrections {
    pub(crate) fn find(stored: &[HistoryEntry], deployments: &[Object], since: Timestamp) -> Self {
        let by_id = HashMap::<&str, _>::from_iter(stored.iter().map(|entry| (&*entry.id, entry)));
        let mut corrections = Self::default();
        for deployment in deployments.iter().filter(|it| it.meta.creation_timestamp >= Some(since))
        {
            match by_id.get(&*id(deployment)) {
                None => corrections.missing.extend(entry(deployment)),
                Some(known) if known.is_running && has_ended(deployment) => {
                    corrections.ended.extend(entry(deployment));
                }
                Some(_) => {}
            }
        }

        let mut recorded = HashMap::<_, Vec<_>>::new();
        let all = stored.iter().chain(&corrections.missing);
        for entry in all.filter(|entry| !is_inferred(entry)) {
            recorded.entry((&entry.namespace, &entry.name, &entry.kind)).or_default().push(entry);
        }
        let is_repeated = |inferred: &&HistoryEntry| {
            let others = recorded.get(&(&inferred.namespace, &inferred.name, &inferred.kind));
            others.into_iter().flatten().any(|recorded| repeats(inferred, recorded))
        };
        let inferred = stored.iter().filter(|entry| is_inferred(entry));
        let repeated = inferred.filter(is_repeated).map(HistoryEntry::key).collect();
        Self { repeated, ..corrections }
    }
}

/// The IDs of release 0.6.0 are `NAMESPACE,NAME,KIND,PART`.
fn is_inferred(entry: &HistoryEntry) -> bool {
    entry.id.contains(',')
}

/// Both entries are about the same object.
fn repeats(inferred: &HistoryEntry, recorded: &HistoryEntry) -> bool {
    let later = inferred.at.as_second() - recorded.at.as_second();
    if !inferred.is_of_stack() {
        return inferred.what == recorded.what && later.abs() <= TWIN_SECONDS;
    }
    let number = inferred.id.rsplit_once(",o").and_then(|(_, number)| number.parse().ok());
    let prefix = number.map(|number| format!("{}-", deployment_name(&inferred.name, number)));
    later >= 0 && prefix.is_some_and(|prefix| recorded.id.starts_with(&prefix))
}

#[cfg(test)]
mod tests {
    use pontoon_model::resource::STACK_DEPLOYMENTS;
    use serde_json::{Value, json};

    use super::*;

    fn deployment(number: u32, phase: &str, mut spec: Value) -> Object {
        (spec["stack"], spec["number"], spec["user"]) =
            (json!("shop"), json!(number), json!("ann"));
        let changes = json!([
            {"action": "change", "kind": "service", "name": "shop_web", "detail": "variables"},
            {"action": "keep", "kind": "service", "name": "shop_db"},
            {"action": "add", "kind": "variable", "name": "KEY"},
        ]);
        let object = json!({
            "metadata": {
                "name": format!("shop-{number}"), "namespace": "a", "uid": "u",
                "creationTimestamp": "2026-01-01T00:00:00Z",
            },
            "spec": spec, "status": {"phase": phase, "plan": {"changes": changes}},
        });
        Object::from_value(STACK_DEPLOYMENTS, object, 1).unwrap()
    }

    #[test]
    fn a_deployment_has_one_entry_that_only_its_end_changes() {
        let spec = json!({"version": {"variables": {"KEY": "secret"}}});
        let [new, rolling, done] =
            ["Preparing", "RollingOut", "Succeeded"].map(|it| deployment(3, it, spec.clone()));
        let first = describe_deployment(None, &new).unwrap();
        let last = describe_deployment(Some(&rolling), &done).unwrap();

        assert_eq!(describe_deployment(Some(&new), &rolling), None);
        assert_eq!(describe_deployment(Some(&done), &done), None);
        assert_eq!(describe_deployment(None, &deployment(0, "Preparing", json!({}))), None);
        assert_eq!(first.key(), last.key());
        assert_eq!(last.what, "deployment 3 succeeded: env KEY changed, web updated (variables)");
        assert_eq!((&*last.user, &last.services[..]), ("ann", &["shop_web".to_owned()][..]));
        assert!(!json!(last).to_string().contains("secret"));
    }

    #[test]
    fn a_scale_after_a_rollback_is_no_rollback() {
        let what = |spec| entry(&deployment(4, "Succeeded", spec)).unwrap().what;
        let version = json!({"controls": {"adjustment": {"scale": {"web": 3}}}});
        let rollback = what(json!({"rollbackTo": 2}));
        assert_eq!(rollback, "deployment 4 succeeded: rollback to deployment 2");
        let scale = what(json!({"rollbackTo": 2, "version": version}));
        assert_eq!(scale, "deployment 4 succeeded: scale web=3");
    }

    #[test]
    fn a_new_leader_adds_what_the_previous_release_left_out() {
        let all = [1, 2, 3].map(|number| deployment(number, "Succeeded", json!({})));
        let inferred = |number| HistoryEntry {
            id: format!("a,shop,Stack,o{number}"),
            user: String::new(),
            ..entry(&all[0]).unwrap()
        };
        let running = entry(&deployment(2, "RollingOut", json!({}))).unwrap();
        let stored = [inferred(1), inferred(9), running, entry(&all[2]).unwrap()];

        let found = Corrections::find(&stored, &all, Timestamp::UNIX_EPOCH);
        assert_eq!(found.missing, [entry(&all[0]).unwrap()]);
        assert_eq!(found.ended, [entry(&all[1]).unwrap()]);
        assert_eq!(found.repeated, [inferred(1).key()]);
        assert!(Corrections::find(&[], &all, Timestamp::MAX).missing.is_empty());
    }
}
