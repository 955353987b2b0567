//! Tests that run a single reconciler on a given state. Most read their cases from a text file in
//! `cases/`, where an empty line separates them and `#` begins a comment. The head of each module
//! shows the format.

mod account_secrets;
mod api_service;
mod cluster_role_aggregation;
mod config_use;
mod cron_job;
mod definitions;
mod dns_service;
mod endpoints;
mod eviction;
mod garbage;
mod handover;
mod job;
mod plans;
mod primary;
mod ranking;
mod replica_failure;
mod rolling;
mod slots;
mod stateful_set;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::Cache;
use pontoon_model::object::{Object, timestamp};
use pontoon_model::resource::Resource;
use serde_json::{Value, json};

/// The cases of a file: the lines of each paragraph, without comments.
fn read_cases(file: &str) -> Vec<Vec<String>> {
    let path = format!("{}/cases/{file}.case", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(path).unwrap();
    let lines = |case: &str| -> Vec<String> {
        case.lines().filter(|l| !l.starts_with('#')).map(str::to_owned).collect()
    };
    let cases: Vec<_> = text.split("\n\n").map(lines).filter(|c| !c.is_empty()).collect();
    assert!(!cases.is_empty(), "{file} has no cases");
    cases
}

pub(crate) fn now() -> Timestamp {
    "2026-11-23T10:00:00Z".parse().unwrap()
}

/// The timestamp `seconds` before [`now`].
fn ago(seconds: i64) -> String {
    timestamp(now() - SignedDuration::from_secs(seconds))
}

/// The value of `name` in a line with `name=value` pairs, such as `pod a node=n1 ready=600`.
fn value_of<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = line.split_whitespace().filter_map(|word| word.split_once('='));
    pairs.find(|(pair_name, _)| *pair_name == name).map(|(_, value)| value)
}

/// Adds an object to the cache.
pub(crate) fn add_object(cache: &mut Cache, resource: &'static Resource, body: Value) {
    let namespace = resource.namespaced.then_some("default");
    let name = body["metadata"]["name"].as_str().unwrap().to_owned();
    // Every object is added once, so that its revision does not matter.
    let revision = 1;
    let object = Object::from_value(resource, body, revision).unwrap();
    cache.apply(resource, namespace, &name, Some(object)).unwrap().unwrap();
}

/// Parses a pod such as `pod a node=n1 ready=600 age=700 restarts=4 cost=5`. It has been ready for
/// 600 seconds, exists for 700, and its deletion cost is 5. All pairs are optional.
fn pod(line: &str) -> Pod {
    let name = line.split_whitespace().nth(1).unwrap();
    let mut pod = json!({
        "metadata": {"name": name, "namespace": "default", "uid": name, "annotations": {},
                     "creationTimestamp": ago(value_of(line, "age").unwrap_or("1000").parse().unwrap())},
        "spec": {"containers": [], "nodeName": value_of(line, "node")},
        "status": {"phase": if value_of(line, "node").is_some() { "Running" } else { "Pending" }},
    });
    if let Some(seconds) = value_of(line, "ready") {
        let since = ago(seconds.parse().unwrap());
        let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": since});
        pod["status"]["conditions"] = json!([ready]);
    }
    if let Some(restarts) = value_of(line, "restarts") {
        let restarts: i32 = restarts.parse().unwrap();
        pod["status"]["containerStatuses"] = json!([{"name": "c", "image": "i", "imageID": "i",
            "ready": true, "restartCount": restarts}]);
    }
    if let Some(cost) = value_of(line, "cost") {
        pod["metadata"]["annotations"]["controller.kubernetes.io/pod-deletion-cost"] = json!(cost);
    }
    serde_json::from_value(pod).unwrap()
}
