//! What the dashboard's server passes on to the APIs: requests without their credentials, and of
//! Consul's API only what RBAC allows.

use http::header::{AUTHORIZATION, COOKIE, SEC_WEBSOCKET_PROTOCOL};
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use pontoon_model::status::Status;

use crate::respond::forbidden;
use crate::{Action, Permissions};

const KEY_HEADER: &str = "x-pontoon-key";
/// A WebSocket cannot have headers, so it offers the key as a subprotocol.
const KEY_PROTOCOL: &str = "pontoon.key.";
/// The subprotocol with a token of the Kubernetes API.
const TOKEN_PROTOCOL: &str = "base64url.bearer.authorization.k8s.io.";
/// How many cookies with the session's name are tried.
const COOKIES_MAX: usize = 4;

/// The halves of a session that a request had.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Halves {
    pub(crate) cookies: Vec<String>,
    pub(crate) key: Option<String>,
}

/// Removes all that could name a user from the headers, and returns the halves of the session.
pub(crate) fn take_credentials(headers: &mut HeaderMap, cookie_name: &str) -> Halves {
    let value = |pair: &str| Some(pair.strip_prefix(cookie_name)?.strip_prefix('=')?.to_owned());
    let cookies = take_list(headers, &COOKIE, ';');
    let cookies = cookies.iter().filter_map(|pair| value(pair)).take(COOKIES_MAX).collect();

    let mut protocols = take_list(headers, &SEC_WEBSOCKET_PROTOCOL, ',');
    let offered = protocols.iter().find_map(|protocol| protocol.strip_prefix(KEY_PROTOCOL));
    let header = headers.remove(KEY_HEADER);
    let key = header.as_ref().and_then(|key| key.to_str().ok()).or(offered).map(str::to_owned);
    protocols.retain(|name| !name.starts_with(KEY_PROTOCOL) && !name.starts_with(TOKEN_PROTOCOL));
    if let Ok(others) = HeaderValue::try_from(protocols.join(", "))
        && !others.is_empty()
    {
        headers.insert(SEC_WEBSOCKET_PROTOCOL, others);
    }

    let impersonating = headers.keys().filter(|name| name.as_str().starts_with("impersonate-"));
    for name in Vec::from_iter(impersonating.cloned().chain([AUTHORIZATION])) {
        headers.remove(name);
    }
    Halves { cookies, key }
}

/// Removes the headers of a name, and returns their items. Other sites' cookies need not be text.
fn take_list(headers: &mut HeaderMap, name: &HeaderName, separator: char) -> Vec<String> {
    let mut items = Vec::new();
    for value in headers.get_all(name) {
        let value = String::from_utf8_lossy(value.as_bytes());
        items.extend(value.split(separator).map(|item| item.trim().to_owned()));
    }
    headers.remove(name);
    items
}

/// What a user may do with Consul's API. Consul's own ACLs apply as well.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConsulPermission {
    ReadCatalog,
    /// Also sessions, whose IDs release locks.
    ReadKeys,
    WriteKeys,
}

impl ConsulPermission {
    /// The permission that a request needs; `None` if it is never passed on. Consul's API redirects
    /// paths with `..`, so the beginning of a path decides.
    fn needed(method: &Method, path: &str) -> Option<Self> {
        let is_below = |prefixes: &[&str]| prefixes.iter().any(|prefix| path.starts_with(prefix));
        let is_catalog = is_below(&["/v1/catalog/", "/v1/health/", "/v1/status/"]);
        match *method {
            Method::GET if is_catalog || path == "/v1/acl/token/self" => Some(Self::ReadCatalog),
            Method::GET if is_below(&["/v1/kv/", "/v1/session/"]) => Some(Self::ReadKeys),
            Method::PUT if is_below(&["/v1/kv/", "/v1/session/destroy/"]) => Some(Self::WriteKeys),
            Method::DELETE if is_below(&["/v1/kv/"]) => Some(Self::WriteKeys),
            _ => None,
        }
    }

    fn action(self) -> Action<'static> {
        let (verb, group, resource) = match self {
            Self::ReadCatalog => ("list", "", "services"),
            Self::ReadKeys => ("get", "pontoon.io", "consulkeys"),
            Self::WriteKeys => ("update", "pontoon.io", "consulkeys"),
        };
        Action { verb, group, resource, ..Action::default() }
    }

    pub(crate) fn is_granted(self, permissions: &dyn Permissions) -> bool {
        permissions.allows(&self.action())
    }
}

/// Authorizes a request to Consul's API.
pub(crate) fn authorize_consul(
    user: &str,
    permissions: &dyn Permissions,
    method: &Method,
    path: &str,
) -> Result<(), Status> {
    let Some(permission) = ConsulPermission::needed(method, path) else {
        return Err(forbidden(
            "the dashboard port only serves Consul's catalog, health, KV and session APIs; use \
             Consul's port",
        ));
    };
    let Action { verb, group, resource, .. } = permission.action();
    permission.is_granted(permissions).then_some(()).ok_or_else(|| {
        forbidden(format!(
            "User {user:?} cannot {verb} resource {resource:?} in API group {group:?} at the cluster scope"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::headers;

    #[test]
    fn nothing_that_names_a_user_is_passed_on() {
        let mut request = headers(&[
            ("cookie", "other=é; session=1; session2=3"),
            ("cookie", "session=2"),
            ("authorization", "Bearer x"),
            ("impersonate-user", "admin"),
            ("impersonate-extra-a", "b"),
            ("sec-websocket-protocol", "pontoon.key.K, v5.channel.k8s.io"),
            (
                "sec-websocket-protocol",
                "base64url.bearer.authorization.k8s.io.eA,v4.channel.k8s.io",
            ),
            ("x-consul-token", "t"),
        ]);
        let halves = take_credentials(&mut request, "session");
        assert_eq!(halves, Halves { cookies: vec!["1".into(), "2".into()], key: Some("K".into()) });
        let protocols = ("sec-websocket-protocol", "v5.channel.k8s.io, v4.channel.k8s.io");
        assert_eq!(request, headers(&[protocols, ("x-consul-token", "t")]));

        let mut request = headers(&[("x-pontoon-key", "H")]);
        assert_eq!(take_credentials(&mut request, "session").key.as_deref(), Some("H"));
        assert!(request.is_empty());
    }

    #[test]
    fn each_request_to_consul_needs_its_own_right() {
        use ConsulPermission::{ReadCatalog, ReadKeys, WriteKeys};
        for (method, path, needed) in [
            (Method::GET, "/v1/catalog/services", Some(ReadCatalog)),
            (Method::GET, "/v1/health/state/any", Some(ReadCatalog)),
            (Method::GET, "/v1/kv/", Some(ReadKeys)),
            (Method::GET, "/v1/session/list", Some(ReadKeys)),
            (Method::PUT, "/v1/kv/a", Some(WriteKeys)),
            (Method::DELETE, "/v1/kv/a", Some(WriteKeys)),
            (Method::PUT, "/v1/session/destroy/1", Some(WriteKeys)),
            (Method::GET, "/v1/%6bv/a", None),
            (Method::GET, "/v1/snapshot", None),
            (Method::GET, "/v1/acl/tokens", None),
            (Method::PUT, "/v1/txn", None),
            (Method::PUT, "/v1/catalog/register", None),
            (Method::PUT, "/v1/agent/leave", None),
        ] {
            for held in [ReadCatalog, ReadKeys, WriteKeys] {
                let permissions = move |action: &Action<'_>| *action == held.action();
                let is_allowed = authorize_consul("eve", &permissions, &method, path).is_ok();
                assert_eq!(is_allowed, needed == Some(held), "{method} {path} with {held:?}");
            }
        }
    }
}
