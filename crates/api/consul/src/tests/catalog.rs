//! Tests of the catalog: registration, filters, blocking queries and deregistration.

use std::sync::Arc;

use http::StatusCode;
use serde_json::json;
use tokio::task::JoinHandle;

use super::{ConsulFixture, ConsulReply, fixture};
use crate::cluster::{CheckStatus, Coordinate};
use crate::keyspace::{catalog_check, catalog_service};

async fn register(fixture: &ConsulFixture, body: serde_json::Value) {
    assert!(fixture.put("/v1/catalog/register", body.to_string()).await, "{body}");
}

/// Registers a node with an instance of the service `redis`, and a check of it with this status.
async fn register_redis(fixture: &ConsulFixture, node: &str, status: &str) {
    register(
        fixture,
        json!({
            "Node": node, "Address": "10.1.1.1", "NodeMeta": {"zone": "a"},
            "Service": {"Service": "redis", "Port": 6379, "Tags": ["x", "Y"]},
            "Check": {"CheckID": "service:redis", "Name": "c", "Status": status, "ServiceID": "redis"},
        }),
    )
    .await;
}

#[tokio::test]
async fn a_summary_counts_instances_without_checks_and_the_checks_of_nodes() {
    let fixture = fixture().await;
    register_redis(&fixture, "failing", "critical").await;
    for node in ["first", "second"] {
        let body = json!({"Node": node, "Address": "10.1.1.2", "Service": {"Service": "redis"}});
        register(&fixture, body).await;
    }
    let on_a_failing_node = json!({
        "Node": "down", "Address": "10.1.1.3", "Service": {"Service": "mail"},
        "Check": {"CheckID": "ping", "Name": "ping", "Status": "critical"},
    });
    register(&fixture, on_a_failing_node).await;

    assert!(fixture.get("/v1/health/state/any").await.json().is_array());
    let summaries = fixture.get("/v1/health/state/any?by-service").await.json();
    let counts = |name: &str| {
        ["instances", "passing", "critical"].map(|count| summaries[name][count].as_u64().unwrap())
    };
    assert_eq!(counts("redis"), [3, 2, 1]);
    assert_eq!(counts("mail"), [1, 0, 1]);
}

#[tokio::test]
async fn registrations_are_listed_like_in_consul() {
    let fixture = fixture().await;
    register_redis(&fixture, "ext", "passing").await;
    let response = fixture.get("/v1/health/service/redis").await;
    let index = response.json()[0]["Service"]["ModifyIndex"].as_u64().unwrap();
    let expected = format!(
        "[{{\"Node\":{{\"ID\":\"\",\"Node\":\"ext\",\"Address\":\"10.1.1.1\",\"Datacenter\":\"dc1\",\
         \"TaggedAddresses\":null,\"Meta\":{{\"zone\":\"a\"}},\"CreateIndex\":{index},\"ModifyIndex\":{index}}},\
         \"Service\":{{\"ID\":\"redis\",\"Service\":\"redis\",\"Tags\":[\"x\",\"Y\"],\"Address\":\"\",\"Meta\":null,\
         \"Port\":6379,\"Weights\":{{\"Passing\":1,\"Warning\":1}},\"EnableTagOverride\":false,\
         \"Proxy\":{{\"MeshGateway\":{{}},\"Expose\":{{}}}},\"Connect\":{{}},\"CreateIndex\":{index},\
         \"ModifyIndex\":{index}}},\"Checks\":[{{\"Node\":\"ext\",\"CheckID\":\"service:redis\",\"Name\":\"c\",\
         \"Status\":\"passing\",\"Notes\":\"\",\"Output\":\"\",\"ServiceID\":\"redis\",\"ServiceName\":\"redis\",\
         \"ServiceTags\":[\"x\",\"Y\"],\"Type\":\"\",\"Definition\":{{}},\"CreateIndex\":{index},\
         \"ModifyIndex\":{index}}}]}}]"
    );
    assert_eq!(response.text(), expected);
    let instances = fixture.get("/v1/catalog/service/REDIS").await.json();
    assert_eq!(
        (&instances[0]["ServicePort"], &instances[0]["ServiceMeta"]),
        (&json!(6379), &json!({}))
    );
    assert_eq!(fixture.get("/v1/catalog/services").await.text(), r#"{"redis":["Y","x"]}"#);
    let nodes = fixture.get("/v1/catalog/nodes").await.json();
    let names: Vec<_> = nodes.as_array().unwrap().iter().map(|node| &node["Node"]).collect();
    assert_eq!(names, ["ext", "one", "two"]);
    let node = fixture.get("/v1/catalog/node/Ext").await.json();
    assert_eq!(node["Services"]["redis"]["Port"], 6379);
    let list = fixture.get("/v1/catalog/node-services/ext").await.json();
    assert_eq!(list["Services"][0]["ID"], "redis");
    assert_eq!(fixture.get("/v1/catalog/node/none").await.text(), "null");
    let missing = fixture.get("/v1/catalog/node-services/none").await;
    assert_eq!(missing.text(), r#"{"Node":null,"Services":null}"#);
    assert_eq!(fixture.get("/v1/catalog/datacenters").await.text(), r#"["dc1"]"#);
    for uri in
        ["health/service/none", "health/checks/none", "health/node/none", "catalog/service/none"]
    {
        assert_eq!(fixture.get(&format!("/v1/{uri}")).await.text(), "[]", "{uri}");
    }
}

#[tokio::test]
async fn queries_filter_by_status_tags_and_metadata() {
    let fixture = fixture().await;
    register_redis(&fixture, "a", "passing").await;
    register_redis(&fixture, "b", "critical").await;
    // The names of the nodes in a response. Some endpoints return each node as an object with a
    // name, others only the name.
    let nodes = async |uri: &str| {
        let response = fixture.get(uri).await;
        assert_eq!(response.status, StatusCode::OK, "{uri}: {}", response.text());
        let name = |item: &serde_json::Value| match &item["Node"] {
            serde_json::Value::Object(node) => node["Node"].as_str().unwrap().to_owned(),
            name => name.as_str().unwrap().to_owned(),
        };
        response.json().as_array().unwrap().iter().map(name).collect::<Vec<_>>()
    };
    assert_eq!(nodes("/v1/health/service/redis").await, ["a", "b"]);
    assert_eq!(nodes("/v1/health/service/redis?passing").await, ["a"]);
    assert_eq!(nodes("/v1/health/service/redis?passing=false").await, ["a", "b"]);
    assert_eq!(nodes("/v1/health/service/redis?tag=y&tag=x").await, ["a", "b"]);
    assert!(nodes("/v1/health/service/redis?tag=y&tag=z").await.is_empty());
    assert_eq!(nodes("/v1/catalog/nodes?node-meta=zone:a").await, ["a", "b"]);
    // Not a filter: the given node comes first.
    assert_eq!(nodes("/v1/catalog/nodes?near=two").await, ["two", "a", "b", "one"]);
    assert_eq!(nodes("/v1/health/state/critical").await, ["b"]);
    assert_eq!(nodes("/v1/health/checks/redis?filter=Status==critical").await, ["b"]);
    assert_eq!(nodes("/v1/catalog/nodes?filter=Node==a").await, ["a"]);
    assert_eq!(nodes("/v1/health/state/any").await.len(), 4, "including the cluster's own nodes");
    let invalid = fixture.get("/v1/catalog/nodes?filter=Nope==a").await;
    let message = "Failed to create boolean expression evaluator: Selector \"Nope\" is not valid";
    assert_eq!((invalid.status.as_u16(), invalid.text()), (500, message));
    assert_eq!(
        fixture.get("/v1/health/service/redis?passing=x").await.status,
        StatusCode::BAD_REQUEST
    );
    fixture.cluster.set_second_node(CheckStatus::Critical, fixture.store.revision());
    assert_eq!(nodes("/v1/health/state/critical").await, ["b", "two"]);
}

#[tokio::test]
async fn deregistration_deletes_records() {
    let fixture = fixture().await;
    register_redis(&fixture, "ext", "passing").await;
    let deregister = async |body: serde_json::Value| {
        assert!(fixture.put("/v1/catalog/deregister", body.to_string()).await);
    };
    deregister(json!({"Node": "ext", "CheckID": "service:redis"})).await;
    assert_eq!(fixture.get("/v1/health/checks/redis").await.text(), "[]");
    register_redis(&fixture, "ext", "passing").await;
    deregister(json!({"Node": "ext", "ServiceID": "redis"})).await;
    assert_eq!(fixture.get("/v1/catalog/services").await.text(), "{}");
    assert_eq!(
        fixture.get("/v1/health/node/ext").await.text(),
        "[]",
        "a service is deleted with its checks"
    );
    register_redis(&fixture, "ext", "passing").await;
    deregister(json!({"Node": "EXT"})).await;
    assert_eq!(fixture.get("/v1/catalog/node/ext").await.text(), "null");
    register(&fixture, json!({"Node": "ext", "Address": "10.1.1.1"})).await;
    assert_eq!(
        fixture.get("/v1/catalog/services").await.text(),
        "{}",
        "a node is deleted with its services"
    );
    deregister(json!({"Node": "none"})).await;
    deregister(json!({"Node": "one"})).await;
    let one = fixture.get("/v1/catalog/node/one").await.json();
    assert_eq!(one["Node"]["Address"], "10.0.0.1", "the cluster's own nodes remain");
}

#[tokio::test]
async fn skip_node_update_still_creates_nodes() {
    let fixture = fixture().await;
    let register = async |node: &str, address: &str| {
        let body = json!({
            "Node": node, "Address": address, "SkipNodeUpdate": true, "Service": {"Service": "web"},
        });
        assert!(fixture.put("/v1/catalog/register", body.to_string()).await);
        fixture.get(&format!("/v1/catalog/node/{node}")).await.json()
    };
    let node = register("without-address", "").await;
    assert_eq!(node["Node"]["Address"], "");
    assert_eq!(node["Services"]["web"]["Service"], "web");
    assert_eq!(register("new", "10.1.1.1").await["Node"]["Address"], "10.1.1.1");
    assert_eq!(register("new", "10.1.1.2").await["Node"]["Address"], "10.1.1.1");
}

#[tokio::test]
async fn check_definitions_are_stored() {
    let fixture = fixture().await;
    let definition = json!({"Interval": "10s", "UDP": "127.0.0.1:53"});
    let check = json!({"Node": "ext", "CheckID": "dns", "Name": "dns", "Definition": definition});
    let body = json!({"Node": "ext", "Address": "10.1.1.1", "Check": check});
    assert!(fixture.put("/v1/catalog/register", body.to_string()).await);
    let stored_check = async || fixture.get("/v1/health/node/ext").await.json()[0].clone();
    let stored = stored_check().await;
    assert_eq!((&stored["Type"], &stored["Definition"]), (&json!("udp"), &definition));
    assert!(fixture.put("/v1/catalog/deregister", r#"{"Node": "ext", "CheckID": "dns"}"#).await);
    let ops = json!([{"Check": {"Verb": "set", "Check": check}}]).to_string();
    assert_eq!(fixture.request("PUT", "/v1/txn", ops).await.status, StatusCode::OK);
    assert_eq!(stored_check().await["Definition"], definition);
}

#[tokio::test]
async fn cached_queries_return_a_cache_miss() {
    let fixture = fixture().await;
    for (uri, expected) in [
        // Consul's agents cache only some endpoints. Others ignore `?cached`.
        ("catalog/services?cached", "MISS"),
        ("health/service/web?cached", "MISS"),
        ("health/service/web", ""),
        ("catalog/nodes?cached", ""),
    ] {
        assert_eq!(fixture.get(&format!("/v1/{uri}")).await.header("x-cache"), expected, "{uri}");
    }
}

#[tokio::test]
async fn invalid_registrations_are_rejected() {
    let fixture = fixture().await;
    for (body, status, message) in [
        ("", 400, "Request decode failed: EOF"),
        (r#"{"Address":"1.1.1.1"}"#, 500, "Must provide node"),
        (r#"{"Node":"x"}"#, 500, "Must provide address if SkipNodeUpdate is not set"),
        (
            r#"{"Node":"x","Address":"1.1.1.1","Service":{"ID":"x"}}"#,
            500,
            "Must provide service name with ID",
        ),
        (
            r#"{"Node":"x","Address":"1.1.1.1","Check":{"Name":"a","ServiceID":"none"}}"#,
            500,
            "failed inserting check: Missing service registration on node \"x\"",
        ),
        (r#"{"Node":"x","Address":"1.1.1.1","Datacenter":"mars"}"#, 500, "No path to datacenter"),
        (
            r#"{"Node":"x\u0000y","Address":"1.1.1.1"}"#,
            400,
            "names must have at most 512 bytes, without NUL",
        ),
    ] {
        let response = fixture.request("PUT", "/v1/catalog/register", body).await;
        assert_eq!((response.status.as_u16(), response.text()), (status, message), "{body}");
    }
    assert_eq!(fixture.get("/v1/catalog/node/x").await.text(), "null");
    let response = fixture.request("PUT", "/v1/catalog/deregister", "{}").await;
    assert_eq!((response.status.as_u16(), response.text()), (500, "Must provide node"));
}

/// The token `app` can read the node `one`, and read and write the service `app`.
#[tokio::test]
async fn service_policies_limit_the_catalog() {
    let fixture = fixture().await;
    for name in ["app", "db"] {
        register(
            &fixture,
            json!({"Node": "one", "SkipNodeUpdate": true, "Service": {"Service": name}}),
        )
        .await;
    }
    assert_eq!(fixture.get("/v1/catalog/services?token=app").await.text(), r#"{"app":[]}"#);
    assert_eq!(fixture.get("/v1/health/service/db?token=app").await.text(), "[]");
    assert_eq!(fixture.get("/v1/catalog/node/two?token=app").await.text(), "null");
    let services = fixture.get("/v1/catalog/node/one?token=app").await.json();
    assert_eq!(services["Services"].as_object().map(serde_json::Map::len), Some(1));
    for (uri, body) in [
        (
            "register",
            json!({"Node": "one", "SkipNodeUpdate": true, "Service": {"Service": "db", "Port": 1}}),
        ),
        (
            "register",
            json!({"Node": "one", "SkipNodeUpdate": true, "Service": {"ID": "db", "Service": "app"}}),
        ),
        ("register", json!({"Node": "new", "Address": "1.1.1.1", "Service": {"Service": "app"}})),
        ("deregister", json!({"Node": "one", "ServiceID": "db"})),
        ("deregister", json!({"Node": "one"})),
    ] {
        let response =
            fixture.request("PUT", &format!("/v1/catalog/{uri}?token=app"), body.to_string()).await;
        assert_eq!(response.status, StatusCode::FORBIDDEN, "{uri} {body}");
    }
    let permitted = json!({"Node": "one", "ServiceID": "app"}).to_string();
    assert!(fixture.put("/v1/catalog/deregister?token=app", permitted).await);
}

/// Starts a blocking query with the current index.
async fn start_query(fixture: &Arc<ConsulFixture>, uri: &'static str) -> JoinHandle<ConsulReply> {
    let index = fixture.get(uri).await.index();
    let fixture = Arc::clone(fixture);
    tokio::spawn(async move { fixture.get_after(uri, index).await })
}

#[tokio::test]
async fn only_changed_responses_wake_queries() {
    let fixture = Arc::new(fixture().await);
    register_redis(&fixture, "a", "passing").await;
    // If the new node had woken the query, the response would still have the instance on `a`.
    let query = start_query(&fixture, "/v1/health/service/redis?passing").await;
    register(&fixture, json!({"Node": "b", "Address": "10.1.1.2"})).await;
    register_redis(&fixture, "a", "critical").await;
    assert_eq!(query.await.unwrap().text(), "[]");
    let query = start_query(&fixture, "/v1/catalog/nodes").await;
    assert!(fixture.put("/v1/catalog/deregister", json!({"Node": "b"}).to_string()).await);
    assert_eq!(query.await.unwrap().json().as_array().map(Vec::len), Some(3));
    // A write to a key changes no response of the catalog.
    let query = start_query(&fixture, "/v1/health/node/two").await;
    assert!(fixture.put("/v1/kv/x", "1").await);
    fixture.cluster.set_second_node(CheckStatus::Critical, fixture.store.revision());
    assert_eq!(query.await.unwrap().json()[0]["Status"], "critical");
}

#[tokio::test]
async fn timed_out_queries_return_the_same_index() {
    let fixture = fixture().await;
    register_redis(&fixture, "a", "passing").await;
    let index = fixture.get("/v1/catalog/nodes").await.index();
    let response = fixture.get(&format!("/v1/catalog/nodes?wait=1ms&index={index}")).await;
    assert_eq!(response.index(), index);
    // A deletion after the client's index is a change, even if no remaining record has a new index.
    assert!(fixture.put("/v1/catalog/deregister", json!({"Node": "a"}).to_string()).await);
    let response = fixture.get(&format!("/v1/catalog/nodes?index={index}")).await;
    assert!(response.index() > index);
}

#[tokio::test]
async fn coordinates_are_stored_and_used_for_sorting() {
    let fixture = fixture().await;
    // The first component of a coordinate is its position in seconds; the others are 0 here.
    let update = async |node: &str, position: f64| {
        let coordinate = json!({
            "Vec": [position, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0],
            "Error": 1.5, "Adjustment": 0.0, "Height": 0.00001,
        });
        let body = json!({"Node": node, "Segment": "", "Coord": coordinate}).to_string();
        let response = fixture.request("PUT", "/v1/coordinate/update", body).await;
        assert_eq!((response.status, response.text()), (StatusCode::OK, ""));
    };
    let missing = fixture.get("/v1/coordinate/node/one").await;
    assert_eq!((missing.status, missing.text()), (StatusCode::NOT_FOUND, ""));
    // A single server has no measurements.
    let servers = fixture.get("/v1/coordinate/datacenters").await.json();
    let zeros = [0.0; 8];
    let origin = json!({"Vec": zeros, "Error": 1.5, "Adjustment": 0.0, "Height": 0.00001});
    let expected = json!([{"Node": "one", "Segment": "", "Coord": origin}]);
    assert_eq!(servers[0]["Coordinates"], expected);
    register_redis(&fixture, "near", "passing").await;
    register_redis(&fixture, "far", "passing").await;
    for (node, position) in [("ONE", 0.0), ("near", 0.001), ("far", 0.1), ("missing", 0.0)] {
        update(node, position).await;
    }
    let near = fixture.get("/v1/coordinate/node/near").await.json();
    assert_eq!((&near[0]["Node"], &near[0]["Coord"]["Vec"][0]), (&json!("near"), &json!(0.001)));
    let all = fixture.get("/v1/coordinate/nodes").await.json();
    assert_eq!(all.as_array().map(Vec::len), Some(3), "missing nodes have no coordinates");
    let servers = fixture.get("/v1/coordinate/datacenters").await.json();
    assert_eq!(servers[0]["Coordinates"][0]["Node"], "one");
    for (near, expected) in [("_agent", ["near", "far"]), ("far", ["far", "near"])] {
        let uri = format!("/v1/catalog/service/redis?near={near}");
        let instances = fixture.get(&uri).await.json();
        assert_eq!([&instances[0]["Node"], &instances[1]["Node"]], expected);
    }
    let invalid = json!({"Node": "one", "Coord": {"Vec": [0.1]}}).to_string();
    let response = fixture.request("PUT", "/v1/coordinate/update", invalid).await;
    assert_eq!((response.status.as_u16(), response.text()), (500, "incompatible coordinate"));
}

#[tokio::test]
async fn changed_coordinates_of_cluster_nodes_are_stored() {
    let fixture = fixture().await;
    register_redis(&fixture, "client", "passing").await;
    // Sets the coordinate that gossip has measured for a node of the cluster, `ms` milliseconds
    // from the origin. The server then stores changed coordinates, as it does regularly.
    let set_coordinate = async |node: &str, ms: f64| {
        let mut coordinate = Coordinate { error: 0.1, ..Coordinate::default() };
        coordinate.vec[0] = ms / 1000.0;
        fixture.cluster.node_coordinates.lock().insert(node.to_owned(), coordinate);
        fixture.server.write_coordinates().await.unwrap();
    };
    let stored_coordinates = async || {
        let nodes = fixture.get("/v1/coordinate/nodes").await.json();
        let nodes = nodes.as_array().unwrap().iter();
        nodes.map(|n| (n["Node"].clone(), n["Coord"]["Vec"][0].clone())).collect::<Vec<_>>()
    };
    set_coordinate("one", 1.0).await;
    set_coordinate("two", 40.0).await;
    // A node that a client has registered, and an unknown one.
    set_coordinate("client", 7.0).await;
    set_coordinate("unknown", 7.0).await;
    assert_eq!(
        stored_coordinates().await,
        [(json!("one"), json!(0.001)), (json!("two"), json!(0.04))]
    );
    let revision = fixture.store.revision();
    set_coordinate("one", 1.3).await;
    set_coordinate("two", 43.0).await;
    assert_eq!(fixture.store.revision(), revision, "small changes are not stored");
    set_coordinate("two", 50.0).await;
    assert_eq!(
        stored_coordinates().await,
        [(json!("one"), json!(0.001)), (json!("two"), json!(0.05))]
    );
    let agent = fixture.get("/v1/agent/self").await.json();
    assert_eq!(agent["Coord"]["Vec"][0], 0.0013, "an agent returns its current coordinate");
}

#[tokio::test]
async fn raft_peers_are_listed() {
    let fixture = fixture().await;
    let expected = json!({"Index": 0, "Servers": [{
        "ID": "1", "Node": "one", "Address": "127.0.0.1:2377", "Leader": true, "ProtocolVersion": "3",
        "Voter": true,
    }]});
    assert_eq!(fixture.get("/v1/operator/raft/configuration").await.json(), expected);
    let denied = fixture.get("/v1/operator/raft/configuration?token=app").await;
    assert_eq!(denied.status, StatusCode::FORBIDDEN);
}

/// `etcdctl put` can write any value, and a later version a record that this one cannot read.
#[tokio::test]
async fn damaged_records_do_not_hide_the_others() {
    let fixture = fixture().await;
    fixture.store.put(catalog_service("ext", "damaged"), "{").await.unwrap();
    register_redis(&fixture, "ext", "passing").await;
    let healthy = "/v1/health/service/redis?passing";
    assert_eq!(fixture.get(healthy).await.json()[0]["Node"]["Node"], "ext");
    assert_eq!(fixture.get("/v1/catalog/services").await.text(), r#"{"redis":["Y","x"]}"#);
    // A record that was intact before counts as deleted, as after a restart.
    fixture.store.put(catalog_check("ext", "service:redis"), "{").await.unwrap();
    assert_eq!(fixture.get("/v1/health/checks/redis").await.text(), "[]");
}
