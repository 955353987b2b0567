//! The DaemonSet controller: runs one pod on each eligible node.

pub(crate) mod daemon_pod;
mod swarm;
mod update;

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, DaemonSetSpec, DaemonSetStatus};
use k8s_openapi::api::core::v1::{Node, Pod};
use pontoon_cache::{Cache, CacheChange, Key};
use pontoon_model::names::ANNOTATION_RUN_TO_COMPLETION;
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource;
use pontoon_scheduler::NodeInfo;
use serde_json::json;

use crate::availability;
use crate::claim::ControllerRefManager;
use crate::edit;
use crate::generated_name;
use crate::placement::pressure::is_evicted_by_pressure;
use crate::plan::{EventType, Plan};
use crate::pod_template;
use crate::replica_set::{clamp_to_i32, delete_pod};
use crate::revisions::{self, RevisionHistory};
use crate::swarm_update::SwarmUpdate;
use daemon_pod::{DaemonTemplate, NodeFit};

/// The DaemonSets that a change affects: for a node, all.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    if change.key.is(resource::DAEMON_SETS) {
        return vec![change.key.clone()];
    }
    if change.key.is(resource::NODES) {
        return if is_relevant_node_change(change) {
            cache.entries(resource::DAEMON_SETS, None).map(|(key, _)| key.clone()).collect()
        } else {
            Vec::new()
        };
    }
    change.controllers(resource::DAEMON_SETS, cache)
}

/// Whether fields changed that decide if a node gets daemon pods. Most changes of a node are only
/// its heartbeat.
fn is_relevant_node_change(change: &CacheChange) -> bool {
    let relevant_fields = |state: &Option<Arc<pontoon_cache::CachedObject>>| {
        let node = state.as_ref()?.get::<Node>()?;
        let mut info = NodeInfo::default();
        info.refresh(node);
        Some((info.labels, info.taints, info.unschedulable, info.docker))
    };
    relevant_fields(&change.old) != relevant_fields(&change.new)
}

/// A DaemonSet with its pods and all nodes.
struct Daemons<'a> {
    now: Timestamp,
    key: &'a Key,
    cache: &'a Cache,
    set: &'a DaemonSet,
    spec: &'a DaemonSetSpec,
    daemon_template: DaemonTemplate,
    /// All nodes by name, and whether they should have a pod.
    nodes: BTreeMap<String, NodeFit>,
    /// The pods of the DaemonSet by node name, also of nodes that were deleted.
    pods: BTreeMap<String, Vec<Arc<Pod>>>,
}

/// Creates missing pods, deletes superfluous ones, and updates outdated ones.
pub(crate) fn reconcile(now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let Some(set) = cache.get::<DaemonSet>(key.namespace.as_deref(), &key.name) else {
        return plan;
    };
    let (spec, Some(entry)) = (&set.spec, cache.entry(key)) else { return plan };
    let claim = ControllerRefManager::new(key, &set.metadata, &spec.selector);
    let mut pods: BTreeMap<String, Vec<Arc<Pod>>> = BTreeMap::new();
    for pod in claim.claim::<Pod>(cache, &mut plan) {
        pods.entry(daemon_pod::target_node(&pod)).or_default().push(pod);
    }
    let mut template = pod_template::of_workload(entry);
    let collisions = set.status.as_ref().and_then(|s| s.collision_count);
    let revisions = claim.claim::<ControllerRevision>(cache, &mut plan);
    let history = RevisionHistory::new(revisions, &template, collisions);
    let is_terminating = set.metadata.deletion_timestamp.is_some();
    if !is_terminating {
        let is_recorded = history.record(key, &set.metadata, &template, cache, &mut plan);
        if !is_recorded {
            // This plan only counts the name collision. The next one uses another name.
            return plan;
        }
    }
    let swarm_update = SwarmUpdate::of(&set.metadata, || &template);
    if let Some(update) = &swarm_update {
        pod_template::set_update_order(&mut template, update.stops_first());
    }
    if swarm::is_job(set) {
        // By this the node knows that a pod is not repeated when it has done its work.
        template["metadata"]["annotations"][ANNOTATION_RUN_TO_COMPLETION] = json!("true");
    }
    let daemon_template = DaemonTemplate::new(template, history.template_hash.clone(), spec);
    let fit = |node: &Arc<Node>| Some((node.metadata.name.clone()?, daemon_template.fit(node)));
    let nodes = cache.list::<Node>(None).filter_map(fit).collect();
    let daemons = Daemons { now, key, cache, set, spec, daemon_template, nodes, pods };
    // A plan patches an object only once: the next one updates the status.
    let mut is_patched = false;
    if !is_terminating {
        // Pods that cannot be created or deleted are reported by Events about the DaemonSet.
        plan.subject = Some(Box::new(edit::object_reference(cache, key)));
        daemons.sync_pods(&mut plan);
        match swarm_update {
            Some(update) => is_patched = daemons.update_as_swarm(&update, &mut plan),
            None => daemons.update_outdated_pods(&mut plan),
        }
        let pods = daemons.pods.values().flatten();
        let in_use = pods.filter_map(|pod| revisions::of_pod(pod)).collect();
        history.delete_old_revisions(spec.revision_history_limit, &in_use, &mut plan);
    }
    let status = daemons.status(&mut plan);
    let patch = edit::status_patch(key, &set.metadata, set.status.as_ref(), &status);
    plan.report_status(patch.filter(|_| !is_patched), !daemons.pods.is_empty());
    plan
}

impl Daemons<'_> {
    /// Creates missing pods, and deletes those that are finished, duplicate or on the wrong node.
    fn sync_pods(&self, plan: &mut Plan) {
        for (node, fit) in &self.nodes {
            match self.pods.get(node) {
                None if fit.should_run => self.create_pod(node, plan),
                None => {}
                Some(pods) if !fit.may_stay => self.delete_pods(pods.iter(), plan),
                Some(pods) => {
                    // Those that have ended for good stay.
                    let (finished, others): (Vec<_>, Vec<_>) =
                        pods.iter().partition(|p| p.is_finished() && !p.has_ended_for_good());
                    // The next task would tolerate the pressure, and cause the same shortage again.
                    let must_wait = |pod: &Pod| {
                        self.daemon_template.is_current(pod)
                            && is_evicted_by_pressure(self.cache, pod)
                    };
                    self.delete_pods(finished.into_iter().filter(|pod| !must_wait(pod)), plan);
                    self.delete_duplicates(others, plan);
                }
            }
        }
        // Pods that were created for a deleted node and never bound to it. Pods that ran there are
        // left to the pod garbage collector.
        let of_deleted_nodes = self.pods.iter().filter(|(node, _)| !self.nodes.contains_key(*node));
        let unbound =
            of_deleted_nodes.flat_map(|(_, pods)| pods).filter(|pod| pod.node_name().is_none());
        self.delete_pods(unbound, plan);
    }

    /// Keeps at most one up-to-date and one outdated pod on a node.
    fn delete_duplicates(&self, pods_on_node: Vec<&Arc<Pod>>, plan: &mut Plan) {
        let (mut current, mut outdated): (Vec<_>, Vec<_>) = pods_on_node
            .into_iter()
            .filter(|p| !p.is_terminating())
            .partition(|p| self.daemon_template.is_current(p));
        for pods in [&mut current, &mut outdated] {
            pods.sort_by_key(|p| order_to_keep(p));
            self.delete_pods(pods.iter().skip(1).copied(), plan);
        }
    }

    fn create_pod(&self, node: &str, plan: &mut Plan) {
        let uid = self.set.metadata.uid.as_deref().unwrap_or_default();
        let Some(name) = generated_name::next_pod_names(self.cache, self.key, uid, node).next()
        else {
            return;
        };
        plan.push(self.daemon_template.create_pod(&name, node, self.key, uid));
        let regarding = edit::object_reference(self.cache, self.key);
        let message = format!("Created pod: {name}");
        plan.event(&regarding, EventType::Normal, "SuccessfulCreate", message);
    }

    /// Deletes the pods, except those that are terminating already.
    fn delete_pods<'p>(&self, pods: impl Iterator<Item = &'p Arc<Pod>>, plan: &mut Plan) {
        let regarding = edit::object_reference(self.cache, self.key);
        for pod in pods.filter(|p| !p.is_terminating()) {
            plan.push(delete_pod(pod));
            let name = pod.metadata.name.as_deref().unwrap_or_default();
            let message = format!("Deleted pod: {name}");
            plan.event(&regarding, EventType::Normal, "SuccessfulDelete", message);
        }
    }

    /// Whether the pod counts as available during an update. Only up-to-date pods must have been
    /// ready for `minReadySeconds`: older templates may have had a shorter one.
    fn is_serving(&self, pod: &Pod) -> bool {
        if self.daemon_template.is_current(pod) {
            self.is_available(pod)
        } else {
            pod.is_active() && pod.is_ready()
        }
    }

    fn is_available(&self, pod: &Pod) -> bool {
        let min_ready_seconds = self.spec.min_ready_seconds.unwrap_or(0);
        pod.is_active() && availability::is_available(pod, min_ready_seconds, self.now)
    }

    /// The new status. The DaemonSet is requeued for the time when the next pod becomes available.
    fn status(&self, plan: &mut Plan) -> DaemonSetStatus {
        let previous = self.set.status.clone().unwrap_or_default();
        let (mut desired, mut current, mut misplaced) = (0, 0, 0);
        let (mut ready, mut available, mut updated) = (0, 0, 0);
        for (node, fit) in &self.nodes {
            let pods = self.pods.get(node).map(Vec::as_slice).unwrap_or_default();
            if !fit.should_run {
                misplaced += usize::from(!pods.is_empty());
                continue;
            }
            desired += 1;
            current += usize::from(!pods.is_empty());
            ready += usize::from(pods.iter().any(|p| p.is_active() && p.is_ready()));
            available += usize::from(pods.iter().any(|p| self.is_available(p)));
            updated += usize::from(pods.iter().any(|p| self.daemon_template.is_current(p)));
            for pod in pods {
                let min_ready_seconds = self.spec.min_ready_seconds.unwrap_or(0);
                let available_in = availability::available_in(pod, min_ready_seconds, self.now);
                if let Some(available_in) = available_in.filter(|time| !time.is_zero()) {
                    plan.requeue_in(available_in.unsigned_abs());
                }
            }
        }
        DaemonSetStatus {
            desired_number_scheduled: clamp_to_i32(desired),
            current_number_scheduled: clamp_to_i32(current),
            number_misscheduled: clamp_to_i32(misplaced),
            number_ready: clamp_to_i32(ready),
            number_available: Some(clamp_to_i32(available)),
            number_unavailable: Some(clamp_to_i32(desired - available)),
            updated_number_scheduled: Some(clamp_to_i32(updated)),
            observed_generation: self.set.metadata.generation,
            ..previous
        }
    }
}

/// Sorts the duplicate pods on a node, of which the first is kept: ready ones first, then the
/// oldest.
fn order_to_keep(pod: &Pod) -> (bool, Option<Timestamp>) {
    let is_unready = !pod.is_ready();
    (is_unready, pod.metadata.creation_timestamp.as_ref().map(|t| t.0))
}
