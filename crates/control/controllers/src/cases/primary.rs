//! Tests the EndpointSlice of a database that has a standby.

use pontoon_cache::{Cache, Key};
use pontoon_model::names::{ANNOTATION_CONTAINER, ANNOTATION_EXCLUSIVE, LABEL_DOCKER_SERVICE};
use pontoon_model::postgres_pair::Record;
use pontoon_model::resource;
use serde_json::{Value, json};

use super::{add_object, now};
use crate::endpoint_slices::{keys, reconcile};
use crate::plan::PlanAction;

const SEATS: [(&str, &str, &str); 2] = [("db", "a", "10.244.1.2"), ("db-peer", "b", "10.244.2.2")];

fn metadata(name: &str, kind: &str) -> Value {
    json!({"name": name, "namespace": "default", "uid": format!("{kind}-{name}"),
        "labels": {LABEL_DOCKER_SERVICE: name}})
}

/// `primary` is a node, with whether it reports that its server accepts clients.
fn pair(primary: Option<(&str, bool)>) -> Value {
    let [home, peer] = SEATS.map(|(name, node, _)| json!({"service": name, "node": node}));
    let mut pair = json!({"metadata": metadata("db", "pair"),
        "spec": {"clientService": "db", "home": home, "peer": peer}});
    if let Some((node, accepts_clients)) = primary {
        let standby = if node == "a" { "b" } else { "a" };
        pair["status"]["record"] = json!(Record::new(1, node.to_owned(), 1, standby.to_owned()));
        // The other node's report is outdated.
        for (name, seat_node, _) in SEATS {
            let accepts_clients = accepts_clients || seat_node != node;
            pair["status"]["reports"][seat_node] =
                json!({"podUid": format!("pod-{name}"), "acceptsClients": accepts_clients});
        }
    }
    pair
}

/// Both pods are ready.
fn cluster(pair: Value) -> Cache {
    let mut cache = Cache::default();
    for (name, node, address) in SEATS {
        let service = json!({"metadata": metadata(name, "service"),
            "spec": {"selector": {LABEL_DOCKER_SERVICE: name}, "ports": [{"port": 5432}]}});
        let mut pod = json!({"metadata": metadata(name, "pod"),
            "spec": {"containers": [], "nodeName": node},
            "status": {"phase": "Running", "podIP": address,
                "conditions": [{"type": "Ready", "status": "True"}]}});
        let settings = json!({"compose": {"stack": "shop", "service": name}});
        pod["metadata"]["annotations"][ANNOTATION_CONTAINER] = json!(settings.to_string());

        add_object(&mut cache, resource::NODES, json!({"metadata": {"name": node, "uid": node}}));
        add_object(&mut cache, resource::SERVICES, service);
        add_object(&mut cache, resource::PODS, pod);
    }
    add_object(&mut cache, resource::POSTGRES_PAIRS, pair);
    cache
}

fn service_key(name: &str) -> Key {
    Key::new(resource::SERVICES, Some("default"), name)
}

fn planned_slice(cache: &Cache, service: &str) -> Value {
    let mut plan = reconcile(now(), &service_key(service), cache);
    let PlanAction::Create { body, .. } = plan.actions.remove(0) else {
        panic!("no slice is created");
    };
    body
}

#[test]
fn only_the_recorded_primary_is_listed_and_its_report_makes_it_ready() {
    for (primary, address, is_ready) in [
        (None, "10.244.1.2", true),
        (Some(("a", true)), "10.244.1.2", true),
        (Some(("a", false)), "10.244.1.2", false),
        (Some(("b", true)), "10.244.2.2", true),
        (Some(("b", false)), "10.244.2.2", false),
    ] {
        let slice = planned_slice(&cluster(pair(primary)), "db");

        let [endpoint] = slice["endpoints"].as_array().unwrap().as_slice() else {
            panic!("{primary:?}: {slice}");
        };
        assert_eq!(endpoint["addresses"][0], address, "{primary:?}");
        assert_eq!(endpoint["conditions"]["ready"], is_ready, "{primary:?}");
        assert_eq!(endpoint["conditions"]["serving"], is_ready, "{primary:?}");
        let names = slice["metadata"]["annotations"][ANNOTATION_EXCLUSIVE].as_str();
        assert_eq!(names, primary.map(|_| r#"["shop-db-1"]"#));
    }
}

#[test]
fn the_peers_service_never_leads_to_a_standby() {
    let slice = planned_slice(&cluster(pair(Some(("a", true)))), "db-peer");
    assert_eq!(slice["endpoints"][0]["addresses"][0], "10.244.1.2");
    assert_eq!(slice["metadata"]["annotations"][ANNOTATION_EXCLUSIVE], "[]");
}

#[test]
fn the_pair_and_both_pods_affect_the_databases_service() {
    let cache = cluster(pair(Some(("b", true))));
    for change in cache.changes() {
        if change.key.is(resource::PODS) || change.key.is(resource::POSTGRES_PAIRS) {
            assert!(keys(&change, &cache).contains(&service_key("db")), "{:?}", change.key);
        }
    }
}
