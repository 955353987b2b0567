//! `POST /builds`: the builder of this manager, for users of the Kubernetes API.

mod access;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::header::{CONNECTION, UPGRADE};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use pontoon_builder::{Builder, STREAM_PROTOCOL, serve_build_with_logins};
use pontoon_cluster::rpc::RpcError;
use pontoon_dialect::{ConnectionCancellation, KubernetesApi, MountedApi};
use pontoon_http::{Body, full};
use pontoon_manager::view::View;
use pontoon_rbac::Identity;
use pontoon_services::logins;
use tokio_util::sync::CancellationToken;

use self::access::{BuildAccess, BuildTarget};

/// `/NAME` after it makes the build one for that stack, and `?namespace=NAME` one in that namespace.
pub const BUILDS_PATH: &str = "/builds";
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(30);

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
    fn upgrade(
        &self,
        user: Identity,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, RpcError> {
        if user.is_anonymous() {
            return Err(RpcError::new(StatusCode::UNAUTHORIZED, "Unauthorized"));
        }
        let target = BuildTarget::of(request.uri()).map_err(RpcError::bad_request)?;
        let (kube, is_master) = (Arc::clone(&self.kube), user.is_master());
        let access = BuildAccess {
            user: user.user.clone(),
            allows: Box::new(move |namespace, request| kube.allows(&user, namespace, request)),
            target,
            api_port: self.view.read().settings.api_port,
        };
        access.check_build().map_err(RpcError::forbidden)?;

        let is_wanted = request.method() == Method::POST
            && request.headers().get(UPGRADE).is_some_and(|wanted| wanted == STREAM_PROTOCOL);
        let upgrade = request.extensions_mut().remove::<OnUpgrade>().filter(|_| is_wanted);
        let upgrade = upgrade.ok_or_else(|| {
            RpcError::bad_request(format!("a build is a POST with an upgrade to {STREAM_PROTOCOL}"))
        })?;

        let BuildTarget { namespace, stack } = &access.target;
        let logins = match is_master && stack.is_empty() {
            true => Default::default(),
            false => logins::keychain(&self.view.read(), namespace),
        };
        let guest = (!is_master).then(|| access.into_guest());
        let (builder, stop) = (self.builder.clone(), self.stop.clone());
        // It also ends when the user's certificate is revoked.
        let connection = request.extensions_mut().remove::<ConnectionCancellation>();
        let revoked = connection.map_or_else(|| stop.clone(), |connection| connection.0);
        let serving = async move {
            if let Ok(Ok(stream)) = tokio::time::timeout(UPGRADE_TIMEOUT, upgrade).await {
                let stream = Box::new(TokioIo::new(stream));
                let building = serve_build_with_logins(builder, stream, guest, logins);
                revoked.run_until_cancelled(building).await;
            }
        };
        tokio::spawn(stop.run_until_cancelled_owned(serving).boxed());

        let mut response = Response::new(full(""));
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        response.headers_mut().insert(UPGRADE, HeaderValue::from_static(STREAM_PROTOCOL));
        Ok(response)
    }
}
