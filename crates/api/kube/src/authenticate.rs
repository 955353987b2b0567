//! Authenticates clients by a token: in the header `Authorization`, or in a subprotocol of a
//! WebSocket, because browsers cannot set that header. That of a service account is valid while the
//! account and the object that it is bound to exist. Any other must be from the OIDC issuer.

use std::sync::{Arc, OnceLock};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::header::{AUTHORIZATION, SEC_WEBSOCKET_PROTOCOL, UPGRADE};
use http::{HeaderMap, HeaderValue};
use jiff::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use pontoon_apiserver::Objects;
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::object::Object;
use pontoon_model::resource::{NAMESPACES, NODES, PODS, Resource, SECRETS, SERVICE_ACCOUNTS};
use pontoon_model::status::Status;
use pontoon_oidc::{CurrentProvider, IdToken, OidcUser};
use pontoon_rbac::Identity;
use pontoon_tokens::{
    Claims, ISSUER, InvalidToken, KubernetesClaims, RecentTokens, TokenKeys, VerifiedToken,
};
use tokio::sync::watch;

use crate::server::ServerContext;

/// The beginning of a subprotocol that is a token in base64.
const TOKEN_PROTOCOL: &str = "base64url.bearer.authorization.k8s.io.";
const OTHER_AUDIENCES: &str = "the token is for other audiences";
/// How long a token stays valid after the deletion of what it is bound to, in seconds.
const DELETION_LEEWAY: i64 = 60;

/// The keys that sign and verify the tokens of service accounts.
pub trait TokenIssuer: Send + Sync {
    /// The current keys; `None` until the cluster has any.
    fn keys(&self) -> Option<Arc<TokenKeys>>;
}

impl TokenIssuer for watch::Receiver<Option<Arc<TokenKeys>>> {
    fn keys(&self) -> Option<Arc<TokenKeys>> {
        self.borrow().clone()
    }
}

/// Verifies tokens, and remembers those whose signature it has checked.
#[derive(Default)]
pub(crate) struct TokenVerifier {
    issuer: OnceLock<Arc<dyn TokenIssuer>>,
    recent: Mutex<RecentTokens>,
    oidc: CurrentProvider,
}

/// Whose a valid token is.
pub(crate) struct Authenticated<'a> {
    pub(crate) identity: Identity,
    /// Those of the audiences that were asked for which the token is for.
    pub(crate) audiences: Vec<&'a str>,
}

impl TokenVerifier {
    /// Sets where the keys come from. Only the first call has an effect.
    pub(crate) fn set_issuer(&self, issuer: Arc<dyn TokenIssuer>) {
        drop(self.issuer.set(issuer));
    }

    /// The keys; 503 until this manager knows any.
    pub(crate) fn keys(&self) -> Result<Arc<TokenKeys>, Status> {
        self.issuer.get().and_then(|issuer| issuer.keys()).ok_or_else(|| {
            Status::service_unavailable(
                "this manager has no keys for service account tokens yet; try again in a moment",
            )
        })
    }

    /// Checks the signature and the times of a token.
    fn verify(
        &self,
        keys: &TokenKeys,
        token: &str,
        now: i64,
    ) -> Result<Arc<VerifiedToken>, InvalidToken> {
        let known = self.recent().get(token);
        let verified = match known {
            Some(verified) => verified,
            None => {
                let verified = Arc::new(keys.verify(token)?);
                self.recent().insert(token, Arc::clone(&verified));
                verified
            }
        };
        keys.check(&verified, now)?;
        Ok(verified)
    }

    fn recent(&self) -> MutexGuard<'_, RecentTokens> {
        self.recent.lock()
    }
}

/// The client's identity: that of its certificate, or else that of the token in its headers; 401
/// for an invalid token.
pub(crate) async fn with_token(
    shared: &ServerContext,
    identity: Identity,
    headers: &HeaderMap,
) -> Result<Identity, Status> {
    if !identity.is_anonymous() {
        return Ok(identity);
    }
    let Some(token) = token_in(headers)? else { return Ok(identity) };
    match authenticate(shared, &token, &[ISSUER]).await? {
        Ok(user) => Ok(user.identity),
        Err(why) => {
            tracing::debug!(why, "refused a token");
            Err(Status::unauthorized())
        }
    }
}

/// Removes the token from a request, so that no node or pod gets it.
pub(crate) fn remove_token(headers: &mut HeaderMap) {
    headers.remove(AUTHORIZATION);
    if !protocols(headers).any(|protocol| protocol.starts_with(TOKEN_PROTOCOL)) {
        return;
    }
    let others = protocols(headers).filter(|protocol| !protocol.starts_with(TOKEN_PROTOCOL));
    let others = others.collect::<Vec<_>>().join(", ");
    headers.remove(SEC_WEBSOCKET_PROTOCOL);
    if !others.is_empty()
        && let Ok(others) = HeaderValue::try_from(others)
    {
        headers.insert(SEC_WEBSOCKET_PROTOCOL, others);
    }
}

/// The token in the headers of a request; 401 for a malformed one.
fn token_in(headers: &HeaderMap) -> Result<Option<String>, Status> {
    let authorization = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    let (scheme, rest) = first_word(authorization.unwrap_or_default());
    if scheme.eq_ignore_ascii_case("bearer") {
        let (token, _) = first_word(rest);
        return Ok((!token.is_empty()).then(|| token.to_owned()));
    }
    let upgrade = headers.get(UPGRADE);
    if upgrade.is_none_or(|value| !value.as_bytes().eq_ignore_ascii_case(b"websocket")) {
        return Ok(None);
    }
    let mut tokens = protocols(headers).filter_map(|offer| offer.strip_prefix(TOKEN_PROTOCOL));
    let Some(encoded) = tokens.next() else { return Ok(None) };
    // The response has to name another one of the offered protocols.
    let has_other = protocols(headers).any(|offer| !offer.starts_with(TOKEN_PROTOCOL));
    if tokens.next().is_some() || !has_other {
        return Err(Status::unauthorized());
    }
    let token =
        URL_SAFE_NO_PAD.decode(encoded).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    token.map(Some).ok_or_else(Status::unauthorized)
}

/// The first word of a header's value, and the rest. Searching a long token for one character at a
/// time is many times quicker than splitting it at any white space.
fn first_word(text: &str) -> (&str, &str) {
    let text = text.trim_ascii_start();
    let space = text.find(' ').unwrap_or(text.len());
    text.split_at(text[..space].find('\t').unwrap_or(space))
}

/// The subprotocols that a WebSocket client offers.
fn protocols(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let values = headers.get_all(SEC_WEBSOCKET_PROTOCOL).into_iter();
    let lists = values.filter_map(|value| value.to_str().ok());
    lists.flat_map(|list| list.split(',')).map(str::trim).filter(|protocol| !protocol.is_empty())
}

/// Verifies a token that is for one of these audiences. The inner error says why it is invalid. The
/// outer one means that this manager cannot tell.
pub(crate) async fn authenticate<'a>(
    shared: &ServerContext,
    token: &str,
    audiences: &[&'a str],
) -> Result<Result<Authenticated<'a>, String>, Status> {
    let now = Timestamp::now().as_second();
    let keys = shared.tokens.keys()?;
    let verified = match shared.tokens.verify(&keys, token, now) {
        Ok(verified) => verified,
        Err(why) => {
            let of_issuer = Box::pin(authenticate_at_issuer(shared, token, audiences, now)).await?;
            return Ok(of_issuer.unwrap_or_else(|| Err(format!("the token is invalid: {why}"))));
        }
    };
    let claims = &verified.claims;
    let mut audiences = audiences.to_vec();
    audiences.retain(|audience| claims.audiences.iter().any(|own| own == audience));
    if audiences.is_empty() {
        return Ok(Err(OTHER_AUDIENCES.to_owned()));
    }
    let deleted = deleted_object(&shared.objects, &claims.kubernetes, now).await?;
    Ok(deleted.map_or_else(|| Ok(Authenticated { identity: identity_of(claims), audiences }), Err))
}

/// [`authenticate`] for an ID token; `None` unless it names the cluster's OIDC issuer. As in
/// Kubernetes, it counts as a token for the API server.
async fn authenticate_at_issuer<'a>(
    shared: &ServerContext,
    token: &str,
    audiences: &[&'a str],
    now: i64,
) -> Result<Option<Result<Authenticated<'a>, String>>, Status> {
    let Some(token) = IdToken::parse(token).filter(|token| token.issuer() != Some(ISSUER)) else {
        return Ok(None);
    };
    let system = shared.objects.get_local(NAMESPACES, None, NAMESPACE_SYSTEM).await?;
    let provider = shared.tokens.oidc.get(&system.meta.annotations);
    let Some(provider) = provider.filter(|one| token.issuer() == Some(&one.settings.issuer)) else {
        return Ok(None);
    };
    if !audiences.contains(&ISSUER) {
        return Ok(Some(Err(OTHER_AUDIENCES.to_owned())));
    }
    let user = provider.verify(&token, now).await.map_err(|why| why.to_string());
    Ok(Some(user.map(|OidcUser { name, groups, token_id }| {
        let mut identity = Identity::new(name, groups);
        if let Some(id) = token_id {
            let key = "authentication.kubernetes.io/credential-id".to_owned();
            identity.extra.insert(key, vec![format!("JTI={id}")]);
        }
        Authenticated { identity, audiences: vec![ISSUER] }
    })))
}

/// What of the objects to which the token is bound does not exist any more.
async fn deleted_object(
    objects: &Objects,
    claims: &KubernetesClaims,
    now: i64,
) -> Result<Option<String>, Status> {
    let namespace = Some(claims.namespace.as_str());
    // Of a pod's token, the node is only information.
    let node = claims.node.as_ref().filter(|_| claims.pod.is_none());
    let bound_to = [
        (SERVICE_ACCOUNTS, Some(&claims.service_account)),
        (PODS, claims.pod.as_ref()),
        (SECRETS, claims.secret.as_ref()),
        (NODES, node),
    ];
    for (resource, claim) in bound_to {
        let Some(claim) = claim else { continue };
        let is_same = |found: &Object| found.meta.uid == claim.uid;
        let exists = match find(objects, resource, namespace, &claim.name, is_same).await {
            Ok(found) => {
                let deleted = found.meta.deletion_timestamp.map(Timestamp::as_second);
                is_same(&found)
                    && deleted.is_none_or(|at| now <= at.saturating_add(DELETION_LEEWAY))
            }
            Err(status) if status.is_not_found() => false,
            Err(status) => return Err(status),
        };
        if !exists {
            let why =
                format!("the {} {:?} of the token was deleted", resource.singular, claim.name);
            return Ok(Some(why));
        }
    }
    Ok(None)
}

/// The object of this name in this member's copy of the state, if it suffices; otherwise the newest
/// one.
pub(crate) async fn find(
    objects: &Objects,
    resource: &'static Resource,
    namespace: Option<&str>,
    name: &str,
    suffices: impl Fn(&Object) -> bool,
) -> Result<Object, Status> {
    match objects.get_local(resource, namespace, name).await {
        Ok(found) if suffices(&found) => Ok(found),
        _ => objects.get(resource, namespace, name).await,
    }
}

/// The service account of a verified token, with what Kubernetes tells about the token.
fn identity_of(claims: &Claims) -> Identity {
    let KubernetesClaims { namespace, node, pod, service_account, .. } = &claims.kubernetes;
    let mut identity =
        Identity::service_account(namespace, &service_account.name, &service_account.uid);
    let mut add = |key: &str, value: String| {
        if !value.is_empty() {
            identity.extra.insert(format!("authentication.kubernetes.io/{key}"), vec![value]);
        }
    };
    add("credential-id", format!("JTI={}", claims.id));
    for (kind, object) in [("pod", pod), ("node", node)] {
        if let Some(object) = object {
            add(&format!("{kind}-name"), object.name.clone());
            add(&format!("{kind}-uid"), object.uid.clone());
        }
    }
    identity
}

#[cfg(test)]
mod tests {
    use http::header::HeaderName;

    use super::*;

    fn headers(list: &[(HeaderName, &str)]) -> HeaderMap {
        list.iter().map(|(name, value)| (name.clone(), value.parse().unwrap())).collect()
    }

    #[test]
    fn words_end_at_spaces_and_tabs() {
        assert_eq!(first_word(" \ta\tb c"), ("a", "\tb c"));
        assert_eq!(first_word("a b\tc"), ("a", " b\tc"));
        assert_eq!(first_word(" "), ("", ""));
    }

    #[test]
    fn tokens_are_found_in_both_headers() {
        let token = |list: &[(HeaderName, &str)]| token_in(&headers(list)).map_err(|s| s.code);
        let found = Ok(Some("a.b.c".to_owned()));
        assert_eq!(token(&[]), Ok(None));
        assert_eq!(token(&[(AUTHORIZATION, "Bearer a.b.c")]), found);
        assert_eq!(token(&[(AUTHORIZATION, "bearer  a.b.c ")]), found);
        assert_eq!(token(&[(AUTHORIZATION, "Basic eA==")]), Ok(None));
        let offer =
            |offers: &str| token(&[(UPGRADE, "websocket"), (SEC_WEBSOCKET_PROTOCOL, offers)]);
        // `YS5iLmM` is `a.b.c`.
        let protocol = format!("{TOKEN_PROTOCOL}YS5iLmM");
        assert_eq!(offer(&format!("{protocol}, v5.channel.k8s.io")), found);
        assert_eq!(offer("v5.channel.k8s.io"), Ok(None));
        for bad in [
            protocol.clone(),
            format!("{protocol}, {protocol}, v5.channel.k8s.io"),
            format!("{TOKEN_PROTOCOL}?, v5.channel.k8s.io"),
            format!("{TOKEN_PROTOCOL}_w, v5.channel.k8s.io"),
        ] {
            assert_eq!(offer(&bad), Err(401), "{bad}");
        }
        assert_eq!(token(&[(SEC_WEBSOCKET_PROTOCOL, &protocol)]), Ok(None), "not a WebSocket");
    }

    #[test]
    fn tokens_are_removed_from_both_headers() {
        let offers = format!("v4.channel.k8s.io, {TOKEN_PROTOCOL}YS5iLmM,v5.channel.k8s.io");
        let mut with_token = headers(&[
            (AUTHORIZATION, "Bearer a.b.c"),
            (SEC_WEBSOCKET_PROTOCOL, &offers),
            (UPGRADE, "websocket"),
        ]);
        remove_token(&mut with_token);
        let expected = "v4.channel.k8s.io, v5.channel.k8s.io";
        let expected = headers(&[(SEC_WEBSOCKET_PROTOCOL, expected), (UPGRADE, "websocket")]);
        assert_eq!(with_token, expected);
        remove_token(&mut with_token);
        assert_eq!(with_token, expected);
    }
}
