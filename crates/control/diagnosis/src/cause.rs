//! The causes of findings, and the sentence for each.
//!
//! A cause keeps the messages of other components as they were written. Its sentence may shorten a
//! message that it knows, but no rule depends on that.

mod app;
mod backup;
mod condition_kind;
mod fit;
mod host;
mod node;
mod paths;
mod pod;
mod routes;
mod verdict;

use serde::{Serialize, Serializer};

use crate::words::{because, clause, cut};
pub use app::AppCause;
pub use backup::{BackupCause, Saved};
pub use condition_kind::{ConditionKind, Reach};
pub use fit::{Lack, Misfit};
pub use host::{BackendMistake, HostCause};
pub use node::NodeCause;
pub use paths::{Loss, LossKind, PathCause, Remedy};
pub use pod::{ContainerCause, Exit, ExitKind, PodCause};
pub use pontoon_controllers::volumes::Duplicate;
pub use routes::{PriorDeployment, RouteOwner, RoutesCause, printable_path};
pub use verdict::Topic;

/// Why an object is not fine. As JSON it is its sentence.
#[derive(Clone, Debug, PartialEq, Eq, strum::EnumCount)]
pub enum Cause {
    Pod(PodCause),
    /// The same of a Swarm service's task, which has Swarm's words.
    Task(PodCause),
    App(AppCause),
    Node(NodeCause),
    Service(ServiceCause),
    Claim(ClaimCause),
    Backup(BackupCause),
    Host(HostCause),
    /// The cause of the channel with this name.
    Channel(String, ChannelCause),
    /// Why one node does not take a pending pod.
    Fit(Misfit),
    Custom(CustomCause),
    /// A deleted network still has members.
    NetworkInUse,
    /// A deleted CustomResourceDefinition still has objects.
    KindInUse,
    /// The cause of a group is that of its worst member, which has this name.
    Member(String, Box<Cause>),
}

impl Cause {
    /// One sentence of bounded length, without a full stop.
    pub fn sentence(&self) -> String {
        cut(&match self {
            Self::Pod(cause) => cause.sentence(false),
            Self::Task(cause) => cause.sentence(true),
            Self::App(cause) => cause.sentence(),
            Self::Node(cause) => cause.sentence(),
            Self::Service(cause) => cause.sentence(),
            Self::Claim(cause) => cause.sentence(),
            Self::Backup(cause) => cause.sentence(),
            Self::Host(cause) => cause.sentence(),
            Self::Channel(_, cause) => cause.sentence(),
            Self::Fit(cause) => cause.sentence(),
            Self::Custom(cause) => cause.sentence(),
            Self::NetworkInUse => {
                "The network will be deleted once nothing is connected to it".to_owned()
            }
            Self::KindInUse => {
                "This custom resource type will be deleted once all of its objects are gone"
                    .to_owned()
            }
            Self::Member(name, cause) => format!("{name}: {}", cause.sentence()),
        })
    }

    /// The cause of a pod, whether or not the pod is a task.
    pub fn of_pod(&self) -> Option<&PodCause> {
        match self {
            Self::Pod(cause) | Self::Task(cause) => Some(cause),
            _ => None,
        }
    }
}

/// As the dashboard shows it.
impl Serialize for Cause {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&match self {
            Self::App(cause) => cut(&cause.dashboard_sentence()),
            Self::Node(cause) => cut(&cause.dashboard_sentence()),
            Self::Claim(ClaimCause::NodeLost { node: name }) => {
                format!("The data is on node {name}, which is not responding. {}", node::RECOVER)
            }
            _ => self.sentence(),
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, strum::EnumCount)]
pub enum ServiceCause {
    /// Its load balancer gets no address, for this reason.
    NoAddress(String),
    NoReadyPod,
    /// `closest` is the app that the selector is most likely meant for.
    NoMatchingPod {
        selector: String,
        closest: Option<NearMiss>,
    },
}

/// An app whose labels almost match a selector.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NearMiss {
    pub kind: &'static str,
    pub name: String,
    /// The labels of the selector that differ, each with the app's value.
    pub labels: Vec<(String, Option<String>)>,
}

impl ServiceCause {
    fn sentence(&self) -> String {
        match self {
            Self::NoAddress(why) => format!("The load balancer has no address: {}", clause(why)),
            Self::NoReadyPod => "None of the selected pods are ready".to_owned(),
            Self::NoMatchingPod { selector, closest } => {
                let hint = closest.as_ref().map(NearMiss::hint).unwrap_or_default();
                format!("The selector {selector} matches no pod{hint}")
            }
        }
    }
}

impl NearMiss {
    fn hint(&self) -> String {
        let labels = self.labels.iter().map(|(name, value)| match value {
            Some(value) => format!("{name}={value}"),
            None => format!("no label {name}"),
        });
        format!(": {} {} has {}", self.kind, self.name, Vec::from_iter(labels).join(" and "))
    }
}

/// The texts are messages of the volume controller or of the node, and may be empty.
#[derive(Clone, Debug, PartialEq, Eq, strum::EnumCount)]
pub enum ClaimCause {
    Lost(String),
    AwaitsConsumer,
    AwaitsVolume(String),
    NodeLost {
        node: String,
    },
    /// The same without the node's name, for a volume that nobody misses, and for users who may
    /// not list nodes.
    Unreachable,
    /// The claim was deleted, and waits for these pods to end.
    Deleting(Vec<String>),
    Unusable(String),
    /// A replicated volume has one current copy, or none.
    Unreplicated(String),
    /// Services that name one volume have it on different nodes. Each text has a node's services.
    Split(Vec<String>),
    /// The volume on this node has files, but a service uses another volume of its name.
    Duplicate {
        name: String,
        node: String,
        used: Duplicate,
    },
}

impl ClaimCause {
    fn sentence(&self) -> String {
        match self {
            Self::Lost(why) => {
                format!("The volume for this PersistentVolumeClaim is missing{}", because(why))
            }
            Self::AwaitsConsumer => {
                "The volume will be created when a pod that uses this claim is scheduled".to_owned()
            }
            Self::AwaitsVolume(why) => format!("The claim is waiting for a volume{}", because(why)),
            Self::NodeLost { node } => {
                let advice = node::recovery_advice(node);
                format!("The data is on node {node}, which is not responding. {advice}")
            }
            Self::Unreachable => "The data is on a node that is not responding".to_owned(),
            Self::Deleting(pods) => format!(
                "The volume was deleted while in use by {}. It goes away when its pods stop, and \
                 no new pod can start with it",
                pods.join(", ")
            ),
            Self::Unusable(why) => format!("The node cannot provide the volume{}", because(why)),
            Self::Split(places) => format!(
                "Services that share the volume do not see the same files: {}. Stop the stack and \
                 merge the files into the volume on one node. Then remove the other nodes' \
                 volumes with `pontoon volume rm --force NAME@NODE` and start the stack again",
                places.join("; ")
            ),
            Self::Duplicate { name, node, used } => {
                let (place, target) = match &used.node {
                    Some(other) => (format!("on node {other}"), format!("{name}@{other}")),
                    None => ("of its new driver".to_owned(), name.clone()),
                };
                format!(
                    "Two volumes have this name: {} uses the one {place}, and does not see the \
                     files on node {node}. To use those files instead, run `pontoon volume export \
                     {name}@{node} --file FILE` and `pontoon volume restore {target} FILE`. When \
                     you no longer need them, run `pontoon volume rm {name}@{node}`",
                    used.service
                )
            }
            Self::Unreplicated(why) => {
                format!("The volume's copies need attention{}", because(why))
            }
        }
    }
}

/// Why a channel does not hear of problems.
#[derive(Clone, Debug, PartialEq, Eq, strum::EnumCount)]
pub enum ChannelCause {
    Invalid(String),
    NotDelivering(String),
    /// The addresses, each with the answer of the mail server.
    Refused(String),
}

impl ChannelCause {
    fn sentence(&self) -> String {
        match self {
            Self::Invalid(why) => format!("The channel is invalid: {why}"),
            Self::NotDelivering(why) => format!("Alerts are not being delivered: {why}"),
            Self::Refused(addresses) => format!("The mail server rejected {addresses}"),
        }
    }
}

/// What the status of a custom object shows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CustomCause {
    /// Its deletion waits for these finalizers.
    Finalizers(String),
    NoStatus,
    /// The status is about an earlier generation.
    Outdated,
    /// A condition has the wrong status. `parent` is the Gateway or policy target that it is about.
    Condition {
        reason: String,
        parent: Option<String>,
        message: String,
    },
    /// The status has no conditions, but this message or reason.
    Reported(String),
    FailedWithoutReason,
    NoVerdict,
}

impl CustomCause {
    fn sentence(&self) -> String {
        match self {
            Self::Finalizers(names) => {
                format!("Deletion is waiting for these cleanup steps (finalizers): {names}")
            }
            Self::NoStatus => "No operator has reported a status yet".to_owned(),
            Self::Outdated => {
                "The operator for this resource has not applied the latest change yet".to_owned()
            }
            Self::Condition { reason, parent, message } => {
                let place = parent.as_ref().map(|name| format!(" at {name}")).unwrap_or_default();
                format!("{reason}{place}{}", because(message))
            }
            Self::Reported(message) => message.clone(),
            Self::FailedWithoutReason => "Its status gives no reason".to_owned(),
            Self::NoVerdict => "The status has no readiness condition".to_owned(),
        }
    }
}
