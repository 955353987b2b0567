//! Routes the requests to the parts of the API, after splitting their paths into version and route.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::header::SERVER;
use http::{HeaderValue, Method, Request, Response, Uri};
use http_body_util::{BodyExt, Limited};
use hyper::upgrade::OnUpgrade;
use pontoon_apiserver::ClientRequest;
use pontoon_docker_swarm::{Engines, SwarmServer, follow_cluster, follow_leader};
use pontoon_docker_types::call::{ApiVersion, CallBody, DockerCall};
use pontoon_docker_types::engine::{API_VERSION, API_VERSION_MIN};
use pontoon_docker_types::error::{DockerError, DockerResult, HostFuture};
use pontoon_docker_types::respond;
use pontoon_engine::networks::DEFAULT_ID;
use pontoon_http::{Body, UrlQuery, percent};
use pontoon_manager::view::View;
use serde_json::Value;
use tokio::sync::watch;

use crate::server::DockerServer;
use crate::{build, containers, distribution, exec, images, networks, refused, system, volumes};

/// The version of requests without one.
const NEWEST: ApiVersion = ApiVersion(1, 51);
/// The oldest version that is served: [`API_VERSION_MIN`].
const OLDEST: ApiVersion = ApiVersion(1, 24);
/// The parts of the API whose changes need a quorum of the managers.
const CLUSTER_PARTS: [&str; 4] = ["configs", "nodes", "secrets", "services"];
/// The largest response that is read from another part of the API.
const OWN_RESPONSE_MAX: usize = 64 << 20;

impl DockerServer {
    /// Adds the changes of the cluster's objects to the events, until the manager stops.
    pub fn follow_cluster(&self, view: Arc<View>) -> BoxFuture<'static, ()> {
        Box::pin(follow_cluster(self.engine.events.clone(), view))
    }

    /// Adds changes of the leader to the events, until the manager stops. Each is a new value of
    /// `leadership`.
    pub fn follow_leader<T: Send + Sync + 'static>(
        &self,
        leadership: watch::Receiver<T>,
    ) -> BoxFuture<'static, ()> {
        Box::pin(follow_leader(self.engine.events.clone(), self.host.clone(), leadership))
    }

    /// Handles a request of a client. Errors become responses.
    pub fn handle(&self, request: Request<Body>) -> BoxFuture<'static, Response<Body>> {
        self.respond(request, false)
    }

    /// Handles a request that a manager has forwarded to this node, see
    /// [`crate::DockerHost::forward`].
    pub(crate) fn handle_forwarded(
        &self,
        request: Request<Body>,
    ) -> BoxFuture<'static, Response<Body>> {
        self.respond(request, true)
    }

    /// Swarm's part of the API.
    #[must_use]
    pub fn swarm(&self) -> SwarmServer {
        SwarmServer { host: self.host.clone(), engines: Arc::new(self.clone()) }
    }

    fn respond(
        &self,
        request: Request<Body>,
        is_forwarded: bool,
    ) -> BoxFuture<'static, Response<Body>> {
        let server = self.clone();
        // Boxed, so that it is compiled in this crate and not where it is awaited.
        Box::pin(async move {
            let admission = Arc::new(ClientRequest::refusing_templates());
            let result = match parse(request, is_forwarded) {
                Ok(mut call) => {
                    let result = server.route(&mut call, &admission).await;
                    if result.is_err() {
                        call.discard_body().await;
                    }
                    result
                }
                Err(error) => Err(error),
            };
            let mut response = result.unwrap_or_else(|error| respond::error(&error));
            // For the audit log.
            response.extensions_mut().insert(admission.notes());
            let headers = response.headers_mut();
            headers.insert("api-version", HeaderValue::from_static(API_VERSION));
            headers.insert("ostype", HeaderValue::from_static("linux"));
            headers.insert("docker-experimental", HeaderValue::from_static("false"));
            // Clients read the operating system from it.
            let server = concat!("Docker/", env!("CARGO_PKG_VERSION"), " (linux)");
            headers.insert(SERVER, HeaderValue::from_static(server));
            response
        })
    }

    async fn route(
        &self,
        call: &mut DockerCall,
        admission: &Arc<ClientRequest>,
    ) -> DockerResult<Response<Body>> {
        check_version(call)?;
        self.check_quorum(call)?;
        if let Some(result) = self.swarm().route(call, admission).await {
            return result;
        }
        // The futures of the parts are large, and boxes keep them out of this one.
        macro_rules! try_parts {
            ($($part:ident)*) => {
                $(if let Some(result) = Box::pin($part::route(self, call)).await {
                    return result;
                })*
            };
        }
        try_parts!(system networks distribution containers exec images volumes build refused);
        Err(no_such_page())
    }

    /// Refuses changes of the cluster while no leader can be elected: they would only time out.
    /// Lists return the last known state.
    fn check_quorum(&self, call: &DockerCall) -> DockerResult<()> {
        let part = call.segments.first().map_or("", String::as_str);
        if call.method == Method::GET || !CLUSTER_PARTS.contains(&part) {
            return Ok(());
        }
        self.require_quorum()
    }

    /// The JSON that clients get from another part of the API.
    pub(crate) async fn get_json(&self, target: &'static str) -> DockerResult<Value> {
        let mut request = Request::new(pontoon_http::full(Bytes::new()));
        *request.uri_mut() = Uri::from_static(target);
        let response = self.handle(request).await;
        let status = response.status();
        let body = Limited::new(response.into_body(), OWN_RESPONSE_MAX).collect().await;
        let body = body.map_err(DockerError::internal)?.to_bytes();
        let value: Value = serde_json::from_slice(&body).map_err(DockerError::internal)?;
        if status.is_success() {
            return Ok(value);
        }
        Err(DockerError::new(status, value["message"].as_str().unwrap_or_default()))
    }
}

impl Engines for DockerServer {
    fn bridge_name(&self, target: &str) -> Option<String> {
        let bridge = self.engine.bridges.get(target).filter(|bridge| bridge.id != DEFAULT_ID)?;
        Some(bridge.name.clone())
    }

    fn send<'a>(&'a self, node: &'a str, request: Request<Body>) -> HostFuture<'a, Response<Body>> {
        if node == self.engine.node_name() {
            Box::pin(self.handle(request).map(Ok))
        } else {
            self.host.forward(node, request)
        }
    }
}

/// Refuses versions whose requests and answers have other forms. Newer ones are accepted, because
/// some programs never negotiate one. So is every ping, by which clients learn the version.
fn check_version(call: &DockerCall) -> DockerResult<()> {
    if call.version >= OLDEST || call.path() == ["_ping"] {
        return Ok(());
    }
    let ApiVersion(major, minor) = call.version;
    Err(DockerError::bad_request(format!(
        "client version {major}.{minor} is too old. Minimum supported API version is \
         {API_VERSION_MIN}, please upgrade your client to a newer version"
    )))
}

fn no_such_page() -> DockerError {
    DockerError::not_found("page not found")
}

/// Splits a request.
pub(crate) fn parse(mut request: Request<Body>, is_forwarded: bool) -> DockerResult<DockerCall> {
    let upgrade = request.extensions_mut().remove::<OnUpgrade>();
    let (parts, body) = request.into_parts();
    let decoded: Option<Vec<String>> =
        parts.uri.path().split('/').skip(1).map(percent::decode).collect();
    let mut segments = decoded.ok_or_else(|| DockerError::bad_request("the path is invalid"))?;
    if segments.last().is_none_or(String::is_empty) {
        return Err(no_such_page());
    }
    // dockerd redirects clients to the path without empty segments.
    segments.retain(|segment| !segment.is_empty());
    let version = segments.first().and_then(|first| parse_version(first));
    if version.is_some() {
        segments.remove(0);
    }
    let query = UrlQuery::parse(parts.uri.query().unwrap_or_default());
    Ok(DockerCall {
        method: parts.method,
        segments,
        query: query.ok_or_else(|| DockerError::bad_request("the query is invalid"))?,
        headers: parts.headers,
        version: version.unwrap_or(NEWEST),
        body: CallBody::new(body),
        upgrade,
        is_forwarded,
    })
}

/// The version in a path segment such as `v1.41` or `v2`.
fn parse_version(segment: &str) -> Option<ApiVersion> {
    let version = segment.strip_prefix('v')?;
    let (major, minor) = version.split_once('.').unwrap_or((version, "0"));
    Some(ApiVersion(major.parse().ok()?, minor.parse().ok()?))
}
