//! Tests of autopilot, metrics, the cluster's own records, and failed and removed nodes.

use std::time::Duration;

use http::StatusCode;
use jiff::{SignedDuration, Timestamp};
use serde_json::json;

use super::{ConsulFixture, fixture, single_node_fixture};
use crate::catalog::failed_node::RECONNECT_TIMEOUT;
use crate::catalog::reaper::MissingNodes;
use crate::cluster::{CheckStatus, ClusterCatalog};

#[tokio::test]
async fn autopilot_reports_healthy_servers() {
    let fixture = fixture().await;
    let health = fixture.get("/v1/operator/autopilot/health").await;
    assert_eq!(health.status, StatusCode::OK, "{}", health.text());
    let health = health.json();
    assert_eq!((&health["Healthy"], &health["FailureTolerance"]), (&json!(true), &json!(0)));
    assert_eq!(
        (&health["Servers"][0]["Name"], &health["Servers"][0]["Leader"]),
        (&json!("one"), &json!(true))
    );
    let uri = "/v1/operator/autopilot/configuration";
    let current = fixture.get(uri).await;
    assert!(fixture.put(uri, current.body.clone()).await, "the current configuration is accepted");
    let change = fixture.request("PUT", uri, r#"{"CleanupDeadServers": true}"#).await;
    assert_eq!(change.status, StatusCode::NOT_IMPLEMENTED, "{}", change.text());
    let removal = fixture.request("DELETE", "/v1/operator/raft/peer?id=1", "").await;
    assert_eq!(removal.status, StatusCode::NOT_IMPLEMENTED);
    assert!(removal.text().contains("pontoon node rm one"), "{}", removal.text());
}

#[tokio::test]
async fn metrics_are_returned_as_json_and_for_prometheus() {
    let fixture = fixture().await;
    let metrics = fixture.get("/v1/agent/metrics").await.json();
    let gauges = metrics["Gauges"].as_array().unwrap();
    let value = |name: &str| {
        let gauge = gauges.iter().find(|gauge| gauge["Name"] == name);
        gauge.unwrap_or_else(|| panic!("{name}"))["Value"].as_f64().unwrap()
    };
    assert!(value("consul.raft.applied_index") > 0.0);
    let allocated = value("consul.runtime.alloc_bytes");
    assert!(allocated > 0.0 && allocated <= value("consul.runtime.sys_bytes"));
    let text = fixture.get("/v1/agent/metrics?format=prometheus").await;
    assert!(text.text().contains("\nconsul_autopilot_healthy 1\n"), "{}", text.text());
}

#[tokio::test]
async fn clients_cannot_change_the_clusters_own_records() {
    let fixture = single_node_fixture(8300).await;
    for (uri, body) in [
        ("agent/service/register", r#"{"Name": "other", "ID": "consul"}"#),
        ("agent/service/deregister/consul", ""),
        ("agent/check/register", r#"{"Name": "serfHealth", "TTL": "10s"}"#),
        (
            "catalog/register",
            r#"{"Node": "ONE", "Address": "1.1.1.1", "Service": {"Service": "Consul"}}"#,
        ),
        ("catalog/deregister", r#"{"Node": "one", "ServiceID": "consul"}"#),
    ] {
        let response = fixture.request("PUT", &format!("/v1/{uri}"), body).await;
        assert_eq!(response.status, StatusCode::INTERNAL_SERVER_ERROR, "{uri}");
        assert!(response.text().contains("belongs to the cluster"), "{uri}: {}", response.text());
    }
    let ops = json!([{"Node": {"Verb": "delete", "Node": {"Node": "one"}}}]).to_string();
    let response = fixture.request("PUT", "/v1/txn", ops).await;
    assert_eq!(response.status, StatusCode::CONFLICT);
    assert!(response.text().contains("belongs to the cluster"), "{}", response.text());
}

/// The number of stored catalog records.
async fn count_records(fixture: &ConsulFixture) -> usize {
    let all = pontoon_store::Range::prefix(crate::keyspace::CATALOG);
    fixture.store.range(all, pontoon_store::Read::Local).await.unwrap().kvs.len()
}

#[tokio::test]
async fn registrations_on_removed_nodes_are_deleted() {
    let fixture = fixture().await;
    for node in ["one", "two"] {
        let body = json!({"Node": node, "SkipNodeUpdate": true, "Service": {"Service": "web"}});
        assert!(fixture.put("/v1/catalog/register", body.to_string()).await);
    }
    assert!(fixture.put("/v1/catalog/register", r#"{"Node": "ext", "Address": "1.1.1.1"}"#).await);
    // The nodes that were missing from the cluster at the last call of `reap_removed_nodes`.
    let mut missing = MissingNodes::new();
    let (no_grace, one_hour) = (Duration::ZERO, Duration::from_secs(3600));
    fixture.server.reap_removed_nodes(&mut missing, no_grace).await.unwrap();
    // The records are two services and the node `ext`.
    assert_eq!((count_records(&fixture).await, missing.len()), (3, 0));
    {
        // Removes the node `two` from the cluster.
        let mut catalog = fixture.cluster.catalog.lock();
        let mut changed = ClusterCatalog { index: 9, ..ClusterCatalog::clone(&catalog) };
        assert!(changed.set("two", None));
        *catalog = std::sync::Arc::new(changed);
    }
    fixture.server.reap_removed_nodes(&mut missing, one_hour).await.unwrap();
    assert_eq!(
        (count_records(&fixture).await, missing.len()),
        (3, 1),
        "kept for some time after the removal"
    );
    fixture.server.reap_removed_nodes(&mut missing, no_grace).await.unwrap();
    assert_eq!((count_records(&fixture).await, missing.len()), (2, 0));
    assert_eq!(
        fixture.get("/v1/catalog/service/web").await.json().as_array().map(Vec::len),
        Some(1)
    );
}

#[tokio::test]
async fn failed_nodes_are_hidden_after_three_days() {
    let fixture = fixture().await;
    fixture.check_reaper.abort();
    let body = json!({"Node": "two", "SkipNodeUpdate": true, "Service": {"Service": "web"}});
    assert!(fixture.put("/v1/catalog/register", body.to_string()).await);
    let count_nodes_and_instances = async || {
        let nodes = fixture.get("/v1/catalog/nodes").await.json();
        let instances = fixture.get("/v1/catalog/service/web").await.json();
        (nodes.as_array().unwrap().len(), instances.as_array().unwrap().len())
    };
    // The leader does this regularly. It records when a node has failed, and hides it later.
    let hide_failed_nodes_at = async |hours: i64| {
        let now = Timestamp::UNIX_EPOCH + SignedDuration::from_hours(hours);
        fixture.server.hide_failed_nodes(now, RECONNECT_TIMEOUT).await.unwrap();
    };
    fixture.cluster.set_second_node(CheckStatus::Critical, fixture.store.revision());
    hide_failed_nodes_at(0).await;
    hide_failed_nodes_at(71).await;
    assert_eq!(count_nodes_and_instances().await, (2, 1));
    hide_failed_nodes_at(72).await;
    assert_eq!(count_nodes_and_instances().await, (1, 0));
    // The node is hidden but still a member, so its registrations must not be deleted.
    fixture.server.reap_removed_nodes(&mut MissingNodes::new(), Duration::ZERO).await.unwrap();
    fixture.cluster.set_second_node(CheckStatus::Passing, fixture.store.revision());
    assert_eq!(count_nodes_and_instances().await, (2, 1), "a recovered node has its services");
    hide_failed_nodes_at(73).await;
    fixture.cluster.set_second_node(CheckStatus::Critical, fixture.store.revision());
    hide_failed_nodes_at(74).await;
    assert_eq!(count_nodes_and_instances().await, (2, 1), "the three days start over");
}

#[tokio::test]
async fn recovered_nodes_replace_registrations_with_the_same_name() {
    let fixture = fixture().await;
    fixture.check_reaper.abort();
    fixture.cluster.set_second_node(CheckStatus::Critical, fixture.store.revision());
    // The first call records the failure, and the second one hides the node.
    for _ in 0..2 {
        fixture.server.hide_failed_nodes(Timestamp::now(), Duration::ZERO).await.unwrap();
    }
    // While the node is hidden, clients can register another one with its name.
    let register = async |service: &str| {
        let body = json!({"Node": "two", "Address": "1.1.1.1", "Service": {"Service": service}});
        assert!(fixture.put("/v1/catalog/register", body.to_string()).await);
    };
    register("a").await;
    fixture.cluster.set_second_node(CheckStatus::Passing, fixture.store.revision());
    register("b").await;
    let node = fixture.get("/v1/catalog/node/two").await.json();
    assert_eq!(node["Node"]["Address"], "10.0.0.2");
    assert_eq!(node["Services"].as_object().map(|services| services.len()), Some(2));
}

#[tokio::test]
async fn agents_list_only_events_for_their_node_and_services() {
    let fixture = fixture().await;
    let web = r#"{"Name": "web", "Tags": ["v1"]}"#;
    assert_eq!(
        fixture.request("PUT", "/v1/agent/service/register", web).await.status,
        StatusCode::OK
    );
    // The filters are regular expressions: the node `one`, another one, the tag `v1`, and others.
    for query in
        ["node=^one$", "node=^two$", "service=web&tag=1", "service=web&tag=2", "service=db"]
    {
        fixture.request("PUT", &format!("/v1/event/fire/x?{query}"), "").await;
    }
    let listed = fixture.get("/v1/event/list").await.json();
    let times: Vec<_> = listed.as_array().unwrap().iter().map(|event| &event["LTime"]).collect();
    assert_eq!(times, [&json!(1), &json!(3)], "the first and the third event");
}
