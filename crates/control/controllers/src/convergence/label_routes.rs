//! Tests of the Services and Ingresses that workloads get for their labels.

use pontoon_cache::Key;
use pontoon_model::ingress_label::LABEL_ROUTES;
use pontoon_model::names::{
    ANNOTATION_CLOSED, ANNOTATION_DOCKER_LABELS, LABEL_FROM_LABELS, NAMESPACE_SYSTEM,
};
use pontoon_model::resource::{self, DEPLOYMENTS, INGRESSES, Resource, SERVICES};
use pontoon_model::settings::INGRESS_TRAEFIK_LABELS;
use pontoon_model::validate::name::dns_label_1035;
use pontoon_routes::ingress::own::{names, service_in};
use serde_json::{Value, json};

use super::{SEEDS, count, deploy, deployment, deployment_key, image_patch};
use crate::existing_sites;
use crate::label_routes::with_unread_traefik_labels;
use crate::plan::Propagation;
use crate::simulator::{SimulatedWorld, namespace};

fn annotate(world: &mut SimulatedWorld, key: &Key, name: &str, value: Option<&str>) {
    world.patch(key, json!({"metadata": {"annotations": {name: value}}}));
    world.settle(30);
}

fn from_labels(world: &SimulatedWorld, resource: &'static Resource) -> Vec<(Key, Value)> {
    let own = world.api.list(resource);
    let own = own.filter(|(_, object)| object["metadata"]["labels"][LABEL_FROM_LABELS] == "true");
    own.map(|(key, object)| (key.clone(), object.clone())).collect()
}

#[test]
fn the_objects_follow_the_label() {
    for seed in 0..SEEDS {
        let mut world = SimulatedWorld::with_nodes(seed, 2);
        deploy(&mut world, "web", 2);
        let web = deployment_key("web");
        annotate(&mut world, &web, LABEL_ROUTES, Some("a.test:8080"));
        let [(service, _)] = &from_labels(&world, SERVICES)[..] else { panic!("one Service") };
        let [(ingress, object)] = &from_labels(&world, INGRESSES)[..] else {
            panic!("one Ingress")
        };
        let backend = json!({"service": {"name": service.name, "port": {"number": 8080}}});
        let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
        let expected = json!({
            "ingressClassName": "pontoon",
            "rules": [{"host": "a.test", "http": {"paths": paths}}],
            "tls": [{"hosts": ["a.test"]}],
        });
        assert_eq!(object["spec"], expected);
        let mut slices = world.api.list(resource::ENDPOINT_SLICES);
        let (_, slice) = slices.find(|(key, _)| key.name.starts_with(&service.name)).unwrap();
        assert_eq!(slice["endpoints"].as_array().unwrap().len(), 2);
        drop(slices);

        // It changes in place, and keeps what a user has added.
        let added = "nginx.ingress.kubernetes.io/whitelist-source-range";
        annotate(&mut world, ingress, added, Some("192.0.2.0/24"));
        annotate(&mut world, &web, LABEL_ROUTES, Some("b.test:81,c.test:81/http"));
        let changed = &world.api.objects[ingress];
        assert_eq!(changed["spec"]["tls"], json!([{"hosts": ["b.test"]}]));
        assert_eq!(changed["metadata"]["annotations"][added], "192.0.2.0/24");
        assert_eq!(count(&world, INGRESSES), 2);
        let ports = &world.api.objects[service]["spec"]["ports"];
        assert!(ports[0]["port"] == 81 && ports[1].is_null(), "{ports}");

        // A route takes that along to the Ingress of another scheme.
        annotate(&mut world, &web, LABEL_ROUTES, Some("b.test:81,b.test:81/http"));
        let [(_, both)] = &from_labels(&world, INGRESSES)[..] else { panic!("one Ingress") };
        assert_eq!(both["metadata"]["annotations"][added], "192.0.2.0/24");

        world.delete(service, Propagation::Background);
        world.settle(30);
        assert!(world.api.objects.contains_key(service));

        match seed % 4 < 2 {
            true => annotate(&mut world, &web, LABEL_ROUTES, None),
            false => world.delete(&web, Propagation::Background),
        }
        world.settle(30);
        assert_eq!((count(&world, INGRESSES), from_labels(&world, SERVICES).len()), (0, 0));
        assert_eq!(world.api.created["pods"], 2);
    }
}

#[test]
fn objects_of_others_stay_as_they_are() {
    let mut world = SimulatedWorld::with_nodes(0, 1);
    let name = format!("7.{}", "z".repeat(61));
    world.create(DEPLOYMENTS, Some("default"), deployment(&name, 0, "one"));
    annotate(&mut world, &deployment_key(&name), LABEL_ROUTES, Some("a.test:80"));
    let keys = [SERVICES, INGRESSES].map(|resource| from_labels(&world, resource).remove(0).0);
    for key in &keys {
        assert!(dns_label_1035(&key.name).is_empty(), "{key}");
        world.patch(key, json!({"metadata": {"ownerReferences": null, "labels": null}}));
    }
    let before = keys.clone().map(|key| world.api.objects[&key].clone());
    annotate(&mut world, &deployment_key(&name), LABEL_ROUTES, Some("b.test:81"));
    assert_eq!((from_labels(&world, SERVICES).len(), count(&world, INGRESSES)), (1, 2));
    annotate(&mut world, &deployment_key(&name), LABEL_ROUTES, None);
    assert_eq!(keys.map(|key| world.api.objects[&key].clone()), before);
}

#[test]
fn a_malformed_annotation_is_reported() {
    let mut world = SimulatedWorld::with_nodes(0, 1);
    deploy(&mut world, "web", 0);
    annotate(&mut world, &deployment_key("web"), LABEL_ROUTES, Some("a.test"));
    let mut events = world.api.events.iter().filter(|(reason, _)| reason == "LabelIgnored");
    assert!(events.next().unwrap().1.contains("lacks the port"));
    assert_eq!(count(&world, INGRESSES), 0);
}

#[test]
fn the_setting_turns_traefiks_labels_on_and_closed_routes_come_first() {
    let labels = json!({
        "traefik.enable": "true",
        "traefik.http.routers.all.rule": "Host(`a.test`)",
        "traefik.http.routers.secret.rule": "Host(`a.test`) && PathPrefix(`/admin`)",
        "traefik.http.routers.secret.middlewares": "auth@file",
        "traefik.http.services.web.loadbalancer.server.port": "80",
    });
    for seed in 0..SEEDS {
        let mut world = SimulatedWorld::with_nodes(seed, 1);
        world.create(resource::NAMESPACES, None, namespace(NAMESPACE_SYSTEM));
        deploy(&mut world, "web", 0);
        let labels = labels.to_string();
        annotate(&mut world, &deployment_key("web"), ANNOTATION_DOCKER_LABELS, Some(&labels));
        assert_eq!(count(&world, INGRESSES), 0);

        world.invariant = Some(Box::new(|world| {
            let all = from_labels(world, INGRESSES);
            let is_closed = |o: &Value| o["metadata"]["annotations"][ANNOTATION_CLOSED].is_string();
            assert!(all.is_empty() || all.iter().any(|(_, object)| is_closed(object)));
        }));
        let system = Key::new(resource::NAMESPACES, None, NAMESPACE_SYSTEM);
        annotate(&mut world, &system, &INGRESS_TRAEFIK_LABELS.annotation(), Some("true"));
        assert_eq!(count(&world, INGRESSES), 2);
        annotate(&mut world, &system, &INGRESS_TRAEFIK_LABELS.annotation(), None);
        assert_eq!((count(&world, INGRESSES), from_labels(&world, SERVICES).len()), (0, 0));
    }
}

#[test]
fn the_entry_points_of_a_traefik_service_still_apply_once_it_is_removed() {
    let labels = json!({
        "traefik.enable": "true",
        "traefik.http.routers.web.rule": "Host(`a.test`)",
        "traefik.http.routers.web.entrypoints": "websecure",
        "traefik.http.services.web.loadbalancer.server.port": "80",
    });
    let file = "entryPoints: {websecure: {http: {middlewares: [lan@file]}}}";
    for seed in 0..SEEDS {
        let mut world = SimulatedWorld::with_nodes(seed, 1);
        world.create(resource::NAMESPACES, None, namespace(NAMESPACE_SYSTEM));
        let system = Key::new(resource::NAMESPACES, None, NAMESPACE_SYSTEM);
        annotate(&mut world, &system, existing_sites::ANNOTATION, Some("none"));
        let config = json!({"metadata": {"name": "static"}, "data": {"data": file}});
        world.create(resource::CONFIG_MAPS, Some("default"), config);
        world.settle(1);
        let mut traefik = deployment("proxy", 0, "traefik:v3");
        let pod = &mut traefik["spec"]["template"]["spec"];
        if seed % 2 == 0 {
            pod["volumes"] = json!([{"name": "a", "configMap": {"name": "static"}}]);
        } else {
            pod["containers"][0]["args"] = json!(["--entrypoints.https.http.middlewares=lan@file"]);
        }
        world.create(DEPLOYMENTS, Some("default"), traefik);
        annotate(&mut world, &deployment_key("proxy"), ANNOTATION_DOCKER_LABELS, Some("{}"));
        world.delete(&deployment_key("proxy"), Propagation::Background);

        deploy(&mut world, "web", 0);
        let text = labels.to_string();
        annotate(&mut world, &deployment_key("web"), ANNOTATION_DOCKER_LABELS, Some(&text));
        annotate(&mut world, &system, &INGRESS_TRAEFIK_LABELS.annotation(), Some("true"));
        let options = |world: &SimulatedWorld| {
            let [(_, ingress)] = &from_labels(world, INGRESSES)[..] else { panic!("one Ingress") };
            ingress["metadata"]["annotations"].clone()
        };
        assert!(options(&world)[ANNOTATION_CLOSED].is_string());

        deploy(&mut world, "other", 0);
        let definition = json!({"traefik.enable": "true",
            "traefik.http.middlewares.lan.ipallowlist.sourcerange": "192.0.2.0/24"});
        let text = definition.to_string();
        annotate(&mut world, &deployment_key("other"), ANNOTATION_DOCKER_LABELS, Some(&text));
        let options = options(&world);
        assert!(options[ANNOTATION_CLOSED].is_null(), "{options}");
        assert_eq!(options["nginx.ingress.kubernetes.io/whitelist-source-range"], "192.0.2.0/24");
    }
}

#[test]
fn traefiks_labels_get_a_hint_while_nothing_reads_them() {
    let remedies: [fn(&mut SimulatedWorld); 6] = [
        |world| {
            let system = Key::new(resource::NAMESPACES, None, NAMESPACE_SYSTEM);
            annotate(world, &system, &INGRESS_TRAEFIK_LABELS.annotation(), Some("true"));
        },
        |world| annotate(world, &deployment_key("web"), LABEL_ROUTES, Some("a.test:80")),
        |world| {
            let labels = Some(r#"{"traefik.enable":"false"}"#);
            annotate(world, &deployment_key("web"), ANNOTATION_DOCKER_LABELS, labels);
        },
        |world| world.patch(&deployment_key("other"), image_patch("r.test:5000/traefik:v3")),
        |world| {
            let mut patch = image_patch("proxy");
            patch["spec"]["template"]["spec"]["containers"][0]["ports"] =
                json!([{"containerPort": 8000, "hostPort": 80}]);
            world.patch(&deployment_key("other"), patch);
        },
        |world| {
            let spec = json!({"type": "NodePort", "ports": [{"port": 8000, "nodePort": 80}]});
            let service = json!({"metadata": {"name": "proxy"}, "spec": spec});
            world.create(SERVICES, Some("default"), service);
        },
    ];
    for (index, remedy) in remedies.into_iter().enumerate() {
        let mut world = SimulatedWorld::with_nodes(0, 1);
        world.create(resource::NAMESPACES, None, namespace(NAMESPACE_SYSTEM));
        world.create(DEPLOYMENTS, Some("default"), deployment("other", 0, "traefik/whoami"));
        deploy(&mut world, "web", 0);
        let labels = Some(r#"{"traefik.enable":"true"}"#);
        annotate(&mut world, &deployment_key("web"), ANNOTATION_DOCKER_LABELS, labels);
        let unread = with_unread_traefik_labels(&world.cache);
        assert_eq!(Vec::from_iter(unread.into_iter().filter_map(|one| one.name)), ["web"]);
        remedy(&mut world);
        world.settle(30);
        assert!(with_unread_traefik_labels(&world.cache).is_empty(), "{index}");
    }
}

/// The annotations of the only Ingress.
fn site_options(world: &SimulatedWorld) -> Value {
    let [(_, ingress)] = &from_labels(world, INGRESSES)[..] else { panic!("one Ingress") };
    ingress["metadata"]["annotations"].clone()
}

#[test]
fn options_follow_their_labels() {
    let mut world = SimulatedWorld::with_nodes(0, 1);
    deploy(&mut world, "web", 0);
    let web = deployment_key("web");
    let labels = json!({LABEL_ROUTES: "a.test:80", names::ALLOWLIST: "192.0.2.1"}).to_string();
    annotate(&mut world, &web, ANNOTATION_DOCKER_LABELS, Some(&labels));
    annotate(&mut world, &web, names::MAINTENANCE, Some("true"));
    assert_eq!(site_options(&world)[names::MAINTENANCE], "true");

    annotate(&mut world, &web, names::MAINTENANCE, None);
    let options = site_options(&world);
    assert!(options[names::MAINTENANCE].is_null() && options[names::ALLOWLIST] == "192.0.2.1");

    annotate(&mut world, &web, "ingress.pontoon.io/pasword", Some("x"));
    assert!(site_options(&world)[ANNOTATION_CLOSED].as_str().unwrap().contains("pasword"));
}

#[test]
fn a_site_follows_the_service_that_defines_and_serves_its_middleware() {
    let site = json!({
        "traefik.enable": "true",
        "traefik.http.routers.web.rule": "Host(`a.test`)",
        "traefik.http.routers.web.middlewares": "sso@swarm",
        "traefik.http.services.web.loadbalancer.server.port": "80",
    });
    let login = json!({
        "traefik.enable": "true",
        "traefik.http.middlewares.sso.forwardauth.address": "http://login:9091/verify",
    });
    for seed in 0..SEEDS {
        let mut world = SimulatedWorld::with_nodes(seed, 1);
        world.create(resource::NAMESPACES, None, namespace(NAMESPACE_SYSTEM));
        let system = Key::new(resource::NAMESPACES, None, NAMESPACE_SYSTEM);
        annotate(&mut world, &system, &INGRESS_TRAEFIK_LABELS.annotation(), Some("true"));
        let add = |world: &mut SimulatedWorld, name: &str, labels: &Value| {
            deploy(world, name, 0);
            let labels = labels.to_string();
            annotate(world, &deployment_key(name), ANNOTATION_DOCKER_LABELS, Some(&labels));
        };
        add(&mut world, "web", &site);
        assert!(site_options(&world)[ANNOTATION_CLOSED].is_string());

        add(&mut world, "login", &login);
        let options = site_options(&world);
        let (name, port) = service_in(options[names::FORWARD_AUTH].as_str().unwrap()).unwrap();
        let service = &world.api.objects[&Key::new(SERVICES, Some("default"), name)];
        assert_eq!((&service["spec"]["selector"], port), (&json!({"app": "login"}), 9091));
        assert!(options[ANNOTATION_CLOSED].is_null());

        world.delete(&deployment_key("login"), Propagation::Background);
        world.settle(30);
        assert!(site_options(&world)[ANNOTATION_CLOSED].is_string());
        assert_eq!(from_labels(&world, SERVICES).len(), 1);
    }
}
