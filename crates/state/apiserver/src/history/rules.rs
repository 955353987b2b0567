//! Which writes make an entry in the history, and what it says. Pure.

use jiff::Timestamp;
use pontoon_model::docker::{UpdateState, UpdateStatus, annotation};
use pontoon_model::names::{
    ANNOTATION_DOCKER_NAME, ANNOTATION_DOCKER_VOLUME, ANNOTATION_OUTAGES, ANNOTATION_UPDATE_STATUS,
    LABEL_CONTROL_PLANE, LABEL_DOCKER_STACK, TAINT_DRAINED,
};
use pontoon_model::object::{Meta, Object};
use pontoon_model::resource::{
    CRON_JOBS, DAEMON_SETS, DEPLOYMENTS, NODES, PERSISTENT_VOLUME_CLAIMS, REPLICA_SETS,
    REPLICATION_CONTROLLERS, Resource, STACKS, STATEFUL_SETS,
};
use pontoon_model::stack::StackName;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{AUTOSCALER, HistoryEntry, template};

/// Pods and Jobs come and go all the time, so they make no entries.
pub(super) const WORKLOADS: [&Resource; 6] =
    [DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS, CRON_JOBS, REPLICA_SETS, REPLICATION_CONTROLLERS];
/// The name of an anonymous volume has this many hexadecimal digits.
const ANONYMOUS_NAME_LENGTH: usize = 64;

/// Who makes a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Actor<'a> {
    User(&'a str),
    Autoscaler,
    /// A stack's account, which writes for one of its deployments.
    Stack,
    /// A controller or a job of the cluster.
    Cluster,
}

impl<'a> Actor<'a> {
    /// `is_client` tells an API request from the cluster's own writes under the same account.
    pub(super) fn of(user: &'a str, is_client: bool) -> Self {
        match user {
            // The Docker API doesn't authenticate its callers.
            "pontoon:docker" => Self::User("docker"),
            "system:serviceaccount:kube-system:horizontal-pod-autoscaler" => Self::Autoscaler,
            _ if user.starts_with("system:stack:") => Self::Stack,
            "system:apiserver" => Self::Cluster,
            _ if user.starts_with("system:") && !is_client => Self::Cluster,
            _ => Self::User(user),
        }
    }

    fn name(self) -> &'a str {
        match self {
            Self::User(name) => name,
            Self::Autoscaler => AUTOSCALER,
            Self::Stack | Self::Cluster => "pontoon",
        }
    }
}

/// One write of an object.
#[derive(Clone, Copy)]
pub(super) enum Write<'w> {
    Create(&'w Object),
    Update { old: &'w Object, new: &'w Object },
    Remove(&'w Object),
}

impl<'w> Write<'w> {
    pub(super) fn object(self) -> &'w Object {
        match self {
            Self::Create(object) | Self::Update { new: object, .. } | Self::Remove(object) => {
                object
            }
        }
    }

    /// An object with finalizers counts as deleted when it's marked, and not when it's removed.
    pub(super) fn is_deletion(self) -> bool {
        match self {
            Self::Create(_) => false,
            Self::Update { old, new } => new.meta.is_terminating() && !old.meta.is_terminating(),
            Self::Remove(old) => !old.meta.is_terminating(),
        }
    }
}

/// The entry for a write, if it deserves one.
pub(super) fn entry(write: Write<'_>, actor: Actor<'_>, now: Timestamp) -> Option<HistoryEntry> {
    let object = write.object();
    let (what, user) = if object.resource == NODES {
        of_node(write, actor)?
    } else if object.resource == PERSISTENT_VOLUME_CLAIMS {
        of_claim(write, actor)?
    } else if object.resource == STACKS {
        write.is_deletion().then(|| ("deleted".to_owned(), actor.name()))?
    } else {
        (of_workload(write, actor)?, actor.name())
    };
    Some(about(object, what, user, now))
}

/// The entry for the first eviction from a cordoned node.
pub(super) fn drain(node: &Object, actor: Actor<'_>, now: Timestamp) -> Option<HistoryEntry> {
    let entry = about(node, Availability::Drained.what().to_owned(), actor.name(), now);
    let is_cordoned = availability(node) == Some(Availability::Cordoned);
    is_cordoned.then(|| HistoryEntry { id: format!("{}-drain", entry.id), ..entry })
}

fn about(object: &Object, what: String, user: &str, now: Timestamp) -> HistoryEntry {
    let meta = &object.meta;
    let namespace = meta.namespace.clone().unwrap_or_default();
    let title = [ANNOTATION_DOCKER_NAME, ANNOTATION_DOCKER_VOLUME]
        .into_iter()
        .find_map(|name| meta.annotations.get(name));
    let stack = match meta.labels.get(LABEL_DOCKER_STACK) {
        _ if object.resource == STACKS => Some(meta.name.clone()),
        Some(label) => StackName::of_label(&namespace, label).map(|stack| stack.name),
        None => None,
    };
    let entry = HistoryEntry {
        kind: object.resource.kind.to_owned(),
        namespace,
        name: meta.name.clone(),
        title: title.unwrap_or(&meta.name).clone(),
        at: Timestamp::from_second(now.as_second()).unwrap_or(now),
        what,
        user: user.to_owned(),
        stack: stack.unwrap_or_default(),
        // Only one write can replace a version.
        id: format!("{}-{}", meta.uid, meta.resource_version),
        ..HistoryEntry::default()
    };
    entry.bounded()
}

fn decode<T: DeserializeOwned>(object: &Object) -> Option<T> {
    serde_json::from_slice(&object.stored()).ok()
}

fn of_claim<'a>(write: Write<'_>, actor: Actor<'a>) -> Option<(String, &'a str)> {
    if !write.is_deletion() {
        return None;
    }
    let docker_name = write.object().meta.annotations.get(ANNOTATION_DOCKER_VOLUME);
    let user = match (docker_name, actor) {
        (None, Actor::User(name)) => name,
        // The cluster replaces claims, and deletes temporary ones.
        (None, _) => return None,
        (Some(name), _) if is_anonymous(name) => return None,
        // A Docker volume is gone once its node says so, and the node doesn't know who asked.
        (Some(_), Actor::Cluster) => "",
        // The claim only mirrors the volume, and will be created again.
        (Some(_), _) => return None,
    };
    Some(("deleted".to_owned(), user))
}

fn is_anonymous(volume: &str) -> bool {
    volume.len() == ANONYMOUS_NAME_LENGTH && volume.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// The entry for a deletion that the cluster makes because a user has asked for it.
pub(super) fn requested_deletion(object: &Object, user: &str, now: Timestamp) -> HistoryEntry {
    let what = if object.resource == NODES { "removed" } else { "deleted" };
    about(object, what.to_owned(), Actor::of(user, true).name(), now)
}

#[derive(Deserialize)]
struct Workload {
    spec: WorkloadSpec,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct WorkloadSpec {
    replicas: Option<i64>,
    template: Value,
    job_template: Option<Box<Workload>>,
}

impl WorkloadSpec {
    fn pod_template(&self) -> &Value {
        self.job_template.as_ref().map_or(&self.template, |job| &job.spec.template)
    }
}

fn of_workload(write: Write<'_>, actor: Actor<'_>) -> Option<String> {
    let object = write.object();
    // The stack's deployment or the ReplicaSet's Deployment has the entry.
    let is_part = actor == Actor::Stack
        || (actor == Actor::Cluster && object.meta.labels.contains_key(LABEL_DOCKER_STACK))
        || (object.resource == REPLICA_SETS && object.meta.controller().is_some());
    match write {
        _ if is_part => None,
        _ if write.is_deletion() => Some("deleted".to_owned()),
        Write::Create(_) => Some("created".to_owned()),
        // A write of the status keeps the generation.
        Write::Update { old, new } if old.meta.generation != new.meta.generation => {
            workload_update(old, new)
        }
        Write::Update { .. } | Write::Remove(_) => None,
    }
}

fn workload_update(old: &Object, new: &Object) -> Option<String> {
    let before = decode::<Workload>(old)?.spec;
    let after = decode::<Workload>(new)?.spec;
    let mut parts = Vec::new();
    if let Some((from, to)) = before.replicas.zip(after.replicas).filter(|(from, to)| from != to) {
        parts.push(format!("scaled from {from} to {to}"));
    }
    if before.pod_template() != after.pod_template() {
        let difference = template::difference(before.pod_template(), after.pod_template());
        let is_rollback = begins_rollback(&old.meta, &new.meta);
        parts.push(if is_rollback { format!("rolled back: {difference}") } else { difference });
    }
    (!parts.is_empty()).then(|| parts.join(", "))
}

/// Only Swarm says that a write is a rollback. `kubectl rollout undo` sends an ordinary patch.
fn begins_rollback(old: &Meta, new: &Meta) -> bool {
    let status =
        |meta: &Meta| annotation::<UpdateStatus>(Some(&meta.annotations), ANNOTATION_UPDATE_STATUS);
    let after = status(new).filter(|status| status.state == UpdateState::RollbackStarted);
    after.is_some() && after != status(old)
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Node {
    spec: NodeSpec,
    status: NodeStatus,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct NodeSpec {
    unschedulable: bool,
    taints: Vec<Taint>,
}

#[derive(Deserialize)]
struct Taint {
    key: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct NodeStatus {
    conditions: Vec<Condition>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Condition {
    r#type: String,
    status: String,
}

/// The parts of [`ANNOTATION_OUTAGES`] that say when a node was lost, and when it came back within
/// its grace period. Its Ready condition doesn't show such an outage.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Outages {
    last: Option<Timestamp>,
    ended: Option<Timestamp>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Availability {
    Active,
    Cordoned,
    Drained,
}

impl Availability {
    fn what(self) -> &'static str {
        match self {
            Self::Active => "activated",
            Self::Cordoned => "cordoned",
            Self::Drained => "drained",
        }
    }
}

impl Node {
    fn availability(&self) -> Availability {
        match self.spec.unschedulable {
            false => Availability::Active,
            true if self.spec.taints.iter().any(|taint| taint.key == TAINT_DRAINED) => {
                Availability::Drained
            }
            true => Availability::Cordoned,
        }
    }

    fn ready(&self) -> Option<&str> {
        let ready = self.status.conditions.iter().find(|condition| condition.r#type == "Ready");
        ready.map(|condition| condition.status.as_str())
    }
}

fn availability(node: &Object) -> Option<Availability> {
    decode::<Node>(node).map(|node| node.availability())
}

/// Whether a write ends a node's drain, so that the next eviction begins another.
pub(super) fn ends_drain(write: Write<'_>) -> bool {
    match write {
        _ if write.object().resource != NODES => false,
        Write::Update { old, new } => availability(old) != availability(new),
        Write::Create(_) | Write::Remove(_) => true,
    }
}

fn of_node<'a>(write: Write<'_>, actor: Actor<'a>) -> Option<(String, &'a str)> {
    let (old, new) = match write {
        _ if write.is_deletion() => return Some(("removed".to_owned(), actor.name())),
        Write::Create(node) => {
            let is_manager = node.meta.labels.contains_key(LABEL_CONTROL_PLANE);
            let role = if is_manager { "manager" } else { "worker" };
            return Some((format!("joined as {role}"), ""));
        }
        Write::Update { old, new } => (old, new),
        Write::Remove(_) => return None,
    };
    let before = decode::<Node>(old)?;
    let after = decode::<Node>(new)?;
    if before.availability() != after.availability() {
        return Some((after.availability().what().to_owned(), actor.name()));
    }

    let [was, is] = [old, new].map(|node| {
        annotation::<Outages>(Some(&node.meta.annotations), ANNOTATION_OUTAGES).unwrap_or_default()
    });
    let what = match (before.ready(), after.ready()) {
        _ if is.last > was.last => "was lost",
        _ if is.last.is_some() && is.ended.is_some() && was.ended.is_none() => "came back",
        (Some("Unknown"), Some("True")) => "came back",
        (Some("True"), Some("False")) => "is not ready",
        (Some("False"), Some("True")) => "is ready",
        _ => return None,
    };
    Some((what.to_owned(), ""))
}
