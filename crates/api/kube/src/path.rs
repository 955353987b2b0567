//! The router: maps request paths to routes, by the registry of resources.

use pontoon_http::percent;
use pontoon_metrics::registry::Endpoint;
use pontoon_model::resource::{NAMESPACES, NODES, PODS, Resource, ResourceRegistry};

use crate::aggregated_target::AggregatedTarget;
use crate::deprecated_kinds::{BINDINGS, COMPONENT_STATUSES};
use crate::discovery;
use crate::metrics_group::{self, GROUP as METRICS, MetricsTarget};
use crate::review_kinds::{self, Review};

/// The object, collection or subresource that a path names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RequestInfo {
    pub resource: &'static Resource,
    pub namespace: Option<String>,
    pub name: Option<String>,
    pub subresource: Option<String>,
    /// For `proxy`: the path for the pod or node, as the client sent it.
    pub proxied_path: String,
    pub form: PathForm,
}

/// Which of Kubernetes' paths for a request the client has used. Older clients use deprecated ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PathForm {
    Current,
    /// `/api/v1/watch/pods` for `/api/v1/pods?watch=true`. It can also name one object.
    Watch,
    /// `/api/v1/namespaces/a/bindings` for a pod's `binding`. The body names the pod.
    Bindings,
}

impl RequestInfo {
    pub(crate) fn namespace(&self) -> Option<&str> {
        self.namespace.as_deref()
    }

    pub(crate) fn name(&self) -> &str {
        self.name.as_deref().unwrap_or_default()
    }

    pub(crate) fn subresource(&self) -> &str {
        self.subresource.as_deref().unwrap_or_default()
    }

    /// Whether the request is passed on to a pod unchanged.
    pub(crate) fn is_proxied(&self) -> bool {
        self.subresource() == "proxy" && self.resource != NODES
    }
}

/// What a path leads to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ApiRoute {
    /// `/healthz`, `/livez`: the process responds.
    Liveness,
    /// `/readyz`: the store can be read.
    Readiness,
    /// `/`: the list of paths.
    Root,
    Version,
    /// `/api`: the versions of the core group.
    CoreVersions,
    /// `/apis`: the other groups.
    Groups,
    Group(String),
    GroupVersion {
        group: String,
        version: String,
    },
    OpenApiV2,
    OpenApiIndex,
    OpenApiDocument {
        group: String,
        version: String,
    },
    /// `/.well-known/openid-configuration`: the issuer of service accounts' tokens.
    Issuer,
    /// `/openid/v1/jwks`: the keys that verify these tokens.
    TokenKeys,
    /// `/metrics` and `/metrics/state`, for Prometheus.
    Scrape(Endpoint),
    /// `/metrics/slis`: the results of the health checks.
    HealthMetrics,
    Objects(RequestInfo),
    /// What an APIService passes on to a Service. [`parse`] knows none.
    Aggregated(Box<AggregatedTarget>),
    /// What nodes or pods use, in `metrics.k8s.io`.
    ResourceMetrics(MetricsTarget),
    /// `componentstatuses`, or the one with this name.
    ComponentStatuses(Option<String>),
    Review {
        review: Review,
        namespace: Option<String>,
    },
}

impl ApiRoute {
    /// Whether it leads to a document about the API, not to objects.
    pub(crate) fn is_document(&self) -> bool {
        if let ApiRoute::Aggregated(target) = self {
            return target.is_document();
        }
        !matches!(
            self,
            ApiRoute::Liveness
                | ApiRoute::Readiness
                | ApiRoute::Objects(_)
                | ApiRoute::Review { .. }
                | ApiRoute::ResourceMetrics(_)
                | ApiRoute::ComponentStatuses(_)
        )
    }
}

/// The route of a raw path, if there is one. Segments are percent-decoded once. Those with a slash,
/// a backslash or NUL, and dot segments, are rejected.
pub(crate) fn parse(registry: &ResourceRegistry, path: &str) -> Option<ApiRoute> {
    let (api_path, proxied_path) = split_proxied(path);
    let mut route = parse_segments(registry, api_path)?;
    if let ApiRoute::Objects(target) = &mut route {
        proxied_path.clone_into(&mut target.proxied_path);
    }
    Some(route)
}

/// Splits a path after `/api/v1/namespaces/NAMESPACE/RESOURCE/NAME/proxy`, or after
/// `/api/v1/nodes/NAME/proxy`. The rest belongs to the pod or node.
fn split_proxied(path: &str) -> (&str, &str) {
    let slashes = match path.strip_prefix("/api/v1/") {
        Some(rest) if rest.starts_with("namespaces/") => 7,
        Some(rest) if rest.starts_with("nodes/") => 5,
        _ => return (path, ""),
    };
    let end = path.match_indices('/').nth(slashes).map_or(path.len(), |(at, _)| at);
    let (api_path, proxied_path) = path.split_at(end);
    if api_path.ends_with("/proxy") { (api_path, proxied_path) } else { (path, "") }
}

/// The decoded segments of a path; `None` if one is malformed or unsafe.
pub(crate) fn segments(path: &str) -> Option<Vec<String>> {
    path.strip_prefix('/')?.trim_end_matches('/').split('/').map(decode_segment).collect()
}

fn parse_segments(registry: &ResourceRegistry, path: &str) -> Option<ApiRoute> {
    let segments = segments(path)?;
    let segments: Vec<&str> = segments.iter().map(String::as_str).collect();
    match segments.as_slice() {
        ["healthz" | "livez"] | ["healthz" | "livez" | "readyz", "ping"] => {
            Some(ApiRoute::Liveness)
        }
        ["readyz"] | ["healthz" | "readyz", "etcd"] => Some(ApiRoute::Readiness),
        ["metrics"] => Some(ApiRoute::Scrape(Endpoint::Manager)),
        ["metrics", "state"] => Some(ApiRoute::Scrape(Endpoint::Objects)),
        ["metrics", "slis"] => Some(ApiRoute::HealthMetrics),
        [""] if path == "/" => Some(ApiRoute::Root),
        ["version"] => Some(ApiRoute::Version),
        ["openapi", rest @ ..] => openapi_route(registry, rest),
        [".well-known", "openid-configuration"] => Some(ApiRoute::Issuer),
        ["openid", "v1", "jwks"] => Some(ApiRoute::TokenKeys),
        ["api"] => Some(ApiRoute::CoreVersions),
        ["api", "v1", COMPONENT_STATUSES] => Some(ApiRoute::ComponentStatuses(None)),
        ["api", "v1", COMPONENT_STATUSES, name] => {
            Some(ApiRoute::ComponentStatuses(Some((*name).to_owned())))
        }
        ["api", "v1", "namespaces", namespace, BINDINGS] if !namespace.is_empty() => {
            Some(ApiRoute::Objects(RequestInfo {
                resource: PODS,
                namespace: Some((*namespace).to_owned()),
                name: None,
                subresource: Some("binding".to_owned()),
                proxied_path: String::new(),
                form: PathForm::Bindings,
            }))
        }
        ["api", version, rest @ ..] => route_in_group(registry, "", version, rest),
        ["apis"] => Some(ApiRoute::Groups),
        ["apis", METRICS, rest @ ..] => metrics_route(rest),
        ["apis", group] => is_group(registry, group).then(|| ApiRoute::Group((*group).to_owned())),
        ["apis", group, version, rest @ ..] if !group.is_empty() => {
            route_in_group(registry, group, version, rest)
        }
        _ => None,
    }
}

fn openapi_route(registry: &ResourceRegistry, rest: &[&str]) -> Option<ApiRoute> {
    let document = |group: &str, version: &str| {
        is_group_version(registry, group, version).then(|| ApiRoute::OpenApiDocument {
            group: group.to_owned(),
            version: version.to_owned(),
        })
    };
    match rest {
        ["v2"] => Some(ApiRoute::OpenApiV2),
        ["v3"] => Some(ApiRoute::OpenApiIndex),
        ["v3", "api", version] => document("", version),
        ["v3", "apis", group, version] => document(group, version),
        _ => None,
    }
}

/// Whether a raw path has the form [`PathForm::Watch`].
pub(crate) fn has_watch_prefix(path: &str) -> bool {
    let position = if path.starts_with("/apis/") { 4 } else { 3 };
    let segment = path.split('/').nth(position).and_then(decode_segment);
    path.starts_with("/api") && segment.is_some_and(|segment| segment == "watch")
}

/// The route of a path in a group version. `rest` has the segments after the version.
fn route_in_group(
    registry: &ResourceRegistry,
    group: &str,
    version: &str,
    rest: &[&str],
) -> Option<ApiRoute> {
    let ["watch", watched @ ..] = rest else {
        return unprefixed_route(registry, group, version, rest);
    };
    match unprefixed_route(registry, group, version, watched)? {
        ApiRoute::Objects(target) if target.subresource.is_none() => {
            Some(ApiRoute::Objects(RequestInfo { form: PathForm::Watch, ..target }))
        }
        _ => None,
    }
}

fn unprefixed_route(
    registry: &ResourceRegistry,
    group: &str,
    version: &str,
    rest: &[&str],
) -> Option<ApiRoute> {
    let (namespace, plural, rest) = match rest {
        [] => {
            let route = ApiRoute::GroupVersion { group: group.into(), version: version.into() };
            return is_group_version(registry, group, version).then_some(route);
        }
        // Unless it is a namespace's subresource, the third segment is a resource in the namespace.
        ["namespaces", namespace, plural, rest @ ..]
            if !is_subresource_of_namespace(group, plural) =>
        {
            (Some(*namespace), *plural, rest)
        }
        [plural, rest @ ..] => (None, *plural, rest),
    };
    if let Some(review) = review_kinds::find(group, plural) {
        let is_match = review.version == version
            && rest.is_empty()
            && review.namespaced == namespace.is_some();
        let namespace = namespace.map(str::to_owned);
        return is_match.then_some(ApiRoute::Review { review: *review, namespace });
    }
    object_route(registry.find_version(group, version, plural)?, namespace, rest)
}

fn is_subresource_of_namespace(group: &str, subresource: &str) -> bool {
    group.is_empty() && NAMESPACES.subresource(subresource).is_some()
}

/// The route of a resource, object or subresource. `rest` has the segments after the plural name.
/// Cluster-scoped objects under a namespace, and the reverse, are rejected: authorization would use
/// the wrong scope.
fn object_route(
    resource: &'static Resource,
    namespace: Option<&str>,
    rest: &[&str],
) -> Option<ApiRoute> {
    let (name, subresource) = (rest.first().copied(), rest.get(1).copied());
    // Generated clients list all namespaces by passing an empty one.
    let namespace = namespace.filter(|text| !(text.is_empty() && resource.namespaced));
    let is_in_all_namespaces = namespace.is_none() && name.is_none();
    let has_right_scope = namespace.is_some() == resource.namespaced || is_in_all_namespaces;
    let has_empty_part = [namespace, name, subresource].into_iter().flatten().any(str::is_empty);
    if !has_right_scope || has_empty_part || rest.len() > 2 {
        return None;
    }
    Some(ApiRoute::Objects(RequestInfo {
        resource,
        namespace: namespace.map(str::to_owned),
        name: name.map(str::to_owned),
        subresource: subresource.map(str::to_owned),
        proxied_path: String::new(),
        form: PathForm::Current,
    }))
}

fn is_group(registry: &ResourceRegistry, group: &str) -> bool {
    !group.is_empty() && !discovery::versions_of(registry, group).is_empty()
}

fn is_group_version(registry: &ResourceRegistry, group: &str, version: &str) -> bool {
    discovery::versions_of(registry, group).contains(&version)
}

/// Decodes a segment; `None` if it is malformed or unsafe.
fn decode_segment(segment: &str) -> Option<String> {
    let decoded: String = percent::decode(segment)?;
    let is_unsafe = decoded.contains(['/', '\0', '\\']) || decoded == "." || decoded == "..";
    (!is_unsafe).then_some(decoded)
}

/// The route of the segments after `/apis/metrics.k8s.io`.
fn metrics_route(segments: &[&str]) -> Option<ApiRoute> {
    let Some((version, rest)) = segments.split_first() else {
        return Some(ApiRoute::Group(METRICS.to_owned()));
    };
    let version = metrics_group::VERSIONS.into_iter().find(|known| known == version)?;
    let (resource, namespace, name) = match *rest {
        _ if rest.contains(&"") => return None,
        [] => {
            return Some(ApiRoute::GroupVersion { group: METRICS.into(), version: version.into() });
        }
        ["nodes"] => (NODES, None, None),
        ["nodes", name] => (NODES, None, Some(name)),
        ["pods"] => (PODS, None, None),
        ["namespaces", namespace, "pods"] => (PODS, Some(namespace), None),
        ["namespaces", namespace, "pods", name] => (PODS, Some(namespace), Some(name)),
        _ => return None,
    };
    let (namespace, name) = (namespace.map(str::to_owned), name.map(str::to_owned));
    Some(ApiRoute::ResourceMetrics(MetricsTarget { version, resource, namespace, name }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(path: &str) -> Option<ApiRoute> {
        super::parse(&ResourceRegistry::default(), path)
    }

    /// Checks to which resource, namespace, name and subresource a path leads.
    fn check(path: &str, expected: [&str; 4]) {
        let Some(ApiRoute::Objects(target)) = parse(path) else { panic!("not an object: {path}") };
        let resource = target.resource.qualified();
        let namespace = target.namespace().unwrap_or_default();
        let found = [resource.as_str(), namespace, target.name(), target.subresource()];
        assert_eq!(found, expected, "{path}");
    }

    #[test]
    fn paths_of_objects_are_parsed() {
        check("/api/v1/pods", ["pods", "", "", ""]);
        check("/api/v1/namespaces//pods", ["pods", "", "", ""]);
        check("/api/v1/namespaces/a/pods", ["pods", "a", "", ""]);
        check("/api/v1/namespaces/a/pods/b/", ["pods", "a", "b", ""]);
        check("/api/v1/namespaces/a/pods/b/log", ["pods", "a", "b", "log"]);
        check("/api/v1/namespaces", ["namespaces", "", "", ""]);
        check("/api/v1/namespaces/a", ["namespaces", "", "a", ""]);
        check("/api/v1/namespaces/a/status", ["namespaces", "", "a", "status"]);
        check("/api/v1/nodes/n%2D1", ["nodes", "", "n-1", ""]);
        let scale = "/apis/apps/v1/namespaces/a/deployments/b/scale";
        check(scale, ["deployments.apps", "a", "b", "scale"]);
    }

    #[test]
    fn the_watch_prefix_is_only_for_objects_and_collections() {
        for (path, expected) in [
            ("/api/v1/watch/pods", ["pods", "", "", ""]),
            ("/api/v1/watch/namespaces/a", ["namespaces", "", "a", ""]),
            ("/apis/apps/v1/watch/namespaces/a/deployments/b", ["deployments.apps", "a", "b", ""]),
        ] {
            check(path, expected);
            assert!(has_watch_prefix(path), "{path}");
        }
        assert!(!has_watch_prefix("/api/v1/namespaces/watch"));
        for rest in ["", "/watch/pods", "/namespaces/a/pods/b/log", "/namespaces/a/pods/b/proxy/c"]
        {
            assert_eq!(parse(&format!("/api/v1/watch{rest}")), None, "{rest}");
        }
    }

    #[test]
    fn the_path_behind_a_proxy_is_not_changed() {
        let proxied_path = |path: &str| match parse(path) {
            Some(ApiRoute::Objects(target)) if target.is_proxied() => Some(target.proxied_path),
            _ => None,
        };
        let service = "/api/v1/namespaces/a/services/https:web:443/proxy";
        check(service, ["services", "a", "https:web:443", "proxy"]);
        for path in ["", "/", "/a%2Fb/../c//", "/api/v1/namespaces/a/pods/b/proxy/x"] {
            assert_eq!(proxied_path(&format!("{service}{path}")).as_deref(), Some(path));
        }
        assert_eq!(proxied_path("/api/v1/namespaces/a/pods/%2e%2e/proxy/x"), None);
        assert_eq!(proxied_path("/api/v1/namespaces/a/pods/b/log/proxy"), None);
        check("/api/v1/nodes/n/proxy/metrics/resource", ["nodes", "", "n", "proxy"]);
        assert_eq!(parse("/api/v1/nodes/n/status/proxy"), None);
    }

    #[test]
    fn paths_with_the_wrong_scope_have_no_route() {
        for path in [
            "/api/v1/namespaces/a/nodes",
            "/api/v1/namespaces/a/nodes/n",
            "/api/v1/namespaces/a/namespaces/b",
            "/api/v1/pods/b",
            "/api/v1/pods/b/log",
            "/apis/apps/v1/deployments/b/scale",
        ] {
            assert_eq!(parse(path), None, "{path}");
        }
    }

    #[test]
    fn invalid_paths_have_no_route() {
        for path in [
            "",
            "//",
            "//api/v1/pods",
            "/api/v1/namespaces/%2e%2e/pods",
            "/api/v1/namespaces/../pods",
            "/api/v1/namespaces/a%2fpods",
            "/api/v1/namespaces/a/pods/b%2flog",
            "/api/v1/namespaces/a/pods/%00",
            "/api/v1/namespaces/a/pods/%",
            "/api/v1/namespaces/a/pods/%zz",
            "/api/v1/namespaces/a/pods/%ff",
            "/api/v1/namespaces//pods/b",
            "/api/v1/namespaces//nodes",
            "/api/v1/namespaces/a/pods/b/log/c",
            "/api/v2/pods",
            "/apis/apps/v1beta1/deployments",
            "/apis//v1/pods",
            "/apis/nosuch",
            "/openapi/v3/apis/apps/v9",
            "/api/v1/nosuch",
        ] {
            assert_eq!(parse(path), None, "{path}");
        }
    }

    #[test]
    fn reviews_are_only_found_in_their_scope() {
        let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
        assert!(matches!(parse(path), Some(ApiRoute::Review { namespace: None, .. })));
        let path = "/apis/authorization.k8s.io/v1/namespaces/a/selfsubjectaccessreviews";
        assert_eq!(parse(path), None);
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_paths_do_not_panic(path in "[/a-z%0-9.]{0,60}") {
            parse(&path);
        }
    }
}
