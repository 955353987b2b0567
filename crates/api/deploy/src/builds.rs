//! `POST /builds`: the builder of this manager, for users of the Kubernetes API.

mod access;

use std::sync::Arc;

use futures::future::BoxFuture;
use http::{Request, Response, StatusCode};
use pontoon_builder::{
    BuildResult, BuildSummary, Builder, STREAM_PROTOCOL, serve_build_with_logins,
};
use pontoon_cluster::rpc::RpcError;
use pontoon_dialect::{KubernetesApi, MountedApi};
use pontoon_http::{Body, BoxedStream};
use pontoon_manager::view::View;
use pontoon_rbac::Identity;
use pontoon_services::logins;
use pontoon_stack_types::Stack;
use tokio_util::sync::CancellationToken;

use self::access::BuildAccess;
pub(crate) use self::access::BuildTarget;
use crate::upgrade;

/// Runs one build on a stream.
pub(crate) type BuildServer =
    Box<dyn FnOnce(BoxedStream) -> BoxFuture<'static, BuildResult<BuildSummary>> + Send>;

pub(crate) struct RemoteBuilds {
    pub kube: Arc<dyn KubernetesApi>,
    pub view: Arc<View>,
    pub builder: Builder,
    pub stop: CancellationToken,
}

impl MountedApi for RemoteBuilds {
    fn serve(
        self: Arc<Self>,
        user: Identity,
        request: Request<Body>,
    ) -> BoxFuture<'static, Response<Body>> {
        let response = self.upgrade(user, request).unwrap_or_else(RpcError::into_response);
        Box::pin(async { response })
    }
}

impl RemoteBuilds {
    fn upgrade(&self, user: Identity, request: Request<Body>) -> Result<Response<Body>, RpcError> {
        if user.is_anonymous() {
            return Err(RpcError::new(StatusCode::UNAUTHORIZED, "Unauthorized"));
        }
        let target = BuildTarget::of(request.uri()).map_err(RpcError::bad_request)?;
        let server = self.server(user, target).map_err(RpcError::forbidden)?;
        upgrade::accept(request, STREAM_PROTOCOL, &self.stop, server)
    }

    /// The builder with a user's rights. Fails if the user may not build.
    pub(crate) fn server(
        &self,
        user: Identity,
        target: BuildTarget,
    ) -> Result<BuildServer, String> {
        let (kube, is_master) = (Arc::clone(&self.kube), user.is_master());
        let access = BuildAccess {
            user: user.user.clone(),
            allows: Box::new(move |namespace, request| kube.allows(&user, namespace, request)),
            target,
            api_port: self.view.read().settings.api_port,
        };
        access.check_build()?;

        let BuildTarget { namespace, stack } = &access.target;
        let logins = match is_master && stack.is_empty() {
            true => Default::default(),
            false => logins::keychain(&self.view.read(), namespace),
        };
        // A preview shares no cache mount with production, whoever deploys both.
        let found = self.view.read().get::<Stack>(Some(namespace), stack).cloned();
        let is_preview = found.is_some_and(|found| found.preview().is_some());
        let scope = is_preview.then(|| format!("preview {namespace}/{stack}"));
        let mut guest = (is_preview || !is_master).then(|| access.into_guest());
        if let Some((guest, scope)) = guest.as_mut().zip(scope) {
            guest.scope = scope;
        }

        let builder = self.builder.clone();
        Ok(Box::new(move |stream| serve_build_with_logins(builder, stream, guest, logins)))
    }
}
