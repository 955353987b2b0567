//! The APIs that are served on more than one port: on their own, and on the dashboard's.

use std::net::IpAddr;
use std::sync::{Arc, Weak};

use futures::future::BoxFuture;
use http::{Request, Response};
use hyper::body::Incoming;
use pontoon_audit::AuditedBody;
use pontoon_http::Body;
use pontoon_rbac::{AccessRequest, Identity};
use tokio_util::sync::CancellationToken;

/// The Kubernetes API on a manager.
pub trait KubernetesApi: Send + Sync {
    /// Handles a request, which may have a [`ClientAddress`] and a [`ConnectionCancellation`].
    fn serve(
        &self,
        identity: Identity,
        request: Request<AuditedBody>,
    ) -> BoxFuture<'static, Response<Body>>;

    /// Handles a request that the manager makes for a user who is already authenticated. It only
    /// reaches objects, and no mounted API.
    fn call(
        &self,
        identity: Identity,
        request: Request<Body>,
    ) -> BoxFuture<'static, Response<Body>>;

    /// Whether the roles in memory allow a user this request. An empty namespace is all of them.
    fn allows(&self, identity: &Identity, namespace: &str, request: &AccessRequest<'_>) -> bool;

    /// Whether a request for this path would be passed on to a pod or node.
    fn is_proxy_path(&self, path: &str) -> bool;

    /// Passes the requests whose paths have this prefix to another API, as long as that exists.
    fn mount(&self, prefix: &'static str, api: Weak<dyn MountedApi>);
}

/// An API that is served wherever the Kubernetes API is, to the same users.
pub trait MountedApi: Send + Sync {
    /// Authorizes and handles a request, whose user may be anonymous.
    fn serve(
        self: Arc<Self>,
        identity: Identity,
        request: Request<Body>,
    ) -> BoxFuture<'static, Response<Body>>;
}

/// The client's address, as an extension of the request. Proxied requests pass it on in
/// `X-Forwarded-For`.
#[derive(Clone, Copy, Debug)]
pub struct ClientAddress(pub IpAddr);

/// An extension of the request: cancelling it ends the client's open connections, for example when
/// its access is revoked.
#[derive(Clone, Debug)]
pub struct ConnectionCancellation(pub CancellationToken);

/// Consul's API on a manager, for the dashboard.
pub trait CatalogApi: Send + Sync {
    /// Handles and audits a request of a user, who is not an operator.
    fn handle_for_user(
        &self,
        user: &str,
        address: Option<IpAddr>,
        request: Request<Incoming>,
    ) -> BoxFuture<'static, Response<Body>>;
}
