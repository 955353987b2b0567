//! Tests that what a role does not allow is refused: on every route, in every format, in lists and
//! watches, and on subresources.

use std::time::Duration;

use http::{Method, Request};
use pontoon_model::resource::{
    CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS, Resource, SECRETS,
};
use pontoon_rbac::{AccessRequest, Identity, PolicyRule, allows, default_objects, rules_of};
use serde_json::{Value, json};

use super::cluster::{TestCluster, pod};

const IN_DEFAULT: &str = "/api/v1/namespaces/default";
/// Formats of bodies, known or not.
const BODY_TYPES: &[&str] =
    &["application/json", "application/yaml", "application/vnd.kubernetes.protobuf", "text/plain"];
const PATCH_TYPES: &[&str] = &[
    "application/json-patch+json",
    "application/merge-patch+json",
    "application/strategic-merge-patch+json",
    "application/apply-patch+yaml",
];
/// Formats of responses.
const ACCEPTED: &[&str] = &[
    "application/json",
    "application/yaml",
    "application/json;as=Table;v=v1;g=meta.k8s.io",
    "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io",
    "application/vnd.kubernetes.protobuf",
];

/// A binding of a ClusterRole to a user, in a namespace or for the whole cluster.
pub(super) fn binding(
    user: &str,
    role: &str,
    namespace: Option<&str>,
) -> (&'static Resource, Value) {
    let group = ROLE_BINDINGS.group;
    let resource = if namespace.is_some() { ROLE_BINDINGS } else { CLUSTER_ROLE_BINDINGS };
    let object = json!({
        "metadata": {"name": format!("{user}-{role}"), "namespace": namespace},
        "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": role},
        "subjects": [{"apiGroup": group, "kind": "User", "name": user}],
    });
    (resource, object)
}

/// A ClusterRole with these verbs for a resource of the core group. Its name consists of the verbs.
fn role(verbs: &[&str], resource: &str) -> (&'static Resource, Value) {
    let rule = json!({"verbs": verbs, "apiGroups": [""], "resources": [resource]});
    (CLUSTER_ROLES, json!({"metadata": {"name": verbs.join("-")}, "rules": [rule]}))
}

/// The code of the response, whose body may be endless.
async fn code(cluster: &TestCluster, user: &str, request: Request<String>) -> u16 {
    let response = cluster.server.handle(Identity::new(user, []), request).await;
    response.status().as_u16()
}

fn request(method: &Method, path: &str, header: (&str, &str)) -> Request<String> {
    let request = Request::builder().method(method).uri(path).header(header.0, header.1);
    request.body(String::new()).unwrap()
}

/// All requests for a resource: its lists and watches, an object, and each subresource.
fn requests(resource: &Resource, namespace: &str) -> Vec<Request<String>> {
    let Resource { group, version, plural, .. } = resource;
    let root = if group.is_empty() { "/api".to_owned() } else { format!("/apis/{group}") };
    let collection = match resource.namespaced {
        true => format!("{root}/{version}/namespaces/{namespace}/{plural}"),
        false => format!("{root}/{version}/{plural}"),
    };
    let object = format!("{collection}/x");
    let subresources = resource.subresources.iter().map(|sub| format!("{object}/{}", sub.name));
    let mut paths = vec![
        format!("{collection}?watch=1"),
        format!("{collection}?fieldSelector=metadata.name%3Dx"),
        format!("{root}/{version}/{plural}"),
        format!("{root}/{version}/{plural}?watch=1"),
        format!("{object}?watch=1"),
        object.clone(),
        collection,
    ];
    paths.extend(subresources);
    let formats: [(Method, &str, &[&str]); 6] = [
        (Method::GET, "accept", ACCEPTED),
        (Method::HEAD, "accept", &["*/*"]),
        (Method::POST, "content-type", BODY_TYPES),
        (Method::PUT, "content-type", BODY_TYPES),
        (Method::PATCH, "content-type", PATCH_TYPES),
        (Method::DELETE, "content-type", &["application/json"]),
    ];
    let mut requests = Vec::new();
    for path in &paths {
        for (method, header, formats) in &formats {
            requests.extend(formats.iter().map(|f| request(method, path, (*header, *f))));
        }
    }
    requests
}

/// Checks that all requests for which this holds are refused. 405 is for what a kind does not
/// support at all.
async fn all_refused(
    cluster: &TestCluster,
    user: &str,
    namespace: &str,
    selects: impl Fn(&Resource, &Request<String>) -> bool,
) {
    let mut refused = 0;
    for resource in cluster.objects.kinds().registry().iter() {
        for request in requests(resource, namespace) {
            if !selects(resource, &request) {
                continue;
            }
            let what = format!("{user}: {} {}", request.method(), request.uri());
            let code = code(cluster, user, request).await;
            assert!(code == 403 || code == 405, "{what}: {code}");
            refused += usize::from(code == 403);
        }
    }
    assert!(refused > 100, "{user}: only {refused} requests were refused");
}

#[tokio::test]
async fn without_a_role_all_is_refused() {
    let own = [binding("viewer", "view", Some("default"))];
    let cluster = TestCluster::start_with_roles(&own).await;
    all_refused(&cluster, "eve", "default", |_, _| true).await;
    all_refused(&cluster, "viewer", "kube-system", |resource, _| resource.namespaced).await;
}

#[tokio::test]
async fn a_viewer_cannot_write_anything_or_read_secrets_and_roles() {
    let own = [binding("viewer", "view", Some("default")), binding("auditor", "view", None)];
    let cluster = TestCluster::start_with_roles(&own).await;
    for user in ["viewer", "auditor"] {
        let is_refused = |resource: &Resource, request: &Request<String>| {
            let is_read = [Method::GET, Method::HEAD].contains(request.method());
            !is_read || resource == SECRETS || resource.group == ROLE_BINDINGS.group
        };
        all_refused(&cluster, user, "default", is_refused).await;
    }
}

/// The rules of a default ClusterRole.
fn default_rules(role: &str) -> Vec<PolicyRule> {
    let mut objects = default_objects().into_iter();
    let is_role = |(resource, object): &(&Resource, Value)| {
        *resource == CLUSTER_ROLES && object["metadata"]["name"] == role
    };
    rules_of(&objects.find(is_role).unwrap().1).unwrap()
}

/// Whether these rules for the namespace `default` allow a request.
fn is_allowed(rules: &[PolicyRule], resource: &Resource, request: &Request<String>) -> bool {
    let uri = request.uri();
    let Some((_, object)) = uri.path().split_once("/namespaces/default/") else { return false };
    let mut parts = object.split('/').skip(1);
    let (name, subresource) = (parts.next(), parts.next().unwrap_or_default());
    let verb = match request.method().as_str() {
        "GET" | "HEAD" if name.is_some() => "get",
        "GET" | "HEAD" if uri.query() == Some("watch=1") => "watch",
        "GET" | "HEAD" => "list",
        "POST" => "create",
        "PUT" => "update",
        "PATCH" => "patch",
        _ if name.is_some() => "delete",
        _ => "deletecollection",
    };
    let (group, resource, name) = (resource.group, resource.plural, name.unwrap_or_default());
    let access = AccessRequest::Resource { verb, group, resource, subresource, name };
    rules.iter().any(|rule| allows(rule, &access))
}

#[tokio::test]
async fn editors_and_admins_can_do_no_more_than_their_rules_say() {
    let roles = ["edit", "admin"];
    let own = roles.map(|role| binding(role, role, Some("default")));
    let cluster = TestCluster::start_with_roles(&own).await;
    for role in roles {
        let rules = default_rules(role);
        let is_refused =
            |resource: &Resource, request: &Request<String>| !is_allowed(&rules, resource, request);
        all_refused(&cluster, role, "default", is_refused).await;
    }
}

/// The users of the matrix, each with more permissions than the one before it.
const USERS: &[&str] = &["nobody", "view", "edit", "admin", "cluster-admin"];

/// Requests, with the first user who may send them. All others are refused.
const MATRIX: &[(&str, &str, &str)] = &[
    ("GET", "/version", "nobody"),
    ("GET", "/apis", "nobody"),
    ("GET", "/openapi/v3", "nobody"),
    ("POST", "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", "nobody"),
    ("POST", "/apis/authentication.k8s.io/v1/selfsubjectreviews", "nobody"),
    ("GET", "/api/v1/namespaces/default", "view"),
    ("GET", "/api/v1/namespaces/default/pods", "view"),
    ("GET", "/api/v1/namespaces/default/pods?watch=1", "view"),
    ("GET", "/api/v1/namespaces/default/pods/p", "view"),
    ("GET", "/api/v1/namespaces/default/pods/p/log", "view"),
    ("GET", "/api/v1/namespaces/default/pods/p/status", "view"),
    ("GET", "/apis/apps/v1/namespaces/default/deployments/d/scale", "view"),
    ("GET", "/api/v1/namespaces/default/secrets", "edit"),
    ("GET", "/api/v1/namespaces/default/secrets?watch=1", "edit"),
    ("GET", "/api/v1/namespaces/default/secrets/s", "edit"),
    ("GET", "/api/v1/namespaces/default/secrets?fieldSelector=metadata.name%3Ds", "edit"),
    ("POST", "/api/v1/namespaces/default/pods", "edit"),
    ("DELETE", "/api/v1/namespaces/default/pods/p", "edit"),
    ("POST", "/api/v1/namespaces/default/pods/p/eviction", "edit"),
    ("GET", "/api/v1/namespaces/default/pods/p/exec?command=sh&stdout=1", "edit"),
    ("POST", "/api/v1/namespaces/default/pods/p/exec?command=sh&stdout=1", "edit"),
    ("GET", "/api/v1/namespaces/default/pods/p/attach?stdout=1", "edit"),
    ("POST", "/api/v1/namespaces/default/pods/p/portforward?ports=80", "edit"),
    ("GET", "/api/v1/namespaces/default/pods/p/proxy/", "edit"),
    ("DELETE", "/api/v1/namespaces/default/pods/p/proxy/a", "edit"),
    ("GET", "/api/v1/namespaces/default/services/s/proxy/", "edit"),
    ("PATCH", "/apis/apps/v1/namespaces/default/deployments/d/scale", "edit"),
    ("GET", "/apis/rbac.authorization.k8s.io/v1/namespaces/default/roles", "admin"),
    ("POST", "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings", "admin"),
    ("POST", "/apis/authorization.k8s.io/v1/namespaces/default/localsubjectaccessreviews", "admin"),
    ("PUT", "/api/v1/namespaces/default/pods/p/status", "cluster-admin"),
    ("POST", "/api/v1/namespaces/default/pods/p/binding", "cluster-admin"),
    ("PATCH", "/api/v1/namespaces/default/pods/p/ephemeralcontainers", "cluster-admin"),
    ("PATCH", "/api/v1/namespaces/default", "cluster-admin"),
    ("GET", "/api/v1/namespaces/kube-system/pods", "cluster-admin"),
    ("GET", "/api/v1/namespaces", "cluster-admin"),
    ("GET", "/api/v1/pods", "cluster-admin"),
    ("GET", "/api/v1/nodes", "cluster-admin"),
    ("GET", "/apis/rbac.authorization.k8s.io/v1/clusterroles", "cluster-admin"),
    ("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", "cluster-admin"),
];

#[tokio::test]
async fn each_default_role_allows_what_it_says() {
    let in_default = ["view", "edit", "admin"].map(|role| binding(role, role, Some("default")));
    let everywhere = binding("cluster-admin", "cluster-admin", None);
    let own: Vec<_> = in_default.into_iter().chain([everywhere]).collect();
    let cluster = TestCluster::start_with_roles(&own).await;
    for (method, path, first) in MATRIX {
        let first = USERS.iter().position(|user| user == first).unwrap();
        for (rank, user) in USERS.iter().enumerate() {
            // Without a valid body, an allowed write changes nothing.
            let request = request(&method.parse().unwrap(), path, ("accept", "*/*"));
            let code = code(&cluster, user, request).await;
            assert_eq!(code == 403, rank < first, "{user}: {method} {path}: {code}");
            assert_ne!(code, 401, "{user}: {method} {path}");
        }
    }
}

#[tokio::test]
async fn anonymous_clients_may_only_read_what_a_role_shows_them() {
    let cluster = TestCluster::start_with_roles(&[]).await;
    let get = async |cluster: &TestCluster, path: &str| {
        let request = request(&Method::GET, path, ("accept", "*/*"));
        cluster.send_as(Identity::anonymous(), request).await.code
    };
    assert_eq!(get(&cluster, "/version").await, 200);
    for path in ["/api", "/openapi/v3", "/nosuch", "/api/v1/namespaces"] {
        assert_eq!(get(&cluster, path).await, 401, "{path}");
    }
    // Objects stay hidden whatever the roles say.
    let (resource, mut everything) = binding("x", "cluster-admin", None);
    everything["subjects"][0] = json!({"kind": "Group", "name": "system:unauthenticated"});
    let own = [(resource, everything)];
    let cluster = TestCluster::start_with_roles(&own).await;
    assert_eq!(get(&cluster, "/api").await, 200);
    assert_eq!(get(&cluster, "/api/v1/namespaces").await, 401);
}

#[tokio::test]
async fn a_rule_for_names_allows_only_those_objects() {
    let role = json!({"metadata": {"name": "one"}, "rules": [
        {"verbs": ["*"], "apiGroups": [""], "resources": ["configmaps"], "resourceNames": ["a"]}]});
    let own = [(CLUSTER_ROLES, role), binding("eve", "one", Some("default"))];
    let cluster = TestCluster::start_with_roles(&own).await;
    let maps = format!("{IN_DEFAULT}/configmaps");
    for (method, path, allowed) in [
        ("GET", "/a", true),
        ("GET", "/b", false),
        ("GET", "", false),
        ("GET", "?watch=1", false),
        ("GET", "?fieldSelector=metadata.name%3Da", true),
        ("GET", "?watch=1&fieldSelector=metadata.name%3Da", true),
        ("GET", "?fieldSelector=metadata.name%3Db", false),
        ("GET", "?fieldSelector=metadata.name!%3Da", false),
        ("GET", "?fieldSelector=metadata.namespace!%3Dx%5C,metadata.name%3Da", false),
        ("DELETE", "/a", true),
        ("DELETE", "", false),
        ("DELETE", "?fieldSelector=metadata.name%3Da", false),
        ("POST", "", false),
    ] {
        let request =
            request(&method.parse().unwrap(), &format!("{maps}{path}"), ("accept", "*/*"));
        let code = code(&cluster, "eve", request).await;
        assert_eq!(code != 403, allowed, "{method} {path}: {code}");
    }
}

#[tokio::test]
async fn a_stream_into_a_container_needs_the_right_to_create_it() {
    let own = [
        role(&["get"], "pods/exec"),
        role(&["create", "get"], "pods/exec"),
        binding("reader", "get", None),
        binding("operator", "create-get", None),
    ];
    let cluster = TestCluster::start_with_roles(&own).await;
    cluster.create(&format!("{IN_DEFAULT}/pods"), pod("p")).await;
    let path = format!("{IN_DEFAULT}/pods/p/exec?command=sh&stdout=true");
    for (user, is_refused) in [("reader", true), ("operator", false)] {
        let request = request(&Method::GET, &path, ("upgrade", "websocket"));
        assert_eq!(code(&cluster, user, request).await == 403, is_refused, "{user}");
    }
}

#[tokio::test]
async fn an_apply_needs_the_right_to_create_a_missing_object() {
    let own = [
        role(&["patch"], "configmaps"),
        role(&["create", "patch"], "configmaps"),
        binding("patcher", "patch", None),
        binding("creator", "create-patch", None),
    ];
    let cluster = TestCluster::start_with_roles(&own).await;
    let path = format!("{IN_DEFAULT}/configmaps/c?fieldManager=test");
    let body = json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {"a": "1"}});
    for (user, expected) in [("patcher", 403), ("creator", 201), ("patcher", 200)] {
        let request = Request::patch(&path).header("content-type", "application/apply-patch+yaml");
        let request = request.body(body.to_string()).unwrap();
        assert_eq!(code(&cluster, user, request).await, expected, "{user}");
    }
}

#[tokio::test]
async fn an_update_needs_the_right_to_create_a_missing_object() {
    let own = [
        role(&["update"], "endpoints"),
        role(&["create", "update"], "endpoints"),
        binding("updater", "update", None),
        binding("creator", "create-update", None),
    ];
    let cluster = TestCluster::start_with_roles(&own).await;
    let path = format!("{IN_DEFAULT}/endpoints/e");
    for (user, expected) in [("updater", 403), ("creator", 201), ("updater", 200)] {
        let request = Request::put(&path).header("content-type", "application/json");
        let request = request.body("{}".to_owned()).unwrap();
        assert_eq!(code(&cluster, user, request).await, expected, "{user}");
    }
}

/// Waits until a list of pods gets this response.
async fn wait_for_code(cluster: &TestCluster, user: &str, expected: u16) {
    let path = format!("{IN_DEFAULT}/pods");
    let get = || request(&Method::GET, &path, ("accept", "*/*"));
    let changed = async {
        while code(cluster, user, get()).await != expected {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), changed).await.unwrap();
}

#[tokio::test]
async fn a_change_of_permissions_needs_no_restart() {
    let cluster = TestCluster::start_with_roles(&[]).await;
    let bindings = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings";
    wait_for_code(&cluster, "eve", 403).await;
    cluster.create(bindings, binding("eve", "view", Some("default")).1).await;
    wait_for_code(&cluster, "eve", 200).await;
    let delete = Request::delete(format!("{bindings}/eve-view")).body(String::new()).unwrap();
    assert_eq!(cluster.send(delete).await.code, 200);
    wait_for_code(&cluster, "eve", 403).await;
}

#[tokio::test]
async fn refusals_have_the_message_of_kubernetes() {
    let cluster = TestCluster::start_with_roles(&[]).await;
    let refused = async |path: &str| {
        let request = request(&Method::GET, path, ("accept", "*/*"));
        cluster.send_as(Identity::new("eve", []), request).await.error()
    };
    let (code, reason, message) = refused(&format!("{IN_DEFAULT}/pods")).await;
    assert_eq!((code, reason.as_str()), (403, "Forbidden"));
    assert_eq!(
        message,
        "pods is forbidden: User \"eve\" cannot list resource \"pods\" in API group \"\" in the namespace \"default\""
    );
    let (_, _, message) = refused(IN_DEFAULT).await;
    assert_eq!(
        message,
        "namespaces \"default\" is forbidden: User \"eve\" cannot get resource \"namespaces\" in API group \"\" in the namespace \"default\""
    );
}
