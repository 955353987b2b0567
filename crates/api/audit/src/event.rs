//! The events of the audit log. They have the fields of Kubernetes' `audit.k8s.io/v1`, so tools for
//! Kubernetes' audit logs can read them. Other data is in annotations.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::IpAddr;

use http::Method;
use jiff::Timestamp;
use pontoon_http::percent;
use pontoon_model::resource;
use pontoon_rbac::Identity;
use serde::Serialize;
use serde_json::Value;
use uuid::Uuid;

/// An event's `kind`, `apiVersion`, and `level` without and with the client's object.
pub(super) const KIND: &str = "Event";
pub(super) const API_VERSION: &str = "audit.k8s.io/v1";
pub(super) const METADATA: &str = "Metadata";
pub(super) const REQUEST: &str = "Request";

/// The annotation with the serial number of the client's certificate.
pub(super) const CERTIFICATE: &str = "pontoon.io/certificate";
/// The annotation with the worker that has forwarded the request.
pub(super) const WORKER: &str = "pontoon.io/worker";
/// The annotation with a status code of gRPC.
pub(super) const GRPC_STATUS: &str = "pontoon.io/grpc-status";
/// Kubernetes' annotation for events without a body that was too large.
pub(super) const TRUNCATED: &str = "audit.k8s.io/truncated";

/// The longest URI and name that are logged; the rest is cut off.
const TEXT_MAX: usize = 4096;

/// An event.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct AuditEvent<'a> {
    pub kind: &'static str,
    pub api_version: &'static str,
    /// [`METADATA`], or [`REQUEST`] with an object.
    pub level: &'static str,
    /// Identifies the request: the same in all its events.
    #[serde(rename = "auditID")]
    pub audit_id: Uuid,
    pub stage: AuditStage,
    #[serde(rename = "requestURI")]
    pub request_uri: Cow<'a, str>,
    pub verb: Cow<'a, str>,
    pub user: AuditedUser<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub impersonated_user: Option<AuditedUser<'a>>,
    #[serde(rename = "sourceIPs", skip_serializing_if = "Option::is_none")]
    pub source_ips: Option<[IpAddr; 1]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user_agent: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub object_ref: Option<AuditedObject>,
    /// `None` if the client disconnected before the response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response_status: Option<AuditedResponse>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_object: Option<Value>,
    pub request_received_timestamp: String,
    pub stage_timestamp: String,
    /// The last field, and never empty: the writer appends to it.
    pub annotations: BTreeMap<&'a str, Cow<'a, str>>,
}

impl AuditEvent<'_> {
    pub(super) fn to_line(&self) -> Vec<u8> {
        let mut line = Vec::with_capacity(1024);
        serde_json::to_writer(&mut line, self).expect("plain data becomes JSON");
        line
    }
}

/// When an event was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) enum AuditStage {
    /// At the beginning of a long response, such as that to a watch.
    ResponseStarted,
    ResponseComplete,
}

/// The client, or the user that it impersonates.
#[derive(Serialize)]
pub(super) struct AuditedUser<'a> {
    pub username: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub uid: &'a str,
    pub groups: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    pub extra: Option<&'a BTreeMap<String, Vec<String>>>,
}

impl<'a> From<&'a Identity> for AuditedUser<'a> {
    fn from(identity: &'a Identity) -> Self {
        let Identity { user, uid, groups, extra } = identity;
        let extra = Some(extra).filter(|extra| !extra.is_empty());
        Self { username: user, uid, groups, extra }
    }
}

/// The result, with an HTTP status code.
#[derive(Serialize)]
pub(super) struct AuditedResponse {
    /// Always empty.
    pub metadata: BTreeMap<String, String>,
    pub code: u16,
}

impl AuditedResponse {
    pub(super) fn new(code: u16) -> Self {
        Self { metadata: BTreeMap::new(), code }
    }
}

/// What a request is about.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct AuditedObject {
    pub resource: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub api_group: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub api_version: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub subresource: String,
    /// Whether the path has the deprecated prefix of a watch, as in `/api/v1/watch/pods`.
    #[serde(skip)]
    pub is_watched: bool,
}

impl AuditedObject {
    /// A key of the store.
    pub(super) fn of_key(key: &[u8]) -> Self {
        let name = cut(&String::from_utf8_lossy(key)).to_owned();
        Self { resource: "keys".to_owned(), name, ..Self::default() }
    }

    /// The object or collection in a path of the Kubernetes API, whether it exists or not.
    pub(super) fn of_path(path: &str) -> Option<Self> {
        let segments: Option<Vec<String>> =
            path.trim_matches('/').split('/').map(percent::decode).collect();
        let segments = segments?;
        let segments: Vec<&str> = segments.iter().map(String::as_str).collect();
        let (group, version, rest) = match segments.as_slice() {
            ["api", version, rest @ ..] => ("", *version, rest),
            ["apis", group, version, rest @ ..] => (*group, *version, rest),
            _ => return None,
        };
        let is_watched = rest.len() > 1 && rest[0] == "watch";
        let rest = &rest[usize::from(is_watched)..];
        let (namespace, rest) = match rest {
            // The namespace itself.
            ["namespaces", name] | ["namespaces", name, "status" | "finalize"] => (*name, rest),
            ["namespaces", namespace, rest @ ..] => (*namespace, rest),
            rest => ("", rest),
        };
        let (resource, rest) = rest.split_first()?;
        let part = |index: usize| cut(rest.get(index).copied().unwrap_or_default()).to_owned();
        Some(Self {
            resource: cut(resource).to_owned(),
            namespace: cut(namespace).to_owned(),
            name: part(0),
            api_group: cut(group).to_owned(),
            api_version: cut(version).to_owned(),
            subresource: part(1),
            is_watched,
        })
    }

    /// The object or collection in a path of Docker's API; `None` for requests about the engine
    /// itself, such as `/info`.
    pub(super) fn of_docker_path(path: &str) -> Option<Self> {
        /// The path segments after the name of a collection that are actions, not names of objects.
        const ACTIONS: [&str; 7] = ["create", "get", "json", "load", "prune", "search", "update"];
        /// The path segments after the name of an image that are actions. Names of images can have
        /// slashes.
        const IMAGE_ACTIONS: [&str; 5] = ["get", "history", "json", "push", "tag"];
        let segments: Option<Vec<String>> =
            path.trim_matches('/').split('/').map(percent::decode).collect();
        let segments = segments?;
        let has_version = segments.first().is_some_and(|first| {
            first
                .strip_prefix('v')
                .is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
        });
        let (resource, rest) = segments.get(usize::from(has_version)..)?.split_first()?;
        if ["", "_ping", "auth", "events", "info", "system", "version"].contains(&resource.as_str())
        {
            return None;
        }
        let is_image = ["distribution", "images"].contains(&resource.as_str());
        let (name, subresource) = match rest {
            [action] if resource == "swarm" || ACTIONS.contains(&action.as_str()) => {
                (String::new(), action.as_str())
            }
            [name @ .., action] if is_image && IMAGE_ACTIONS.contains(&action.as_str()) => {
                (name.join("/"), action.as_str())
            }
            name if is_image => (name.join("/"), ""),
            [name, action, ..] => (name.clone(), action.as_str()),
            name => (name.concat(), ""),
        };
        Some(Self {
            resource: cut(resource).to_owned(),
            name: cut(&name).to_owned(),
            subresource: cut(subresource).to_owned(),
            ..Self::default()
        })
    }

    /// Whether the audit log may have the objects that clients send here. As in Kubernetes' usual
    /// audit policies, objects that can have secrets are omitted. Bodies for other subresources are
    /// not objects.
    pub(super) fn has_harmless_body(&self) -> bool {
        let is_sensitive = self.resource == "tokenreviews"
            || resource::ALL.iter().any(|r| r.sensitive && r.plural == self.resource);
        let subresources =
            ["", "binding", "ephemeralcontainers", "eviction", "resize", "scale", "status"];
        !is_sensitive && subresources.contains(&&*self.subresource)
    }
}

/// The verb of a request to the Kubernetes API, as in its rules for access.
pub(super) fn verb(
    method: &Method,
    object: Option<&AuditedObject>,
    query: &str,
) -> Cow<'static, str> {
    let Some(object) = object else { return method.as_str().to_ascii_lowercase().into() };
    let is_collection = object.name.is_empty();
    let verb = match *method {
        Method::GET | Method::HEAD if object.is_watched => "watch",
        Method::GET | Method::HEAD if !is_collection => "get",
        Method::GET | Method::HEAD if is_long(query) => "watch",
        Method::GET | Method::HEAD => "list",
        Method::POST => "create",
        Method::PUT => "update",
        Method::PATCH => "patch",
        Method::DELETE if is_collection => "deletecollection",
        Method::DELETE => "delete",
        _ => return method.as_str().to_ascii_lowercase().into(),
    };
    verb.into()
}

/// Whether the response to a request with this query goes on until one side ends it: a watch, or a
/// log that is followed.
pub(super) fn is_long(query: &str) -> bool {
    let is_set = |parameter: &str| {
        let value = ["watch", "follow"].iter().find_map(|name| parameter.strip_prefix(name));
        value.is_some_and(|value| value != "=0" && !value.eq_ignore_ascii_case("=false"))
    };
    query.split('&').any(is_set)
}

/// The beginning of a text, up to the limit.
pub(super) fn cut(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_MAX)]
}

/// A timestamp as in Kubernetes' `MicroTime`.
pub(super) fn micro_time(timestamp: Timestamp) -> String {
    format!("{timestamp:.6}")
}

/// The HTTP status code that corresponds to a gRPC code.
pub(super) fn http_code(grpc_status: u16) -> u16 {
    match grpc_status {
        0 => 200,
        // The client has cancelled the call.
        1 => 499,
        3 | 9 | 11 => 400,
        4 => 504,
        5 => 404,
        6 | 10 => 409,
        7 => 403,
        8 => 429,
        12 => 501,
        14 => 503,
        16 => 401,
        _ => 500,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn docker_paths_name_the_object_and_the_action() {
        for (path, expected) in [
            ("/v1.41/containers/json", "containers  json"),
            ("/v1.51/containers/a%2Fb/stop", "containers a/b stop"),
            ("/services/create", "services  create"),
            ("/v1.51/secrets/s1", "secrets s1 "),
            ("/v1.51/volumes", "volumes  "),
            ("/v1.51/images/r.example:5000/a/b:1/tag", "images r.example:5000/a/b:1 tag"),
            ("/v1.51/images/a/b:1", "images a/b:1 "),
            ("/v1.51/swarm/leave", "swarm  leave"),
        ] {
            let object = AuditedObject::of_docker_path(path).unwrap();
            let found = format!("{} {} {}", object.resource, object.name, object.subresource);
            assert_eq!(found, expected, "{path}");
        }
        for path in ["/_ping", "/v1.41/info", "/v1.41", "/"] {
            assert_eq!(AuditedObject::of_docker_path(path), None, "{path}");
        }
    }

    #[test]
    fn paths_and_methods_are_named_as_in_kubernetes() {
        // The method, the URI, and verb, group, resource, namespace, name and subresource.
        for (method, uri, expected) in [
            ("GET", "/api/v1/pods?limit=5", "list  pods   "),
            ("GET", "/api/v1/namespaces/a/pods?watch=1", "watch  pods a  "),
            ("GET", "/api/v1/watch/namespaces/a/pods/b", "watch  pods a b "),
            ("GET", "/api/v1/namespaces/a/pods/b", "get  pods a b "),
            ("POST", "/api/v1/namespaces/a/pods/b/exec?command=sh", "create  pods a b exec"),
            ("PATCH", "/apis/apps/v1/namespaces/a/deployments/b", "patch apps deployments a b "),
            (
                "DELETE",
                "/apis/apps/v1/namespaces/a/deployments",
                "deletecollection apps deployments a  ",
            ),
            ("DELETE", "/api/v1/namespaces/a", "delete  namespaces a a "),
            ("PUT", "/api/v1/namespaces/a/finalize", "update  namespaces a a finalize"),
            ("PUT", "/api/v1/nodes/n%31", "update  nodes  n1 "),
        ] {
            let (path, query) = uri.split_once('?').unwrap_or((uri, ""));
            let object = AuditedObject::of_path(path).unwrap();
            let method: Method = method.parse().unwrap();
            let verb = verb(&method, Some(&object), query);
            let AuditedObject { resource, namespace, name, api_group, subresource, .. } = object;
            let found = format!("{verb} {api_group} {resource} {namespace} {name} {subresource}");
            assert_eq!(found, expected, "{method} {uri}");
        }
        for path in ["/version", "/api", "/api/v1", "/apis/apps", "/pontoon/v1/status", "/"] {
            assert_eq!(AuditedObject::of_path(path), None, "{path}");
        }
        assert_eq!(verb(&Method::GET, None, ""), "get");
    }

    #[test]
    fn bodies_that_can_have_secrets_are_left_out() {
        let has_body = |path: &str| AuditedObject::of_path(path).unwrap().has_harmless_body();
        for path in ["/api/v1/namespaces/a/pods", "/apis/apps/v1/namespaces/a/deployments/b/scale"]
        {
            assert!(has_body(path), "{path}");
        }
        for path in [
            "/api/v1/namespaces/a/secrets",
            "/api/v1/namespaces/a/configmaps/b",
            "/api/v1/namespaces/a/serviceaccounts/b/token",
            "/api/v1/namespaces/a/pods/b/exec",
            "/api/v1/namespaces/a/pods/b/proxy",
            "/apis/authentication.k8s.io/v1/tokenreviews",
        ] {
            assert!(!has_body(path), "{path}");
        }
    }

    #[test]
    fn watches_and_followed_logs_are_long() {
        for query in ["watch", "limit=5&watch=true", "follow=1"] {
            assert!(is_long(query), "{query}");
        }
        for query in ["", "watch=false", "watch=False", "follow=0", "limit=5"] {
            assert!(!is_long(query), "{query}");
        }
    }
}
