//! Clients of managers: [`ManagerClient`] keeps one HTTP/2 connection to any manager, with failover
//! to the next. [`call_without_certificate`] sends a single request for a non-member node.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::ACCEPT;
use http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use parking_lot::Mutex;
use pontoon_dial::tls::is_unknown_ca;
use pontoon_http::client::http2::{self, Http2Settings, KeepAlive, Sender};
use pontoon_http::{BoxedStream, full};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::Mutex as AsyncMutex;
use tokio::time::Instant;

use super::lines::KEEPALIVE_INTERVAL;
use super::{RpcError, RpcReason, read_json};
use crate::identity::ANY_MANAGER;
use crate::known_nodes::ManagerAddress;
use crate::ports::MANAGER_PORT;
use crate::tls::{ALPN_H2, Tls, connect_anonymous};

/// The response timeout, longer than any timeout in a manager.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(90);

/// How long a connection is silent before the server is pinged. The keepalives of a stream come
/// sooner, so that a healthy manager need not answer a ping from every node.
const PING_AFTER: Duration = KEEPALIVE_INTERVAL.saturating_add(Duration::from_millis(500));
/// The connection is closed if a ping is not answered in this time: after 4.5 s of silence.
const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// The connection's window holds those of many streams, so that responses which are not read do not
/// block the others.
const HTTP2: Http2Settings = Http2Settings {
    stream_window: 256 << 10,
    connection_window: 1 << 30,
    keep_alive: Some(KeepAlive { ping_after: PING_AFTER, ping_timeout: PING_TIMEOUT }),
};

/// Advice for a node that does not trust the managers' certificate authority.
pub(crate) const UNKNOWN_CA_ADVICE: &str = "if the cluster's certificate authority was replaced while this node was off, run \
                                          `pontoon leave --force` here and `pontoon node rm NAME --force` on a manager, then join again";

/// How long callers get the same error after all managers failed, instead of trying them all again.
const ERROR_CACHE_DURATION: Duration = Duration::from_millis(200);

/// A manager responds with success at this path if it can serve assignments.
pub const READY_PATH: &str = "/v1/ready";
/// How long a manager has to say that it is ready for this node to move there.
const READY_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends requests to the first manager in its list that answers. Clones share the connection.
#[derive(Clone)]
pub struct ManagerClient {
    shared: Arc<ManagerClientInner>,
    /// Further headers of all requests.
    headers: Vec<(HeaderName, HeaderValue)>,
}

/// What clones of a client share.
struct ManagerClientInner {
    tls: Tls,
    managers: Arc<Mutex<Vec<ManagerAddress>>>,
    connection: AsyncMutex<ConnectionState>,
}

/// The connection to a manager.
#[derive(Default)]
struct ConnectionState {
    /// The manager of the current connection or, without one, of the last.
    address: Option<SocketAddr>,
    /// The current connection.
    sender: Option<Sender>,
    /// When all managers failed, and the error.
    failed: Option<(Instant, RpcError)>,
}

/// The result of [`ManagerClient::move_ahead_of`].
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ManagerMove {
    Moved(SocketAddr),
    NotNeeded,
    NoneReady,
}

impl ManagerClient {
    /// A client that starts with these managers.
    #[must_use]
    pub fn new(tls: Tls, managers: Vec<ManagerAddress>) -> Self {
        Self::with_managers(tls, Arc::new(Mutex::new(managers)))
    }

    fn with_managers(tls: Tls, managers: Arc<Mutex<Vec<ManagerAddress>>>) -> Self {
        Self {
            shared: Arc::new(ManagerClientInner {
                tls,
                managers,
                connection: AsyncMutex::default(),
            }),
            headers: Vec::new(),
        }
    }

    /// A client with the same connection, whose requests have this `Accept` header.
    #[must_use]
    pub fn accepting(&self, media_type: &'static str) -> Self {
        self.clone().with_header(ACCEPT, HeaderValue::from_static(media_type))
    }

    /// Adds a header to all requests of this client.
    #[must_use]
    pub fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.push((name, value));
        self
    }

    /// A client with the same list of managers, but its own connection.
    #[must_use]
    pub fn with_own_connection(&self) -> Self {
        Self::with_managers(self.shared.tls.clone(), Arc::clone(&self.shared.managers))
    }

    /// A client for this manager only.
    #[must_use]
    pub fn for_manager(&self, manager: ManagerAddress) -> Self {
        Self::new(self.shared.tls.clone(), vec![manager])
    }

    /// Replaces the list of managers. An empty list is ignored.
    pub fn set_managers(&self, managers: Vec<ManagerAddress>) {
        if !managers.is_empty() {
            *self.lock_managers() = managers;
        }
    }

    /// The list of managers.
    #[must_use]
    pub fn managers(&self) -> Vec<ManagerAddress> {
        self.lock_managers().clone()
    }

    /// Sends a request and reads a JSON response.
    ///
    /// # Errors
    /// The manager's error, or that no manager could be reached.
    pub async fn call<Q, A>(&self, method: Method, path: &str, request: &Q) -> Result<A, RpcError>
    where
        Q: Serialize + Sync,
        A: DeserializeOwned,
    {
        let body = serde_json::to_vec(request).expect("plain data becomes JSON");
        let call = async {
            read_json(self.send_checked(method, path, body.into()).await?.into_body()).await
        };
        tokio::time::timeout(RESPONSE_TIMEOUT, call).await.unwrap_or_else(|_| {
            let seconds = RESPONSE_TIMEOUT.as_secs();
            Err(RpcError::unavailable(format!("{path}: no manager answered in {seconds} s")))
        })
    }

    /// Sends a request without a body, and checks only that the response is a success.
    ///
    /// # Errors
    /// The manager's error, or that no manager could be reached.
    pub async fn probe(&self, method: Method, path: &str) -> Result<(), RpcError> {
        self.send_checked(method, path, Bytes::new()).await.map(drop)
    }

    /// Sends a request, and fails unless the status of the response is a success.
    ///
    /// # Errors
    /// The manager's error, or that no manager could be reached.
    pub fn send_checked<'a>(
        &'a self,
        method: Method,
        path: &'a str,
        body: Bytes,
    ) -> BoxFuture<'a, Result<Response<Incoming>, RpcError>> {
        Box::pin(async move {
            let response = self.send(method, path, body).await?;
            let status = response.status();
            if status.is_success() {
                return Ok(response);
            }
            let error = read_json::<RpcError, _>(response.into_body()).await;
            let unreadable = |_| RpcError::new(status, format!("{path}: answered {status}"));
            Err(error.unwrap_or_else(unreadable))
        })
    }

    /// Sends a request, and returns the response whatever its status. If a connection fails, tries
    /// the next manager, each of them once.
    ///
    /// # Errors
    /// When no manager can be reached.
    pub async fn send(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Response<Incoming>, RpcError> {
        let mut last_error = "no manager is known".to_owned();
        for _ in 0..self.managers().len().max(1) {
            let (address, mut sender) = self.sender().await?;
            let mut request = Request::builder()
                .method(method.clone())
                .uri(format!("https://{ANY_MANAGER}{path}"))
                .body(full(body.clone()))
                .map_err(|e| RpcError::bad_request(format!("invalid request {path}: {e}")))?;
            request.headers_mut().extend(self.headers.iter().cloned());
            match sender.send_request(request).await {
                Ok(response) => {
                    // It is alive but has no quorum. Another manager may have one.
                    if response.status() == StatusCode::SERVICE_UNAVAILABLE {
                        self.avoid(address).await;
                    }
                    return Ok(response);
                }
                Err(error) => last_error = error.to_string(),
            }
            self.avoid(address).await;
        }
        Err(RpcError::unavailable(format!("send {path} to a manager: {last_error}")))
    }

    /// Makes the next request use another manager, if this one is still the current one.
    pub async fn avoid(&self, address: SocketAddr) {
        let mut connection = self.shared.connection.lock().await;
        if connection.address == Some(address) {
            connection.sender = None;
        }
    }

    /// The manager of the current connection or, without one, of the last.
    pub async fn current_manager(&self) -> Option<SocketAddr> {
        self.shared.connection.lock().await.address
    }

    /// Connects to the first ready manager that the list has before `serving`, the manager of a
    /// stream. If other requests have left `serving`, they may return to it. Requests in progress
    /// finish on the old connection.
    pub(super) async fn move_ahead_of(&self, serving: Option<SocketAddr>) -> ManagerMove {
        let mut candidates = self.managers();
        if let Some(position) = candidates.iter().position(|one| Some(one.address) == serving) {
            let has_left = self.current_manager().await != serving;
            candidates.truncate(position + usize::from(has_left));
        }
        if candidates.is_empty() {
            return ManagerMove::NotNeeded;
        }

        for manager in candidates {
            let (address, other) = (manager.address, self.for_manager(manager));
            let readiness = other.probe(Method::GET, READY_PATH);
            if let Ok(Ok(())) = tokio::time::timeout(READY_TIMEOUT, readiness).await {
                let connection = std::mem::take(&mut *other.shared.connection.lock().await);
                *self.shared.connection.lock().await = connection;
                return ManagerMove::Moved(address);
            }
        }
        ManagerMove::NoneReady
    }

    /// The current connection, or a new one to the first manager that answers, with the manager's
    /// address for [`Self::avoid`].
    ///
    /// # Errors
    /// That no manager answers, with the reason for each.
    pub async fn sender(&self) -> Result<(SocketAddr, Sender), RpcError> {
        let called_at = Instant::now();
        let mut connection = self.shared.connection.lock().await;
        if let (Some(address), Some(sender)) = (connection.address, &connection.sender)
            && !sender.is_closed()
        {
            return Ok((address, sender.clone()));
        }
        connection.sender = None;
        // This call may have waited for the lock while another one tried all managers without
        // success.
        if let Some((failed_at, error)) = &connection.failed
            && called_at < *failed_at + ERROR_CACHE_DURATION
        {
            return Err(error.clone());
        }
        let (mut errors, mut has_unknown_ca) = (Vec::new(), false);
        for manager in failover_order(self.managers(), connection.address) {
            let address = manager.address;
            match connect(&self.shared.tls, address).await {
                Ok(sender) => {
                    *connection = ConnectionState {
                        address: Some(address),
                        sender: Some(sender.clone()),
                        failed: None,
                    };
                    return Ok((address, sender));
                }
                Err(error) => {
                    has_unknown_ca |= is_unknown_ca(&error);
                    errors.push(format!("{address}: {error}"));
                }
            }
        }
        let message = format!("no manager answers ({})", errors.join("; "));
        let error = match has_unknown_ca {
            true => RpcError::unavailable(format!("{message}; {UNKNOWN_CA_ADVICE}"))
                .with_reason(RpcReason::UnknownCa),
            false => RpcError::unavailable(message),
        };
        connection.failed = Some((Instant::now(), error.clone()));
        Err(error)
    }

    fn lock_managers(&self) -> parking_lot::MutexGuard<'_, Vec<ManagerAddress>> {
        self.shared.managers.lock()
    }
}

/// The managers in the order in which they are tried: the one that just failed is last.
fn failover_order(
    mut managers: Vec<ManagerAddress>,
    failed: Option<SocketAddr>,
) -> Vec<ManagerAddress> {
    if let Some(position) = managers.iter().position(|manager| Some(manager.address) == failed) {
        managers.rotate_left(position + 1);
    }
    managers
}

/// Opens an HTTP/2 connection to one manager.
async fn connect(tls: &Tls, address: SocketAddr) -> std::io::Result<Sender> {
    handshake(Box::new(tls.connect(address, ANY_MANAGER, ALPN_H2).await?)).await
}

/// Starts HTTP/2 on a connected stream, and drives the connection until it closes.
///
/// # Errors
/// When the peer does not speak HTTP/2.
pub(crate) async fn handshake(stream: BoxedStream) -> std::io::Result<Sender> {
    http2::connect(stream, HTTP2).await.map_err(std::io::Error::other)
}

/// Sends one request without a client certificate. With `ca_pem`, the server must have a
/// manager's certificate of that CA. `None` disables the verification: such a request and its
/// response must contain nothing secret.
///
/// # Errors
/// The manager's error, or that it cannot be reached.
pub async fn call_without_certificate<Q: Serialize, A: DeserializeOwned>(
    manager: SocketAddr,
    ca_pem: Option<&str>,
    method: Method,
    path: &str,
    request: &Q,
) -> Result<A, RpcError> {
    let unreachable = |error: &dyn std::fmt::Display| {
        RpcError::unavailable(format!(
            "no manager answers at {manager}: {error}; is the address right, and is port {}/tcp open there?",
            manager.port()
        ))
    };
    let exchange = async {
        let stream =
            connect_anonymous(manager, ANY_MANAGER, ca_pem).await.map_err(|e| unreachable(&e))?;
        let mut sender = handshake(Box::new(stream)).await.map_err(|e| unreachable(&e))?;
        let body = serde_json::to_vec(request).expect("plain data becomes JSON");
        let request = Request::builder()
            .method(method)
            .uri(format!("https://{ANY_MANAGER}{path}"))
            .body(full(body))
            .map_err(|e| RpcError::internal(&e))?;
        let response = sender.send_request(request).await.map_err(|e| unreachable(&e))?;
        let (parts, body) = response.into_parts();
        if parts.status.is_success() {
            return read_json(body).await;
        }
        Err(read_json::<RpcError, _>(body).await.unwrap_or_else(|_| {
            // Such as the Kubernetes API, whose errors look different.
            let message = format!(
                "{manager} answered {} to {path}, so this is not the port for nodes: managers have that at {MANAGER_PORT}, or \
                 at their --manager-port",
                parts.status
            );
            RpcError::new(parts.status, message)
        }))
    };
    let timed_out = |_| unreachable(&"no answer in time");
    tokio::time::timeout(RESPONSE_TIMEOUT, exchange).await.map_err(timed_out)?
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::NodeRole;
    use crate::identity::ca::CertificateAuthority;
    use crate::testing::{credentials, serve};
    use tokio_util::sync::CancellationToken;

    #[test]
    fn the_failed_manager_is_tried_last() {
        let manager = |n: u8| ManagerAddress {
            name: n.to_string(),
            node_id: n.into(),
            address: SocketAddr::from(([192, 0, 2, n], 2377)),
            gossip_port: 7946,
        };
        let order = |failed: Option<u8>| -> Vec<u64> {
            let failed = failed.map(|n| manager(n).address);
            let managers = [1, 2, 3].map(manager).to_vec();
            failover_order(managers, failed).iter().map(|m| m.node_id).collect()
        };
        assert_eq!(order(None), [1, 2, 3]);
        assert_eq!(order(Some(1)), [2, 3, 1]);
        assert_eq!(order(Some(2)), [3, 1, 2]);
        assert_eq!(order(Some(9)), [1, 2, 3], "it is not a manager any more");
    }

    #[tokio::test]
    async fn only_managers_of_the_cluster_can_report_a_removal() {
        let (ca, foreign_ca) = (
            CertificateAuthority::create("c").unwrap(),
            CertificateAuthority::create("c").unwrap(),
        );
        let tls = Tls::new(credentials(&ca, &ca, NodeRole::Worker)).unwrap();
        for (server_ca, server_role, is_believed) in [
            (&ca, NodeRole::Manager, true),
            (&ca, NodeRole::Worker, false),
            (&foreign_ca, NodeRole::Manager, false),
        ] {
            let stop = CancellationToken::new();
            let removed = |_| async { RpcError::removed("removed").into_response() };
            let address = serve(server_ca, server_role, stop.clone(), removed).await;
            let manager =
                ManagerAddress { name: "n".to_owned(), node_id: 1, address, gossip_port: 7946 };
            let client = ManagerClient::new(tls.clone(), vec![manager]);
            let error = client.call::<_, ()>(Method::GET, "/v1/managers", &()).await.unwrap_err();
            assert_eq!(error.is_removed(), is_believed, "{server_role}: {error}");
            // The same without a client certificate.
            let pem = ca.certificate_pem.as_str();
            let call = call_without_certificate::<_, ()>(
                address,
                Some(pem),
                Method::GET,
                "/v1/revive",
                &(),
            );
            assert_eq!(call.await.unwrap_err().is_removed(), is_believed, "{server_role}");
            stop.cancel();
        }
    }
}
