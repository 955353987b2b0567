//! Probes and lifecycle hooks: their actions (`action`, `http`, `grpc`), timing (`timing`), and the
//! task that repeats a container's probes (`worker`). Docker's health checks are in `health`.

pub(crate) mod action;
pub(crate) mod counts;
pub(crate) mod first_response;
pub(crate) mod gate;
mod grpc;
pub(crate) mod health;
mod http;
pub(crate) mod listeners;
mod ready_port;
pub(crate) mod timing;
pub(crate) mod worker;

use std::io;
use std::net::SocketAddr;

/// The user agent of HTTP and gRPC probes.
const USER_AGENT: &str = "kube-probe/pontoon";

/// The message for a failed connection, in the format of Go's `net` package.
fn dial_error(address: SocketAddr, error: &io::Error) -> String {
    let text = error.to_string().to_lowercase();
    // Rust appends `(os error N)`.
    let reason = text.split_once(" (os error ").map_or(text.as_str(), |(reason, _)| reason);
    format!("dial tcp {address}: connect: {reason}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_connections_have_gos_messages() {
        let address = "10.244.1.2:80".parse().unwrap();
        let error = io::Error::from_raw_os_error(rustix::io::Errno::CONNREFUSED.raw_os_error());
        let message = dial_error(address, &error);
        assert_eq!(message, "dial tcp 10.244.1.2:80: connect: connection refused");
    }
}
