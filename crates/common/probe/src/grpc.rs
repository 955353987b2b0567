//! gRPC health checks: `grpc.health.v1.Health/Check` over HTTP/2.

use pontoon_grpc::client::{ClientSettings, GrpcError, call_once};
use pontoon_http::BoxedStream;
use pontoon_http::client::http2::Http2Settings;

/// The maximum size of a response, in bytes.
const RESPONSE_MAX: usize = 4096;
/// The windows are HTTP/2's default, which is larger than any response.
const HTTP2: Http2Settings =
    Http2Settings { stream_window: 65_535, connection_window: 65_535, keep_alive: None };

/// The health of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServingStatus {
    Unknown,
    Serving,
    NotServing,
    ServiceUnknown,
}

impl ServingStatus {
    fn from_number(number: i32) -> Self {
        match number {
            1 => Self::Serving,
            2 => Self::NotServing,
            3 => Self::ServiceUnknown,
            _ => Self::Unknown,
        }
    }

    /// Its name in the protocol.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Unknown => "UNKNOWN",
            Self::Serving => "SERVING",
            Self::NotServing => "NOT_SERVING",
            Self::ServiceUnknown => "SERVICE_UNKNOWN",
        }
    }
}

/// Requests the health of a service from the server at `base`, such as `http://10.0.0.1:50051`. The
/// empty name means the whole server.
///
/// # Errors
/// If the server sends no status.
pub async fn check(
    stream: BoxedStream,
    base: &str,
    service: &str,
    user_agent: &'static str,
) -> Result<ServingStatus, GrpcError> {
    let base = base.to_owned();
    let settings = ClientSettings { base, user_agent, response_max: RESPONSE_MAX, http2: HTTP2 };

    // The request has only the field 1, the service, and so has the response, the status. `prost`
    // treats a `String` and an `i32` as such messages.
    let (path, service) = ("/grpc.health.v1.Health/Check", service.to_owned());
    call_once(stream, settings, path, &service).await.map(ServingStatus::from_number)
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use pontoon_test_support::serve_grpc_health;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    async fn check_service(address: SocketAddr, service: &str) -> Result<ServingStatus, GrpcError> {
        let stream = crate::connect(address).await.unwrap();
        check(Box::new(stream), &format!("http://{address}"), service, "test").await
    }

    #[tokio::test]
    async fn the_status_is_that_of_the_service() {
        // The server's only service is `bad`, which does not serve.
        let address = serve_grpc_health().await.unwrap();
        assert_eq!(check_service(address, "").await, Ok(ServingStatus::Serving));
        assert_eq!(check_service(address, "bad").await, Ok(ServingStatus::NotServing));
        let unknown = GrpcError::Status { code: 5, message: "unknown service".to_owned() };
        assert_eq!(check_service(address, "other").await, Err(unknown));
    }

    #[tokio::test]
    async fn responses_that_are_not_grpc_are_transport_errors() {
        // The last one is an empty SETTINGS frame of HTTP/2, without a response.
        for response in ["", "HTTP/1.1 200 OK\r\n\r\n", "\0\0\0\x04\0\0\0\0\0"] {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            tokio::spawn(async move {
                let (mut stream, _) = listener.accept().await.unwrap();
                stream.write_all(response.as_bytes()).await.unwrap();
                // Closing with unread data would reset the connection.
                stream.shutdown().await.unwrap();
                drop(stream.read_to_end(&mut Vec::new()).await);
            });
            let result = check_service(address, "").await;
            assert!(matches!(result, Err(GrpcError::Transport(_))), "{response:?}: {result:?}");
        }
    }

    #[test]
    fn statuses_have_the_numbers_of_the_protocol() {
        let names = [0, 1, 2, 3, 4].map(|number| ServingStatus::from_number(number).name());
        assert_eq!(names, ["UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN", "UNKNOWN"]);
    }
}
