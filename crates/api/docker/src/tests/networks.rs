//! Tests of `docker network`.

use http::{Method, StatusCode};
use jiff::Timestamp;
use pontoon_docker_types::names::object_name;
use pontoon_engine::EngineHost as _;
use pontoon_engine::networks::BridgeTable;
use pontoon_http::percent;
use pontoon_model::names::{ANNOTATION_DOCKER_NAME, ANNOTATION_NETWORKS, LABEL_DOCKER_CONTAINER};
use pontoon_model::object::Object;
use pontoon_model::resource::{NETWORKS, PODS};
use serde_json::{Value, json};

use super::containers;
use super::fake_host::{FakeNode, manager};
use super::images::{IMAGE, with_image};
use super::recorded::{assert_like, recorded};
use super::services::{create, spec};

/// The pod of a container that `docker run` has started.
async fn run(node: &FakeNode, name: &str, networks: &str) -> Object {
    let pod = json!({
        "metadata": {
            "name": name,
            "labels": {LABEL_DOCKER_CONTAINER: "true"},
            "annotations": {ANNOTATION_NETWORKS: networks},
        },
        "spec": {"nodeName": "n1", "containers": [{"name": "main", "image": "app:1"}]},
        "status": {"phase": "Running", "podIP": "10.244.0.7", "hostIP": "192.0.2.1"},
    });
    node.host.create(PODS, pod).await
}

/// The names in a list of networks.
async fn names(node: &FakeNode, filters: &Value) -> Vec<String> {
    let filters = percent::encode(&filters.to_string());
    let shown = node.get(&format!("/networks?filters={filters}")).await;
    let names = shown.as_array().unwrap().iter().map(|network| network["Name"].as_str());
    let mut names: Vec<String> = names.map(|name| name.unwrap().to_owned()).collect();
    names.sort_unstable();
    names
}

#[tokio::test]
async fn networks_have_the_form_of_dockerd() {
    let node = manager().await;
    let range = json!({"Config": [{"Subnet": "10.50.0.0/24", "Gateway": "10.50.0.1"}]});
    let overlay = json!({
        "Name": "ova", "Driver": "overlay", "Attachable": true, "IPAM": range,
        "Labels": {"a": "b"}, "Options": {},
    });
    let id = create(&node, "networks", &overlay).await;
    let range = json!({"Config": [{
        "Subnet": "172.30.0.0/24", "IPRange": "172.30.0.128/25", "Gateway": "172.30.0.1",
    }], "Options": {}});
    let bridge = json!({"Name": "br", "Driver": "bridge", "IPAM": range, "Labels": {"a": "b"}});
    create(&node, "networks", &bridge).await;
    run(&node, "inova", "ova").await;
    let shown = node.get(&format!("/networks/{}", &id[..10])).await;
    // The names of these members are ids.
    let (mut expected, mut found) = (recorded("networks_overlay_inspect").response, shown.clone());
    for network in [&mut expected, &mut found] {
        let members = network["Containers"].as_object().unwrap().values().cloned();
        network["Containers"] = members.collect();
    }
    assert_like(&expected, &found, &["EnableIPv4"]);
    assert_eq!(found["Containers"][0]["Name"], "inova");
    assert_eq!(found["IPAM"]["Config"], expected["IPAM"]["Config"]);
    let shown = node.get("/v1.41/networks/br").await;
    assert_like(&recorded("networks_bridge_inspect").response, &shown, &[]);
    let expected = recorded("networks_bridge_inspect").response;
    // Compose makes a network anew if it has other options than requested.
    for field in ["IPAM", "Options"] {
        assert_eq!(shown[field], expected[field]);
    }
    let predefined = node.get("/v1.41/networks/bridge?scope=swarm").await;
    assert_like(&recorded("networks_predefined").response, &predefined, &[]);
    let verbose = node.get("/networks/ova?verbose=true").await;
    assert_eq!(verbose["Services"], json!({}));
}

#[tokio::test]
async fn built_in_networks_are_always_there() {
    let node = manager().await;
    create(&node, "networks", &json!({"Name": "back", "Driver": "overlay"})).await;
    create(&node, "networks", &json!({"Name": "bad name"})).await;
    for (filters, expected) in [
        (json!({"type": ["custom"]}), &["back", "bad name"][..]),
        (
            json!({"type": {"builtin": true}}),
            &["bridge", "docker_gwbridge", "host", "ingress", "none"],
        ),
        (json!({"scope": ["swarm"]}), &["back", "ingress"]),
        (json!({"driver": ["null", "host"]}), &["host", "none"]),
        (json!({"name": ["^b"]}), &["back", "bad name", "bridge"]),
        (json!({"dangling": ["true"]}), &["back", "bad name"]),
    ] {
        assert_eq!(names(&node, &filters).await, expected, "{filters}");
    }
    let ingress = node.get("/networks/ingress").await;
    assert_eq!((&ingress["Ingress"], &ingress["Scope"]), (&json!(true), &json!("swarm")));
    for (method, target, status, message) in [
        (Method::DELETE, "/networks/bridge", 403, "bridge is a pre-defined network"),
        (Method::GET, "/networks/nosuch", 404, "network nosuch not found"),
        (Method::GET, "/networks/host?scope=x", 404, "network host not found"),
        (Method::DELETE, "/networks/nosuch", 404, "network nosuch not found"),
    ] {
        let (found, text) = node.refusal(method, target, &Value::Null).await;
        assert!(found == status && text.starts_with(message), "{found} {text}");
    }
}

#[tokio::test]
async fn wrong_networks_are_refused_by_name() {
    let node = manager().await;
    let first = json!({"Config": [{"Subnet": "172.30.0.0/24"}]});
    create(&node, "networks", &json!({"Name": "br", "IPAM": first})).await;
    let option = |name: &str| json!({"Name": "x", "Options": {name: "1"}});
    let range = |range: Value| json!({"Name": "x", "IPAM": {"Config": [range]}});
    for (body, status, message) in [
        (json!({"Name": "br"}), 409, "network with name br already exists"),
        (json!({"Name": "host"}), 409, "network with name host already exists"),
        (json!({}), 400, "invalid name: "),
        (json!({"Name": "a b", "Driver": "overlay"}), 400, "valid as a DNS name component"),
        (json!({"Name": "x", "Driver": "nosuch"}), 404, "plugin \"nosuch\" not found"),
        (json!({"Name": "x", "Driver": "macvlan"}), 501, "macvlan"),
        (json!({"Name": "x", "Driver": "overlay", "Ingress": true}), 409, "already present"),
        (range(json!({"Subnet": "172.30.0.0/24"})), 403, "Pool overlaps with other one"),
        (range(json!({"Subnet": "172.31.0.0/33"})), 400, "Invalid subnet 172.31.0.0/33"),
        (range(json!({"Subnet": "192.0.2.0/25"})), 403, "the network of the device eth0"),
        (range(json!({"AuxiliaryAddresses": {"a": "10.0.0.1"}})), 400, "auxiliary address"),
        (json!({"Name": "x", "EnableIPv6": true, "Driver": "overlay"}), 501, "EnableIPv6"),
        (
            json!({"Name": "x", "EnableIPv6": true, "IPAM": {"Config": [{"Subnet": "fd00::/112"}]}}),
            400,
            "/96 or larger",
        ),
        (json!({"Name": "x", "ConfigOnly": true}), 501, "ConfigOnly"),
        (json!({"Name": "x", "Driver": "overlay", "Options": {"parent": "eth0"}}), 501, "parent"),
        (option("com.docker.network.bridge.inhibit_ipv4"), 501, "bridge.inhibit_ipv4"),
        (option("com.docker.network.driver.mtu"), 400, "mtu"),
    ] {
        let (found, text) = node.refusal(Method::POST, "/networks/create", &body).await;
        assert!(found == status && text.contains(message), "{found} {text}");
    }
}

#[tokio::test]
async fn bridge_networks_take_dockers_options_and_outlast_the_daemon() {
    let node = manager().await;
    let ranges = json!([{"Subnet": "172.22.1.0/24"}, {"Subnet": "fd4d::/64"}]);
    let options = json!({"com.docker.network.bridge.name": "br-mail", "of.another.driver": "x"});
    let body = json!({"Name": "mail", "EnableIPv6": false, "IPAM": {"Config": ranges}, "Options": options});
    let id = create(&node, "networks", &body).await;
    let bridges = node.host.bridges.lock().clone();
    let devices: Vec<_> =
        bridges.iter().map(|one| format!("{} {}", one.device, one.address)).collect();
    assert_eq!(devices, ["br-mail 172.22.1.1/24"]);
    let shown = node.get("/networks/mail").await;
    assert_eq!((&shown["Options"], &shown["IPAM"]["Options"]), (&options, &Value::Null));
    let stored = BridgeTable::open(&node.host.data_dir()).get("mail").unwrap();
    assert_eq!((&stored.id, &stored.bridge), (&id, &bridges[0]));
    let mut service = spec("web", 1);
    service["TaskTemplate"]["Networks"] = json!([{"Target": "mail"}]);
    let (status, text) = node.refusal(Method::POST, "/services/create", &service).await;
    assert!(status == 403 && text.contains("mail cannot be used with services"), "{status} {text}");
}

#[tokio::test]
async fn containers_join_and_leave_networks() {
    let Some(node) = with_image().await else { return };
    let two = create(&node, "networks", &json!({"Name": "two", "Driver": "bridge"})).await;
    containers::create(&node, "web", json!({"Image": IMAGE})).await;
    let networks = async || {
        let inspected = node.get("/containers/web/json").await;
        let networks = inspected["NetworkSettings"]["Networks"].as_object().unwrap();
        networks.keys().cloned().collect::<Vec<String>>()
    };
    let post = async |action: &str, body: Value| {
        node.send(Method::POST, &format!("/networks/{two}/{action}"), &body).await
    };
    let endpoint = json!({"Aliases": ["www"], "IPAMConfig": {}, "Links": null, "DriverOpts": {}});
    let body = json!({"Container": "web", "EndpointConfig": endpoint});
    assert_eq!(post("connect", body.clone()).await, (StatusCode::OK, Value::Null));
    assert_eq!(networks().await, ["bridge", "two"]);
    let message = |answer: (StatusCode, Value)| {
        (answer.0.as_u16(), answer.1["message"].as_str().unwrap().to_owned())
    };
    let twice = message(post("connect", body).await);
    assert_eq!(twice, (403, "endpoint with name web already exists in network two".to_owned()));
    let body = json!({"Container": "web"});
    assert_eq!(post("disconnect", body.clone()).await, (StatusCode::OK, Value::Null));
    assert_eq!(networks().await, ["bridge"]);
    let again = message(post("disconnect", body).await);
    assert!(again.0 == 500 && again.1.ends_with("is not connected to network two"), "{again:?}");
    let missing = message(post("connect", json!({"Container": "nosuch"})).await);
    assert_eq!(missing, (404, "No such container: nosuch".to_owned()));
    create(&node, "networks", &json!({"Name": "closed", "Driver": "overlay"})).await;
    let body = json!({"Container": "web"});
    let closed = node.refusal(Method::POST, "/networks/closed/connect", &body).await;
    assert!(closed.0 == 403 && closed.1.contains("network closed not attachable"), "{closed:?}");
    let endpoint = json!({"IPAMConfig": {"IPv6Address": "fd00::2"}});
    let ipv6 = json!({"Container": "web", "EndpointConfig": endpoint});
    assert_eq!(message(post("connect", ipv6).await).0, 501);
}

#[tokio::test]
async fn networks_of_running_containers_are_kept() {
    let node = manager().await;
    let metadata =
        json!({"name": object_name("n1/two"), "annotations": {ANNOTATION_DOCKER_NAME: "two"}});
    let spec = json!({"driver": "bridge", "nodeName": "n1"});
    node.host.create(NETWORKS, json!({"metadata": metadata, "spec": spec})).await;
    run(&node, "web", &object_name("n1/two")).await;
    let members = node.get("/networks/two").await["Containers"].clone();
    assert_eq!(members.as_object().unwrap().values().next().unwrap()["Name"], "web");
    let in_use = node.refusal(Method::DELETE, "/networks/two", &Value::Null).await;
    let expected = "has active endpoints: container web";
    assert!(in_use.0 == 403 && in_use.1.ends_with(expected), "{in_use:?}");
}

#[tokio::test]
async fn an_overlay_network_in_use_names_tasks_and_services() {
    let node = manager().await;
    let id = create(&node, "networks", &json!({"Name": "back", "Driver": "overlay"})).await;
    let mut service = spec("shop_web", 1);
    service["TaskTemplate"]["Networks"] = json!([{"Target": "back"}]);
    create(&node, "services", &service).await;
    let in_use = node.refusal(Method::DELETE, "/networks/back", &Value::Null).await;
    let expected = format!(
        "rpc error: code = FailedPrecondition desc = network {id} is in use by service shop_web"
    );
    assert_eq!(in_use, (400, expected));
}

#[tokio::test]
async fn a_service_must_fit_into_its_overlay_network() {
    let node = manager().await;
    create(&node, "networks", &json!({"Name": "back", "Driver": "overlay"})).await;
    let mut service = spec("web", 300);
    service["TaskTemplate"]["Networks"] = json!([{"Target": "back"}]);
    let (status, message) = node.refusal(Method::POST, "/services/create", &service).await;
    assert_eq!(status, 400);
    assert!(message.contains("back has 253 addresses") && message.contains("/22"), "{message}");
}

#[tokio::test]
async fn events_tell_of_the_networks_of_this_node() {
    let node = manager().await;
    let id = create(&node, "networks", &json!({"Name": "two", "Driver": "bridge"})).await;
    let deleted = node.send(Method::DELETE, "/networks/two", &Value::Null).await;
    assert_eq!(deleted.0, StatusCode::NO_CONTENT);
    let now = Timestamp::now();
    let until = format!("{}.{:09}", now.as_second(), now.subsec_nanosecond());
    for action in ["create", "destroy"] {
        let filters = json!({"type": ["network"], "event": [action]}).to_string();
        let filters = percent::encode(&filters);
        let event = node.get(&format!("/events?since=0&until={until}&filters={filters}")).await;
        assert_eq!((&event["scope"], &event["Actor"]["ID"]), (&json!("local"), &json!(id)));
        assert_eq!(event["Actor"]["Attributes"], json!({"name": "two", "type": "bridge"}));
    }
}

#[tokio::test]
async fn only_unused_networks_are_pruned() {
    let node = manager().await;
    for name in ["used", "unused", "kept"] {
        let body = json!({"Name": name, "Driver": "overlay", "Labels": {"name": name}});
        create(&node, "networks", &body).await;
    }
    node.host.create(NETWORKS, json!({"metadata": {"name": "of-kubectl"}})).await;
    let mut service = spec("web", 0);
    service["TaskTemplate"]["Networks"] = json!([{"Target": "used"}]);
    create(&node, "services", &service).await;
    let filters = percent::encode(r#"{"label!": ["name=kept"]}"#);
    let prune = format!("/networks/prune?filters={filters}");
    for expected in [json!(["unused"]), Value::Null] {
        let pruned = node.send(Method::POST, &prune, &Value::Null).await;
        assert_eq!(pruned, (StatusCode::OK, json!({"NetworksDeleted": expected})));
    }
    assert_eq!(names(&node, &json!({"type": ["custom"]})).await, ["kept", "of-kubectl", "used"]);
}
