//! Named volumes, compared with those of a real dockerd.

use http::{Method, StatusCode};
use pontoon_docker_swarm::SwarmState;
use pontoon_engine::EngineHost;
use pontoon_model::names::DOCKER_CONTAINERS_DIRECTORY;
use serde_json::{Value, json};

use super::containers::create;
use super::fake_host::manager;
use super::images::{IMAGE, with_image};
use super::recorded::{assert_like, recorded};
use crate::server::DockerServer;

#[tokio::test]
async fn volumes_have_dockers_form() {
    let node = manager().await;
    let made = recorded("volume_create");
    let (status, volume) = node.send(Method::POST, "/volumes/create", &made.request).await;
    assert_eq!(status.as_u16(), made.status, "{volume}");
    assert_like(&made.response, &volume, &[]);
    let list = node.get("/volumes").await;
    assert_like(&recorded("volume_list").response, &list, &[]);
    assert_eq!(node.get("/volumes/data1").await, volume);
    // For some clients, null stands for the default.
    let random = json!({"Name": null, "Driver": null, "DriverOpts": null});
    let random = node.send(Method::POST, "/volumes/create", &random).await.1;
    assert_eq!(random["Name"].as_str().unwrap().len(), 64);
    // The first labels stay.
    let other = json!({"Name": "data1", "Labels": {"other": "1"}});
    assert_eq!(node.send(Method::POST, "/volumes/create", &other).await.1, volume);
    // Pontoon's options change.
    for (value, expected) in [("false", json!("false")), ("", json!(null))] {
        let again = json!({"Name": "data1", "DriverOpts": {"pontoon.io/backup": value}});
        node.send(Method::POST, "/volumes/create", &again).await;
        assert_eq!(node.get("/volumes/data1").await["Labels"]["pontoon.io/backup"], expected);
    }
    for (body, status, message) in [
        (json!({"Name": "xy", "Labels": {"pontoon.io/copies": "1h"}}), 400, "unknown option"),
        (json!({"Name": "bad name"}), 400, "create bad name: \"bad name\" includes invalid"),
        (json!({"Name": "x"}), 400, "create x: volume name is too short"),
        (json!({"Name": "xy", "Driver": "nosuch"}), 404, "plugin \"nosuch\" not found"),
        (json!({"Name": "xy", "DriverOpts": {"nonsense": "1"}}), 400, "\"nonsense\""),
    ] {
        let (found, text) = node.refusal(Method::POST, "/volumes/create", &body).await;
        assert!(found == status && text.contains(message), "{found} {text}");
    }
}

#[tokio::test]
async fn the_disk_usage_has_dockers_form() {
    let Some(node) = with_image().await else { return };
    node.send(Method::POST, "/volumes/create", &recorded("volume_create").request).await;
    let mut container = recorded("container_create").request;
    container["HostConfig"]["Binds"] = json!(["data1:/data"]);
    create(&node, "up", container).await;
    let usage = node.get("/v1.41/system/df").await;
    // Docker 20.10 has one more field, and other empty values than its successors.
    let differing = ["BuilderSize", "BuildCache", "Images[0].RepoDigests", "Volumes[0].Options"];
    assert_like(&recorded("system_df").response, &usage, &differing);
    assert_eq!(usage["Volumes"][0]["UsageData"]["RefCount"], 1);
}

#[tokio::test]
async fn volumes_are_kept_while_it_is_unknown_which_pods_run() {
    let node = manager().await;
    node.send(Method::POST, "/volumes/create", &json!({"Name": "data1"})).await;
    node.host.membership.lock().state = SwarmState::Error;
    for (method, target) in
        [(Method::DELETE, "/volumes/data1"), (Method::POST, "/v1.41/volumes/prune")]
    {
        let (status, why) = node.refusal(method, target, &Value::Null).await;
        assert!(status == 503 && why.contains("agent"), "{status} {why}");
    }
    assert_eq!(node.get("/volumes").await["Volumes"][0]["Name"], "data1");
}

#[tokio::test]
async fn what_services_may_use_is_kept_with_a_container_removed() {
    let Some(node) = with_image().await else { return };
    let host = json!({"Binds": ["/data"]});
    create(&node, "web", json!({"Image": IMAGE, "HostConfig": host})).await;
    node.host.membership.lock().state = SwarmState::Error;
    let target = format!("/images/{IMAGE}?force=1");
    for (method, target) in [(Method::DELETE, &*target), (Method::POST, "/images/prune")] {
        let (status, why) = node.refusal(method, target, &Value::Null).await;
        assert!(status == 503 && why.contains("agent"), "{status} {why}");
    }
    let removed = node.send(Method::DELETE, "/containers/web?v=1", &Value::Null).await;
    assert_eq!(removed.0, StatusCode::NO_CONTENT);
    node.host.membership.lock().state = SwarmState::Active;
    let pruned = node.send(Method::POST, "/volumes/prune", &Value::Null).await.1;
    assert_eq!(pruned["VolumesDeleted"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn volumes_are_kept_while_a_container_cannot_be_read() {
    let Some(mut node) = with_image().await else { return };
    let host = json!({"Binds": ["data1:/data"]});
    let id = create(&node, "web", json!({"Image": IMAGE, "HostConfig": host})).await;
    let directory = node.host.data_dir().join(DOCKER_CONTAINERS_DIRECTORY).join(&id);
    for file in ["container.json", ".container.json.spare"] {
        std::fs::write(directory.join(file), "{").unwrap();
    }
    node.server = DockerServer::new(node.host.clone());
    for (method, target) in
        [(Method::DELETE, "/volumes/data1"), (Method::POST, "/v1.41/volumes/prune")]
    {
        let (status, why) = node.refusal(method, target, &Value::Null).await;
        assert!(status == 409 && why.contains(&id), "{status} {why}");
    }
    assert_eq!(node.get("/volumes").await["Volumes"][0]["Name"], "data1");
}

#[tokio::test]
async fn used_volumes_are_kept() {
    let Some(node) = with_image().await else { return };
    let host = json!({"Binds": ["data1:/data", "/anonymous"]});
    let id = create(&node, "web", json!({"Image": IMAGE, "HostConfig": host})).await;
    let volumes = async || node.get("/volumes").await["Volumes"].as_array().unwrap().len();
    assert_eq!(volumes().await, 2);
    let used = node.refusal(Method::DELETE, "/volumes/data1", &Value::Null).await;
    assert_eq!(used, (409, format!("remove data1: volume is in use - [{id}]")));
    let pruned = node.send(Method::POST, "/volumes/prune", &Value::Null).await.1;
    assert_eq!(pruned["VolumesDeleted"], json!([]));
    node.send(Method::DELETE, "/containers/web", &Value::Null).await;
    let pruned = node.send(Method::POST, "/volumes/prune", &Value::Null).await.1;
    assert_eq!(pruned["VolumesDeleted"].as_array().unwrap().len(), 1, "the one without a name");
    for (target, status) in [
        ("/volumes/data1", StatusCode::NO_CONTENT),
        ("/volumes/data1", StatusCode::NOT_FOUND),
        ("/volumes/data1?force=1", StatusCode::NO_CONTENT),
    ] {
        assert_eq!(node.send(Method::DELETE, target, &Value::Null).await.0, status);
    }
    assert_eq!(volumes().await, 0);
}
