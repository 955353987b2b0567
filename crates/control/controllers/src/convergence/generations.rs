//! Tests for rollouts that start before the previous one is complete, so that pods of three
//! versions exist, and for what belongs to a single revision: `minReadySeconds`, the progress
//! deadline, and the ReplicaSet for a rollback.
//!
//! `settle(30)` runs the simulated cluster for 30 seconds. Pods of the image `broken` never become
//! ready.

use pontoon_cache::Key;
use pontoon_model::resource;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::rollouts::{PodLimits, images, limit_pods};
use super::{
    SEEDS, condition, count, deployment, deployment_key, image_patch, random_histories,
    read_deployment,
};
use crate::simulator::SimulatedWorld;

/// A Deployment with `maxUnavailable: 0`.
fn deployment_with_surge(replicas: i32) -> Value {
    let mut body = deployment("web", replicas, "one");
    let rolling = json!({"maxUnavailable": 0, "maxSurge": 1});
    body["spec"]["strategy"] = json!({"type": "RollingUpdate", "rollingUpdate": rolling});
    body
}

/// A cluster in which the Deployment is complete.
fn start(seed: u64, replicas: i32) -> SimulatedWorld {
    let mut world = SimulatedWorld::with_nodes(seed, 3);
    world.create(resource::DEPLOYMENTS, Some("default"), deployment_with_surge(replicas));
    world.settle(30);
    world
}

/// A patch that starts a rollout of another image, with its own `minReadySeconds`.
fn template_patch(image: &str, min_ready_seconds: i32) -> Value {
    let mut patch = image_patch(image);
    patch["spec"]["minReadySeconds"] = json!(min_ready_seconds);
    patch
}

#[test]
fn a_rollout_after_a_failed_one_keeps_the_available_pod() {
    for seed in 0..SEEDS {
        let mut world = start(seed, 1);
        limit_pods(&mut world, PodLimits { min_ready: 1, max_pods: 2 });
        world.patch(&deployment_key("web"), template_patch("broken", 300));
        world.settle(30);
        world.patch(&deployment_key("web"), template_patch("three", 300));
        world.settle(200);
        assert_eq!(images(&world), ["one", "three"], "the broken pod is replaced");
        assert_eq!(read_deployment(&world, "web").status.unwrap().available_replicas, Some(1));
        world.settle(200);
        assert_eq!(images(&world), ["three"]);
    }
}

#[test]
fn min_ready_seconds_can_change_without_a_rollout() {
    let mut world = start(1, 2);
    let available =
        |world: &SimulatedWorld| read_deployment(world, "web").status.unwrap().available_replicas;
    world.patch(&deployment_key("web"), json!({"spec": {"minReadySeconds": 300}}));
    world.settle(30);
    assert_eq!(available(&world), None, "the pods have been ready for less than minReadySeconds");
    world.settle(300);
    assert_eq!((available(&world), world.api.created["pods"]), (Some(2), 2));
}

#[test]
fn each_revision_has_its_own_progress_deadline() {
    let mut world = start(1, 2);
    let progress = |world: &SimulatedWorld| condition(world, "web", "Progressing");
    // Both have the broken image; the annotation makes them different revisions.
    for version in ["first", "second"] {
        let patch = json!({"spec": {"progressDeadlineSeconds": 100, "template": {
            "metadata": {"annotations": {"version": version}},
            "spec": {"containers": [{"name": "c", "image": "broken"}]}}}});
        world.patch(&deployment_key("web"), patch);
        world.settle(90);
        assert_eq!(progress(&world), "True ReplicaSetUpdated", "{version}");
        world.settle(20);
        assert_eq!(progress(&world), "False ProgressDeadlineExceeded", "{version}");
    }
    world.patch(&deployment_key("web"), template_patch("one", 1_000));
    world.settle(30);
    assert_eq!(progress(&world), "True ReplicaSetUpdated", "a rollback is a rollout, too");
}

#[test]
fn the_last_working_revision_is_kept_until_the_rollout_completes() {
    let mut world = SimulatedWorld::with_nodes(1, 2);
    let mut body = deployment("web", 2, "one");
    body["spec"]["revisionHistoryLimit"] = json!(0);
    body["spec"]["strategy"] = json!({"type": "Recreate"});
    world.create(resource::DEPLOYMENTS, Some("default"), body);
    world.settle(30);
    // While the broken image cannot complete, the ReplicaSet of the image `one` stays.
    for (image, replica_sets) in [("broken", 2), ("three", 1)] {
        world.patch(&deployment_key("web"), image_patch(image));
        world.settle(30);
        assert_eq!(count(&world, resource::REPLICA_SETS), replica_sets, "{image}");
    }
}

#[test]
fn available_daemon_pods_are_replaced_one_by_one() {
    // Each with the number of the 3 nodes that must have a ready pod all the time.
    let strategies =
        [(json!({"maxUnavailable": 1}), 2), (json!({"maxUnavailable": 0, "maxSurge": 1}), 3)];
    for (seed, (rolling, min_ready_nodes)) in (0..SEEDS).zip(strategies.iter().cycle()) {
        let mut world = SimulatedWorld::with_nodes(seed, 3);
        let set = Key::new(resource::DAEMON_SETS, Some("default"), "log");
        let body = json!({
            "metadata": {"name": "log"},
            "spec": {"selector": {"matchLabels": {"app": "log"}},
                     "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": rolling},
                     "template": {"metadata": {"labels": {"app": "log"}},
                                  "spec": {"containers": [{"name": "c", "image": "one"}]}}},
        });
        world.create(resource::DAEMON_SETS, Some("default"), body);
        world.settle(30);
        // Checked after every step.
        let min_ready_nodes = *min_ready_nodes;
        world.invariant =
            Some(Box::new(move |w| assert!(w.ready_by_node().len() >= min_ready_nodes)));
        for image in ["broken", "three"] {
            world.patch(&set, template_patch(image, 300));
            world.settle(60);
        }
        world.settle(1_000);
        assert_eq!(images(&world), ["three"]);
        assert_eq!(world.ready_by_node().into_values().collect::<Vec<_>>(), [1, 1, 1]);
    }
}

/// When the next version is deployed.
#[derive(Clone, Copy, Debug)]
enum NextVersion {
    AfterSeconds(i64),
    /// After this many steps of the simulation, which is in the middle of the rollout.
    AfterSteps(usize),
}

fn next_version() -> impl Strategy<Value = NextVersion> {
    prop_oneof![
        2 => (0..60i64).prop_map(NextVersion::AfterSeconds),
        1 => (0usize..60).prop_map(NextVersion::AfterSteps),
    ]
}

proptest! {
    #![proptest_config(random_histories())]

    /// Three versions, working or broken, with different `minReadySeconds` and times between them:
    /// no available pod is deleted before another one replaces it.
    #[test]
    fn overlapping_rollouts_keep_the_minimum_available(
        seed in any::<u64>(), reads_own_writes in any::<bool>(), replicas in 1..4,
        versions in prop::array::uniform3((any::<bool>(), 0..60, next_version())),
    ) {
        let mut world = start(seed, replicas);
        world.reads_own_writes = reads_own_writes;
        let min_available = usize::try_from(replicas).unwrap();
        // A controller that sees its own writes late may exceed `maxSurge` for a moment, as in
        // Kubernetes.
        let max_pods = if reads_own_writes { min_available + 1 } else { usize::MAX };
        limit_pods(&mut world, PodLimits { min_ready: min_available, max_pods });
        for (number, (works, min_ready_seconds, next_version)) in versions.into_iter().enumerate() {
            let image = if works { format!("v{number}") } else { "broken".to_owned() };
            world.patch(&deployment_key("web"), template_patch(&image, min_ready_seconds));
            match next_version {
                NextVersion::AfterSeconds(seconds) => world.settle(seconds),
                NextVersion::AfterSteps(steps) => world.run(steps),
            }
        }
        world.patch(&deployment_key("web"), template_patch("last", 10));
        world.settle(600);
        prop_assert_eq!(images(&world), ["last"]);
        prop_assert_eq!(world.count_ready(), min_available);
    }
}
