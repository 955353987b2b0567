//! Imports from a Swarm, whose answers are those of a real dockerd.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use serde_json::{Value, json};

use super::json_file;
use super::mock_engine::MockEngine;
use crate::{ComposeError, DockerEngine, ImportOptions, StackEvent, import};

/// This cluster, which has an id of its own.
fn cluster() -> MockEngine {
    MockEngine::new(&json!({"/info": {"Swarm": {"Cluster": {"ID": "ours"}}}}))
}

async fn run(
    swarm: &DockerEngine,
    engine: &DockerEngine,
    options: &ImportOptions,
) -> (Result<(), ComposeError>, Vec<String>) {
    let events = Mutex::new(Vec::new());
    let report = |event| {
        let (StackEvent::Done(text) | StackEvent::Notice(text) | StackEvent::Waiting(text)) = event;
        events.lock().push(text);
    };
    let result = import(swarm, engine, options, &report).await;
    (result, events.into_inner())
}

fn options(secrets: &[(&str, &str)]) -> ImportOptions {
    let secret = |(name, content): &(&str, &str)| ((*name).to_owned(), content.as_bytes().to_vec());
    let secrets: BTreeMap<_, _> = secrets.iter().map(secret).collect();
    ImportOptions { stack: Some("shop".to_owned()), secrets, is_dry_run: false }
}

#[tokio::test]
async fn a_stack_moves_with_all_that_it_uses_and_only_once() {
    let directory = tempfile::tempdir().unwrap();
    let (source, target) = (MockEngine::new(&json_file("recorded/swarm.json")), cluster());
    let swarm = source.start(directory.path(), "swarm.sock").await;
    let engine = target.start(directory.path(), "docker.sock").await;

    let (result, events) = run(&swarm, &engine, &options(&[])).await;
    assert!(result.unwrap_err().to_string().contains("2 left out"), "{events:?}");
    let has = |events: &[String], words: &[&str]| {
        events.iter().any(|event| words.iter().all(|word| event.contains(word)))
    };
    assert!(has(&events, &["left out secret shop_password", "--secret shop_password=FILE"]));
    assert!(has(&events, &["left out service shop_db", "needs the secret shop_password"]));
    let created: BTreeMap<String, Value> =
        target.take_changes().into_iter().map(|(_, path, body)| (path, body)).collect();
    let network = &created["/networks/create"];
    assert_eq!(network["IPAM"], Value::Null, "the subnet was chosen by the Swarm");
    assert_eq!(network["Options"], Value::Null);
    let web = &created["/services/create"];
    assert_eq!(web["TaskTemplate"]["Networks"][0]["Target"], "shop_back");
    assert_eq!(web["EndpointSpec"]["Ports"][0]["PublishedPort"], 8080);

    let (result, events) = run(&swarm, &engine, &options(&[("shop_password", "hunter\n")])).await;
    assert_eq!(result, Ok(()), "{events:?}");
    assert!(has(&events, &["service shop_web already exists"]));
    assert!(has(&events, &["service shop_db", "volume shop_data", "copy its data"]));
    let created = target.take_changes();
    assert_eq!(created.len(), 2);
    assert_eq!(created[0].2["Data"], "aHVudGVyCg==");

    let (result, _) = run(&swarm, &engine, &options(&[])).await;
    assert_eq!(result, Ok(()));
    assert!(target.take_changes().is_empty());
    assert!(source.take_changes().is_empty(), "the Swarm is only read");
}

#[tokio::test]
async fn a_dry_run_creates_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let (source, target) = (MockEngine::new(&json_file("recorded/swarm.json")), cluster());
    let swarm = source.start(directory.path(), "swarm.sock").await;
    let engine = target.start(directory.path(), "docker.sock").await;
    let options = ImportOptions { is_dry_run: true, ..options(&[("shop_password", "x")]) };
    let (result, events) = run(&swarm, &engine, &options).await;
    assert_eq!(result, Ok(()));
    assert!(events.contains(&"would create service shop_db".to_owned()), "{events:?}");
    assert!(target.take_changes().is_empty());
}

#[tokio::test]
async fn what_cannot_be_taken_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let mut recorded = json_file("recorded/swarm.json");
    recorded["/networks"][1]["Options"]["parent"] = json!("eth0");
    let (source, target) = (MockEngine::new(&recorded), cluster());
    let swarm = source.start(directory.path(), "swarm.sock").await;
    let engine = target.start(directory.path(), "docker.sock").await;
    let (result, events) = run(&swarm, &engine, &options(&[("shop_password", "x")])).await;
    assert!(result.is_err());
    let left = |name: &str, why: &str| {
        let prefix = format!("left out {name}:");
        events.iter().any(|event| event.starts_with(&prefix) && event.contains(why))
    };
    assert!(left("network shop_back", "parent"), "{events:?}");
    assert!(left("service shop_web", "the network shop_back"), "{events:?}");
    let (result, _) = run(&swarm, &engine, &options(&[("shop_pasword", "x")])).await;
    assert!(result.unwrap_err().to_string().contains("--secret shop_pasword"));
}

#[tokio::test]
async fn only_a_manager_of_another_cluster_is_a_source() {
    let directory = tempfile::tempdir().unwrap();
    let recorded = json_file("recorded/swarm.json");
    let worker = json!({"/info": {"Swarm": {"ControlAvailable": false}}});
    let engine = MockEngine::new(&recorded).start(directory.path(), "docker.sock").await;
    for (name, source, message) in [("a", recorded, "this cluster"), ("b", worker, "manager")] {
        let swarm = MockEngine::new(&source).start(directory.path(), name).await;
        let (result, _) = run(&swarm, &engine, &options(&[])).await;
        let error = result.unwrap_err().to_string();
        assert!(error.contains(message), "{error}");
    }
}
