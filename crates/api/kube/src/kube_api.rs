//! The server of the Kubernetes API on a manager, for its own port and for the admin socket.

mod mounts;
mod node_proxy;

use std::sync::{Arc, Weak};

use futures::StreamExt;
use futures::future::BoxFuture;
use http::{Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use pontoon_apiserver::Objects;
use pontoon_audit::AuditedBody;
use pontoon_cluster::quorum::Quorum;
use pontoon_cluster::rpc::{RpcError, json};
use pontoon_dialect::{KubernetesApi, MountedApi};
use pontoon_http::Body;
use pontoon_metrics::usage::UsageSource;
use pontoon_model::object::Object;
use pontoon_rbac::{AccessRequest, Identity};
use pontoon_tokens::{PodToken, PodTokenRequest, TokenKeys};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::stall::ManagerStall;
use crate::{ApiServer, BuildInfo, path};

pub use node_proxy::NodeApiProxy;

/// The path of the objects' metrics for Prometheus.
const OBJECT_STATE: &str = "/metrics/state";

/// The Kubernetes API. Without a quorum, its error says what to do. Clones share it.
#[derive(Clone)]
pub struct KubeApi {
    server: Arc<ApiServer>,
    quorum: Quorum,
    mounts: Arc<mounts::Mounts>,
}

impl KubeApi {
    /// The API of these objects. `proxy` connects it to nodes, `token_keys` sign service accounts'
    /// tokens, and `stop` ends its watches.
    pub fn new(
        objects: Objects,
        proxy: NodeApiProxy,
        token_keys: watch::Receiver<Option<Arc<TokenKeys>>>,
        quorum: &Quorum,
        stop: &CancellationToken,
    ) -> Self {
        let build = BuildInfo::of_version(env!("CARGO_PKG_VERSION"));
        let server = ApiServer::new(objects, Arc::new(proxy), build, stop.clone());
        let server = server.with_tokens(Arc::new(token_keys));
        Self { server: Arc::new(server), quorum: quorum.clone(), mounts: Arc::default() }
    }

    /// Keeps the local APIServices, and the CAs that aggregated servers trust. Only the leader may
    /// run it, and drops it when the term ends.
    pub fn lead(&self) -> BoxFuture<'static, ()> {
        self.server.lead()
    }

    /// Issues a token for a volume of a pod to the pod's node.
    ///
    /// # Errors
    /// When the pod is not on this node or has no such token, or the store fails.
    pub async fn pod_token(
        &self,
        node: &str,
        request: PodTokenRequest,
    ) -> Result<PodToken, RpcError> {
        self.server.pod_token(node, request).await.map_err(RpcError::from)
    }

    /// Sets what finds the warnings about Traefik's objects and annotations. It sees every write.
    pub fn set_traefik_check(
        &self,
        check: impl Fn(&Object) -> Vec<String> + Send + Sync + 'static,
    ) {
        self.server.set_traefik_check(Box::new(check));
    }

    /// Serves `metrics.k8s.io` from these samples.
    pub fn set_usage(&self, source: Arc<dyn UsageSource>) {
        self.server.set_usage(source);
    }

    /// Authorizes a client of a node's API, which has a token or else this identity.
    ///
    /// # Errors
    /// When it may not get this subresource of the node, or the store fails.
    pub async fn authorize_node_read(
        &self,
        identity: Identity,
        token: Option<String>,
        node: &str,
        subresource: &str,
    ) -> Result<(), RpcError> {
        let decision =
            self.server.authorize_node_read(identity, token.as_deref(), node, subresource);
        decision.await.map_err(RpcError::from)
    }

    /// Whether requests are authorized by the roles and bindings that the store has now.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn has_current_roles(&self) -> Result<bool, RpcError> {
        self.server.has_current_roles().await.map_err(RpcError::from)
    }

    /// Handles a request.
    pub async fn handle(self, identity: Identity, request: Request<AuditedBody>) -> Response<Body> {
        if let Some(api) = self.mounts.find(request.uri().path()) {
            return Box::pin(mounts::serve(&self.server, api, identity, request)).await;
        }

        let (head, body) = request.into_parts();
        let identity = self.server.authenticate(identity, &head.headers).await;
        let body = body.map_err(std::io::Error::other).boxed_unsync();
        self.handle_authenticated(identity, Request::from_parts(head, body)).await
    }

    async fn handle_authenticated(
        self,
        identity: Identity,
        mut request: Request<Body>,
    ) -> Response<Body> {
        // The error names managers, so anonymous clients do not get it. The API server rejects
        // them.
        if identity.is_anonymous() {
            return self.server.handle(identity, request).await;
        }
        let is_watch = is_watch(request.uri());
        // Other managers have newer data, so clients must not settle for this one's.
        if let Some(message) = self.quorum.stall_reason().filter(|_| is_for_objects(request.uri()))
        {
            self.server.count_unavailable(&request);
            return unavailable(&message);
        }
        if needs_quorum(request.uri())
            && let Some(message) = self.quorum.problem()
        {
            self.server.count_unavailable(&request);
            return unavailable(&message);
        }
        if is_watch {
            request.extensions_mut().insert(ManagerStall(self.quorum.stall()));
        }
        let response = self.server.handle(identity, request).await;
        if is_watch && response.status() == StatusCode::OK {
            return response.map(|body| until_stalled(body, ManagerStall(self.quorum.stall())));
        }
        if response.status() != StatusCode::SERVICE_UNAVAILABLE {
            return response;
        }
        // For the first seconds after this manager's start, `problem` assumes a quorum, because
        // gossip has not seen the other managers yet. But this request has found no leader.
        let problem = self.quorum.problem_without_start_grace();
        problem.map_or(response, |message| unavailable(&message))
    }
}

impl KubernetesApi for KubeApi {
    fn serve(
        &self,
        identity: Identity,
        request: Request<AuditedBody>,
    ) -> BoxFuture<'static, Response<Body>> {
        Box::pin(self.clone().handle(identity, request))
    }

    fn call(
        &self,
        identity: Identity,
        request: Request<Body>,
    ) -> BoxFuture<'static, Response<Body>> {
        Box::pin(self.clone().handle_authenticated(identity, request))
    }

    fn allows(&self, identity: &Identity, namespace: &str, request: &AccessRequest<'_>) -> bool {
        self.server.allows(identity, namespace, request)
    }

    fn is_proxy_path(&self, path: &str) -> bool {
        self.server.is_proxy_path(path)
    }

    fn mount(&self, prefix: &'static str, api: Weak<dyn MountedApi>) {
        self.mounts.add(prefix, api);
    }
}

/// Ends a watch when this manager is stalled: no more events would come.
fn until_stalled(body: Body, stall: ManagerStall) -> Body {
    Body::new(StreamBody::new(BodyStream::new(body).take_until(stall.begun())))
}

/// Whether the request is about objects. `/api/v1` and `/apis/apps/v1` only list resources.
fn is_for_objects(uri: &Uri) -> bool {
    let segments = uri.path().split('/').filter(|segment| !segment.is_empty()).count();
    (uri.path().starts_with("/api/") && segments > 2)
        || (uri.path().starts_with("/apis/") && segments > 3)
        || uri.path().trim_end_matches('/') == OBJECT_STATE
}

/// Whether the request needs a linearizable read or a write of objects.
fn needs_quorum(uri: &Uri) -> bool {
    let accepts_old_data = uri.query().is_some_and(|query| query.contains("resourceVersion="));
    is_for_objects(uri) && !is_watch(uri) && !accepts_old_data
}

fn is_watch(uri: &Uri) -> bool {
    uri.query().is_some_and(|query| query.contains("watch=")) || path::has_watch_prefix(uri.path())
}

/// A Kubernetes `Status` with code 503.
fn unavailable(message: &str) -> Response<Body> {
    let status = StatusCode::SERVICE_UNAVAILABLE;
    let mut response = json(&serde_json::json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
        "reason": "ServiceUnavailable", "code": status.as_u16(), "message": message,
    }));
    *response.status_mut() = status;
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requests_for_objects_need_a_quorum() {
        let needs = |uri: &str| needs_quorum(&uri.parse().unwrap());
        for uri in ["/api/v1/pods", "/apis/apps/v1/namespaces/default/deployments/a?limit=5"] {
            assert!(needs(uri), "{uri}");
        }
        for uri in [
            "/version",
            "/api",
            "/api/v1",
            "/apis/apps/v1",
            "/openapi/v3",
            "/api/v1/pods?watch=1",
            "/api/v1/watch/pods",
        ] {
            assert!(!needs(uri), "{uri}");
        }
    }
}
