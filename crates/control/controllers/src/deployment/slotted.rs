//! Updates of Deployments as in Swarm. Each pod has a slot, and an update moves the slots from the
//! old ReplicaSets to the new one. While a slot is in both, the new pod waits for the old one to
//! stop, or the old one for the new one to run.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod};
use pontoon_cache::Cache;
use pontoon_model::docker::{ComposeSettings, REPLICAS_MAX, UpdateStatus};
use pontoon_model::names::{ANNOTATION_REPLACED_SLOTS, ANNOTATION_SLOTS, ANNOTATION_STOP_FIRST};
use pontoon_model::pod_state::PodExt;
use serde_json::json;

use super::rollout::{OwnedReplicaSet, Rollout};
use crate::constraint_enforcer::unfit_node;
use crate::edit;
use crate::placement::{self, NodeConstraints};
use crate::plan::PatchedPart;
use crate::replica_set::{clamp_to_i32, delete_pod, ranking};
use crate::rollback;
use crate::slots::{self, Slots};
use crate::swarm_update::{
    SwarmUpdate, UpdateFailureAction, UpdateProgress, can_take_over, is_starting, status_annotation,
};

/// The pause between two checks whether a node can start the successors of its pods again.
const BLOCKED_PAUSE: Duration = Duration::from_secs(10);

/// A ReplicaSet with its slots.
struct SlottedSet {
    /// `None` for the current template until its ReplicaSet is created.
    set: Option<OwnedReplicaSet>,
    /// The slots after the plan.
    slots: Slots,
    /// The pods by slot, without terminating ones.
    pods: BTreeMap<u32, Arc<Pod>>,
}

impl SlottedSet {
    /// Reads the slots of a ReplicaSet. A ReplicaSet that has assigned slots itself keeps
    /// them; the remaining slots are those that are not `taken`.
    fn of(cache: &Cache, set: OwnedReplicaSet, taken: &Slots) -> Self {
        let uid = set.rs.metadata.uid.as_deref().unwrap_or_default();
        let pods = cache.controlled::<Pod>(uid).filter(|pod| pod.keeps_its_place());
        // A stranded pod shares its slot with its replacement, which is newer and counts.
        let mut pods: Vec<&Arc<Pod>> = pods.collect();
        pods.sort_by_key(|pod| pod.metadata.creation_timestamp.as_ref().map(|time| time.0));
        let pods: BTreeMap<u32, Arc<Pod>> = pods
            .into_iter()
            .filter_map(|pod| Some((slots::of_pod(pod)?, Arc::clone(pod))))
            .collect();
        let slots = slots::in_annotation(&set.rs.metadata, ANNOTATION_SLOTS).unwrap_or_else(|| {
            let count = usize::try_from(set.replicas.min(REPLICAS_MAX)).unwrap_or(0);
            let own: Slots = pods.keys().copied().take(count).collect();
            let missing = count - own.len();
            let free: Vec<u32> = slots::free(&[&own, taken]).take(missing).collect();
            own.into_iter().chain(free).collect()
        });
        Self { set: Some(set), slots, pods }
    }
}

/// A Deployment whose ReplicaSets have slots.
struct SlottedRollout<'r, 'a> {
    rollout: &'r mut Rollout<'a>,
    update: SwarmUpdate,
    new: SlottedSet,
    /// The other ReplicaSets, oldest first.
    old: Vec<SlottedSet>,
    /// The slots in which the present update has replaced a pod.
    replaced: Slots,
}

/// Takes the next step of an update, or scales the ReplicaSets. Returns whether nothing is left to
/// do, so that old revisions are not needed any more.
pub(super) fn step(rollout: &mut Rollout<'_>, update: SwarmUpdate) -> bool {
    let mut slotted = SlottedRollout::read(rollout, update);
    slotted.scale();
    let now = slotted.rollout.now;
    let can_begin = !slotted.outdated().is_empty() && !slotted.is_paused();
    if let Some(status) = slotted.update.beginning(now, can_begin) {
        slotted.begin(&status);
        return false;
    }
    slotted.finish_replacements();
    if slotted.update.is_active() {
        slotted.continue_update();
        return false;
    }
    let is_over = slotted.update.is_over();
    if is_over {
        slotted.replaced.clear();
    }
    slotted.write();
    // Put these actions last: they can conflict with status updates of nodes.
    if is_over {
        slotted.apply_placement();
    }
    slotted.old.iter().all(|set| set.slots.is_empty())
}

impl<'r, 'a> SlottedRollout<'r, 'a> {
    fn read(rollout: &'r mut Rollout<'a>, update: SwarmUpdate) -> Self {
        let cache = rollout.cache;
        let mut taken: Slots = rollout
            .all()
            .filter_map(|set| slots::in_annotation(&set.rs.metadata, ANNOTATION_SLOTS))
            .flatten()
            .collect();
        let mut old = Vec::with_capacity(rollout.old.len());
        for set in rollout.old.clone() {
            let set = SlottedSet::of(cache, set, &taken);
            taken.extend(&set.slots);
            old.push(set);
        }
        let replaced = rollout
            .new
            .as_ref()
            .and_then(|set| slots::in_annotation(&set.rs.metadata, ANNOTATION_REPLACED_SLOTS));
        let new = match rollout.new.clone() {
            Some(set) => SlottedSet::of(cache, set, &taken),
            None => SlottedSet { set: None, slots: Slots::new(), pods: BTreeMap::new() },
        };
        let replaced = replaced.unwrap_or_default();
        Self { replaced: &replaced & &new.slots, rollout, update, new, old }
    }

    /// Whether a user has paused the Deployment: then it is only scaled.
    fn is_paused(&self) -> bool {
        self.rollout.spec.paused == Some(true)
    }

    /// Adds or removes slots if the number of replicas has changed. New slots get the current
    /// template.
    fn scale(&mut self) {
        let replicas = self.rollout.bounds.replicas.min(REPLICAS_MAX);
        let desired = usize::try_from(replicas).unwrap_or(0);
        let sets = self.old.iter().chain([&self.new]);
        let all: Slots = sets.flat_map(|set| set.slots.iter().copied()).collect();
        if all.len() < desired {
            let added: Vec<u32> = slots::free(&[&all]).take(desired - all.len()).collect();
            let needs_old_template = self.new.set.is_none() && self.is_paused();
            let target = match self.old.last_mut().filter(|_| needs_old_template) {
                Some(newest) => newest,
                None => &mut self.new,
            };
            target.slots.extend(added);
        }
        for slot in self.surplus(&all, all.len().saturating_sub(desired)) {
            self.old.iter_mut().chain([&mut self.new]).for_each(|set| {
                set.slots.remove(&slot);
            });
            self.replaced.remove(&slot);
        }
    }

    /// The slots to give up: first those without a pod, then those of the pods that Kubernetes
    /// would delete first. Of a Compose service whose replicas are all ready, the highest slots go,
    /// so that a name such as `shop-web-1` stays.
    fn surplus(&self, all: &Slots, count: usize) -> Vec<u32> {
        if count == 0 {
            return Vec::new();
        }
        let pod_in = |slot: &u32| {
            let sets = self.old.iter().chain([&self.new]);
            let pods = sets.filter_map(|set| set.pods.get(slot));
            pods.max_by_key(|pod| pod.is_ready()).cloned()
        };
        let empty = all.iter().rev().filter(|slot| pod_in(slot).is_none());
        let mut surplus: Vec<u32> = empty.copied().take(count).collect();
        let pods: Vec<Arc<Pod>> = all.iter().filter_map(pod_in).collect();
        let is_ready_replica =
            |pod: &Arc<Pod>| pod.is_ready() && ComposeSettings::of(&pod.metadata).is_some();
        if pods.iter().all(is_ready_replica) {
            let highest = pods.iter().rev().take(count - surplus.len());
            surplus.extend(highest.filter_map(|pod| slots::of_pod(pod)));
            return surplus;
        }
        let chosen = ranking::pods_to_delete(self.rollout.now, &pods, count - surplus.len());
        surplus.extend(chosen.into_iter().filter_map(|pod| slots::of_pod(pod)));
        surplus
    }

    /// Begins to count the failures of an update, or of a rollback.
    fn begin(&mut self, status: &UpdateStatus) {
        self.replaced.clear();
        if self.new.set.is_some() {
            self.write();
        }
        self.set_status(status);
    }

    /// The slots that still have only an old pod.
    fn outdated(&self) -> Vec<u32> {
        let old: Slots = self.old.iter().flat_map(|set| set.slots.iter().copied()).collect();
        old.difference(&self.new.slots).copied().collect()
    }

    /// Removes slots from the old ReplicaSets that the new one has, too. If the new pod has failed,
    /// the old pod is kept.
    fn finish_replacements(&mut self) {
        let stops_first = self.update.stops_first();
        let new = &self.new;
        let is_replaced = |slot: &u32| {
            let pod = new.pods.get(slot);
            new.slots.contains(slot) && (stops_first || pod.is_some_and(|pod| can_take_over(pod)))
        };
        for old in &mut self.old {
            old.slots.retain(|slot| !is_replaced(slot));
        }
    }

    /// Replaces more pods, or ends the update.
    fn continue_update(&mut self) {
        let now = self.rollout.now;
        let mut progress = UpdateProgress::default();
        for slot in &self.replaced {
            let has_old_pod = self.old.iter().any(|set| set.pods.contains_key(slot));
            match self.new.pods.get(slot) {
                Some(pod) => progress.add(pod, has_old_pod, &self.update, now),
                // The old pod has to stop first, or the new one was deleted.
                None => progress.busy += 1,
            }
        }
        let outdated = self.outdated();
        let total = self.replaced.len() + outdated.len();
        let action = self.update.action_after(progress.failed.len(), total);
        if action.is_none() && !self.is_paused() {
            let count = self.update.parallelism(total).saturating_sub(progress.busy);
            let (blocked, free): (Vec<u32>, Vec<u32>) =
                outdated.iter().partition(|slot| self.is_blocked(**slot));
            free.into_iter().take(count).for_each(|slot| self.replace(slot));
            if !blocked.is_empty() {
                self.rollout.plan.requeue_in(BLOCKED_PAUSE);
            }
        }
        self.write();
        // Put these actions last: they can conflict with status updates of nodes, and a conflict
        // aborts the rest of the plan.
        self.rollout.plan.actions.append(&mut progress.records);
        let next_check = progress.next_check(&self.update, now);
        if let (Some(action), Some(failed)) = (action, progress.failed.first()) {
            self.handle_failure(failed, action);
        } else if let Some(pause) = next_check {
            self.rollout.plan.requeue_in(pause);
        } else if outdated.is_empty() && progress.busy == 0 && !self.rollout.patches_deployment {
            self.set_status(&self.update.completed(now));
        }
    }

    /// Whether the old pod in a slot would be stopped for a successor that can't start.
    fn is_blocked(&self, slot: u32) -> bool {
        let (cache, template) = (self.rollout.cache, &self.rollout.spec.template);
        let mut old = self.old.iter().filter_map(|set| set.pods.get(&slot));
        self.update.stops_first()
            && old.any(|pod| placement::pressure::blocks_successor(cache, pod, template))
    }

    /// Moves a slot to the new ReplicaSet.
    fn replace(&mut self, slot: u32) {
        self.new.slots.insert(slot);
        self.replaced.insert(slot);
        if self.update.stops_first() {
            self.old.iter_mut().for_each(|set| {
                set.slots.remove(&slot);
            });
        }
    }

    fn handle_failure(&mut self, failed: &Pod, action: UpdateFailureAction) {
        let (key, cache) = (self.rollout.key, self.rollout.cache);
        let status = self.update.rolled_back(failed);
        if action == UpdateFailureAction::RollBack
            && rollback::restore(key, &status, cache, &mut self.rollout.plan)
        {
            self.rollout.patches_deployment = true;
        } else {
            self.set_status(&self.update.paused(failed));
        }
    }

    fn set_status(&mut self, status: &UpdateStatus) {
        let patch = json!({"metadata": {"annotations": status_annotation(status)}});
        let meta = &self.rollout.deployment.metadata;
        let patch = edit::conditional_patch(self.rollout.key, meta, PatchedPart::Whole, patch);
        self.rollout.plan.push(patch);
        self.rollout.patches_deployment = true;
    }

    /// Applies a new placement of the service. Pods whose nodes do not meet it are stopped, with
    /// the parallelism of an update, and their ReplicaSet creates them on other nodes. The others
    /// get it: for the scheduler if they wait for a node, and else for the constraint enforcer.
    fn apply_placement(&mut self) {
        let (cache, template) = (self.rollout.cache, self.rollout.template());
        let constraints = NodeConstraints::of(template);
        let is_misplaced = |pod: &Pod| {
            let node: Option<&Arc<Node>> = pod.node_name().and_then(|node| cache.node(node));
            let both = constraints.as_ref().zip(node).filter(|_| pod.is_active());
            both.is_some_and(|(constraints, node)| !constraints.accept(node))
        };
        let pods = &self.new.pods;
        // A crash-looping task must not prevent others from moving.
        let is_busy =
            |slot: &&u32| pods.get(*slot).is_none_or(|pod| is_starting(pod) && !is_misplaced(pod));
        let busy = self.new.slots.iter().filter(is_busy).count();
        let count = self.update.parallelism(self.new.slots.len()).saturating_sub(busy);
        let (misplaced, fitting): (Vec<&Arc<Pod>>, Vec<&Arc<Pod>>) =
            pods.values().filter(|pod| pod.is_active()).partition(|pod| is_misplaced(pod));
        // If it is the node that has changed, the constraint enforcer decides.
        let moving = misplaced.into_iter().filter(|pod| unfit_node(pod, cache).is_none());
        let deletions = moving.take(count).map(|pod| delete_pod(pod));
        let renewals = fitting.into_iter().filter_map(|pod| placement::renewal(pod, template));
        let actions: Vec<_> = deletions.chain(renewals).collect();
        self.rollout.plan.actions.extend(actions);
    }

    /// Writes the slots of the ReplicaSets. The new one comes first, so that no slot is lost if the
    /// plan is not carried out completely.
    fn write(&mut self) {
        let has_old_slots = self.old.iter().any(|set| !set.slots.is_empty());
        let replaced = (!self.replaced.is_empty()).then(|| slots::to_text(&self.replaced));
        let stop_first = self.update.stops_first().then(|| "true".to_owned());
        let annotations = [
            (ANNOTATION_SLOTS, Some(slots::to_text(&self.new.slots))),
            (ANNOTATION_REPLACED_SLOTS, replaced),
            (ANNOTATION_STOP_FIRST, stop_first),
        ];
        let replicas = clamp_to_i32(self.new.slots.len());
        match &self.new.set {
            Some(set) => self.rollout.set_size(set, replicas, &annotations),
            None if replicas > 0 || !has_old_slots => {
                self.rollout.create_replica_set(replicas, &annotations);
            }
            None => {}
        }
        for old in &self.old {
            let annotations = [(ANNOTATION_SLOTS, Some(slots::to_text(&old.slots)))];
            let set = old.set.as_ref();
            // Old revisions without pods stay as they are.
            let has_changed = |set: &&OwnedReplicaSet| {
                !old.slots.is_empty() || set.annotation(ANNOTATION_SLOTS).is_some()
            };
            if let Some(set) = set.filter(has_changed) {
                self.rollout.set_size(set, clamp_to_i32(old.slots.len()), &annotations);
            }
        }
    }
}
