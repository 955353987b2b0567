//! [`Rollout`]: a Deployment with its ReplicaSets, and the plan that the other modules add to.

use std::cell::OnceCell;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{Deployment, DeploymentSpec, ReplicaSet};
use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use pontoon_cache::{Cache, Key};
use pontoon_model::names::{ANNOTATION_REPLACED_SLOTS, ANNOTATION_SLOTS, ANNOTATION_STOP_FIRST};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource;
use serde_json::{Value, json};

use super::bounds::RolloutBounds;
use crate::availability;
use crate::claim::ControllerRefManager;
use crate::edit;
use crate::plan::{EventType, PatchedPart, Plan};
use crate::pod_template;
use crate::replica_set::clamp_to_i32;

/// The annotation of a ReplicaSet with the Deployment's replicas when it was last scaled.
pub(super) const DESIRED_REPLICAS: &str = "deployment.kubernetes.io/desired-replicas";
/// The annotation with the Deployment's maximum number of pods, with `maxSurge`, at that time.
pub(super) const MAX_REPLICAS: &str = "deployment.kubernetes.io/max-replicas";

/// A ReplicaSet of the Deployment, with the numbers of its pods.
#[derive(Clone, Debug)]
pub(super) struct OwnedReplicaSet {
    pub(super) key: Key,
    pub(super) rs: Arc<ReplicaSet>,
    /// `spec.replicas` once the plan is carried out.
    pub(super) replicas: i32,
    /// The number of available pods, at most `replicas`: the others are about to be deleted.
    pub(super) available: i32,
    /// The number of pods that are not terminating. More than `replicas` exist until the ReplicaSet
    /// controller has deleted the others.
    pub(super) existing_pods: i32,
}

impl OwnedReplicaSet {
    fn of(cache: &Cache, rs: Arc<ReplicaSet>, now: Timestamp) -> Self {
        let meta = &rs.metadata;
        // The ReplicaSet's own `minReadySeconds`: that of the Deployment only applies to the new
        // template, and could make old pods unavailable.
        let min_ready_seconds = rs.spec.min_ready_seconds.unwrap_or(0);
        let uid = meta.uid.as_deref().unwrap_or_default();
        let active_pods = || cache.controlled::<Pod>(uid).filter(|p| p.is_active());
        let is_available = |p: &&Arc<Pod>| availability::is_available(p, min_ready_seconds, now);
        let available = clamp_to_i32(active_pods().filter(is_available).count());
        let name = meta.name.as_deref().unwrap_or_default();
        let key = Key::new(resource::REPLICA_SETS, meta.namespace.as_deref(), name);
        let replicas = rs.spec.replicas.unwrap_or(1).max(0);
        let existing_pods = clamp_to_i32(active_pods().count());
        Self { key, replicas, available: available.min(replicas), existing_pods, rs }
    }

    pub(super) fn annotation(&self, name: &str) -> Option<&String> {
        self.rs.metadata.annotations.as_ref()?.get(name)
    }

    /// `status.replicas`, as the ReplicaSet controller last reported it.
    pub(super) fn reported_replicas(&self) -> i32 {
        self.rs.status.as_ref().map_or(0, |s| s.replicas)
    }

    /// Sorts by age, and by name if that is equal.
    pub(super) fn creation_order(&self) -> (Timestamp, &str) {
        let created = self.rs.metadata.creation_timestamp.as_ref();
        (created.map_or(Timestamp::MIN, |t| t.0), &self.key.name)
    }
}

/// A Deployment, its ReplicaSets and the plan so far.
pub(super) struct Rollout<'a> {
    pub(super) now: Timestamp,
    pub(super) key: &'a Key,
    pub(super) cache: &'a Cache,
    pub(super) deployment: &'a Deployment,
    pub(super) spec: &'a DeploymentSpec,
    pub(super) bounds: RolloutBounds,
    /// See [`Rollout::template`].
    template: OnceCell<Value>,
    /// The ReplicaSet with the current template; `None` until it is created.
    pub(super) new: Option<OwnedReplicaSet>,
    /// The other ReplicaSets, oldest first.
    pub(super) old: Vec<OwnedReplicaSet>,
    pub(super) plan: Plan,
    /// The Deployment as the subject of Events.
    pub(super) regarding: ObjectReference,
    /// Whether the plan patches the Deployment: then the next plan updates its status.
    pub(super) patches_deployment: bool,
}

impl<'a> Rollout<'a> {
    pub(super) fn read(
        now: Timestamp,
        key: &'a Key,
        cache: &'a Cache,
        deployment: &'a Deployment,
        spec: &'a DeploymentSpec,
    ) -> Self {
        let mut plan = Plan::none();
        let claim = ControllerRefManager::new(key, &deployment.metadata, &spec.selector);
        let sets = claim.claim::<ReplicaSet>(cache, &mut plan);
        let mut old: Vec<OwnedReplicaSet> =
            sets.into_iter().map(|rs| OwnedReplicaSet::of(cache, rs, now)).collect();
        old.sort_by(|a, b| a.creation_order().cmp(&b.creation_order()));
        let digest = |key: &Key| cache.entry(key).map(|entry| pod_template::digest(entry));
        let current = digest(key);
        let is_current = |set: &OwnedReplicaSet| current.is_some() && digest(&set.key) == current;
        // If several ReplicaSets have the current template, the oldest is the new one, so that the
        // choice does not change.
        let new = old.iter().position(is_current).map(|index| old.remove(index));
        let regarding = edit::object_reference(cache, key);
        plan.subject = Some(Box::new(regarding.clone()));
        let bounds = RolloutBounds::of(spec);
        Self {
            now,
            key,
            cache,
            deployment,
            spec,
            bounds,
            template: OnceCell::new(),
            new,
            old,
            plan,
            regarding,
            patches_deployment: false,
        }
    }

    /// The Deployment's pod template. Most plans don't need it.
    pub(super) fn template(&self) -> &Value {
        self.template.get_or_init(|| {
            let entry = self.cache.entry(self.key);
            entry.map(|entry| pod_template::of_workload(entry)).unwrap_or_default()
        })
    }

    /// All ReplicaSets, oldest first, the new one last.
    pub(super) fn all(&self) -> impl Iterator<Item = &OwnedReplicaSet> {
        self.old.iter().chain(&self.new)
    }

    /// The replicas of all ReplicaSets.
    pub(super) fn total_replicas(&self) -> i32 {
        self.all().map(|set| set.replicas).fold(0, i32::saturating_add)
    }

    /// The available pods of all ReplicaSets.
    pub(super) fn total_available(&self) -> i32 {
        self.all().map(|set| set.available).fold(0, i32::saturating_add)
    }

    /// Scales a ReplicaSet and updates its annotations. Returns whether its size changed.
    pub(super) fn scale(&mut self, set: &OwnedReplicaSet, replicas: i32) -> bool {
        let annotations =
            [(DESIRED_REPLICAS, self.bounds.replicas), (MAX_REPLICAS, self.bounds.max_pods())];
        let annotations = annotations.map(|(name, value)| (name, Some(value.to_string())));
        self.set_size(set, replicas, &annotations);
        set.replicas != replicas
    }

    /// Sets the size and these annotations of a ReplicaSet. `None` removes an annotation.
    pub(super) fn set_size(
        &mut self,
        set: &OwnedReplicaSet,
        replicas: i32,
        annotations: &[(&str, Option<String>)],
    ) {
        let mut patch = json!({});
        for (name, value) in annotations {
            if set.annotation(name) != value.as_ref() {
                patch["metadata"]["annotations"][*name] = json!(value);
            }
        }
        let previous = set.replicas;
        if previous != replicas {
            patch["spec"]["replicas"] = json!(replicas);
        }
        if patch == json!({}) {
            return;
        }
        self.plan.push(edit::conditional_patch(
            &set.key,
            &set.rs.metadata,
            PatchedPart::Whole,
            patch,
        ));
        if previous != replicas {
            self.report_scaling(&set.key.name, previous, replicas);
        }
    }

    /// Lets the ReplicaSets assign slots themselves, after the Deployment was updated as in
    /// Swarm before. Returns whether one did not.
    pub(super) fn withdraw_slots(&mut self) -> bool {
        let slotted = self.all().filter(|set| set.annotation(ANNOTATION_SLOTS).is_some());
        let slotted: Vec<OwnedReplicaSet> = slotted.cloned().collect();
        let names = [ANNOTATION_SLOTS, ANNOTATION_REPLACED_SLOTS, ANNOTATION_STOP_FIRST];
        for set in &slotted {
            self.set_size(set, set.replicas, &names.map(|name| (name, None::<String>)));
        }
        !slotted.is_empty()
    }

    fn report_scaling(&mut self, replica_set: &str, previous: i32, replicas: i32) {
        let direction = if replicas > previous { "up" } else { "down" };
        let message =
            format!("Scaled {direction} replica set {replica_set} from {previous} to {replicas}");
        self.event("ScalingReplicaSet", message);
    }

    pub(super) fn event(&mut self, reason: &'static str, message: String) {
        self.plan.event(&self.regarding, EventType::Normal, reason, message);
    }
}
