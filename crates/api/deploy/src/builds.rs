//! `POST /builds`: the builder of this manager, for users of the Kubernetes API.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::header::{CONNECTION, UPGRADE};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use pontoon_builder::{BuildGuest, BuildOrder, Builder, STREAM_PROTOCOL, serve_build};
use pontoon_cluster::rpc::RpcError;
use pontoon_dialect::{ConnectionCancellation, KubernetesApi, MountedApi};
use pontoon_http::{Body, full};
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::resource::STACKS;
use pontoon_model::stack::{RESOURCE_BUILDS, RESOURCE_IMAGES};
use pontoon_rbac::{AccessRequest, Identity};
use pontoon_stacks::repository_prefix;
use tokio_util::sync::CancellationToken;

/// `/NAME` after it makes the build one for that stack.
pub const BUILDS_PATH: &str = "/builds";
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct RemoteBuilds {
    pub kube: Arc<dyn KubernetesApi>,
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
        let path = request.uri().path();
        let stack =
            path.strip_prefix(BUILDS_PATH).unwrap_or(path).trim_start_matches('/').to_owned();
        let kube = Arc::clone(&self.kube);
        authorize(&*kube, &user, NAMESPACE_DEFAULT, ["create", RESOURCE_BUILDS, &stack])
            .map_err(RpcError::forbidden)?;

        let is_wanted = request.method() == Method::POST
            && request.headers().get(UPGRADE).is_some_and(|wanted| wanted == STREAM_PROTOCOL);
        let upgrade = request.extensions_mut().remove::<OnUpgrade>().filter(|_| is_wanted);
        let upgrade = upgrade.ok_or_else(|| {
            RpcError::bad_request(format!("a build is a POST with an upgrade to {STREAM_PROTOCOL}"))
        })?;

        let guest = (!user.is_master()).then(|| BuildGuest {
            scope: format!("user {}", user.user),
            check_names: Box::new(move |order| check_names(&*kube, &user, &stack, order)),
        });
        let (builder, stop) = (self.builder.clone(), self.stop.clone());
        // It also ends when the user's certificate is revoked.
        let connection = request.extensions_mut().remove::<ConnectionCancellation>();
        let revoked = connection.map_or_else(|| stop.clone(), |connection| connection.0);
        let serving = async move {
            if let Ok(Ok(stream)) = tokio::time::timeout(UPGRADE_TIMEOUT, upgrade).await {
                revoked
                    .run_until_cancelled(serve_build(
                        builder,
                        Box::new(TokioIo::new(stream)),
                        guest,
                    ))
                    .await;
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

/// A name of the user's choice replaces that image on all nodes, so it needs a permission for the
/// whole cluster. A stack's builds are named by their content.
fn check_names(
    kube: &dyn KubernetesApi,
    user: &Identity,
    stack: &str,
    order: &BuildOrder,
) -> Result<(), String> {
    let is_own = |name: &String| !stack.is_empty() && name.starts_with(&repository_prefix(stack));
    if !order.repository.as_ref().map_or(!order.names.is_empty(), is_own) {
        return Err("a build needs a name, or a repository of its stack".to_owned());
    }
    let mut names = order.names.iter();
    names.try_for_each(|name| authorize(kube, user, "", ["update", RESOURCE_IMAGES, &name.name()]))
}

fn authorize(
    kube: &dyn KubernetesApi,
    user: &Identity,
    namespace: &str,
    [verb, resource, name]: [&str; 3],
) -> Result<(), String> {
    let group = STACKS.group;
    let request = AccessRequest::Resource { verb, group, resource, subresource: "", name };
    if kube.allows(user, namespace, &request) {
        return Ok(());
    }
    let role = match resource {
        RESOURCE_BUILDS => "pontoon:deployer in the namespace default",
        _ => "pontoon:image-pusher in the whole cluster",
    };
    Err(format!(
        "{} cannot {verb} {resource}.{group} {name:?}; the role {role} allows that",
        user.user
    ))
}
