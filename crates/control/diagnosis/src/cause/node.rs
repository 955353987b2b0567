//! The causes of nodes.

use std::sync::Arc;

use super::{ConditionKind, PathCause};
use crate::expiry::ExpiryCause;
use crate::words::{because, sentence};

/// A text is the message of the node's condition, and may be empty.
#[derive(Clone, Debug, PartialEq, Eq, strum::EnumCount)]
pub enum NodeCause {
    NotReported,
    NotReady(String),
    Silent,
    /// It became silent at the time of the finding, and may have returned since.
    WasLost,
    Unhealthy(ConditionKind, String),
    Paths(Arc<PathCause>),
    Expiry(Box<ExpiryCause>),
}

impl NodeCause {
    pub(super) fn sentence(&self) -> String {
        match self {
            Self::NotReported => "The node has not reported yet".to_owned(),
            Self::NotReady(why) if why.is_empty() => "The node is not ready".to_owned(),
            Self::NotReady(why) => sentence(why),
            Self::Silent => "The node is not responding".to_owned(),
            Self::WasLost => "The node stopped responding".to_owned(),
            Self::Unhealthy(kind, why) => format!("{}{}", kind.meaning(), because(why)),
            Self::Paths(cause) => cause.sentence(),
            Self::Expiry(cause) => cause.sentence(),
        }
    }
}
