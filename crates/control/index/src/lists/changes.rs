//! The list `changes`: what has happened to apps and nodes in the last hour, as far as their
//! objects tell.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ControllerRevision, Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::{Container, NodeCondition, PodTemplateSpec};
use pontoon_cache::{CachedObject, Key};
use pontoon_codec::Codec;
use pontoon_diagnosis::cause::NodeCause;
use pontoon_diagnosis::words::{created, cut, seconds, text};
use pontoon_diagnosis::{Cause, Finding, Show, Sight, State};
use pontoon_model::conditions::ConditionExt;
use pontoon_model::docker::annotation;
use pontoon_model::names::{
    ANNOTATION_CONFIG_HASH, ANNOTATION_FORCE_UPDATE, ANNOTATION_OUTAGES, ANNOTATION_REVISION,
};
use pontoon_model::object::Meta;
use pontoon_model::resource::{DAEMON_SETS, EVENTS, NODES, PODS, STACK_DEPLOYMENTS};
use pontoon_model::stack::{DeploymentPhase, build_namespace};
use pontoon_stack_types::Stack;
use pontoon_units::format_span;
use serde::Deserialize;

use super::context::Context;
use crate::fields::{ChangeFields, Fields, PodFields};
use crate::losses::HISTORY_SECONDS;
use crate::release::Release;
use crate::row::{List, Row};

/// A change is named beside a failure that follows within this time.
const SUSPECT_SECONDS: i64 = 600;
/// The most revisions of an app that are compared.
const REVISIONS_MAX: usize = 11;
/// The most variables that a change names.
const VARIABLES_MAX: usize = 5;

/// How the ids of the changes begin that the row of an object adds to a list.
pub(crate) fn prefix_of(id: &str, list: List) -> String {
    format!("{id}{}", if list == List::Pods { "p" } else { "o" })
}

/// A change, unless it is too old.
fn change(
    context: &Context,
    key: &Key,
    part: &str,
    status: &str,
    fields: ChangeFields,
) -> Option<Row> {
    let is_old = context.clock.has_passed(Some(fields.at), HISTORY_SECONDS);
    (!is_old)
        .then(|| Row::new(List::Changes, key, status, Fields::Change(Box::new(fields))).part(part))
}

fn at(at: i64) -> ChangeFields {
    ChangeFields { at, ..ChangeFields::default() }
}

/// When a node was lost last.
pub(crate) fn last_loss(node: &Meta) -> Option<i64> {
    #[derive(Deserialize)]
    struct Outages {
        last: Timestamp,
    }
    Some(annotation::<Outages>(Some(&node.annotations), ANNOTATION_OUTAGES)?.last.as_second())
}

/// When a node last returned within its grace period, which its Ready condition does not show.
fn last_quick_return(node: &Meta) -> Option<i64> {
    #[derive(Deserialize)]
    struct Outages {
        ended: Timestamp,
    }
    Some(annotation::<Outages>(Some(&node.annotations), ANNOTATION_OUTAGES)?.ended.as_second())
}

pub(super) fn of_node(
    context: &Context,
    key: &Key,
    entry: &CachedObject,
    role: &str,
    ready: Option<&NodeCondition>,
) -> Vec<Arc<Row>> {
    let row = |part: &str, status: &str, time: Option<i64>, finding: Option<Finding>| {
        Some(change(context, key, part, status, at(time?))?.finish(Vec::from_iter(finding)))
    };
    let (lost, since) =
        (last_loss(entry.meta()), ready.and_then(|c| seconds(&c.last_transition_time)));
    let silent = Finding::new(State::Failing, Show::Moved, Cause::Node(NodeCause::WasLost));
    let mut rows = vec![
        row("ojoined", &format!("joined as {role}"), created(entry.meta()), None),
        row("olost", "was lost", lost, Some(silent)),
    ];
    let back = since.max(last_quick_return(entry.meta()));
    match ready {
        Some(ready) if ready.is_true() && lost.is_some() && back >= lost => {
            rows.push(row("oback", "came back", back, None));
        }
        Some(ready) if ready.is_false() => {
            let cause = Cause::Node(NodeCause::NotReady(cut(text(&ready.message))));
            let finding = Finding::new(State::Failing, Show::Events, cause);
            rows.push(row("odown", "is not ready", since, Some(finding)));
        }
        _ => {}
    }
    rows.into_iter().flatten().collect()
}

/// How a stack's newest deployment has ended.
pub(super) fn of_stack(context: &Context, key: &Key, stack: &Stack) -> Option<Arc<Row>> {
    let (number, time) = (stack.status.latest, stack.status.since?.as_second());
    let end = match stack.status.phase? {
        DeploymentPhase::Succeeded => "succeeded",
        DeploymentPhase::RolledBack => "failed, and was rolled back",
        DeploymentPhase::Failed => "failed",
        _ => return None,
    };
    let status = format!("deployment {number} {end}");
    let mut row = change(context, key, &format!("o{number}"), &status, at(time))?;
    if let Some(commit) = Release::of(context.cache, key, number).and_then(|it| it.commit) {
        row.status = format!("{status}: {}", commit.summary());
        row.needs = row.needs | Sight::of(STACK_DEPLOYMENTS);
    }
    Some(row.finish(Vec::new()))
}

/// That a pod replaces one of a lost node.
pub(super) fn of_pod(
    context: &Context,
    key: &Key,
    entry: &CachedObject,
    pod: &PodFields,
    title: Option<&str>,
) -> Vec<Arc<Row>> {
    let moved = || {
        let controller = entry.meta().controller().filter(|one| one.kind != DAEMON_SETS.kind)?;
        let time = created(entry.meta())?;
        let origin = context.losses.origin(&controller.uid, time)?;
        let (from, to) = (origin.node, pod.node.as_deref());
        let is_older = || {
            let found = context.cache.by_uid(&controller.uid);
            found.and_then(|(_, entry)| created(entry.meta())).is_some_and(|at| at < origin.lost_at)
        };
        if to == Some(from) || !(origin.was_seen || is_older()) {
            return None;
        }
        let status = match to {
            Some(to) if origin.was_seen => format!("moved from {from} to {to}"),
            Some(to) => format!("started on {to} when {from} was lost"),
            None => format!("waits for a node since {from} was lost"),
        };
        let (from, to) = (Some(from.to_owned()), pod.node.clone());
        let fields = ChangeFields { from, to, app: Some(pod.app.0.clone()), ..at(time) };
        let mut row = change(context, key, "pmoved", &status, fields)?;
        if !origin.was_seen {
            row.needs = row.needs | Sight::of(NODES);
        }
        Some(row.titled(title.map(str::to_owned)).finish(Vec::new()))
    };
    Vec::from_iter(moved())
}

/// The creation of an app, its rollouts, and its first failure if it has a problem.
pub(super) fn of_app(
    context: &Context,
    key: &Key,
    entry: &CachedObject,
    app: &Row,
    first_failure: Option<i64>,
) -> Vec<Arc<Row>> {
    let creation = created(entry.meta())
        .and_then(|time| change(context, key, "ocreated", "created", at(time)));
    let mut rows = Vec::from_iter(creation);
    rows.extend(rollouts(context, key, entry));
    let finish = |row: Row, findings| row.titled(app.title.clone()).finish(findings);
    let problem = app.findings.first().filter(|finding| finding.is_problem);
    let Some((problem, failed)) = problem.and_then(|one| Some((one, first_failure.or(one.since)?)))
    else {
        return rows.into_iter().map(|row| finish(row, Vec::new())).collect();
    };
    let needs = match first_failure {
        Some(_) => problem.needs | Sight::of(PODS) | Sight::of(EVENTS),
        None => problem.needs,
    };
    let earlier = rows.iter_mut().filter_map(|row| match &mut row.fields {
        Fields::Change(change) => {
            (0..=SUSPECT_SECONDS).contains(&(failed - change.at)).then_some(change)
        }
        _ => None,
    });
    if let Some(suspect) = earlier.max_by_key(|change| change.at) {
        let lead =
            if failed == suspect.at { "just".to_owned() } else { format_span(failed - suspect.at) };
        suspect.note = Some((format!("{lead} before its first failure"), needs));
    }
    let fields = ChangeFields { is_failure: true, ..at(failed) };
    let failure = change(context, key, "ofailed", "first failure", fields).map(|mut row| {
        row.needs = row.needs | needs;
        finish(row, vec![problem.clone()])
    });
    rows.into_iter().map(|row| finish(row, Vec::new())).chain(failure).collect()
}

pub(super) fn revision_of(set: &ReplicaSet) -> i64 {
    let annotations = set.metadata.annotations.as_ref();
    annotations.and_then(|all| all.get(ANNOTATION_REVISION)?.parse().ok()).unwrap_or(0)
}

fn template_of(revision: &CachedObject) -> Option<PodTemplateSpec> {
    match revision.get::<ReplicaSet>() {
        Some(set) => set.spec.template.clone(),
        None => {
            let data = &revision.get::<ControllerRevision>()?.data.0;
            PodTemplateSpec::from_json_value(data.pointer("/spec/template")?).ok()
        }
    }
}

fn rollouts(context: &Context, key: &Key, entry: &CachedObject) -> Vec<Row> {
    let deployment = entry.get::<Deployment>();
    let number = |revision: &CachedObject| match deployment {
        Some(_) => revision.get::<ReplicaSet>().map(|set| revision_of(set)),
        None => {
            let revision = revision.get::<ControllerRevision>()?;
            revision.data.0.pointer("/spec/template").and(revision.revision)
        }
    };
    let dependents = context.cache.dependents(&entry.meta().uid);
    let own = dependents.filter(|(other, _)| other.namespace == key.namespace);
    let mut revisions = Vec::from_iter(own.filter_map(|(_, one)| Some((number(one)?, one))));
    revisions.sort_by_key(|(number, _)| std::cmp::Reverse(*number));
    revisions.truncate(REVISIONS_MAX);
    // An undo uses an earlier ReplicaSet again. Only the Deployment has a time for that.
    let progressed = deployment.and_then(|deployment| {
        let mut conditions = deployment.status.as_ref()?.conditions.iter().flatten();
        seconds(&conditions.find(|one| text(&one.type_) == "Progressing")?.last_update_time)
    });
    let rollout = |(position, pair): (usize, &[(i64, &Arc<CachedObject>)])| {
        let [(number, new), (_, old)] = pair else { return None };
        let is_undo = created(new.meta()) < created(old.meta());
        let time =
            if is_undo { progressed.filter(|_| position == 0) } else { created(new.meta()) }?;
        if context.clock.has_passed(Some(time), HISTORY_SECONDS) {
            return None;
        }
        let difference = difference(&template_of(old)?, &template_of(new)?);
        let status = if is_undo { format!("rolled back: {difference}") } else { difference };
        let mut row =
            change(context, key, &format!("o{number}-{}", new.meta().name), &status, at(time))?;
        row.needs = row.needs | Sight::of(new.object.resource);
        Some(row)
    };
    revisions.windows(2).enumerate().filter_map(rollout).collect()
}

/// What differs between two templates. Of variables it has only the names.
fn difference(old: &PodTemplateSpec, new: &PodTemplateSpec) -> String {
    let [before, after] =
        [old, new].map(|one| one.spec.as_ref().map_or(&[][..], |s| &s.containers));
    let mut parts = Vec::new();
    for container in after {
        match before.iter().find(|old| old.name == container.name) {
            Some(old) => parts.extend(container_difference(old, container)),
            None => parts.push(format!("container {} added", container.name)),
        }
    }
    let removed = before.iter().filter(|old| after.iter().all(|new| new.name != old.name));
    parts.extend(removed.map(|old| format!("container {} removed", old.name)));
    let differs = |name: &str| {
        let [old, new] =
            [old, new].map(|one| one.metadata.as_ref()?.annotations.as_ref()?.get(name));
        old != new
    };
    if differs("kubectl.kubernetes.io/restartedAt") || differs(ANNOTATION_FORCE_UPDATE) {
        parts.push("restarted".to_owned());
    }
    if differs(ANNOTATION_CONFIG_HASH) {
        parts.push("a ConfigMap or Secret changed".to_owned());
    }
    if parts.is_empty() { "the pods' template changed".to_owned() } else { parts.join(", ") }
}

fn container_difference(old: &Container, new: &Container) -> Vec<String> {
    let mut parts = Vec::new();
    if old.image != new.image {
        let images = [text(&old.image), text(&new.image)];
        // The tag of a build is a hash. The stack's own change names the commit.
        if images.iter().all(|image| build_namespace(image).is_some()) {
            parts.push("build changed".to_owned());
        } else {
            parts.push(format!("image {}", images.join(" → ")));
        }
    }
    let [before, after] = [old, new].map(|container| container.env.as_deref().unwrap_or_default());
    let removed = before.iter().filter(|variable| !after.contains(variable));
    let changed = removed.chain(after.iter().filter(|variable| !before.contains(variable)));
    let names = BTreeSet::from_iter(changed.take(2 * VARIABLES_MAX).map(|one| one.name.as_str()));
    if !names.is_empty() {
        let more = if names.len() > VARIABLES_MAX { " and more" } else { "" };
        let names = Vec::from_iter(names.into_iter().take(VARIABLES_MAX)).join(", ");
        parts.push(format!("env {names}{more} changed"));
    }
    if (&old.command, &old.args) != (&new.command, &new.args) {
        parts.push("command changed".to_owned());
    }
    let [before, after] = [old, new].map(amounts);
    for name in BTreeSet::from_iter(before.keys().chain(after.keys())) {
        let [old, new] = [&before, &after].map(|all| all.get(name).copied().unwrap_or("none"));
        parts.extend((old != new).then(|| format!("{name} {old} → {new}")));
    }
    parts
}

/// A container's requests and limits, by names such as `cpu request`.
fn amounts(container: &Container) -> BTreeMap<String, &str> {
    let mut amounts = BTreeMap::new();
    if let Some(resources) = &container.resources {
        for (kind, all) in [("request", &resources.requests), ("limit", &resources.limits)] {
            for (name, amount) in all.iter().flatten() {
                amounts.insert(format!("{name} {kind}"), amount.0.as_str());
            }
        }
    }
    amounts
}
