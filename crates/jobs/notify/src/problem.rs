//! What the diagnosis says at one moment, and how the leader gets that.

use futures::future::BoxFuture;
use jiff::Timestamp;
use pontoon_diagnosis::cause::Topic;
use pontoon_model::resource::{self, NODES, Resource};
use serde::{Deserialize, Serialize};

/// An object, as users name it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Subject {
    pub kind: String,
    /// Empty for a node.
    pub namespace: String,
    pub name: String,
    /// Its name in Docker, one host of an Ingress, or else its own name.
    pub title: String,
}

impl Subject {
    #[must_use]
    pub fn resource(&self) -> Option<&'static Resource> {
        resource::ALL.iter().copied().find(|resource| resource.kind == self.kind)
    }

    /// Whether a name is its own, its title, or that of its stack.
    #[must_use]
    pub fn is_called(&self, name: &str) -> bool {
        let is_in_stack = self.title.strip_prefix(name).is_some_and(|rest| rest.starts_with('_'));
        self.name == name || self.title == name || is_in_stack
    }

    pub(crate) fn is_node(&self) -> bool {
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
    /// The pod whose log shows the cause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod: Option<String>,
    /// The other resources that it was read from. A reader must be allowed to list them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub needs: Vec<String>,
    /// Whether it was found in the nodes' counters, which a new leader takes a while to read.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_sampled: bool,
    #[serde(skip)]
    pub origin: Origin,
}

/// Which other problem would explain a problem.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Origin {
    #[default]
    Unknown,
    /// The loss of this node.
    Node(String),
    /// A failure of one of these apps, which serve a site.
    Apps(Vec<Subject>),
}

/// Something that happened to an object, such as a rollout.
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
    /// Tells it from the other changes of that second.
    #[serde(skip)]
    pub id: String,
}

/// The diagnosis of a manager.
pub trait ProblemSource: Send + Sync + 'static {
    /// Keeps the diagnosis current until the observer is dropped. With `reads_counters` it also
    /// asks the nodes which sites answer with errors.
    fn observe(&self, reads_counters: bool) -> Box<dyn Observer>;

    /// The address of the page, with a slash at its end.
    fn page_url(&self) -> BoxFuture<'_, Option<String>>;
}

/// `problems` and `changes` return `None` until the diagnosis is complete, and while there is
/// nothing new.
pub trait Observer: Send {
    /// Whether it is too early to call an absent problem resolved: a deployment is under way, new
    /// pods are starting, or the nodes' counters are not all read.
    fn is_undecided(&self, problem: &Problem) -> bool;

    fn problems(&mut self) -> Option<Vec<Problem>>;

    /// Those of the last hour.
    fn changes(&mut self) -> Option<Vec<Change>>;
}
