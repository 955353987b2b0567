//! What Traefik's entry points and default TLSOption do to routes that don't name them.

use pontoon_cache::Key;
use pontoon_model::resource::{INGRESSES, NAMESPACES};
use pontoon_model::traefik::{MIDDLEWARES, TLS_OPTIONS};
use serde_json::{Value, json};

use super::{CREATED, World, allow_list, guarded};
use crate::existing_sites;

const LAN: &str = "ports: {websecure: {middlewares: [kube-system-lan@kubernetescrd]}}";

impl World {
    fn with_sites_exempt_until(time: &str) -> Self {
        let mut world = Self::new("");
        let system = json!({"metadata": {"annotations": {existing_sites::ANNOTATION: time}}});
        world.put(Key::new(NAMESPACES, None, "kube-system"), Some(system));
        world
    }

    fn configure(&mut self, namespace: &str, values: &str) {
        let kind = self.cache.registry.custom("helm.cattle.io", "helmchartconfigs").unwrap();
        let body = json!({"apiVersion": "helm.cattle.io/v1", "kind": "HelmChartConfig",
            "spec": {"valuesContent": values}});
        self.put(Key::new(kind, Some(namespace), "traefik"), Some(body));
    }
}

fn plain_ingress(class: Option<&str>) -> (Key, Option<Value>) {
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
    let rules = json!([{"host": "a.test", "http": {"paths": paths}}]);
    let body = json!({"spec": {"ingressClassName": class, "rules": rules}});
    (Key::new(INGRESSES, Some("app"), "web"), Some(body))
}

#[test]
fn the_middlewares_of_an_entry_point_guard_its_routes() {
    for values in [
        LAN,
        "ports: {websecure: {http: {middlewares: [kube-system-lan@kubernetescrd]}}}",
        "additionalArguments: [--entrypoints.websecure.http.middlewares=kube-system-lan@kubernetescrd]",
    ] {
        let mut world = World::with_sites_exempt_until("none");
        world.route("secure", &["websecure"], json!({"match": "Host(`a.test`)"}));
        world.route("plain", &["web"], json!({"match": "Host(`a.test`) && Path(`/a`)"}));
        world.configure("app", values);
        assert_eq!(world.routes(), ["if-plain app/plain:80", "https app/secure:80"]);

        world.configure("kube-system", values);
        assert_eq!(world.routes(), ["if-plain app/plain:80", "closed"], "{values}");
        world.apply(MIDDLEWARES, ("kube-system", "lan"), allow_list());
        let secure = &world.routes()[1];
        assert!(secure.contains("allow") && secure.ends_with("app/secure:80"), "{secure}");
    }
}

#[test]
fn a_route_may_repeat_the_middleware_of_its_entry_point() {
    let mut world = World::with_sites_exempt_until("none");
    world.configure("kube-system", LAN);
    for namespace in ["kube-system", "app"] {
        world.apply(MIDDLEWARES, (namespace, "lan"), allow_list());
    }
    world.route("web", &[], guarded(&json!({"name": "lan"})));
    assert_eq!(world.routes(), ["allow app/web:80"]);
}

#[test]
fn redirects_apply_and_what_cannot_be_served_closes_the_routes() {
    for (values, expected) in [
        ("ports: {web: {redirectTo: {port: websecure}}}", "https app/web:80"),
        ("ports: {websecure: {tls: {options: mtls@file}}}", "closed"),
        ("ports: {websecure: {middlewares: [crowdsec@file]}}", "closed"),
        ("ports: {websecure: {middlewares: [", "closed"),
        ("ports: {metrics: {middlewares: [auth@file]}}", "app/web:80"),
    ] {
        let mut world = World::with_sites_exempt_until("none");
        world.configure("kube-system", values);
        let warned = world.route("web", &[], json!({"match": "Host(`a.test`)"}));
        assert_eq!(world.routes(), [expected], "{values}");
        assert_eq!(warned.contains("HelmChartConfig"), expected == "closed", "{warned}");
    }
}

#[test]
fn an_ingress_without_a_class_is_guarded_from_the_start() {
    for (class, untranslated, translated) in [
        (None, "closed", "allow app/web:80"),
        (Some("traefik"), "closed", "allow app/web:80"),
        (Some("pontoon"), "app/web:80", "app/web:80"),
    ] {
        let mut world = World::with_sites_exempt_until("none");
        world.apply(MIDDLEWARES, ("kube-system", "lan"), allow_list());
        world.configure("kube-system", LAN);
        let (key, body) = plain_ingress(class);
        world.store(&key, body);
        assert_eq!(world.routes(), [untranslated], "{class:?}");
        world.configure("kube-system", LAN);
        assert_eq!(world.routes(), [translated], "{class:?}");
        world.configure("kube-system", "");
        assert_eq!(world.routes(), ["app/web:80"], "{class:?}");
    }
}

#[test]
fn the_default_tls_option_closes_an_ingress_without_a_class() {
    for (exempt_until, expected) in [("none", "closed"), (CREATED, "app/web:80")] {
        let mut world = World::with_sites_exempt_until(exempt_until);
        let (key, body) = plain_ingress(None);
        world.put(key, body);
        let spec = json!({"clientAuth": {"clientAuthType": "RequireAndVerifyClientCert"}});
        world.apply(TLS_OPTIONS, ("default", "default"), spec);
        assert_eq!(world.routes(), [expected]);
    }
}

#[test]
fn a_rule_from_after_the_upgrade_applies_to_older_sites() {
    let add_rules: [fn(&mut World); 2] = [
        |world| world.configure("kube-system", LAN),
        |world| {
            let spec = json!({"clientAuth": {"clientAuthType": "RequireAndVerifyClientCert"}});
            world.apply(TLS_OPTIONS, ("default", "default"), spec);
        },
    ];
    for add_rule in add_rules {
        let mut world = World::new("");
        let (key, body) = plain_ingress(None);
        world.put(key, body);
        add_rule(&mut world);
        let annotations = json!({
            existing_sites::ANNOTATION: CREATED,
            existing_sites::REVISION_ANNOTATION: world.revision.to_string(),
        });
        let system = json!({"metadata": {"annotations": annotations}});
        world.put(Key::new(NAMESPACES, None, "kube-system"), Some(system));
        assert_eq!(world.routes(), ["app/web:80"]);

        add_rule(&mut world);
        assert_eq!(world.routes(), ["closed"]);
    }
}

#[test]
fn an_upgrade_closes_no_route() {
    for mut world in [World::new(""), World::with_sites_exempt_until(CREATED)] {
        world.configure("kube-system", LAN);
        let warned = world.route("web", &[], json!({"match": "Host(`a.test`)"}));
        assert_eq!(world.routes(), ["app/web:80"]);
        assert!(warned.contains("was live before an upgrade"), "{warned}");
    }
}
