//! What an event is about, as a value. The message of an event is for people, and no code reads it.

use std::net::SocketAddrV6;

use serde::{Deserialize, Serialize};

/// The part of an event that the node's own subscribers act on. Managers do not get it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EventCause {
    StartFailed(StartFailure),
    /// This image was fetched, and was not on the node before.
    ImagePulled(String),
    /// Docker's health check of a container has come to another verdict.
    HealthChanged {
        container: String,
        is_healthy: bool,
    },
}

/// The failures of a start for which Docker has an exit code or a message of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum StartFailure {
    #[serde(rename = "programDenied")]
    ProgramNotExecutable(NotExecutable),
    /// This program is missing.
    ProgramNotFound(String),
    /// The image does not have this user or group.
    NoSuchUser(String),
    /// A program of the host or a Service has a port that the container publishes.
    PortInUse { port: u16, holder: String },
    /// A port on IPv6 cannot be opened.
    PortNotOpened { address: SocketAddrV6, reason: String },
}

/// A program that cannot be executed, although it may exist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NotExecutable {
    pub program: String,
    /// For the client that waits for the start. The container's status keeps it in its message.
    #[serde(skip)]
    pub reason: String,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The previous release reads the stored state of pods after a rollback.
    #[test]
    fn only_the_name_of_a_program_is_stored() {
        let failure = |reason: &str| {
            let program = "/app".to_owned();
            StartFailure::ProgramNotExecutable(NotExecutable { program, reason: reason.to_owned() })
        };
        let stored = json!({"programDenied": "/app"});
        assert_eq!(json!(failure("exec format error")), stored);
        assert_eq!(serde_json::from_value::<StartFailure>(stored).unwrap(), failure(""));
    }
}
