//! Tests for the statuses and problems of Ingresses.

use pontoon_cache::{CacheChange, Key};
use pontoon_model::names::{
    ANNOTATION_DEFAULT_INGRESS_CLASS, ANNOTATION_INGRESS_PROBLEMS, ANNOTATION_SHARE_HOSTS,
    ANNOTATION_UNSERVED_INGRESSES, CONDITION_INGRESS_UNAVAILABLE, LABEL_INGRESS,
};
use pontoon_model::resource;
use serde_json::{Value, json};

use super::load_balancers::{cluster, node_key, set};
use super::{SEEDS, deployment};
use crate::existing_sites;
use crate::ingress::{keys, wanted_certificate};
use crate::plan::Propagation;
use crate::simulator::{SimulatedWorld, namespace};

const ALL: &str = "192.0.2.1 192.0.2.2 192.0.2.3";

fn key(namespace: &str, name: &str) -> Key {
    Key::new(resource::INGRESSES, Some(namespace), name)
}

/// Creates an Ingress from a path of `a.test` to the Service `web`, younger than all others.
fn create(world: &mut SimulatedWorld, namespace: &str, name: &str, path: &str, class: Value) {
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let paths = json!([{"path": path, "pathType": "Prefix", "backend": backend}]);
    let spec =
        json!({"ingressClassName": class, "rules": [{"host": "a.test", "http": {"paths": paths}}]});
    world.create(
        resource::INGRESSES,
        Some(namespace),
        json!({"metadata": {"name": name}, "spec": spec}),
    );
    world.settle(2);
}

fn create_service(world: &mut SimulatedWorld, namespace: &str) {
    let service = json!({"metadata": {"name": "web"}, "spec": {"ports": [{"port": 80}]}});
    world.create(resource::SERVICES, Some(namespace), service);
    world.settle(1);
}

fn addresses(world: &SimulatedWorld, name: &str) -> String {
    let points =
        world.api.objects[&key("default", name)]["status"]["loadBalancer"]["ingress"].as_array();
    Vec::from_iter(points.into_iter().flatten().filter_map(|point| point["ip"].as_str())).join(" ")
}

fn problems<'w>(world: &'w SimulatedWorld, namespace: &str, name: &str) -> &'w str {
    let annotations = &world.api.objects[&key(namespace, name)]["metadata"]["annotations"];
    annotations[ANNOTATION_INGRESS_PROBLEMS].as_str().unwrap_or_default()
}

#[test]
fn another_controller_keeps_the_ingresses_of_its_class() {
    for seed in 0..SEEDS {
        let mut world = cluster(seed);
        let names = ["pontoon", "nginx", "none", "traefik"];
        for name in names {
            let class = json!(Some(name).filter(|name| *name != "none"));
            create(&mut world, "default", name, &format!("/{name}"), class);
        }
        assert_eq!(names.map(|name| addresses(&world, name)), [ALL, ALL, ALL, ""]);
        let meta =
            json!({"name": "nginx", "annotations": {ANNOTATION_DEFAULT_INGRESS_CLASS: "true"}});
        let class = json!({"metadata": meta, "spec": {"controller": "k8s.io/ingress-nginx"}});
        world.create(resource::INGRESS_CLASSES, None, class);
        world.settle(1);
        assert_eq!(names.map(|name| addresses(&world, name)), [ALL, "", "", ""]);
        assert_eq!(problems(&world, "default", "nginx"), "");
        set(&mut world, "ingress", "false");
        assert_eq!(addresses(&world, "pontoon"), "");
    }
}

#[test]
fn the_class_traefik_is_served_for_new_ingresses_until_traefik_takes_over() {
    let mut world = cluster(0);
    let create_class = |world: &mut SimulatedWorld, meta: Value, controller: &str| {
        let class = json!({"metadata": meta, "spec": {"controller": controller}});
        world.create(resource::INGRESS_CLASSES, None, class);
        world.settle(2);
    };
    create(&mut world, "default", "old", "/old", json!("traefik"));
    let uid = world.api.objects[&key("default", "old")]["metadata"]["uid"].as_str().unwrap();
    let annotations = json!({ANNOTATION_UNSERVED_INGRESSES: format!("{uid}=1")});
    let meta = json!({"name": "pontoon", "annotations": annotations});
    create_class(&mut world, meta, "pontoon.io/ingress");
    create(&mut world, "default", "new", "/new", json!("traefik"));
    assert_eq!(["old", "new"].map(|name| addresses(&world, name)), ["", ALL]);

    create_class(&mut world, json!({"name": "edge"}), "traefik.io/ingress-controller");
    create(&mut world, "default", "later", "/later", json!("traefik"));
    let spec = json!({"type": "LoadBalancer", "selector": {"app": "traefik"},
        "ports": [{"port": 80}]});
    world.create(
        resource::SERVICES,
        Some("default"),
        json!({"metadata": {"name": "t"}, "spec": spec}),
    );
    world.settle(2);
    let has_port = |world: &SimulatedWorld| {
        let service = &world.api.objects[&Key::new(resource::SERVICES, Some("default"), "t")];
        service["status"]["loadBalancer"]["ingress"].is_array()
    };
    assert_eq!(["new", "later"].map(|name| addresses(&world, name)), [ALL, ""]);
    assert!(!has_port(&world));

    world.create(resource::DEPLOYMENTS, Some("default"), deployment("traefik", 1, "traefik:v3"));
    world.settle(30);
    assert_eq!(addresses(&world, "new"), "");
    assert!(has_port(&world));
}

#[test]
fn the_status_has_the_nodes_that_serve() {
    for seed in 0..SEEDS {
        let mut world = cluster(seed);
        create_service(&mut world, "default");
        create(&mut world, "default", "site", "/", Value::Null);
        let label = |world: &mut SimulatedWorld, node, value: &str| {
            world.patch(&node_key(node), json!({"metadata": {"labels": {LABEL_INGRESS: value}}}));
            world.settle(1);
            addresses(world, "site")
        };
        assert_eq!(label(&mut world, "a", "false"), "192.0.2.2 192.0.2.3");
        assert_eq!(label(&mut world, "c", "true"), "192.0.2.3");
        let mut conditions = world.api.objects[&node_key("c")]["status"]["conditions"].clone();
        let taken =
            json!({"type": CONDITION_INGRESS_UNAVAILABLE, "status": "True", "message": "taken"});
        conditions.as_array_mut().unwrap().push(taken);
        world.report(&node_key("c"), json!({ "conditions": conditions }));
        world.settle(1);
        assert_eq!(
            (&*addresses(&world, "site"), problems(&world, "default", "site")),
            ("", "node c: taken")
        );
    }
}

#[test]
fn a_node_concerns_ingresses_only_if_they_must_show_something_else() {
    let mut world = cluster(0);
    create(&mut world, "default", "site", "/", Value::Null);
    world.patch(&node_key("a"), json!({"metadata": {"labels": {LABEL_INGRESS: "false"}}}));
    for (node, expected) in [("a", vec![]), ("b", vec![key("default", "site")])] {
        world.settle(1);
        let key = node_key(node);
        let old = world.cache.entry(&key).cloned();
        let address = json!({"type": "InternalIP", "address": "192.0.2.9"});
        world.report(&key, json!({"addresses": [address]}));
        world.deliver_all();
        let new = world.cache.entry(&key).cloned();
        let change = CacheChange { key, old, new, liveness_changed: false };
        assert_eq!(keys(&change, &world.cache), expected, "{node}");
    }
}

#[test]
fn no_certificate_is_ordered_for_a_host_or_wildcard_of_another_namespace() {
    let mut world = cluster(0);
    world.create(resource::NAMESPACES, None, namespace("other"));
    let mut wanted = |namespace: &str, hosts: &[&str]| {
        let meta = json!({"name": "site", "annotations": {"kubernetes.io/tls-acme": "true"}});
        let rules = Vec::from_iter(hosts.iter().map(|host| json!({"host": host})));
        let spec = json!({"rules": rules, "tls": [{"secretName": "tls"}]});
        world.create(resource::INGRESSES, Some(namespace), json!({"metadata": meta, "spec": spec}));
        world.settle(2);
        let secret = Key::new(resource::SECRETS, Some(namespace), "tls");
        wanted_certificate(&world.cache, &secret).unwrap().hosts
    };
    assert_eq!(wanted("default", &["*.b.test", "x.a.test"]), ["*.b.test", "x.a.test"]);
    // A wildcard and the names below it have their own owners.
    let all = ["*.a.test", "*.b.test", "x.a.test", "x.b.test"];
    assert_eq!(wanted("other", &all), ["*.a.test", "x.b.test"]);
}

#[test]
fn no_wildcard_is_ordered_that_covers_an_older_host_of_another_namespace() {
    let mut world = cluster(0);
    let exempt_until = |world: &mut SimulatedWorld, time: &str| {
        let metadata = json!({"annotations": {existing_sites::ANNOTATION: time}});
        let system = Key::new(resource::NAMESPACES, None, "kube-system");
        world.patch(&system, json!({ "metadata": metadata }));
        world.settle(2);
    };
    exempt_until(&mut world, "none");
    world.create(resource::NAMESPACES, None, namespace("other"));
    for (namespace, hosts) in
        [("default", ["*.b.test", "x.a.test"]), ("other", ["*.a.test", "x.b.test"])]
    {
        let meta = json!({"name": "site", "annotations": {"kubernetes.io/tls-acme": "true"}});
        let rules = hosts.map(|host| json!({"host": host}));
        let spec = json!({"rules": rules, "tls": [{"secretName": "tls"}]});
        world.create(resource::INGRESSES, Some(namespace), json!({"metadata": meta, "spec": spec}));
        world.settle(2);
    }
    let wanted = |world: &SimulatedWorld, namespace: &str| {
        let secret = Key::new(resource::SECRETS, Some(namespace), "tls");
        wanted_certificate(&world.cache, &secret).unwrap().hosts
    };
    assert_eq!(wanted(&world, "default"), ["*.b.test", "x.a.test"]);
    assert_eq!(wanted(&world, "other"), ["x.b.test"]);
    assert!(problems(&world, "other", "site").contains("x.a.test of the namespace default"));

    exempt_until(&mut world, "2999-01-01T00:00:00Z");
    assert_eq!(wanted(&world, "other"), ["*.a.test", "x.b.test"]);
    exempt_until(&mut world, "none");

    let shared = json!({"metadata": {"annotations": {ANNOTATION_SHARE_HOSTS: "other"}}});
    world.patch(&key("default", "site"), shared);
    world.settle(2);
    assert_eq!(wanted(&world, "other"), ["*.a.test", "x.b.test"]);
    assert_eq!(problems(&world, "other", "site"), "");
}

#[test]
fn a_problem_ends_with_its_cause() {
    for seed in 0..SEEDS {
        let mut world = cluster(seed);
        // A leader that stops after the annotation writes no event.
        world.interrupts_plans = false;
        world.create(resource::NAMESPACES, None, namespace("other"));
        create(&mut world, "default", "first", "/", Value::Null);
        assert_eq!(problems(&world, "default", "first"), "the Service web does not exist");
        create_service(&mut world, "default");
        create_service(&mut world, "other");
        create(&mut world, "other", "second", "/", Value::Null);
        assert_eq!(problems(&world, "default", "first"), "");
        assert!(problems(&world, "other", "second").contains("belongs to the namespace default"));
        let shared = json!({"metadata": {"annotations": {ANNOTATION_SHARE_HOSTS: "other"}}});
        world.patch(&key("default", "first"), shared);
        world.settle(1);
        assert_eq!(
            problems(&world, "other", "second"),
            "the older Ingress default/first has a.test/"
        );
        world.delete(&key("default", "first"), Propagation::Background);
        world.settle(1);
        assert_eq!(problems(&world, "other", "second"), "");
        for reason in ["BackendNotFound", "HostConflict", "PathConflict"] {
            assert!(world.api.events.iter().any(|(one, _)| one == reason), "{reason}");
        }
    }
}
