//! Tests that run all controllers in a simulated cluster. They check the state to which it
//! converges, and invariants on the way.
//!
//! `SimulatedWorld::with_nodes(seed, 3)` is a cluster with the nodes `a`, `b` and `c`; the seed
//! determines the order of the steps. `SimulatedWorld::settle(30)` runs all steps that are due
//! within 30 seconds, and then checks that no reconciler plans anything. Pods of the image `broken`
//! never become ready.

mod cluster;
mod csi;
mod daemons;
mod failover;
mod generations;
mod grace_periods;
mod histories;
mod ingresses;
mod jobs;
mod label_autoscalers;
mod label_routes;
mod load_balancers;
mod networks;
mod policy;
mod restarts;
mod rollouts;
mod services;
mod stateful_sets;
mod swarm;
mod tasks;
mod volumes;

use k8s_openapi::api::apps::v1::Deployment;
use pontoon_cache::Key;
use pontoon_model::resource::{self, Resource};
use proptest::prelude::ProptestConfig;
use serde_json::{Value, json};

use crate::simulator::SimulatedWorld;

/// How often a test runs, each time with another order of steps. If it has variants, they take
/// turns.
const SEEDS: u64 = 8;

/// The configuration of property tests, whose histories differ whenever they run.
fn random_histories() -> ProptestConfig {
    ProptestConfig { cases: 16, failure_persistence: None, ..ProptestConfig::default() }
}

/// A Deployment. Its template has a field that this version does not know, but must copy to pods.
fn deployment(name: &str, replicas: i32, image: &str) -> Value {
    json!({
        "metadata": {"name": name, "namespace": "default"},
        "spec": {
            "replicas": replicas,
            "selector": {"matchLabels": {"app": name}},
            "template": {
                "metadata": {"labels": {"app": name}},
                "spec": {"containers": [{"name": "c", "image": image}], "unknownField": {"kept": true}},
            },
        },
    })
}

fn deployment_key(name: &str) -> Key {
    Key::new(resource::DEPLOYMENTS, Some("default"), name)
}

/// Creates a Deployment in the namespace `default`, and waits until it is complete.
fn deploy(world: &mut SimulatedWorld, name: &str, replicas: i32) {
    world.create(resource::DEPLOYMENTS, Some("default"), deployment(name, replicas, "one"));
    world.settle(30);
}

/// A patch that changes the image of a workload.
fn image_patch(image: &str) -> Value {
    json!({"spec": {"template": {"spec": {"containers": [{"name": "c", "image": image}]}}}})
}

fn read_deployment(world: &SimulatedWorld, name: &str) -> Deployment {
    serde_json::from_value(world.api.objects[&deployment_key(name)].clone()).unwrap()
}

/// The number of objects of a resource.
fn count(world: &SimulatedWorld, resource: &'static Resource) -> usize {
    world.api.objects.keys().filter(|k| k.is(resource)).count()
}

/// The status and reason of a Deployment's condition, such as `True NewReplicaSetAvailable`.
fn condition(world: &SimulatedWorld, name: &str, type_: &str) -> String {
    let status = read_deployment(world, name).status.unwrap();
    let conditions = status.conditions.unwrap();
    let condition = conditions.iter().find(|c| c.type_.as_deref() == Some(type_)).unwrap();
    format!("{} {}", condition.status.as_ref().unwrap(), condition.reason.as_ref().unwrap())
}
