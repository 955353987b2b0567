//! Runs the controller on a cache, and reads the resulting routes as a node does.

mod defaults;
mod handover;

use std::sync::Arc;

use pontoon_model::names::ANNOTATION_UNSERVED_INGRESSES;
use pontoon_model::patch;
use pontoon_model::resource::{CustomNames, CustomResources, INGRESS_CLASSES, ResourceRegistry};
use pontoon_model::traefik::{ANNOTATION_MIDDLEWARES, GROUP, MIDDLEWARES};
use pontoon_routes::ingress::{Site, assemble};
use pontoon_routes::table::{Condition, Filter, Route};
use serde_json::{Value, json};

use super::*;
use crate::ingress::is_served;
use crate::plan::PlanAction;

const CREATED: &str = "2027-01-01T00:00:00Z";

struct World {
    cache: Cache,
    revision: u64,
}

impl World {
    /// A cluster whose upgrade has recorded these Ingresses.
    fn new(record: &str) -> Self {
        let mut resources = CustomResources::default();
        let kinds = [
            (GROUP, "IngressRoute", INGRESS_ROUTES),
            (GROUP, "Middleware", MIDDLEWARES),
            (GROUP, "TLSOption", TLS_OPTIONS),
            ("helm.cattle.io", "HelmChartConfig", "helmchartconfigs"),
        ];
        let kinds = kinds.map(|(group, kind, plural)| {
            resources.intern(&CustomNames::new(group, kind, plural, &["v1alpha1"])).unwrap()
        });
        let mut world = Self { cache: Cache::default(), revision: 0 };
        world.cache.set_registry(ResourceRegistry::with_custom(&kinds));
        let meta = json!({"annotations": {ANNOTATION_UNSERVED_INGRESSES: record}});
        let class = json!({"metadata": meta, "spec": {"controller": "pontoon.io/ingress"}});
        world.put(Key::new(INGRESS_CLASSES, None, "pontoon"), Some(class));
        world
    }

    fn store(&mut self, key: &Key, body: Option<Value>) -> Vec<Key> {
        self.revision += 1;
        let revision = self.revision;
        let object = body.map(|mut body| {
            let meta = &mut body["metadata"];
            meta["name"] = json!(key.name);
            meta["namespace"] = json!(key.namespace);
            meta["uid"] =
                json!(format!("{}-{}-{}", key.resource.plural, key.namespace(), key.name));
            meta["creationTimestamp"] = json!(CREATED);
            meta["generation"] = json!(meta["generation"].as_i64().unwrap_or(1));
            Object::from_value(key.resource, body, revision).unwrap()
        });
        let change = self.cache.apply(key.resource, key.namespace.as_deref(), &key.name, object);
        keys(&change.unwrap().unwrap(), &self.cache)
    }

    /// Writes or deletes an object, and lets the controller settle.
    fn put(&mut self, key: Key, body: Option<Value>) {
        let mut queue = self.store(&key, body);
        for _ in 0..100 {
            let Some(key) = queue.pop() else { return };
            for action in reconcile(Timestamp::UNIX_EPOCH, &key, &self.cache).actions {
                let (key, body) = match action {
                    PlanAction::Create { resource, namespace, body } => {
                        let name = body["metadata"]["name"].as_str().unwrap();
                        (Key::new(resource, namespace.as_deref(), name), Some(body))
                    }
                    PlanAction::Patch { key, patch: changes, .. } => {
                        let mut body = self.cache.entry(&key).unwrap().object.value().unwrap();
                        patch::merge(&mut body, &changes).unwrap();
                        (key, Some(body))
                    }
                    PlanAction::Delete { key, .. } => (key, None),
                    other => panic!("{other:?}"),
                };
                queue.extend(self.store(&key, body));
            }
        }
        panic!("the controller doesn't settle");
    }

    /// Writes a Traefik object, and returns its warnings.
    fn apply(&mut self, plural: &str, (namespace, name): (&str, &str), spec: Value) -> String {
        let key =
            Key::new(self.cache.registry.custom(GROUP, plural).unwrap(), Some(namespace), name);
        let body =
            json!({"apiVersion": "traefik.io/v1alpha1", "kind": key.resource.kind, "spec": spec});
        self.put(key.clone(), Some(body));
        warnings(&self.cache, &self.cache.entry(&key).unwrap().object).join("\n")
    }

    fn route(&mut self, name: &str, entry_points: &[&str], mut route: Value) -> String {
        route["services"] = json!([{"name": name, "port": 80}]);
        self.apply(
            INGRESS_ROUTES,
            ("app", name),
            json!({"entryPoints": entry_points, "routes": [route]}),
        )
    }

    fn ingress(&mut self, generation: i64, middlewares: &str) {
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
        let annotations = json!({ANNOTATION_MIDDLEWARES: middlewares});
        let body = json!({
            "metadata": {"generation": generation, "annotations": annotations},
            "spec": {"rules": [{"host": "a.test", "http": {"paths": paths}}]},
        });
        self.put(Key::new(INGRESSES, Some("app"), "web"), Some(body));
    }

    /// The routes of `a.test`, in the order in which they're tried.
    fn routes(&self) -> Vec<String> {
        let served = self.cache.list::<Ingress>(None).filter(|one| is_served(&self.cache, one));
        let sent = served.map(|one| {
            closed_until_translated(&self.cache, one).map_or_else(|| Arc::clone(one), Arc::new)
        });
        let sites = Vec::from_iter(sent.map(|one| Site::read(&one, |_| None)));
        let host = assemble("a.test", sites.iter().collect(), None);
        host.map(|all| all.host.routes.iter().map(describe).collect()).unwrap_or_default()
    }
}

fn describe(route: &Arc<Route>) -> String {
    let filters = route.filters.iter().filter_map(|filter| match filter {
        Filter::Closed => Some("closed"),
        Filter::RedirectToHttps => Some("https"),
        Filter::AllowClients(_) => Some("allow"),
        Filter::Rewrite(_) => Some("rewrite"),
        _ => None,
    });
    let conditions = route.conditions.iter().map(|condition| match condition {
        Condition::WithoutTls => "if-plain",
        _ => "if",
    });
    let backends = route.backends.iter().map(|backend| backend.name.as_str());
    Vec::from_iter(conditions.chain(filters).chain(backends)).join(" ")
}

fn allow_list() -> Value {
    json!({"ipAllowList": {"sourceRange": ["192.0.2.0/24"]}})
}

fn guarded(reference: &Value) -> Value {
    json!({"match": "Host(`a.test`)", "middlewares": [reference]})
}

#[test]
fn routers_are_ordered_by_priority_and_then_by_the_length_of_the_rule() {
    let mut world = World::new("");
    world.route("root", &[], json!({"match": "Host(`a.test`)"}));
    world.route("api", &["websecure"], json!({"match": "Host(`a.test`) && PathPrefix(`/api`)"}));
    world.route("plain", &["web"], json!({"match": "Host(`a.test`)"}));
    world.route("post", &[], json!({"match": "Host(`a.test`) && Method(`POST`)", "priority": 99}));
    let expected = ["if app/post:80", "https app/api:80", "if-plain app/plain:80", "app/root:80"];
    assert_eq!(world.routes(), expected);
}

#[test]
fn a_route_follows_its_middlewares_and_is_closed_without_them() {
    let mut world = World::new("");
    let warned = world.route("web", &[], guarded(&json!({"name": "all"})));
    assert!(warned.contains("\"all\" doesn't exist"), "{warned}");
    world.apply(MIDDLEWARES, ("app", "all"), json!({"chain": {"middlewares": [{"name": "lan"}]}}));
    assert_eq!(world.routes(), ["closed"]);
    assert_eq!(world.apply(MIDDLEWARES, ("app", "lan"), allow_list()), "");
    assert_eq!(world.routes(), ["allow app/web:80"]);

    for spec in [
        json!({"plugin": {"geoblock": {}}}),
        json!({"digestAuth": {"secret": "users"}}),
        json!({"ipAllowList": {"sourceRange": []}}),
        json!({"ipAllowList": {"sourceRange": ["192.0.2.1"], "ipStrategy": {"depth": 1}}}),
        json!({}),
    ] {
        let warned = world.apply(MIDDLEWARES, ("app", "lan"), spec.clone());
        assert!(warned.contains("are closed"), "{spec}: {warned}");
        assert_eq!(world.routes(), ["closed"], "{spec}");
    }
}

#[test]
fn what_is_unsupported_keeps_its_requests_from_wider_routes() {
    for route in [
        json!({"match": "Host(`a.test`) && ClientIP(`192.0.2.1`)"}),
        json!({"match": "Host(`a.test`) && Path(`/a`)", "middleware": [{"name": "typo"}]}),
        json!({"match": "Host(`a.test`) && Path(`/a`)", "middlewares": [{"name": "sso@file"}]}),
    ] {
        let mut world = World::new("");
        world.route("root", &[], json!({"match": "Host(`a.test`)"}));
        assert!(world.route("other", &[], route.clone()).contains("closed"), "{route}");
        assert_eq!(world.routes(), ["closed", "app/root:80"], "{route}");
    }
}

#[test]
fn a_port_name_that_is_too_long_for_an_ingress_becomes_its_number() {
    let (mut world, port) = (World::new(""), "http-web-interface");
    let route = json!({"match": "Host(`a.test`)", "services": [{"name": "web", "port": port}]});
    world.apply(INGRESS_ROUTES, ("app", "web"), json!({"routes": [route]}));
    assert_eq!(world.routes(), ["closed"]);
    let service = json!({"spec": {"ports": [{"name": port, "port": 8080}]}});
    world.put(Key::new(SERVICES, Some("app"), "web"), Some(service));
    assert_eq!(world.routes(), ["app/web:8080"]);
}

#[test]
fn another_entry_point_gets_no_requests() {
    let mut world = World::new("");
    world.route("root", &[], json!({"match": "Host(`a.test`)"}));
    let warned =
        world.route("lan", &["internal"], json!({"match": "Host(`a.test`)", "priority": 99}));
    assert!(warned.contains("no entry point \"internal\""), "{warned}");
    assert_eq!(world.routes(), ["app/root:80", "closed"]);
}

#[test]
fn a_prefix_below_the_rule_is_stripped_by_a_route_of_its_own() {
    let mut world = World::new("");
    world.apply(MIDDLEWARES, ("app", "strip"), json!({"stripPrefix": {"prefixes": ["/api"]}}));
    world.route("web", &[], guarded(&json!({"name": "strip"})));
    assert_eq!(world.routes(), ["rewrite app/web:80", "app/web:80"]);
}

#[test]
fn only_an_annotation_reaches_another_namespace_and_never_its_secrets() {
    let mut world = World::new("");
    world.apply(MIDDLEWARES, ("kube-system", "lan"), allow_list());
    world.ingress(1, "kube-system-lan@kubernetescrd");
    assert_eq!(world.routes(), ["allow app/web:80"]);
    world.apply(MIDDLEWARES, ("kube", "system-lan"), json!({"compress": {}}));
    assert_eq!(world.routes(), ["closed"], "the name is ambiguous");

    world.apply(MIDDLEWARES, ("other", "auth"), json!({"basicAuth": {"secret": "users"}}));
    world.ingress(1, "other-auth@kubernetescrd");
    assert_eq!(world.routes(), ["closed"]);
    let warned =
        world.route("far", &[], guarded(&json!({"name": "lan", "namespace": "kube-system"})));
    assert!(warned.contains("is in another namespace"), "{warned}");
}

#[test]
fn the_default_tls_option_closes_routes_if_it_asks_for_client_certificates() {
    let mut world = World::new("");
    world.route("web", &[], json!({"match": "Host(`a.test`)"}));
    let spec = json!({"clientAuth": {"clientAuthType": "RequireAndVerifyClientCert"}});
    world.apply(TLS_OPTIONS, ("kube-system", "default"), spec);
    assert_eq!(world.routes(), ["closed"]);
}

#[test]
fn the_default_tls_option_closes_an_ingress_before_it_is_translated() {
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
    let rules = json!([{"host": "a.test", "http": {"paths": paths}}]);
    let key = Key::new(INGRESSES, Some("app"), "web");
    let client_auth = json!({"clientAuth": {"clientAuthType": "RequireAndVerifyClientCert"}});

    for (option, entry_points, untranslated, translated) in [
        (&client_auth, None, "closed", "closed"),
        (&client_auth, Some("web"), "closed", "if-plain app/web:80"),
        (&json!({"minVersion": "VersionTLS12"}), None, "app/web:80", "app/web:80"),
    ] {
        let mut world = World::new("");
        world.apply(TLS_OPTIONS, ("kube-system", "default"), option.clone());
        let annotations = entry_points
            .map(|names| json!({"traefik.ingress.kubernetes.io/router.entrypoints": names}));
        let body = json!({
            "metadata": {"annotations": annotations.unwrap_or(json!({}))},
            "spec": {"ingressClassName": "traefik", "rules": rules},
        });
        world.store(&key, Some(body.clone()));
        assert_eq!(world.routes(), [untranslated], "{body}");

        let mut changed = body.clone();
        changed["metadata"]["annotations"]["note"] = json!("lets the controller run");
        world.put(key.clone(), Some(changed));
        assert_eq!(world.routes()[0], translated, "{body}");
    }
}

#[test]
fn an_upgrade_opens_no_ingress_until_it_changes() {
    let mut world = World::new("ingresses-app-web=1");
    world.apply(MIDDLEWARES, ("app", "lan"), allow_list());
    world.ingress(1, "app-lan@kubernetescrd");
    assert_eq!(world.routes(), ["closed"]);
    world.ingress(2, "app-lan@kubernetescrd");
    assert_eq!(world.routes(), ["allow app/web:80"]);
}
