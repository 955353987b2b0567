//! Why a database tool failed.

use pontoon_database_engines::DatabaseEngine;

/// No message contains a password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EngineError {
    #[error("cannot reach the database in pod {pod}: {reason}")]
    Unreachable { pod: String, reason: String },
    #[error("the database in pod {pod} doesn't accept connections yet")]
    NotReady { pod: String },
    #[error("the database in pod {pod} took too long to {action}")]
    Timeout { pod: String, action: &'static str },
    #[error("the database in pod {pod} rejects the administrator password in its environment")]
    AdminRejected { pod: String },
    #[error("cannot {action} in pod {pod}: {message}")]
    Failed { pod: String, action: &'static str, message: String },
    /// The request can't work with this input or this server.
    #[error("{0}")]
    Refused(String),
    #[error("{feature} isn't supported for {engine}")]
    Unsupported { engine: DatabaseEngine, feature: &'static str },
    /// Names what differs.
    #[error("the copy differs from the original in {0}")]
    Mismatch(String),
}

impl EngineError {
    /// Whether the same call may work soon, possibly in a new pod.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Unreachable { .. } | Self::NotReady { .. } | Self::Timeout { .. })
    }
}
