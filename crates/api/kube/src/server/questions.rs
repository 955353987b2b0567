//! What other servers of a manager ask the API server, so that they decide as it does.

use futures::future::BoxFuture;
use http::HeaderMap;
use pontoon_rbac::{AccessRequest, Identity};

use super::ApiServer;
use crate::authenticate;
use crate::authorize::has_role_for;
use crate::path::{self, ApiRoute};

impl ApiServer {
    /// Whether the roles in memory allow a user this request. An empty namespace is all of them.
    #[must_use]
    pub fn allows(
        &self,
        identity: &Identity,
        namespace: &str,
        request: &AccessRequest<'_>,
    ) -> bool {
        identity.is_master() || has_role_for(&self.shared, identity, namespace, request)
    }

    /// The user of a client: the one of its token, if it is anonymous otherwise. With an invalid
    /// token it stays anonymous, and [`ApiServer::handle`] refuses it.
    pub fn authenticate<'a>(
        &'a self,
        identity: Identity,
        headers: &'a HeaderMap,
    ) -> BoxFuture<'a, Identity> {
        Box::pin(async move {
            let user = authenticate::with_token(&self.shared, identity, headers).await;
            user.unwrap_or_else(|_| Identity::anonymous())
        })
    }

    /// Whether a path leads to the subresource `proxy` of a pod, Service or node.
    #[must_use]
    pub fn is_proxy_path(&self, path: &str) -> bool {
        let route = path::parse(&self.shared.objects.kinds().registry(), path);
        matches!(route, Some(ApiRoute::Objects(target)) if target.subresource() == "proxy")
    }
}
