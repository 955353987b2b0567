//! Forwards requests of Consul clients from workers to managers. This file has both sides.
//!
//! A manager without a leader rejects such requests, so that the worker tries another manager. If
//! no manager has a leader, the worker asks again with the header [`ALLOW_STALE`]. Managers then
//! respond from their own copy of the state, if the request accepts that.

use std::sync::Arc;

use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response, Uri, Version, request};
use http_body_util::BodyExt;
use hyper::body::{Body as HttpBody, Incoming};
use parking_lot::Mutex;
use pontoon_cluster::identity::ANY_MANAGER;
use pontoon_cluster::records::NodeRecord;
use pontoon_cluster::rpc::client::ManagerClient;
use pontoon_cluster::rpc::{RpcError, error_chain, read_json};
use pontoon_dialect::LeaveRequests;
use pontoon_http::{Body, full};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::leave::Leaving;
use super::reload::ReloadQueue;
use crate::ConsulServer;
use crate::relay::{ManagerUpstream, StreamedBody, is_api_response};

/// The request header that allows a manager without a leader to respond, with possibly stale data.
/// `cut off` means: from the leader.
pub(super) const ALLOW_STALE: &str = "x-pontoon-cut-off";
const TRUE: HeaderValue = HeaderValue::from_static("true");
/// The path prefix of forwarded requests.
pub(super) const PREFIX: &str = "/consul";
/// The limit on concurrent requests per connection. It is below that of managers
/// (`listen::serve_http`), where excess requests would silently block the whole connection, perhaps
/// for the ten minutes of a blocking query.
const REQUESTS_MAX: usize = 512;

/// The worker's side.
pub(super) struct ManagerForwarder {
    connections: Connections,
    leave_requests: LeaveRequests,
    leaving: Leaving,
    reloads: ReloadQueue,
}

impl ManagerForwarder {
    pub(super) fn new(
        client: ManagerClient,
        leave_requests: LeaveRequests,
        leaving: Leaving,
        reloads: ReloadQueue,
    ) -> ManagerForwarder {
        ManagerForwarder { connections: Connections::new(client), leave_requests, leaving, reloads }
    }
}

impl ManagerUpstream for ManagerForwarder {
    fn send(
        &self,
        request: Request<StreamedBody>,
    ) -> BoxFuture<'_, Result<Response<StreamedBody>, String>> {
        Box::pin(async move { self.connections.send(request).await })
    }

    fn reload(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(self.reloads.reload())
    }

    fn leave(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { self.leaving.leave(&self.leave_requests).await })
    }
}

/// Connections to managers. They are separate from the node's own connections, whose requests must
/// not wait for clients' requests.
struct Connections {
    /// Knows the managers. Its own connection is not used here.
    client: ManagerClient,
    open: Mutex<Vec<PooledConnection>>,
}

/// A connection, with a slot for each concurrent request.
struct PooledConnection {
    /// Uses this connection, and opens it again after a failure.
    client: ManagerClient,
    slots: Arc<Semaphore>,
}

impl Connections {
    fn new(client: ManagerClient) -> Connections {
        Connections { client, open: Mutex::default() }
    }

    /// Reserves a slot on a connection. Opens a new connection if all are in use.
    fn slot(&self) -> (ManagerClient, OwnedSemaphorePermit) {
        let mut open = self.open.lock();
        loop {
            let take = |connection: &PooledConnection| {
                let slot = Arc::clone(&connection.slots).try_acquire_owned().ok()?;
                Some((connection.client.clone(), slot))
            };
            if let Some(found) = open.iter().find_map(take) {
                // Close the last connection if it is not needed any more.
                let is_idle = |connection: &mut PooledConnection| {
                    connection.slots.available_permits() == REQUESTS_MAX
                };
                open.pop_if(is_idle);
                return found;
            }
            let client = self.client.with_own_connection();
            open.push(PooledConnection { client, slots: Arc::new(Semaphore::new(REQUESTS_MAX)) });
        }
    }

    /// Sends a request, and retries it at another manager after a failure, unless it may have been
    /// executed or its body was consumed.
    async fn send(&self, request: Request<StreamedBody>) -> Result<Response<StreamedBody>, String> {
        let (client, slot) = self.slot();
        let (head, body) = request.into_parts();
        let head = rewrite(head)?;
        let is_read = head.method.is_safe();
        let has_no_body = HttpBody::is_end_stream(&body);
        let head_for_retry = has_no_body.then(|| head.clone());
        let copy_of_request = || Some(Request::from_parts(head_for_retry.clone()?, full("")));
        let mut request = Request::from_parts(head, body);
        let (mut last_error, mut without_leader) = (String::new(), Vec::new());
        let mut allows_stale = false;
        // Twice per manager, since an open connection may have ended unnoticed.
        for _ in 0..=2 * client.managers().len() {
            let (address, mut sender) = client.sender().await.map_err(|error| error.message)?;
            if without_leader.contains(&address) {
                // No reachable manager has a leader. Ask them all once more, for a stale response,
                // if the request accepts that.
                if allows_stale || !is_read || !needs_no_leader(request.uri()) {
                    break;
                }
                allows_stale = true;
                without_leader.clear();
            }
            if allows_stale {
                request.headers_mut().insert(ALLOW_STALE, TRUE);
            }
            let (next_request, try_another_manager) = match sender.try_send_request(request).await {
                // A response of Consul's API, whatever its status. Any other response is a
                // rejection by the manager.
                Ok(response) if is_api_response(&response) => {
                    return Ok(response.map(|body| {
                        let body = body.map_err(std::io::Error::other);
                        // The slot is in use until the body is complete.
                        body.map_frame(move |frame| (frame, &slot).0).boxed_unsync()
                    }));
                }
                Ok(response) => {
                    last_error = rejection(response).await;
                    without_leader.push(address);
                    (
                        copy_of_request().ok_or_else(|| {
                            format!("a manager rejected the request ({last_error}); try again")
                        }),
                        true,
                    )
                }
                Err(mut error) => {
                    last_error = error_chain(error.error());
                    // A request that was not sent is returned, and can be retried. Otherwise only a
                    // read can be retried safely.
                    let retry = error.take_message();
                    let retry = retry.or_else(|| copy_of_request().filter(|_| is_read));
                    let next_request = retry.ok_or_else(|| {
                        format!(
                            "a manager did not respond ({last_error}); the request may have been executed"
                        )
                    });
                    // If the client has aborted its request, the manager is not to blame.
                    (next_request, has_no_body || sender.is_closed())
                }
            };
            if try_another_manager {
                client.avoid(address).await;
            }
            tracing::debug!(%address, last_error, "a manager has not handled the request of a Consul client");
            request = next_request?;
        }
        Err(format!("no manager answers ({last_error}); try again"))
    }
}

/// Rewrites the head of a client's request for a manager: below [`PREFIX`], and for HTTP/2.
fn rewrite(mut head: request::Parts) -> Result<request::Parts, String> {
    let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
    let uri = format!("https://{ANY_MANAGER}{PREFIX}{path}");
    head.uri = uri.parse().map_err(|error| format!("forward a request for {path}: {error}"))?;
    head.version = Version::HTTP_2;
    head.headers.remove(ALLOW_STALE);
    Ok(head)
}

/// The reason for which a manager rejects a forwarded request.
async fn rejection(response: Response<Incoming>) -> String {
    let status = response.status();
    let error = read_json::<RpcError, _>(response.into_body()).await;
    error.map_or_else(|_| format!("HTTP status {status}"), |error| error.message)
}

/// The manager's side: handles a request as the agent of the worker that has forwarded it.
pub(super) async fn handle(
    server: ConsulServer,
    node: &NodeRecord,
    mut request: Request<Incoming>,
) -> Result<Response<Body>, RpcError> {
    let path = request.uri().path_and_query().map_or("", |path| path.as_str());
    let path = path.strip_prefix(PREFIX).unwrap_or(path);
    let uri: Result<Uri, _> = path.parse();
    *request.uri_mut() = uri.map_err(|e| RpcError::bad_request(format!("{path}: {e}")))?;
    let response = server.serve_forwarded(&node.name, request).await;
    Ok(response.map(BodyExt::boxed_unsync))
}

/// Whether a manager without a leader can handle a forwarded request: stale reads, and what a
/// Consul agent knows by itself.
fn needs_no_leader(uri: &Uri) -> bool {
    let path = uri.path().strip_prefix(PREFIX).unwrap_or_default();
    let is_known_to_agent =
        ["/v1/agent/", "/v1/status/"].iter().any(|prefix| path.starts_with(prefix));
    let mut parameters = uri.query().unwrap_or_default().split('&');
    is_known_to_agent || parameters.any(|pair| pair.split('=').next() == Some("stale"))
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use http::{Method, StatusCode};
    use pontoon_cluster::identity::NodeRole;
    use pontoon_cluster::identity::ca::CertificateAuthority;
    use pontoon_cluster::known_nodes::ManagerAddress;
    use pontoon_cluster::testing::{credentials, serve};
    use pontoon_cluster::tls::Tls;
    use tokio::sync::mpsc;
    use tokio_util::sync::CancellationToken;

    use super::*;

    /// How a mock manager behaves.
    #[derive(Clone, Copy, Debug)]
    enum Behaviour {
        Responds,
        /// It has no leader.
        Refuses,
        /// It has no leader, but responds to requests that accept stale data.
        RespondsStale,
        /// It crashes while handling the request.
        Dies,
    }

    /// Starts mock managers, and stops them when it is dropped.
    struct MockManagers {
        ca: CertificateAuthority,
        stop: CancellationToken,
    }

    impl MockManagers {
        fn new() -> MockManagers {
            MockManagers {
                ca: CertificateAuthority::create("c").unwrap(),
                stop: CancellationToken::new(),
            }
        }

        async fn manager(&self, behaviour: Behaviour) -> SocketAddr {
            let stop = self.stop.child_token();
            let dies = stop.clone();
            serve(&self.ca, NodeRole::Manager, stop, move |request| {
                let (dies, path) = (dies.clone(), request.uri().path().to_owned());
                let allows_stale = request.headers().contains_key(ALLOW_STALE);
                async move {
                    match behaviour {
                        Behaviour::RespondsStale if !allows_stale => {
                            RpcError::unavailable("cut off").into_response()
                        }
                        Behaviour::Responds | Behaviour::RespondsStale => {
                            let answer = Response::new(full(path));
                            let (mut head, body) = answer.into_parts();
                            head.headers.insert("x-pontoon-answer", "true".parse().unwrap());
                            Response::from_parts(head, body)
                        }
                        Behaviour::Refuses => RpcError::unavailable("cut off").into_response(),
                        Behaviour::Dies => {
                            dies.cancel();
                            std::future::pending().await
                        }
                    }
                }
            })
            .await
        }

        fn connections(&self, managers: &[SocketAddr]) -> Connections {
            let tls = Tls::new(credentials(&self.ca, &self.ca, NodeRole::Worker));
            let managers = managers.iter().map(|address| ManagerAddress {
                name: "m".to_owned(),
                node_id: 1,
                address: *address,
                gossip_port: 7946,
            });
            Connections::new(ManagerClient::new(tls.unwrap(), managers.collect()))
        }
    }

    impl Drop for MockManagers {
        fn drop(&mut self) {
            self.stop.cancel();
        }
    }

    async fn ask(
        connections: &Connections,
        method: Method,
        body: &'static str,
    ) -> Result<String, String> {
        let request = Request::builder().method(method).uri("/v1/kv/a").body(full(body)).unwrap();
        let response = connections.send(request).await?;
        assert_eq!(response.status(), StatusCode::OK);
        let body = response.into_body().collect().await.unwrap().to_bytes();
        Ok(String::from_utf8(body.to_vec()).unwrap())
    }

    #[tokio::test]
    async fn requests_are_retried_unless_they_may_have_been_executed() {
        // The mock managers respond with the path of the request.
        let done = "/consul/v1/kv/a";
        // The behaviour of the first manager, the request, and its result. The second manager
        // responds.
        for (first, method, body, expected) in [
            (Behaviour::Refuses, Method::GET, "", Ok(done)),
            (Behaviour::Refuses, Method::DELETE, "", Ok(done)),
            (
                Behaviour::Refuses,
                Method::PUT,
                "1",
                Err("rejected the request (cut off); try again"),
            ),
            (Behaviour::Dies, Method::GET, "", Ok(done)),
            (Behaviour::Dies, Method::DELETE, "", Err("the request may have been executed")),
            (Behaviour::Dies, Method::PUT, "1", Err("the request may have been executed")),
        ] {
            let mocks = MockManagers::new();
            let connections = mocks.connections(&[
                mocks.manager(first).await,
                mocks.manager(Behaviour::Responds).await,
            ]);
            let result = ask(&connections, method.clone(), body).await;
            match expected {
                Ok(path) => assert_eq!(result.as_deref(), Ok(path), "{first:?} {method}"),
                Err(text) => assert!(result.as_ref().unwrap_err().contains(text), "{result:?}"),
            }
            assert_eq!(
                ask(&connections, Method::PUT, "2").await.as_deref(),
                Ok(done),
                "the next request is not affected"
            );
        }
    }

    #[tokio::test]
    async fn an_error_says_that_no_manager_responds() {
        let mocks = MockManagers::new();
        let refuses =
            [mocks.manager(Behaviour::Refuses).await, mocks.manager(Behaviour::Refuses).await];
        let result = ask(&mocks.connections(&refuses), Method::GET, "").await.unwrap_err();
        assert_eq!(result, "no manager answers (cut off); try again");
        let nobody = SocketAddr::from(([127, 0, 0, 1], 1));
        let result = ask(&mocks.connections(&[nobody]), Method::GET, "").await.unwrap_err();
        assert!(result.contains("no manager answers (127.0.0.1:1: "), "{result}");
    }

    #[tokio::test]
    async fn without_a_leader_every_manager_is_asked_for_a_stale_response() {
        let mocks = MockManagers::new();
        let connections = mocks.connections(&[
            mocks.manager(Behaviour::Refuses).await,
            mocks.manager(Behaviour::RespondsStale).await,
        ]);
        let request = Request::get("/v1/kv/a?stale").body(full("")).unwrap();
        assert_eq!(connections.send(request).await.unwrap().status(), StatusCode::OK);
    }

    /// When clients disconnect, their requests are cancelled and the slots are free again.
    #[tokio::test]
    async fn disconnected_clients_free_their_slots() {
        /// Sends a message when it is dropped: the request was cancelled.
        struct NotifyOnDrop(mpsc::UnboundedSender<()>);
        impl Drop for NotifyOnDrop {
            fn drop(&mut self) {
                self.0.send(()).ok();
            }
        }
        let mocks = MockManagers::new();
        let (ended, mut ended_requests) = mpsc::unbounded_channel();
        let (begun, mut begun_requests) = mpsc::unbounded_channel();
        let manager = serve(&mocks.ca, NodeRole::Manager, mocks.stop.clone(), move |_| {
            let (notify, begun) = (NotifyOnDrop(ended.clone()), begun.clone());
            async move {
                let _notify = notify;
                begun.send(()).ok();
                std::future::pending().await
            }
        });
        let connections = Arc::new(mocks.connections(&[manager.await]));
        // One more request than a connection has slots.
        let all: Vec<_> = (0..=REQUESTS_MAX)
            .map(|_| {
                let connections = Arc::clone(&connections);
                tokio::spawn(async move { ask(&connections, Method::GET, "").await })
            })
            .collect();
        for _ in &all {
            begun_requests.recv().await.unwrap();
        }
        assert_eq!(connections.open.lock().len(), 2, "one connection is not enough");
        all.iter().for_each(tokio::task::JoinHandle::abort);
        for _ in &all {
            ended_requests.recv().await.unwrap();
        }
        // The next request closes the connection that is not needed any more.
        drop(connections.slot());
        assert_eq!(connections.open.lock().len(), 1, "the second is closed");
    }
}
