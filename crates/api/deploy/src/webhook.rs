//! `POST /hooks/git/[NAMESPACE/]STACK`: a forge tells of a push. Its body is only verified, and never
//! trusted: the leader then asks the repository itself.

mod signature;

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use pontoon_apiserver::Objects;
use pontoon_cluster::rpc::{RpcError, json};
use pontoon_dialect::{MountedApi, WEBHOOKS_PATH};
use pontoon_http::Body;
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::resource::{SECRETS, STACKS};
use pontoon_model::stack_git::KEY_WEBHOOK;
use pontoon_rbac::Identity;
use pontoon_stack_types::Stack;
use pontoon_stacks::patch_status;
use serde_json::json;

use self::signature::is_signed;

const BODY_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Webhooks(pub Objects);

impl MountedApi for Webhooks {
    fn serve(
        self: Arc<Self>,
        _: Identity,
        request: Request<Body>,
    ) -> BoxFuture<'static, Response<Body>> {
        Box::pin(async move { self.handle(request).await.unwrap_or_else(RpcError::into_response) })
    }
}

impl Webhooks {
    async fn handle(&self, request: Request<Body>) -> Result<Response<Body>, RpcError> {
        let (head, body) = request.into_parts();
        let path =
            head.uri.path().strip_prefix(WEBHOOKS_PATH).and_then(|path| path.strip_prefix("git/"));
        let path = path.filter(|_| head.method == Method::POST);
        let path = path.ok_or_else(|| RpcError::not_found("unknown request"))?;
        let (namespace, name) = path.split_once('/').unwrap_or((NAMESPACE_DEFAULT, path));

        // The answer does not tell whether the stack exists.
        let refused = || {
            RpcError::new(
                StatusCode::UNAUTHORIZED,
                "unknown stack or invalid signature; check the webhook's URL and secret",
            )
        };
        let secret = self.secret_of(Some(namespace), name).await.ok_or_else(refused)?;
        let verified = tokio::time::timeout(
            BODY_TIMEOUT,
            is_signed(&secret, &head.headers, body, Timestamp::now()),
        );
        if verified.await != Ok(Some(true)) {
            return Err(refused());
        }

        patch_status(&self.0, STACKS, namespace, name, json!({"notifiedAt": Timestamp::now()}))
            .await?;
        Ok(json(&json!({"stack": name})))
    }

    /// Anybody can cause these reads, so they do not involve the leader.
    async fn secret_of(&self, namespace: Option<&str>, stack: &str) -> Option<Vec<u8>> {
        let stack: Stack = self.0.get_local(STACKS, namespace, stack).await.ok()?.typed().ok()?;
        let secret =
            self.0.get_local(SECRETS, namespace, &stack.spec.git?.secret_name).await.ok()?;
        let value = secret.typed::<Secret>().ok()?.data?.remove(KEY_WEBHOOK)?.0;
        Some(value.trim_ascii().to_vec()).filter(|value| !value.is_empty())
    }
}
