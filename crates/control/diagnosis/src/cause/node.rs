//! The causes of nodes.

use pontoon_model::names::{CONDITION_INGRESS_UNAVAILABLE, CONDITION_STORE_STALLED};
use pontoon_model::node_state::NodeConditionType;

use crate::words::{because, sentence};

/// A text is the message of the node's condition, and may be empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeCause {
    NotReported,
    NotReady(String),
    Silent,
    /// It became silent at the time of the finding, and may have returned since.
    WasLost,
    Ailing(Ailment, String),
}

/// A condition of a node that is a warning while it is true.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ailment {
    DiskPressure,
    MemoryPressure,
    PidPressure,
    NetworkUnavailable,
    StoreStalled,
    IngressUnavailable,
}

impl Ailment {
    pub(crate) const ALL: [Self; 6] = [
        Self::DiskPressure,
        Self::MemoryPressure,
        Self::PidPressure,
        Self::NetworkUnavailable,
        Self::StoreStalled,
        Self::IngressUnavailable,
    ];

    /// The type of the condition.
    pub fn condition(self) -> &'static str {
        match self {
            Self::DiskPressure => NodeConditionType::DiskPressure.as_str(),
            Self::MemoryPressure => NodeConditionType::MemoryPressure.as_str(),
            Self::PidPressure => NodeConditionType::PidPressure.as_str(),
            Self::NetworkUnavailable => NodeConditionType::NetworkUnavailable.as_str(),
            Self::StoreStalled => CONDITION_STORE_STALLED,
            Self::IngressUnavailable => CONDITION_INGRESS_UNAVAILABLE,
        }
    }

    /// Whether the node is low on a resource.
    pub fn is_pressure(self) -> bool {
        matches!(self, Self::DiskPressure | Self::MemoryPressure | Self::PidPressure)
    }

    fn meaning(self) -> &'static str {
        match self {
            Self::DiskPressure => "The disk is almost full",
            Self::MemoryPressure => "The node is low on memory",
            Self::PidPressure => "The node is low on process ids",
            Self::NetworkUnavailable => "The pods' network is not available",
            Self::StoreStalled => "The manager's store does not follow the leader's",
            Self::IngressUnavailable => "The node does not serve Ingresses",
        }
    }
}

impl NodeCause {
    pub(super) fn sentence(&self) -> String {
        match self {
            Self::NotReported => "The node has not reported yet".to_owned(),
            Self::NotReady(why) if why.is_empty() => "The node is not ready".to_owned(),
            Self::NotReady(why) => sentence(why),
            Self::Silent => "The node does not respond".to_owned(),
            Self::WasLost => "The node stopped responding".to_owned(),
            Self::Ailing(ailment, why) => format!("{}{}", ailment.meaning(), because(why)),
        }
    }
}
