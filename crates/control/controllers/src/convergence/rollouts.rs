//! Tests for Deployments and ReplicaSets.
//!
//! `SimulatedWorld::with_nodes(seed, 3)` is a simulated cluster with the nodes `a`, `b` and `c`,
//! and `settle(30)` runs it for 30 seconds. Pods of the image `broken` never become ready.

use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::{Key, Liveness};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::{
    SEEDS, condition, count, deploy, deployment, deployment_key, image_patch, random_histories,
    read_deployment,
};
use crate::simulator::SimulatedWorld;

fn count_active(pods: &[Pod]) -> usize {
    pods.iter().filter(|p| p.is_active()).count()
}

/// The images of all pods, each once.
pub(super) fn images(world: &SimulatedWorld) -> Vec<String> {
    let image = |pod: &Value| pod["spec"]["containers"][0]["image"].as_str().unwrap().to_owned();
    let mut images: Vec<String> = world.api.pods().map(|(_, pod)| image(pod)).collect();
    images.sort();
    images.dedup();
    images
}

/// The limits of a rolling update.
pub(super) struct PodLimits {
    pub(super) min_ready: usize,
    /// The maximum number of pods that are not terminating.
    pub(super) max_pods: usize,
}

/// Checks the limits after every later step.
pub(super) fn limit_pods(world: &mut SimulatedWorld, limits: PodLimits) {
    let PodLimits { min_ready, max_pods } = limits;
    world.invariant = Some(Box::new(move |world: &SimulatedWorld| {
        // Without typed objects, since this runs after every step.
        let is_active = |pod: &&Value| pod["metadata"]["deletionTimestamp"].is_null();
        let is_ready = |pod: &&Value| pod["status"]["conditions"][0]["status"] == "True";
        let active: Vec<&Value> = world.api.pods().map(|(_, pod)| pod).filter(is_active).collect();
        let ready = active.iter().copied().filter(is_ready).count();
        assert!(ready >= min_ready, "{ready} of {min_ready} ready");
        assert!(active.len() <= max_pods, "{} pods, {max_pods} at most", active.len());
    }));
}

#[test]
fn replicas_are_spread_evenly_over_nodes() {
    for seed in 0..SEEDS {
        let mut world = SimulatedWorld::with_nodes(seed, 3);
        deploy(&mut world, "web", 6);
        assert_eq!(world.ready_by_node().into_values().collect::<Vec<_>>(), [2, 2, 2]);
        let status = read_deployment(&world, "web").status.unwrap();
        assert_eq!(status.available_replicas, Some(6));
        assert_eq!(status.observed_generation, Some(1));
        assert_eq!(condition(&world, "web", "Available"), "True MinimumReplicasAvailable");
        assert_eq!(condition(&world, "web", "Progressing"), "True NewReplicaSetAvailable");
        assert_eq!(world.api.created["pods"], 6);
        // The template has a field that this version does not know.
        let (_, pod) = world.api.pods().next().unwrap();
        assert_eq!(pod["spec"]["unknownField"], json!({"kept": true}));
    }
}

#[test]
fn invalid_revision_annotations_are_tolerated() {
    let mut world = SimulatedWorld::with_nodes(1, 3);
    deploy(&mut world, "web", 2);
    world.patch(&deployment_key("web"), image_patch("two"));
    world.settle(30);
    let sets: Vec<Key> =
        world.api.objects.keys().filter(|k| k.is(resource::REPLICA_SETS)).cloned().collect();
    assert_eq!(sets.len(), 2);
    // The highest number cannot be incremented, and the history is not ASCII and will be cut off.
    for (set, revision) in sets.iter().zip([i64::MAX - 1, i64::MAX]) {
        let history = format!("x{}", "é".repeat(1_500));
        let annotations = json!({"deployment.kubernetes.io/revision-history": history,
                             "deployment.kubernetes.io/revision": revision.to_string()});
        world.patch(set, json!({"metadata": {"annotations": annotations}}));
    }
    for image in ["one", "two", "one"] {
        world.patch(&deployment_key("web"), image_patch(image));
        world.settle(30);
        assert_eq!(images(&world), [image]);
    }
}

#[test]
fn a_stale_cache_creates_no_duplicate_pods() {
    for seed in 0..SEEDS * 2 {
        let mut world = SimulatedWorld::with_nodes(seed, 3);
        world.reads_own_writes = false;
        limit_pods(&mut world, PodLimits { min_ready: 0, max_pods: 20 });
        deploy(&mut world, "web", 20);
        assert_eq!(world.api.created["pods"], 20);
        assert_eq!(world.count_ready(), 20);
    }
}

#[test]
fn a_stale_cache_replaces_each_pod_once() {
    for seed in 0..SEEDS * 3 {
        let mut world = SimulatedWorld::with_nodes(seed, 3);
        world.reads_own_writes = false;
        limit_pods(&mut world, PodLimits { min_ready: 0, max_pods: 8 });
        deploy(&mut world, "web", 8);
        let mut deleted = 0;
        for _ in 0..12 {
            let steps = world.random_below(40);
            world.run(steps);
            let existing =
                world.api.pods().filter(|(_, p)| p["metadata"]["deletionTimestamp"].is_null());
            // Only pods that the cache has seen: a cache without its own writes could take a pod
            // that was recreated with the same name for the first one, and one pod too many would
            // exist for a moment. In a cluster the cache gets its own writes.
            let cached = existing.filter(|(k, _)| world.cache.entry(k).is_some());
            let keys: Vec<_> = cached.map(|(k, _)| k.clone()).collect();
            if !keys.is_empty() {
                let index = world.random_below(keys.len());
                world.delete(&keys[index], crate::Propagation::Background);
                deleted += 1;
            }
        }
        world.settle(30);
        assert_eq!(world.api.created["pods"], 8 + deleted, "one for each deleted pod, seed {seed}");
    }
}

#[test]
fn a_rolling_update_respects_surge_and_unavailable() {
    for seed in 0..SEEDS {
        let mut world = SimulatedWorld::with_nodes(seed, 3);
        deploy(&mut world, "web", 8);
        // By default both limits are 25%, which is 2 pods.
        limit_pods(&mut world, PodLimits { min_ready: 6, max_pods: 10 });
        world.patch(&deployment_key("web"), image_patch("two"));
        world.settle(30);
        assert_eq!(images(&world), ["two"]);
        assert_eq!(count_active(&world.pods()), 8);
        assert_eq!(count(&world, resource::REPLICA_SETS), 2);
        let status = read_deployment(&world, "web").status.unwrap();
        assert_eq!((status.updated_replicas, status.replicas), (Some(8), Some(8)));
        assert_eq!(status.observed_generation, Some(2));
    }
}

#[test]
fn the_status_counts_terminating_pods() {
    let mut world = SimulatedWorld::with_nodes(1, 1);
    deploy(&mut world, "web", 2);
    // The node stops no pod while its daemon is down.
    world.set_liveness("a", Liveness::DaemonDown);
    world.patch(&deployment_key("web"), json!({"spec": {"replicas": 1}}));
    world.settle(1);
    let status = read_deployment(&world, "web").status.unwrap();
    assert_eq!((status.replicas, status.terminating_replicas), (Some(1), Some(1)));
    world.start_node("a");
    world.settle(1);
    let status = read_deployment(&world, "web").status.unwrap();
    assert_eq!((status.replicas, status.terminating_replicas), (Some(1), Some(0)));
}

#[test]
fn a_failing_rollout_keeps_old_pods_and_exceeds_its_deadline() {
    for seed in 0..SEEDS {
        let mut world = SimulatedWorld::with_nodes(seed, 3);
        deploy(&mut world, "web", 4);
        limit_pods(&mut world, PodLimits { min_ready: 3, max_pods: 5 });
        world.patch(&deployment_key("web"), image_patch("broken"));
        // The default deadline is 600 seconds.
        world.settle(300);
        assert_eq!(condition(&world, "web", "Progressing"), "True ReplicaSetUpdated");
        world.settle(400);
        assert_eq!(condition(&world, "web", "Progressing"), "False ProgressDeadlineExceeded");
        // Back to the working version, whose old ReplicaSet gets the highest revision.
        world.patch(&deployment_key("web"), image_patch("one"));
        world.settle(30);
        assert_eq!(images(&world), ["one"]);
        assert_eq!(count(&world, resource::REPLICA_SETS), 2);
        let annotations = read_deployment(&world, "web").metadata.annotations.unwrap();
        assert_eq!(annotations["deployment.kubernetes.io/revision"], "3");
        assert_eq!(condition(&world, "web", "Progressing"), "True NewReplicaSetAvailable");
    }
}

#[test]
fn recreate_never_mixes_revisions() {
    for seed in 0..SEEDS {
        let mut world = SimulatedWorld::with_nodes(seed, 2);
        let mut body = deployment("web", 4, "one");
        body["spec"]["strategy"] = json!({"type": "Recreate"});
        world.create(resource::DEPLOYMENTS, Some("default"), body);
        world.settle(30);
        world.invariant = Some(Box::new(|world| assert!(images(world).len() <= 1)));
        world.patch(&deployment_key("web"), image_patch("two"));
        world.settle(30);
        assert_eq!(images(&world), ["two"]);
        assert_eq!(world.count_ready(), 4);
    }
}

#[test]
fn scaling_keeps_pods_spread_evenly() {
    for seed in 0..SEEDS {
        let mut world = SimulatedWorld::with_nodes(seed, 3);
        deploy(&mut world, "web", 3);
        for (replicas, pods_of_nodes) in
            [(9, vec![3, 3, 3]), (6, vec![2, 2, 2]), (3, vec![1, 1, 1]), (0, vec![])]
        {
            world.patch(&deployment_key("web"), json!({"spec": {"replicas": replicas}}));
            world.settle(30);
            assert_eq!(world.ready_by_node().into_values().collect::<Vec<_>>(), pods_of_nodes);
        }
    }
}

#[test]
fn scaling_during_a_rollout_is_proportional() {
    for seed in 0..SEEDS {
        let mut world = SimulatedWorld::with_nodes(seed, 3);
        deploy(&mut world, "web", 8);
        // The rollout stops half-way, with pods of both versions.
        world.patch(&deployment_key("web"), image_patch("broken"));
        world.settle(60);
        world.patch(&deployment_key("web"), json!({"spec": {"replicas": 16}}));
        world.settle(60);
        // 16 pods with 25% unavailable at least, and with 25% surge at most.
        assert!(world.count_ready() >= 12, "{}", world.count_ready());
        assert!(count_active(&world.pods()) <= 20);
        world.patch(&deployment_key("web"), image_patch("three"));
        world.settle(60);
        assert_eq!(images(&world), ["three"]);
        assert_eq!(count_active(&world.pods()), 16);
    }
}

#[test]
fn a_paused_deployment_does_not_roll_out() {
    let mut world = SimulatedWorld::with_nodes(1, 2);
    deploy(&mut world, "web", 2);
    world.patch(&deployment_key("web"), json!({"spec": {"paused": true}}));
    world.patch(&deployment_key("web"), image_patch("two"));
    world.settle(30);
    assert_eq!(images(&world), ["one"]);
    // It is scaled nevertheless.
    world.patch(&deployment_key("web"), json!({"spec": {"replicas": 4}}));
    world.settle(30);
    assert_eq!((images(&world), world.count_ready()), (vec!["one".to_owned()], 4));
    world.patch(&deployment_key("web"), json!({"spec": {"paused": null}}));
    world.settle(30);
    assert_eq!(images(&world), ["two"]);
}

#[test]
fn old_revisions_are_limited() {
    let mut world = SimulatedWorld::with_nodes(1, 2);
    deploy(&mut world, "web", 2);
    world.patch(&deployment_key("web"), json!({"spec": {"revisionHistoryLimit": 2}}));
    for version in 0..6 {
        world.patch(&deployment_key("web"), image_patch(&format!("v{version}")));
        world.settle(30);
    }
    assert_eq!(count(&world, resource::REPLICA_SETS), 3, "the new and two old ones");
    let annotations = read_deployment(&world, "web").metadata.annotations.unwrap();
    assert_eq!(annotations["deployment.kubernetes.io/revision"], "7");
}

#[test]
fn a_name_collision_is_resolved() {
    // The name contains the hash of the template, which is the same in each cluster. A first
    // cluster shows it, and in a second one the name is taken.
    let mut first_world = SimulatedWorld::with_nodes(1, 2);
    deploy(&mut first_world, "web", 1);
    let set = first_world.api.objects.keys().find(|k| k.is(resource::REPLICA_SETS)).unwrap();
    let mut world = SimulatedWorld::with_nodes(2, 2);
    let users_replica_set = json!({
        "metadata": {"name": set.name, "namespace": "default"},
        "spec": {"replicas": 0, "selector": {"matchLabels": {"x": "y"}},
                 "template": {"metadata": {"labels": {"x": "y"}}, "spec": {"containers": []}}},
    });
    world.create(resource::REPLICA_SETS, Some("default"), users_replica_set);
    world.settle(10);
    deploy(&mut world, "web", 1);
    assert_eq!(world.count_ready(), 1);
    assert_eq!(read_deployment(&world, "web").status.unwrap().collision_count, Some(1));
}

#[test]
fn min_ready_seconds_delays_availability() {
    let mut world = SimulatedWorld::with_nodes(1, 2);
    let mut body = deployment("web", 2, "one");
    body["spec"]["minReadySeconds"] = json!(20);
    world.create(resource::DEPLOYMENTS, Some("default"), body);
    world.settle(10);
    assert_eq!(read_deployment(&world, "web").status.unwrap().available_replicas, None);
    world.settle(20);
    assert_eq!(read_deployment(&world, "web").status.unwrap().available_replicas, Some(2));
}

#[test]
fn pods_are_adopted_and_released() {
    let mut world = SimulatedWorld::with_nodes(1, 2);
    world.create(
        resource::PODS,
        Some("default"),
        json!({
            "metadata": {"name": "stray", "labels": {"app": "web"}},
            "spec": {"containers": [{"name": "c", "image": "one"}]},
        }),
    );
    // Before that, the ReplicaSet would create both of its pods.
    world.deliver_all();
    world.create(
        resource::REPLICA_SETS,
        Some("default"),
        json!({
            "metadata": {"name": "web"},
            "spec": {"replicas": 2, "selector": {"matchLabels": {"app": "web"}},
                     "template": {"metadata": {"labels": {"app": "web"}},
                                  "spec": {"containers": [{"name": "c", "image": "one"}]}}},
        }),
    );
    world.settle(10);
    assert_eq!(world.api.created["pods"], 2, "the adopted pod counts");
    let stray = Key::new(resource::PODS, Some("default"), "stray");
    world.patch(&stray, json!({"metadata": {"labels": {"app": "debug"}}}));
    world.settle(10);
    assert_eq!(count(&world, resource::PODS), 3, "the released pod was replaced");
    assert_eq!(world.api.objects[&stray]["metadata"]["ownerReferences"], json!([]));
}

#[test]
fn replication_controllers_keep_their_number_of_pods() {
    for seed in 0..SEEDS {
        let mut world = SimulatedWorld::with_nodes(seed, 3);
        let key = Key::new(resource::REPLICATION_CONTROLLERS, Some("default"), "old");
        let template = json!({"metadata": {"labels": {"app": "old"}},
                              "spec": {"containers": [{"name": "c", "image": "one"}]}});
        let spec = json!({"replicas": 6, "selector": {"app": "old"}, "template": template});
        let body = json!({"metadata": {"name": "old"}, "spec": spec});
        world.create(resource::REPLICATION_CONTROLLERS, Some("default"), body);
        world.settle(30);
        assert_eq!(world.ready_by_node().into_values().collect::<Vec<_>>(), [2, 2, 2]);
        world.stop_node("c");
        world.settle(30);
        assert_eq!(world.api.objects[&key]["status"]["availableReplicas"], 6);
        world.patch(&key, json!({"spec": {"replicas": 2}}));
        world.settle(30);
        assert_eq!(world.pods().len(), 2);
        world.delete(&key, crate::Propagation::Orphan);
        world.settle(30);
        assert_eq!(world.pods().len(), 2);
    }
}

/// A change by a user, or a failure of a node.
#[derive(Clone, Debug)]
pub(super) enum RolloutOperation {
    /// Deploys the image with this number.
    Image(u8),
    Replicas(u8),
    /// Stops the node with this index.
    StopNode(u8),
    StartAllNodes,
    /// Deletes the pod with this index, modulo the number of pods.
    DeletePod(u8),
    WaitSeconds(u8),
}

const NODES: [&str; 3] = ["a", "b", "c"];

impl RolloutOperation {
    /// Carries it out on a workload that has this number of replicas.
    pub(super) fn carry_out(
        self,
        world: &mut SimulatedWorld,
        workload: &Key,
        replicas: &mut usize,
    ) {
        match self {
            Self::Image(n) => world.patch(workload, image_patch(&format!("v{n}"))),
            Self::Replicas(n) => {
                *replicas = usize::from(n);
                world.patch(workload, json!({"spec": {"replicas": n}}));
            }
            Self::StopNode(n) => world.stop_node(NODES[usize::from(n)]),
            Self::StartAllNodes => NODES.into_iter().for_each(|n| world.start_node(n)),
            Self::DeletePod(n) => {
                let keys: Vec<_> = world.api.pods().map(|(k, _)| k.clone()).collect();
                if !keys.is_empty() {
                    let key = &keys[usize::from(n) % keys.len()];
                    world.delete(key, crate::Propagation::Background);
                }
            }
            Self::WaitSeconds(n) => world.settle(i64::from(n)),
        }
    }
}

pub(super) fn operation() -> impl Strategy<Value = RolloutOperation> {
    prop_oneof![
        (0u8..4).prop_map(RolloutOperation::Image),
        (0u8..9).prop_map(RolloutOperation::Replicas),
        (0u8..3).prop_map(RolloutOperation::StopNode),
        Just(RolloutOperation::StartAllNodes),
        any::<u8>().prop_map(RolloutOperation::DeletePod),
        (0u8..20).prop_map(RolloutOperation::WaitSeconds),
    ]
}

proptest! {
    #![proptest_config(random_histories())]

    /// After any sequence of changes a Deployment reaches its specification, and then no reconciler
    /// plans anything (`settle` checks that).
    #[test]
    fn any_sequence_of_changes_converges(
        seed in any::<u64>(), reads_own_writes in any::<bool>(), operations in prop::collection::vec(operation(), 1..12),
    ) {
        let mut world = SimulatedWorld::with_nodes(seed, 3);
        world.reads_own_writes = reads_own_writes;
        deploy(&mut world, "web", 4);
        let mut replicas = 4;
        for operation in operations {
            operation.carry_out(&mut world, &deployment_key("web"), &mut replicas);
        }
        NODES.into_iter().for_each(|n| world.start_node(n));
        world.settle(60);
        prop_assert_eq!(world.count_ready(), replicas);
        prop_assert_eq!(world.pods().len(), replicas);
        prop_assert!(images(&world).len() <= 1);
    }
}
