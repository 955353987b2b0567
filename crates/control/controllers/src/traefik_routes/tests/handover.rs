//! IngressRoutes while a real Traefik is being installed.

use pontoon_cache::Key;
use pontoon_model::resource::{
    CUSTOM_RESOURCE_DEFINITIONS, DEPLOYMENTS, INGRESS_CLASSES, SERVICES,
};
use pontoon_model::traefik::{CONTROLLER, definitions};
use serde_json::json;

use super::World;

impl World {
    fn run_traefik(&mut self, ready: i32) {
        let pod = json!({"containers": [{"name": "proxy", "image": "docker.io/traefik:v3"}]});
        let body = json!({"spec": {"selector": {}, "template": {"spec": pod}},
            "status": {"readyReplicas": ready}});
        self.put(Key::new(DEPLOYMENTS, Some("edge"), "traefik"), Some(body));
    }
}

#[test]
fn live_routes_are_served_until_traefik_is_ready_and_never_return() {
    let class = json!({"spec": {"controller": CONTROLLER}});
    let definition = definitions().next().unwrap();
    for (key, body) in [
        (Key::new(INGRESS_CLASSES, None, "traefik"), class),
        (Key::new(CUSTOM_RESOURCE_DEFINITIONS, None, "ingressroutes.traefik.io"), definition),
    ] {
        let mut world = World::new("");
        world.route("web", &[], json!({"match": "Host(`a.test`)"}));
        world.put(key.clone(), Some(body));
        world.run_traefik(0);
        world.route("new", &[], json!({"match": "Host(`a.test`) && Path(`/new`)"}));
        assert_eq!(world.routes(), ["app/web:80"], "{key}");

        for ready in [1, 0] {
            world.run_traefik(ready);
            assert!(world.routes().is_empty(), "{key}");
        }
        world.put(key, None);
        assert_eq!(world.routes(), ["app/new:80", "app/web:80"]);
    }
}

#[test]
fn routes_wait_for_the_load_balancer_of_traefik() {
    let mut world = World::new("");
    world.route("web", &[], json!({"match": "Host(`a.test`)"}));
    let class = json!({"spec": {"controller": CONTROLLER}});
    world.put(Key::new(INGRESS_CLASSES, None, "traefik"), Some(class));
    let key = Key::new(SERVICES, Some("edge"), "traefik");
    let mut service = json!({"spec": {"type": "LoadBalancer", "selector": {"app": "traefik"}}});
    world.put(key.clone(), Some(service.clone()));
    world.run_traefik(1);
    assert_eq!(world.routes(), ["app/web:80"]);

    service["status"] = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}});
    world.put(key, Some(service));
    assert!(world.routes().is_empty());
}
