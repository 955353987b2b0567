//! `POST /hooks/git/STACK`: a forge tells of a push. Its body is only verified, and never trusted: the
//! leader then asks the repository itself.

use std::sync::Arc;
use std::time::Duration;

use data_encoding::HEXLOWER_PERMISSIVE;
use futures::future::BoxFuture;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use pontoon_apiserver::Objects;
use pontoon_cluster::rpc::{RpcError, json};
use pontoon_dialect::{MountedApi, WEBHOOKS_PATH};
use pontoon_http::Body;
use pontoon_model::resource::{SECRETS, STACKS};
use pontoon_model::stack::Stack;
use pontoon_rbac::Identity;
use pontoon_stacks::{NAMESPACE, patch_status};
use ring::hmac;
use serde_json::json;

/// The key of the webhook's secret, in the Secret of a repository.
pub const KEY_WEBHOOK: &str = "webhook";
/// GitHub sends no larger one.
const BODY_BYTES_MAX: usize = 25 << 20;
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// GitHub's, Forgejo's and Gitea's. GitLab sends the secret itself.
const SIGNATURES: [&str; 3] = ["x-hub-signature-256", "x-forgejo-signature", "x-gitea-signature"];
const TOKEN: &str = "x-gitlab-token";

#[must_use]
pub fn webhook_path(stack: &str) -> String {
    format!("{WEBHOOKS_PATH}git/{stack}")
}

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
        let name =
            head.uri.path().strip_prefix(&webhook_path("")).filter(|_| head.method == Method::POST);
        let name = name.ok_or_else(|| RpcError::not_found("unknown request"))?;

        // The answer does not tell whether the stack exists.
        let refused =
            || RpcError::new(StatusCode::UNAUTHORIZED, "the stack or the signature is wrong");
        let secret = self.secret_of(name).await.ok_or_else(refused)?;
        let verified = tokio::time::timeout(BODY_TIMEOUT, is_signed(&secret, &head.headers, body));
        if verified.await != Ok(Some(true)) {
            return Err(refused());
        }

        patch_status(&self.0, STACKS, name, json!({"notifiedAt": Timestamp::now()})).await?;
        Ok(json(&json!({"stack": name})))
    }

    /// Anybody can cause these reads, so they do not involve the leader.
    async fn secret_of(&self, stack: &str) -> Option<Vec<u8>> {
        let stack: Stack = self.0.get_local(STACKS, NAMESPACE, stack).await.ok()?.typed().ok()?;
        let secret =
            self.0.get_local(SECRETS, NAMESPACE, &stack.spec.git?.secret_name).await.ok()?;
        let value = secret.typed::<Secret>().ok()?.data?.remove(KEY_WEBHOOK)?.0;
        Some(value.trim_ascii().to_vec()).filter(|value| !value.is_empty())
    }
}

async fn is_signed(secret: &[u8], headers: &HeaderMap, body: Body) -> Option<bool> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
    // Compared by their signatures, which takes the same time for any text.
    let is_same = |one: &[u8], other: &[u8]| {
        hmac::verify(&key, one, hmac::sign(&key, other).as_ref()).is_ok()
    };

    // Also with a token: an early answer resets an HTTP/2 stream, which fails some clients.
    let (mut signature, mut body) =
        (hmac::Context::with_key(&key), Limited::new(body, BODY_BYTES_MAX));
    while let Some(frame) = body.frame().await {
        signature.update(&frame.ok()?.into_data().unwrap_or_default());
    }

    if let Some(token) = headers.get(TOKEN) {
        return Some(is_same(token.as_bytes(), secret));
    }

    let sent = SIGNATURES.iter().find_map(|name| headers.get(*name))?.as_bytes();
    let sent = HEXLOWER_PERMISSIVE.decode(sent.strip_prefix(b"sha256=").unwrap_or(sent)).ok()?;
    Some(is_same(&sent, signature.sign().as_ref()))
}

#[cfg(test)]
mod tests {
    use pontoon_http::full;

    use super::*;

    /// The second case of RFC 4231.
    #[tokio::test]
    async fn only_the_secret_signs() {
        let (body, right) = (
            "what do ya want for nothing?",
            "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843",
        );
        for (name, value, body, expected) in [
            ("x-hub-signature-256", format!("sha256={right}"), body, true),
            ("x-forgejo-signature", right.to_owned(), body, true),
            ("x-gitlab-token", "Jefe".to_owned(), "", true),
            ("x-forgejo-signature", right.to_owned(), "another body", false),
            ("x-gitea-signature", right[..32].to_owned(), body, false),
            ("x-gitea-signature", String::new(), body, false),
            ("x-gitlab-token", String::new(), "", false),
            ("x-hub-signature", right.to_owned(), body, false),
        ] {
            let headers = HeaderMap::from_iter([(name.parse().unwrap(), value.parse().unwrap())]);
            let verdict = is_signed(b"Jefe", &headers, full(body)).await;
            assert_eq!(verdict == Some(true), expected, "{name}: {value}");
        }
    }
}
