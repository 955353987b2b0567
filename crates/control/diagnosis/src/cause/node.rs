//! The causes of nodes.

use std::sync::Arc;

use pontoon_controllers::fencing::recover_command;

use super::{ConditionKind, PathCause};
use crate::expiry::ExpiryCause;
use crate::words::{because, sentence};

/// A text is the message of the node's condition, and may be empty.
#[derive(Clone, Debug, PartialEq, Eq, strum::EnumCount)]
pub enum NodeCause {
    NotReported,
    NotReady(String),
    /// With `is_off`, the user has already declared it off.
    Silent {
        node: String,
        is_off: bool,
    },
    /// This node was declared off, and responds again.
    OutOfService(String),
    Unhealthy(ConditionKind, String),
    Paths(Arc<PathCause>),
    Expiry(Box<ExpiryCause>),
}

/// The dashboard's [`recovery_advice`].
pub(super) const RECOVER: &str =
    "If it is powered off for good, Recover restores its data on the other nodes";

impl NodeCause {
    /// Names buttons instead of commands.
    pub(super) fn dashboard_sentence(&self) -> String {
        match self {
            Self::Silent { is_off: false, .. } => format!("The node is not responding. {RECOVER}"),
            Self::Silent { is_off: true, .. } => {
                "The node is not responding, and is out of service. If it won't come back, Remove \
                 takes it out of the cluster"
                    .to_owned()
            }
            Self::OutOfService(_) => {
                "The node is back, but runs nothing because it was declared off. Resume lets it \
                 run pods again"
                    .to_owned()
            }
            _ => self.sentence(),
        }
    }

    pub(super) fn sentence(&self) -> String {
        match self {
            Self::NotReported => "The node has not reported yet".to_owned(),
            Self::NotReady(why) if why.is_empty() => "The node is not ready".to_owned(),
            Self::NotReady(why) => sentence(why),
            Self::Silent { node, is_off: false } => {
                format!("The node is not responding. {}", recovery_advice(node))
            }
            Self::Silent { node, is_off: true } => format!(
                "The node is not responding, and is out of service. If it won't come back, remove \
                 it with `pontoon node rm {node}`"
            ),
            Self::OutOfService(node) => format!(
                "The node is back, but runs nothing because it was declared off. To use it again, \
                 run `pontoon node activate {node}`"
            ),
            Self::Unhealthy(kind, why) => format!("{}{}", kind.meaning(), because(why)),
            Self::Paths(cause) => cause.sentence(),
            Self::Expiry(cause) => cause.sentence(),
        }
    }
}

pub(super) fn recovery_advice(node: &str) -> String {
    format!("If it is powered off for good, recover its data with `{}`", recover_command(node))
}
