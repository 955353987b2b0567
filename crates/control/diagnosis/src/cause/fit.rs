//! Why one node does not take a pending pod, and what would change that.

use pontoon_scheduler::{Taint, Violation};

use crate::words::{self, sentence};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Misfit {
    NodeNotReady,
    Taint(Taint),
    /// The labels of the pod's node selector that the node lacks, as `NAME=VALUE` with commas.
    MissingLabels(String),
    NodeAffinity,
    Cordoned,
    OtherNode,
    PortTaken,
    /// The node has as many pods as it may have.
    PodLimit(i64),
    Lacks(Vec<Lack>),
    /// The same as kube-scheduler says it, which tells nothing about the node's other pods.
    Insufficient(String),
    /// With the words of kube-scheduler.
    Volume(&'static str),
    /// No node can use one of the pod's volumes yet. The text is read from its claim.
    AwaitsVolume(Option<String>),
    OtherPods(Violation),
    Platform,
    TaskLimit,
    Constraints,
}

/// A resource of which a node has too little. CPU is counted in millicores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lack {
    pub resource: String,
    pub requested: i64,
    pub free: i64,
}

impl Misfit {
    /// A few words for a table.
    pub fn status(&self) -> &str {
        match self {
            Self::NodeNotReady => "Not ready",
            Self::Taint(_) => "Taint",
            Self::MissingLabels(_) => "Node selector",
            Self::NodeAffinity => "Node affinity",
            Self::Cordoned => "Cordoned",
            Self::OtherNode => "Other node",
            Self::PortTaken => "Port taken",
            Self::PodLimit(_) | Self::Lacks(_) => "No room",
            Self::Insufficient(words) => words,
            Self::Volume(_) | Self::AwaitsVolume(_) => "Volume",
            Self::OtherPods(_) => "Other pods",
            Self::Platform => "Platform",
            Self::TaskLimit => "Max replicas",
            Self::Constraints => "Constraints",
        }
    }

    /// What would make the pod fit, as the end of a sentence that begins with "It fits if".
    pub fn fits_if(&self) -> Option<String> {
        Some(match self {
            Self::NodeNotReady => "the node is ready again".to_owned(),
            Self::Taint(_) => "it tolerates that taint".to_owned(),
            Self::MissingLabels(labels) => format!("the node gets the label {labels}"),
            Self::NodeAffinity => {
                "you change the pod's node affinity or the node's labels".to_owned()
            }
            Self::Cordoned => "the node is uncordoned".to_owned(),
            Self::OtherNode => "it isn't pinned to a node".to_owned(),
            Self::PortTaken => "it uses another host port".to_owned(),
            Self::PodLimit(_) => "another pod leaves the node".to_owned(),
            Self::Lacks(all) => format!("it requests at most {}", amounts(all, |lack| lack.free)),
            Self::Insufficient(_)
            | Self::Volume(_)
            | Self::AwaitsVolume(_)
            | Self::OtherPods(Violation::ExistingAntiAffinity) => return None,
            Self::OtherPods(_) => {
                "you change the pod's affinity and spread rules from required to preferred"
                    .to_owned()
            }
            Self::Platform => "the image is built for the node's platform".to_owned(),
            Self::TaskLimit => "--replicas-max-per-node is higher".to_owned(),
            Self::Constraints => {
                "you change the placement constraints or the node's labels".to_owned()
            }
        })
    }

    pub(super) fn sentence(&self) -> String {
        let about_one_node = |words: &str| words.replacen("node(s)", "The node", 1);
        match self {
            Self::NodeNotReady => "The node is not ready".to_owned(),
            Self::Taint(Taint { key, value, effect }) => {
                let equals = if value.is_empty() { "" } else { "=" };
                format!("The node has the taint {key}{equals}{value}:{effect:?}")
            }
            Self::MissingLabels(labels) => format!("The node lacks the label {labels}"),
            Self::NodeAffinity => "The node does not match the pod's node affinity".to_owned(),
            Self::Cordoned => "The node is cordoned".to_owned(),
            Self::OtherNode => "The pod is pinned to another node".to_owned(),
            Self::PortTaken => "Another pod is using one of its host ports".to_owned(),
            Self::PodLimit(limit) => format!("The node has reached its limit of {limit} pods"),
            Self::Lacks(all) => format!(
                "The pod requests {}, but the node has {} free",
                amounts(all, |lack| lack.requested),
                amounts(all, |lack| lack.free)
            ),
            Self::Insufficient(words) => words.clone(),
            Self::Volume(words) => about_one_node(words),
            Self::AwaitsVolume(Some(why)) => sentence(why),
            Self::AwaitsVolume(None) => "The pod is waiting for a volume".to_owned(),
            Self::OtherPods(violation) => about_one_node(violation.message()),
            Self::Platform => "Unsupported platform".to_owned(),
            Self::TaskLimit => "Max replicas per node limit exceeded".to_owned(),
            Self::Constraints => "Scheduling constraints not satisfied".to_owned(),
        }
    }
}

/// `8 CPU and 2 GiB of memory`.
fn amounts(lacks: &[Lack], amount: fn(&Lack) -> i64) -> String {
    let amounts = lacks.iter().map(|lack| match lack.resource.as_str() {
        "cpu" => words::cpu(amount(lack)),
        name @ ("memory" | "ephemeral-storage") => {
            format!("{} of {name}", words::bytes(amount(lack)))
        }
        name => format!("{} {name}", amount(lack)),
    });
    Vec::from_iter(amounts).join(" and ")
}
