//! Problems and changes, as the readers of the index get them. The history stores these types.

use jiff::Timestamp;
use pontoon_cache::Key;
use pontoon_diagnosis::cause::{HostCause, NodeCause, Topic};
use pontoon_diagnosis::{Cause, Finding, Show, Sight, State};
use pontoon_model::resource::{self, INGRESSES, NODES, Resource};
use serde::{Deserialize, Serialize};

use crate::deployment::Deployment;

/// The kind of the cluster as a whole, which has no API object.
const CLUSTER: &str = "Cluster";
/// The most nodes that a problem lists.
const NODES_MAX: usize = 64;
/// The most routes that a problem lists.
const ROUTES_MAX: usize = 10;

/// An object, as users name it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Subject {
    pub kind: String,
    /// Empty for a node, and for the cluster.
    pub namespace: String,
    pub name: String,
    /// Its name in Docker, one host of an Ingress, or else its own name.
    pub title: String,
}

impl Subject {
    pub fn cluster() -> Self {
        Self { kind: CLUSTER.to_owned(), title: "the cluster".to_owned(), ..Self::default() }
    }

    pub fn node(name: &str) -> Self {
        let [kind, name, title] = [NODES.kind, name, name].map(str::to_owned);
        Self { kind, name, title, ..Self::default() }
    }

    pub fn node_or_cluster(node: Option<&str>) -> Self {
        node.map_or_else(Self::cluster, Self::node)
    }

    /// What a user must be allowed to list to see it. Whoever sees the nodes sees the cluster.
    #[must_use]
    pub fn resource(&self) -> Option<&'static Resource> {
        let kind = if self.is_cluster() { NODES.kind } else { self.kind.as_str() };
        resource::ALL.iter().copied().find(|resource| resource.kind == kind)
    }

    /// `None` for the cluster.
    pub fn key(&self) -> Option<Key> {
        let resource = self.resource().filter(|_| !self.is_cluster())?;
        let namespace = resource.namespaced.then_some(self.namespace.as_str());
        Some(Key::new(resource, namespace, &self.name))
    }

    /// Whether a name is its own, its title, or that of its stack.
    #[must_use]
    pub fn is_called(&self, name: &str) -> bool {
        let is_in_stack = self.title.strip_prefix(name).is_some_and(|rest| rest.starts_with('_'));
        self.name == name || self.title == name || is_in_stack
    }

    pub fn is_cluster(&self) -> bool {
        self.kind == CLUSTER
    }

    pub fn is_node(&self) -> bool {
        self.kind == NODES.kind
    }
}

/// Docker's users know no namespaces, and a host has one owner.
impl std::fmt::Display for Subject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { kind, namespace, name, title } = self;
        match kind.as_str() {
            "Node" => write!(f, "node {title}"),
            "Stack" => write!(f, "stack {title}"),
            "PersistentVolumeClaim" if title != name => write!(f, "volume {title}"),
            "PersistentVolumeClaim" => write!(f, "volume {namespace}/{title}"),
            "Service" => write!(f, "service {namespace}/{title}"),
            _ if title != name && title != "*" => write!(f, "{title}"),
            _ => write!(f, "{namespace}/{name}"),
        }
    }
}

/// The worse is the greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    #[default]
    Warning,
    Failing,
}

/// What is wrong with one aspect of an object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Problem {
    #[serde(flatten)]
    pub subject: Subject,
    pub topic: Topic,
    pub severity: Severity,
    /// A few words, such as `Crashing`.
    pub verdict: String,
    /// A sentence.
    pub cause: String,
    pub since: Option<Timestamp>,
    /// What changed in the hour before, the newest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<Change>,
    /// The deployment that has failed, or that the app runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deployment: Option<Deployment>,
    /// The hosts of an app that has no ready pod.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sites: Vec<String>,
    /// The paths of a site's failing routes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<String>,
    /// The ends of its bad paths.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
    /// The pod whose log shows the cause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod: Option<String>,
    /// The other resources that it was read from. A reader must be allowed to list them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub needs: Vec<String>,
    /// Whether it was found in the nodes' counters, which a new leader takes a while to read.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_sampled: bool,
    /// Whether a scheduled backup or copy has failed.
    #[serde(skip)]
    pub is_of_backups: bool,
    #[serde(skip)]
    pub origin: Origin,
}

impl Problem {
    /// What the finding alone says.
    pub fn of(subject: Subject, finding: &Finding) -> Self {
        let is_failing = finding.state == State::Failing;
        let nodes = match &finding.cause {
            Cause::Node(NodeCause::Paths(cause)) => {
                cause.nodes.iter().take(NODES_MAX).cloned().collect()
            }
            _ => Vec::new(),
        };
        let routes: Vec<String> = match &finding.cause {
            Cause::Host(HostCause::FailingRoutes(cause)) => {
                cause.paths.iter().take(ROUTES_MAX).cloned().collect()
            }
            _ => Vec::new(),
        };

        Self {
            subject,
            nodes,
            topic: finding.cause.topic(),
            severity: if is_failing { Severity::Failing } else { Severity::Warning },
            verdict: finding.cause.verdict().unwrap_or_default().to_owned(),
            cause: finding.cause.sentence(),
            since: finding.since.and_then(|since| Timestamp::from_second(since).ok()),
            pod: finding.evidence.pod.clone().filter(|_| finding.evidence.show == Show::Log),
            needs: plurals(finding.needs),
            is_of_backups: matches!(&finding.cause, Cause::Backup(cause) if cause.is_failure()),
            is_sampled: is_from_counters(finding) || !routes.is_empty(),
            routes,
            ..Self::default()
        }
    }

    pub fn is_of_paths(&self) -> bool {
        matches!(self.topic, Topic::Paths | Topic::Relays)
    }

    /// Whether a site is down.
    pub fn is_outage(&self) -> bool {
        self.subject.kind == INGRESSES.kind
            && self.topic == Topic::Health
            && self.severity == Severity::Failing
    }
}

/// Whether only an index that reads the counters of hosts has this finding.
pub(crate) fn is_from_counters(finding: &Finding) -> bool {
    matches!(finding.cause, Cause::Host(HostCause::ServerErrors { .. } | HostCause::CutOff { .. }))
}

pub(crate) fn plurals(sight: Sight) -> Vec<String> {
    sight.resources().map(|resource| resource.plural.to_owned()).collect()
}

/// Which other problem would explain a problem.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Origin {
    #[default]
    Unknown,
    /// The loss of this node.
    Node(String),
    /// The bad paths of this node, or of the cluster.
    Paths(Subject),
    /// A failure of one of these apps, which serve a site.
    Apps(Vec<Subject>),
    /// A node whose proxy does not serve.
    Proxy,
    /// The failed deployment of this stack.
    Deployment(Subject),
    /// A deployment that is under way. It will either mend the problem, or fail and name it.
    Rollout,
}

/// A change that came before a problem, such as a rollout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Change {
    #[serde(flatten)]
    pub subject: Subject,
    pub at: Timestamp,
    /// As in `image cart:6 → cart:7`.
    pub what: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub needs: Vec<String>,
}
