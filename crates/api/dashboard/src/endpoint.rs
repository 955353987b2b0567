//! The interface of what a manager computes for the dashboard, such as `/ui/live`.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response};
use pontoon_http::Body;
use pontoon_model::status::Status;

/// Handles requests below `/ui` for users who are signed in.
pub trait Endpoint: Send + Sync + 'static {
    /// The paths that it handles, whole: `/ui/live`.
    fn paths(&self) -> &'static [&'static str];

    /// Handles a request of any method, in a task of its own. Its body has at most 4 MiB. The body
    /// of the response is dropped when the session ends or the manager stops.
    fn handle(
        self: Arc<Self>,
        user: DashboardUser,
        request: Request<Bytes>,
    ) -> BoxFuture<'static, Result<Response<Body>, Status>>;
}

/// The user of a session. Cheap to clone.
#[derive(Clone)]
pub struct DashboardUser {
    pub name: Arc<str>,
    pub permissions: Arc<dyn Permissions>,
}

/// What a user may do.
pub trait Permissions: Send + Sync {
    /// Decides as the Kubernetes API does, by the roles that are in memory now. It does not block.
    fn allows(&self, action: &Action<'_>) -> bool;
}

/// An action in the terms of RBAC. An empty `group` is the core group; an empty `namespace` is all
/// of them; an empty `subresource` or `name` is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Action<'a> {
    pub verb: &'a str,
    pub group: &'a str,
    /// The plural: `pods`.
    pub resource: &'a str,
    pub subresource: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
}

impl Action<'_> {
    /// What only an administrator may do.
    pub const ANYTHING: Self =
        Self { verb: "*", group: "*", resource: "*", subresource: "", namespace: "", name: "" };
}

impl<F: Fn(&Action<'_>) -> bool + Send + Sync> Permissions for F {
    fn allows(&self, action: &Action<'_>) -> bool {
        self(action)
    }
}
