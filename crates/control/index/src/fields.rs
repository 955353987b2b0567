//! What the rows of each list have besides the common fields. The dashboard's `types.js` describes
//! them; those that are skipped are for the index.

use std::sync::Arc;

use pontoon_cache::Key;
use pontoon_diagnosis::Sight;
use pontoon_diagnosis::app::AutoscalerFailure;
use pontoon_diagnosis::custom::Condition;
use pontoon_diagnosis::pod::Trouble;
use pontoon_diagnosis::words::{Labels, text};
use pontoon_diagnosis::workload::Mode;
use pontoon_model::resource::{
    ENDPOINTS, INGRESSES, PERSISTENT_VOLUMES, PODS, REPLICA_SETS, SECRETS, SERVICES,
    STACK_DEPLOYMENTS, STACKS,
};
use pontoon_model::stack::DeploymentPhase;
use serde::{Serialize, Serializer};
use serde_json::Value;

use crate::availability::Availability;
use crate::backups::{BackupFields, ScheduleFields};
use crate::deployment::Deployment;
use crate::release::{Commit, Release};
use crate::row::List;

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(untagged)]
pub enum Fields {
    App(Box<AppFields>),
    Pod(Box<PodFields>),
    Node(Box<NodeFields>),
    Volume(Box<VolumeFields>),
    Host(Box<HostFields>),
    Service(Box<ServiceFields>),
    Stack(Box<StackFields>),
    Change(Box<ChangeFields>),
    Move(Box<MoveFields>),
    Fit(Box<FitFields>),
    Zone(Box<ZoneFields>),
    Kind(Box<KindFields>),
    Custom(Box<CustomFields>),
    Network {
        #[serde(skip_serializing_if = "Option::is_none")]
        subnet: Option<String>,
        members: usize,
        internal: bool,
    },
    Config {
        keys: Vec<String>,
        #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
        kind: Option<String>,
        /// Only in the ConfigMap with the settings of the backups.
        #[serde(skip)]
        backups: Option<Box<ScheduleFields>>,
    },
    /// In `problems` and `search`.
    Found {
        list: List,
        #[serde(skip_serializing_if = "Option::is_none")]
        detail: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        swarm: Option<Swarm>,
        #[serde(skip_serializing_if = "Option::is_none")]
        container: Option<String>,
    },
}

/// An object, and its title.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ref(pub Key, pub Option<String>);

impl Serialize for Ref {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self(key, title) = self;
        let values = [key.resource.kind, key.namespace(), key.name.as_str()];
        let values = values.into_iter().chain(title.as_deref());
        serializer.collect_map(["kind", "namespace", "name", "title"].into_iter().zip(values))
    }
}

/// Cores or bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Amount {
    pub capacity: f64,
    pub requested: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub used: Option<f64>,
}

impl Amount {
    pub fn cpu(capacity_millis: i64, requested_millis: i128) -> Self {
        let (capacity, requested) = (capacity_millis as f64 / 1e3, requested_millis as f64 / 1e3);
        Self { capacity, requested, used: None }
    }

    pub fn memory(capacity: i64, requested: i128) -> Self {
        Self { capacity: capacity as f64, requested: requested as f64, used: None }
    }

    pub fn add(&mut self, other: Self) {
        let sum = |a: f64, b: f64| ((a + b) * 1e3).round() / 1e3;
        self.capacity = sum(self.capacity, other.capacity);
        self.requested = sum(self.requested, other.requested);
        self.used = other.used.map(|used| sum(self.used.unwrap_or(0.0), used)).or(self.used);
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct AppFields {
    pub ready: i32,
    pub desired: i32,
    pub updated: i32,
    pub images: Vec<String>,
    /// The commit that it runs, if its stack has built its image.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commit: Option<Commit>,
    pub hosts: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undo: Option<Undo>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub autoscale: Option<Autoscale>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub swarm: Option<Swarm>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
    /// The named volumes of a Swarm service, and the nodes on which its tasks have them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub volume_nodes: Vec<String>,
    /// The labels of its pods.
    #[serde(skip)]
    pub labels: Labels,
    /// Whether it is normal that it has no running pod.
    #[serde(skip)]
    pub may_be_off: bool,
}

impl AppFields {
    /// Its stack, whether or not the cluster keeps that. `own` is the app.
    pub fn stack(&self, own: &Key) -> Option<Key> {
        Some(Key::new(STACKS, own.namespace.as_deref(), self.swarm.as_ref()?.stack.as_ref()?))
    }

    /// Its name in Docker.
    pub fn title(&self) -> Option<&String> {
        self.swarm.as_ref().map(|swarm| &swarm.service).or(self.container.as_ref())
    }
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Undo {
    pub replica_set: String,
    pub revision: i64,
    pub images: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Autoscale {
    pub min: i64,
    pub max: i64,
    #[serde(skip)]
    pub autoscaler: Key,
    #[serde(skip)]
    pub failure: Option<AutoscalerFailure>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Swarm {
    pub service: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
    pub mode: Mode,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct PodFields {
    pub app: Ref,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    pub ready: usize,
    pub containers: Vec<String>,
    pub init_containers: Vec<String>,
    pub restarts: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restarted: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ip: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_limit: Option<i64>,
    #[serde(skip)]
    pub facts: PodFacts,
}

/// What a pod adds to the rows of other objects.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PodFacts {
    pub uid: String,
    pub is_finished: bool,
    pub has_succeeded: bool,
    pub is_ready: bool,
    /// Millicores and bytes.
    pub requests: (i64, i64),
    pub claims: Vec<Key>,
    pub networks: Vec<Key>,
    /// Whether it is a task that has not finished, with a named volume on its node.
    pub has_local_volume: bool,
    /// Its place among the pods of its app that are not fine.
    pub trouble: Option<Trouble>,
    pub first_failure: Option<i64>,
    /// When it crashed again after it had recovered.
    pub relapse: Option<i64>,
    /// The uid of the controller that would replace it on another node.
    pub replacer: Option<String>,
    /// When its node was lost.
    pub lost_at: Option<i64>,
    /// When it was asked to stop.
    pub deleted_at: Option<i64>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeFields {
    pub role: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    pub availability: Availability,
    pub pods: i64,
    pub cpu: Amount,
    pub memory: Amount,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod_range: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    #[serde(skip)]
    pub is_ready: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct ZoneFields {
    pub cells: String,
    pub cpu: Amount,
    pub memory: Amount,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct ChangeFields {
    pub at: i64,
    /// Each with what a user must be allowed to list to see it.
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "without_sight")]
    pub user: Option<(String, Sight)>,
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "without_sight")]
    pub commit: Option<(String, Sight)>,
    /// Orders the changes of one second.
    #[serde(skip)]
    pub revision: u64,
    /// The titles of the services that a deployment changed. Empty if it may concern any of them.
    #[serde(skip)]
    pub services: Vec<String>,
    /// For a replica that has moved: the node that it left, and the node that it's on.
    #[serde(skip)]
    pub nodes: Vec<String>,
}

impl ChangeFields {
    /// Whether a stack's change concerns its service with this title.
    pub fn concerns(&self, service: &str) -> bool {
        self.services.is_empty() || self.services.iter().any(|title| title == service)
    }
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct MoveFields {
    pub at: i64,
    pub from: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    #[serde(skip)]
    pub app: Ref,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct FitFields {
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "without_sight")]
    pub fits_if: Option<(String, Sight)>,
    pub cpu: Amount,
    pub memory: Amount,
}

fn without_sight<S: Serializer>(value: &Option<(String, Sight)>, to: S) -> Result<S::Ok, S::Error> {
    value.as_ref().map(|(text, _)| text).serialize(to)
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct VolumeFields {
    /// Whether it is one of Docker's named volumes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub docker: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<i64>,
    pub apps: Vec<Ref>,
    pub copies: Arc<[CopyFields]>,
    /// The copies of a replicated volume.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub replicas: Vec<pontoon_model::replicated::CopySummary>,
    /// Whoever sees the claim sees these, since a namespace's users make and restore its backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupFields>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct CopyFields {
    pub name: String,
    /// Whether it is the data that a restore or a move has replaced.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub former: bool,
    pub node: String,
    pub at: i64,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct HostFields {
    pub host: String,
    pub backends: Vec<String>,
    pub ready: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate: Option<Certificate>,
    pub apps: Vec<Ref>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct StackFields {
    pub latest: u32,
    pub current: u32,
    pub urls: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repository: Option<String>,
    /// The deployment that its services run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release: Option<Release>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preview: Option<PreviewOf>,
    /// How many services it has, and how many of them are fine.
    pub apps: usize,
    pub ready: usize,
    /// Whether it is being built or deployed.
    #[serde(skip)]
    pub is_busy: bool,
    /// The phase of its newest deployment.
    #[serde(skip)]
    pub phase: Option<DeploymentPhase>,
    /// The deployment that its apps are from, and the newest deployment if that is its problem.
    #[serde(skip)]
    pub running: Option<Deployment>,
    #[serde(skip)]
    pub failed: Option<Deployment>,
}

/// The stack that a preview belongs to, and the preview's branch or chosen name.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct PreviewOf {
    pub parent: String,
    pub name: String,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Certificate {
    pub issuer: String,
    pub expires: i64,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct ServiceFields {
    #[serde(rename = "type")]
    pub kind: String,
    pub addresses: Vec<String>,
    pub ports: Vec<String>,
    pub ready: usize,
    pub apps: Vec<Ref>,
    #[serde(skip)]
    pub selector: Option<Labels>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct KindFields {
    pub definition: String,
    pub group: String,
    pub version: String,
    pub short_names: Vec<String>,
    pub namespaced: bool,
    pub objects: usize,
    pub columns: Vec<Column>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Column {
    pub name: String,
    #[serde(rename = "type")]
    pub kind: String,
    pub wide: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct CustomFields {
    pub version: String,
    pub plural: String,
    pub cells: Vec<Value>,
    pub conditions: Vec<Condition>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<Owner>,
}

/// It is in the namespace of what it owns, or in none.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Owner {
    pub kind: String,
    pub name: String,
}

impl Owner {
    pub fn is(&self, kind: &str, name: &str) -> bool {
        self.name == name && self.kind == kind
    }
}

/// What the relation between an app and its hosts is read from.
fn routes() -> Sight {
    Sight::of(INGRESSES) | Sight::of(SERVICES)
}

fn sight_of(apps: &[Ref]) -> Sight {
    apps.iter().fold(Sight::NONE, |all, app| all | Sight::of(app.0.resource))
}

impl Fields {
    /// A sight with which [`Fields::hide`] hides nothing.
    pub fn uses(&self) -> Sight {
        let of = |text: &Option<(String, Sight)>| text.as_ref().map_or(Sight::NONE, |text| text.1);
        match self {
            Self::App(app) => {
                let scaler = app.autoscale.as_ref().map(|one| Sight::of(one.autoscaler.resource));
                let undo = app.undo.as_ref().map(|_| Sight::of(REPLICA_SETS));
                let hosts = app.hosts.first().map(|_| routes());
                let nodes = app.volume_nodes.first().map(|_| Sight::of(PODS));
                let commit = app.commit.as_ref().map(|_| Sight::of(STACK_DEPLOYMENTS));
                let all = [scaler, undo, hosts, nodes, commit].into_iter().flatten();
                all.fold(Sight::NONE, |all, one| all | one)
            }
            Self::Node(_) | Self::Network { .. } => Sight::of(PODS),
            Self::Fit(fit) => Sight::of(PODS) | of(&fit.fits_if),
            Self::Change(change) => of(&change.user) | of(&change.commit),
            Self::Volume(_) => Sight::of(PODS) | Sight::of(PERSISTENT_VOLUMES),
            Self::Host(host) => {
                routes() | Sight::of(ENDPOINTS) | Sight::of(SECRETS) | sight_of(&host.apps)
            }
            Self::Service(service) => Sight::of(ENDPOINTS) | sight_of(&service.apps),
            Self::Stack(_) => Sight::of(STACK_DEPLOYMENTS),
            Self::Pod(_)
            | Self::Move(_)
            | Self::Zone(_)
            | Self::Kind(_)
            | Self::Custom(_)
            | Self::Config { .. }
            | Self::Found { .. } => Sight::NONE,
        }
    }

    /// Removes what was read from resources outside the sight.
    pub fn hide(&mut self, sight: Sight) {
        let is_hidden = |text: &mut (String, Sight)| !sight.covers(text.1);
        match self {
            Self::App(app) => {
                app.autoscale.take_if(|one| !sight.has(one.autoscaler.resource));
                app.undo.take_if(|_| !sight.has(REPLICA_SETS));
                app.hosts.retain(|_| sight.covers(routes()));
                app.volume_nodes.retain(|_| sight.has(PODS));
                app.commit.take_if(|_| !sight.has(STACK_DEPLOYMENTS));
            }
            Self::Stack(stack) if !sight.has(STACK_DEPLOYMENTS) => stack.release = None,
            Self::Node(node) if !sight.has(PODS) => {
                (node.pods, node.cpu.requested, node.memory.requested) = (0, 0.0, 0.0);
            }
            Self::Network { members, .. } if !sight.has(PODS) => *members = 0,
            Self::Fit(fit) => {
                fit.fits_if.take_if(is_hidden);
                if !sight.has(PODS) {
                    (fit.cpu.requested, fit.memory.requested) = (0.0, 0.0);
                }
            }
            Self::Change(change) => {
                change.user.take_if(is_hidden);
                change.commit.take_if(is_hidden);
            }
            Self::Volume(volume) => {
                volume.node.take_if(|_| !sight.has(PERSISTENT_VOLUMES));
                volume.size.take_if(|_| volume.docker && !sight.has(PERSISTENT_VOLUMES));
                volume.apps.retain(|_| sight.has(PODS));
            }
            Self::Host(host) => {
                host.certificate.take_if(|_| !sight.has(SECRETS));
                host.apps.retain(|app| sight.has(SERVICES) && sight.has(app.0.resource));
                host.ready *= usize::from(sight.has(ENDPOINTS));
            }
            Self::Service(service) => {
                service.apps.retain(|app| sight.has(app.0.resource));
                service.ready *= usize::from(sight.has(ENDPOINTS));
            }
            _ => {}
        }
    }

    /// What filters search besides name, status and cause.
    pub fn texts(&self) -> Vec<&str> {
        fn all<'t>(texts: &[&'t str], lists: &[&'t Vec<String>]) -> Vec<&'t str> {
            let listed = lists.iter().copied().flatten().map(String::as_str);
            texts.iter().copied().chain(listed).filter(|text| !text.is_empty()).collect()
        }
        match self {
            Self::App(app) => {
                let stack = app.swarm.as_ref().map_or("", |swarm| text(&swarm.stack));
                all(&[stack], &[&app.images, &app.hosts, &app.volumes])
            }
            Self::Pod(pod) => all(&[text(&pod.ip), text(&pod.node)], &[&pod.containers]),
            Self::Node(node) => {
                let places = [&node.address, &node.pod_range, &node.zone, &node.version].map(text);
                [all(&places, &[]), vec![node.role]].concat()
            }
            Self::Volume(one) => all(&[&one.node, &one.volume, &one.class].map(text), &[]),
            Self::Host(host) => all(&[host.host.as_str()], &[&host.backends]),
            Self::Service(service) => all(&[], &[&service.addresses, &service.ports]),
            Self::Stack(stack) => all(&[text(&stack.repository)], &[&stack.urls]),
            Self::Change(change) => {
                change.user.iter().chain(&change.commit).map(|(text, _)| text.as_str()).collect()
            }
            Self::Move(moved) => all(&[&moved.from, text(&moved.to)], &[]),
            Self::Network { subnet, .. } => all(&[text(subnet)], &[]),
            Self::Config { keys, kind, .. } => all(&[text(kind)], &[keys]),
            Self::Kind(kind) => all(&[kind.definition.as_str()], &[&kind.short_names]),
            Self::Custom(object) => object.cells.iter().filter_map(Value::as_str).collect(),
            Self::Fit(_) | Self::Zone(_) | Self::Found { .. } => Vec::new(),
        }
    }
}
