//! gRPC probes. Error messages are those of kubelet, which include gRPC errors in Go's format.

use std::fmt::Display;
use std::net::SocketAddr;

use http::StatusCode;
use pontoon_grpc::client::GrpcError;
use pontoon_probe::grpc::{self, ServingStatus};

use super::{USER_AGENT, dial_error};

const UNKNOWN: u32 = 2;
const UNIMPLEMENTED: u32 = 12;
const UNAVAILABLE: u32 = 14;

/// Checks that the service is SERVING. Connects without TLS, as in Kubernetes. The error is the
/// message for the event.
pub(super) async fn check(address: SocketAddr, service: &str) -> Result<(), String> {
    let stream = pontoon_probe::connect(address).await.map_err(|error| {
        let reason = format!("transport: Error while dialing: {}", dial_error(address, &error));
        rpc_error(UNAVAILABLE, format!("connection error: desc = {reason:?}"))
    })?;
    let base = format!("http://{address}");
    match grpc::check(Box::new(stream), &base, service, USER_AGENT).await {
        Ok(ServingStatus::Serving) => Ok(()),
        Ok(status) => Err(format!("service unhealthy (responded with {:?})", status.name())),
        Err(GrpcError::Status { code, message }) => Err(rpc_error(code, message)),
        Err(GrpcError::Http(status)) => {
            let code = if status == StatusCode::NOT_FOUND { UNIMPLEMENTED } else { UNKNOWN };
            let reason = status.canonical_reason().unwrap_or_default();
            let text = "unexpected HTTP status code received from server";
            Err(rpc_error(code, format!("{text}: {} ({reason})", status.as_u16())))
        }
        Err(GrpcError::Transport(reason)) => Err(rpc_error(UNAVAILABLE, reason)),
    }
}

/// The message for a failed call.
fn rpc_error(code: u32, message: impl Display) -> String {
    if code == UNIMPLEMENTED {
        return format!(
            "error: this server does not implement the grpc health protocol (grpc.health.v1.Health): {message}"
        );
    }
    let name = pontoon_grpc::code_name(code);
    format!("error: health rpc probe failed: rpc error: code = {name} desc = {message}")
}

#[cfg(test)]
mod tests {
    use pontoon_test_support::serve_grpc_health;
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn only_the_status_serving_is_healthy() {
        // The server as a whole is SERVING, its service `bad` is not, and it has no others.
        let address = serve_grpc_health().await.unwrap();
        assert_eq!(check(address, "").await, Ok(()));
        let problem = "service unhealthy (responded with \"NOT_SERVING\")".to_owned();
        assert_eq!(check(address, "bad").await, Err(problem));
        let problem =
            "error: health rpc probe failed: rpc error: code = NotFound desc = unknown service";
        assert_eq!(check(address, "other").await, Err(problem.to_owned()));
    }

    #[tokio::test]
    async fn servers_without_grpc_are_unavailable() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            drop(stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await);
        });
        let problem = check(address, "").await.unwrap_err();
        let start = "error: health rpc probe failed: rpc error: code = Unavailable desc = ";
        assert!(problem.starts_with(start), "{problem}");
        server.await.unwrap();
        // After that the port is closed.
        let problem = check(address, "").await.unwrap_err();
        let end = format!(
            "connection error: desc = \"transport: Error while dialing: dial tcp {address}: connect: connection refused\""
        );
        assert_eq!(problem, format!("{start}{end}"));
    }

    #[test]
    fn servers_without_the_health_service_have_their_own_message() {
        let problem = rpc_error(UNIMPLEMENTED, "unknown service grpc.health.v1.Health");
        assert!(problem.starts_with("error: this server does not implement"), "{problem}");
        assert!(rpc_error(99, "").contains("code = Code(99)"));
    }
}
