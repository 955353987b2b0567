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
    /// The container may not execute this program.
    ProgramDenied(String),
    /// This program is missing, or cannot be executed for another reason.
    ProgramNotFound(String),
    /// The image does not have this user or group.
    NoSuchUser(String),
    /// A program of the host or a Service has a port that the container publishes.
    PortInUse { port: u16, holder: String },
    /// A port on IPv6 cannot be opened.
    PortNotOpened { address: SocketAddrV6, reason: String },
}
