//! The other APIs on the port of the Kubernetes API, which have its users.

use std::sync::{Arc, Weak};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::AUTHORIZATION;
use http::{HeaderMap, Request, Response};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use pontoon_audit::{AuditedBody, RequestUser};
use pontoon_cluster::listen::AnonymousLimits;
use pontoon_dialect::MountedApi;
use pontoon_http::Body;
use pontoon_rbac::Identity;

use crate::ApiServer;

/// The APIs by the prefixes of their paths, the longest first.
#[derive(Default)]
pub(super) struct Mounts(Mutex<Vec<(&'static str, Weak<dyn MountedApi>)>>);

impl Mounts {
    pub(super) fn add(&self, prefix: &'static str, api: Weak<dyn MountedApi>) {
        let mut mounts = self.0.lock();
        mounts.push((prefix, api));
        mounts.sort_by_key(|(prefix, _)| std::cmp::Reverse(prefix.len()));
    }

    pub(super) fn find(&self, path: &str) -> Option<Arc<dyn MountedApi>> {
        // Most requests take no lock.
        if path.starts_with("/api") {
            return None;
        }
        let mounts = self.0.lock();
        mounts
            .iter()
            .filter(|(prefix, _)| path.starts_with(prefix))
            .find_map(|(_, api)| api.upgrade())
    }
}

/// Authenticates a request, and passes it on.
pub(super) async fn serve(
    server: &ApiServer,
    api: Arc<dyn MountedApi>,
    identity: Identity,
    request: Request<AuditedBody>,
) -> Response<Body> {
    let (mut head, body) = request.into_parts();
    take_password_as_token(&mut head.headers);
    let identity = server.authenticate(identity, &head.headers).await;

    if let Some(user) = head.extensions.get::<RequestUser>() {
        user.set(&identity, None);
    }
    // Before the response: an upload may take longer than an anonymous connection lasts.
    if let Some(limits) = head.extensions.get::<AnonymousLimits>()
        && !identity.is_anonymous()
    {
        limits.lift();
    }

    let body = body.map_err(std::io::Error::other).boxed_unsync();
    api.serve(identity, Request::from_parts(head, body)).await
}

/// Clients of a registry send a token as the password of any user.
fn take_password_as_token(headers: &mut HeaderMap) {
    let token = || {
        let encoded = headers.get(AUTHORIZATION)?.to_str().ok()?.strip_prefix("Basic ")?;
        let login = String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?;
        format!("Bearer {}", login.split_once(':')?.1).parse().ok()
    };
    if let Some(token) = token() {
        headers.insert(AUTHORIZATION, token);
    }
}
