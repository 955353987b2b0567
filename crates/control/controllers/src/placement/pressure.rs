//! Decides which tasks may start on a node that is low on disk space, memory or process IDs.
//!
//! Such a node takes no new load, but replacing a task adds none. Without this exemption, an update
//! would stop a working task, and neither the new version nor the rollback could start.
//! Kubernetes pods get no exemption, as with the kubelet.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, Pod, PodTemplateSpec};
use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, Key};
use pontoon_model::conditions::ConditionExt;
use pontoon_model::docker::local_volume;
use pontoon_model::docker_volumes::slot_of;
use pontoon_model::names::{
    CONDITION_DISK_UNWRITABLE, LABEL_DOCKER_SERVICE, LABEL_DOCKER_STACK, NAMESPACE_DEFAULT,
};
use pontoon_model::node_state::{NodeConditionType, NodeExt};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::JOBS;
use pontoon_model::task_record::TaskRecord;
use pontoon_model::volumes::only_node;
use pontoon_scheduler::fnv::FnvMap;

use crate::task_history::workload_of;
use crate::{failover, slots};

/// A node may evict a pod this long before it reports the pressure.
const REPORT_DELAY: SignedDuration = SignedDuration::from_mins(1);

const PRESSURE: [NodeConditionType; 3] = [
    NodeConditionType::DiskPressure,
    NodeConditionType::MemoryPressure,
    NodeConditionType::PidPressure,
];

/// The nodes under pressure on which these pending pods may start, by the pods' uids.
#[must_use]
pub fn pressure_exemptions(cache: &Cache, pods: &[Arc<Pod>]) -> FnvMap<String, BTreeSet<String>> {
    let mut exemptions = FnvMap::default();
    let mut tasks_by_owner: BTreeMap<&str, Vec<&Pod>> = BTreeMap::new();
    for pod in pods {
        if let Some(owner) = owner_of_task(pod) {
            tasks_by_owner.entry(owner).or_default().push(pod);
        }
    }
    if tasks_by_owner.is_empty() {
        return exemptions;
    }
    let nodes = cache.list::<Node>(None);
    let nodes = nodes.filter(|node| pressure_since(node).is_some() && !is_unwritable(node));
    let open = BTreeSet::from_iter(nodes.filter_map(|node| node.metadata.name.as_deref()));
    if open.is_empty() {
        return exemptions;
    }

    for (owner, tasks) in tasks_by_owner {
        let Some((key, workload)) = workload_of(tasks[0], cache) else { continue };
        let of_version = cache.controlled::<Pod>(owner);
        let evicted = Vec::from_iter(of_version.filter(|pod| is_evicted_by_pressure(cache, pod)));
        let last_tasks = last_tasks(cache, &workload.meta().uid);
        let job_nodes =
            Vec::from_iter(open.iter().copied().filter(|node| is_deploy_job_for(cache, key, node)));

        for task in tasks {
            let slot = slots::of_pod(task);
            let last = slot.and_then(|slot| last_tasks.get(&slot).copied());
            // An evicted task would cause the same shortage again. Another version may start, so
            // that a rollback or a fix works, and so may the successor of a later task.
            let has_evicted = |node: &str| {
                evicted.iter().any(|pod| {
                    pod.node_name() == Some(node)
                        && slots::of_pod(pod) == slot
                        && last.is_none_or(|last| last.created <= created(pod))
                })
            };

            let nodes = last.map(|last| last.node).into_iter();
            let nodes = nodes.chain(volume_nodes(cache, task)).chain(job_nodes.iter().copied());
            let nodes = nodes.filter(|node| open.contains(node) && !has_evicted(node));
            let uid = task.metadata.uid.clone().unwrap_or_default();
            exemptions.insert(uid, nodes.map(str::to_owned).collect());
        }
    }
    exemptions
}

/// The uid of a task's controller. A ReplicaSet or Job stands for the task's version.
fn owner_of_task(pod: &Pod) -> Option<&str> {
    pod.metadata.labels.as_ref()?.get(LABEL_DOCKER_SERVICE)?;
    let mut owners = pod.metadata.owner_references.iter().flatten();
    owners.find(|owner| owner.controller == Some(true)).map(|owner| owner.uid.as_str())
}

/// Whether an update must leave this working task alone for now: its successor needs the same data,
/// and nothing can start on that node.
pub(crate) fn blocks_successor(cache: &Cache, task: &Pod, template: &PodTemplateSpec) -> bool {
    let node = task.node_name().and_then(|name| cache.node(name));
    node.is_some_and(|node| is_unwritable(node))
        && task.is_ready()
        && failover::volume_left_behind(cache, task).is_some()
        && local_volume(&task.metadata) == template.metadata.as_ref().and_then(local_volume)
}

/// Whether the pod is a task that its node has evicted during the pressure that it's still under.
pub(crate) fn is_evicted_by_pressure(cache: &Cache, pod: &Pod) -> bool {
    let status = pod.status.as_ref().filter(|status| status.reason.as_deref() == Some("Evicted"));
    let since = pod.node_name().and_then(|name| pressure_since(cache.node(name)?));
    let Some((status, since)) = status.zip(since) else { return false };

    let containers = status.container_statuses.iter().flatten();
    let ends = containers.filter_map(|it| it.state.as_ref()?.terminated.as_ref());
    let ended = ends.filter_map(|end| Some(end.finished_at.as_ref()?.0)).max();
    owner_of_task(pod).is_some()
        && ended.is_none_or(|ended| since.duration_since(ended) <= REPORT_DELAY)
}

/// When the node came under pressure; `None` if it has none.
fn pressure_since(node: &Node) -> Option<Timestamp> {
    let conditions = PRESSURE.into_iter().filter_map(|kind| node.condition(kind));
    let present = conditions.filter(|condition| condition.is_true());
    present.map(|condition| condition.since().unwrap_or(Timestamp::UNIX_EPOCH)).min()
}

/// A node with an unwritable disk reports pressure too, but nothing can start there.
fn is_unwritable(node: &Node) -> bool {
    node.condition(CONDITION_DISK_UNWRITABLE).is_some_and(ConditionExt::is_true)
}

/// The newest scheduled task in a slot, whether or not it still exists.
#[derive(Clone, Copy)]
struct LastTask<'c> {
    created: Option<Timestamp>,
    node: &'c str,
}

/// The last task in each slot of a service.
fn last_tasks<'c>(cache: &'c Cache, workload: &'c str) -> BTreeMap<u32, LastTask<'c>> {
    let records = cache.controlled::<TaskRecord>(workload).map(|record| &record.spec);
    let ended = records.filter_map(|task| {
        Some((task.slot?, LastTask { created: task.created_at, node: task.node_name.as_deref()? }))
    });

    let sets =
        cache.controlled::<ReplicaSet>(workload).filter_map(|set| set.metadata.uid.as_deref());
    let existing = sets.flat_map(|set| cache.controlled::<Pod>(set)).filter_map(|pod| {
        Some((slots::of_pod(pod)?, LastTask { created: created(pod), node: pod.node_name()? }))
    });

    let mut tasks = Vec::from_iter(ended.chain(existing));
    tasks.sort_by_key(|(_, task)| task.created);
    tasks.into_iter().collect()
}

fn created(pod: &Pod) -> Option<Timestamp> {
    pod.metadata.creation_timestamp.as_ref().map(|time| time.0)
}

/// The nodes with named volumes that the task's slot has used. These outlast the task history.
fn volume_nodes<'c>(cache: &'c Cache, task: &Pod) -> Vec<&'c str> {
    let has_named_volumes = task.metadata.namespace.as_deref() == Some(NAMESPACE_DEFAULT);
    let Some(slot) = slot_of(task).filter(|_| has_named_volumes) else { return Vec::new() };
    let volumes = cache.related::<PersistentVolume>(&Relation::UsedInSlot(slot));
    volumes.filter_map(|volume| only_node(volume)).collect()
}

/// Whether the workload is a job that a deploy waits for, such as a pre-deploy command, in a stack
/// that already has a service on the node.
fn is_deploy_job_for(cache: &Cache, workload: &Key, node: &str) -> bool {
    let job = cache.entry(workload).filter(|job| workload.is(JOBS) && job.controller().is_none());
    let Some(stack) = job.and_then(|job| job.meta().labels.get(LABEL_DOCKER_STACK)) else {
        return false;
    };
    cache.pods_on(node).filter_map(|pod| workload_of(pod, cache)).any(|(key, service)| {
        !key.is(JOBS)
            && key.namespace == workload.namespace
            && service.meta().labels.get(LABEL_DOCKER_STACK) == Some(stack)
    })
}

#[cfg(test)]
mod tests {
    use pontoon_model::names::ANNOTATION_SLOT;
    use pontoon_model::resource::{DEPLOYMENTS, NODES, PODS, REPLICA_SETS, TASK_RECORDS};
    use serde_json::{Value, json};

    use super::*;
    use crate::cases::add_object;

    fn object(name: &str, owner: Option<&str>) -> Value {
        let owners = Vec::from_iter(owner.map(|uid| {
            json!({"apiVersion": "apps/v1", "kind": "Any", "name": uid, "uid": uid, "controller": true})
        }));
        let labels = json!({LABEL_DOCKER_SERVICE: "web", LABEL_DOCKER_STACK: "shop"});
        json!({"metadata": {"name": name, "namespace": "default", "uid": name, "labels": labels,
                            "ownerReferences": owners}, "spec": {}})
    }

    fn task(name: &str, owner: &str, slot: u32, node: Option<&str>) -> Value {
        let mut pod = object(name, Some(owner));
        pod["metadata"]["annotations"] = json!({ANNOTATION_SLOT: slot.to_string()});
        pod["spec"] = json!({"containers": [], "nodeName": node});
        pod
    }

    /// Node `a` has had these conditions since noon. The service has the versions `old` and `new`.
    fn cluster(conditions: &[&str]) -> Cache {
        let mut cache = Cache::default();
        let conditions = Vec::from_iter(conditions.iter().map(|name| {
            json!({"type": name, "status": "True", "lastTransitionTime": "2026-01-01T12:00:00Z"})
        }));
        let node =
            json!({"metadata": {"name": "a", "uid": "a"}, "status": {"conditions": conditions}});
        add_object(&mut cache, NODES, node);
        add_object(&mut cache, DEPLOYMENTS, object("web", None));
        for version in ["old", "new"] {
            add_object(&mut cache, REPLICA_SETS, object(version, Some("web")));
        }
        cache
    }

    fn is_exempt(cache: &Cache, owner: &str, slot: u32) -> bool {
        let pod = serde_json::from_value(task("next", owner, slot, None)).unwrap();
        pressure_exemptions(cache, &[Arc::new(pod)])
            .get("next")
            .is_some_and(|all| all.contains("a"))
    }

    #[test]
    fn a_replacement_is_exempt_but_an_added_replica_is_not() {
        for pressure in ["DiskPressure", "MemoryPressure", "PIDPressure"] {
            let mut cache = cluster(&[pressure]);
            add_object(&mut cache, PODS, task("running", "old", 1, Some("a")));
            let mut record = object("stopped", Some("web"));
            record["spec"] = json!({"slot": 2, "nodeName": "a"});
            add_object(&mut cache, TASK_RECORDS, record);
            let exempt = [1, 2, 3].map(|slot| is_exempt(&cache, "new", slot));
            assert_eq!(exempt, [true, true, false], "{pressure}");

            add_object(&mut cache, PODS, task("moved", "old", 2, Some("b")));
            assert!(!is_exempt(&cache, "new", 2), "{pressure}");
        }
    }

    #[test]
    fn an_unwritable_disk_takes_nothing() {
        let mut cache = cluster(&["DiskPressure", CONDITION_DISK_UNWRITABLE]);
        add_object(&mut cache, PODS, task("running", "old", 1, Some("a")));
        assert!(!is_exempt(&cache, "new", 1));
    }

    #[test]
    fn an_evicted_version_stays_away_until_that_pressure_ends() {
        for (time, may_return) in [("12:30:00", false), ("11:59:58", false), ("09:00:00", true)] {
            let mut cache = cluster(&["DiskPressure"]);
            let mut evicted = task("evicted", "new", 1, Some("a"));
            let end = json!({"exitCode": 137, "finishedAt": format!("2026-01-01T{time}Z")});
            evicted["status"] = json!({"phase": "Failed", "reason": "Evicted",
                                       "containerStatuses": [{"state": {"terminated": end}}]});
            add_object(&mut cache, PODS, evicted);

            assert_eq!(is_exempt(&cache, "new", 1), may_return, "{time}");
            assert!(is_exempt(&cache, "old", 1), "a rollback may start");
        }
    }

    #[test]
    fn an_eviction_does_not_keep_out_the_successor_of_a_running_task() {
        let mut cache = cluster(&["MemoryPressure"]);
        let mut evicted = task("evicted", "new", 1, Some("a"));
        evicted["metadata"]["creationTimestamp"] = json!("2026-01-01T11:00:00Z");
        evicted["status"] = json!({"phase": "Failed", "reason": "Evicted"});
        add_object(&mut cache, PODS, evicted);
        add_object(&mut cache, PODS, task("running", "old", 2, Some("a")));
        assert_eq!([1, 2].map(|slot| is_exempt(&cache, "new", slot)), [false, true]);

        let mut rolled_back = task("rolled-back", "old", 1, Some("a"));
        rolled_back["metadata"]["creationTimestamp"] = json!("2026-01-01T12:01:00Z");
        add_object(&mut cache, PODS, rolled_back);
        assert!(is_exempt(&cache, "new", 1));
    }

    #[test]
    fn a_pre_deploy_command_may_join_its_stack_but_a_scheduled_job_may_not() {
        let mut cache = cluster(&["DiskPressure"]);
        add_object(&mut cache, JOBS, object("migrate", None));
        add_object(&mut cache, JOBS, object("nightly", Some("schedule")));
        assert!(!is_exempt(&cache, "migrate", 0));

        add_object(&mut cache, PODS, task("running", "old", 1, Some("a")));
        assert!(is_exempt(&cache, "migrate", 0));
        assert!(!is_exempt(&cache, "nightly", 0));
    }
}
