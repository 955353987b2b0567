//! The StatefulSet controller: runs a pod for each ordinal, which keeps its name and its claims.
//!
//! A pod takes the place of another only after that was removed from the store. Its node does that
//! when the containers have stopped, and the pod garbage collector when the node is fenced.

mod claims;
mod ordinal;
mod update;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{
    ControllerRevision, StatefulSet, StatefulSetSpec, StatefulSetStatus,
};
use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::{Cache, CacheChange, Key};
use pontoon_model::names::{
    LABEL_CONTROLLER_REVISION_HASH, LABEL_POD_INDEX, LABEL_STATEFUL_SET_POD_NAME,
};
use pontoon_model::pod_state::{PodExt, PodPhase};
use pontoon_model::resource;
use serde_json::{Value, json};

use crate::availability;
use crate::claim::ControllerRefManager;
use crate::edit;
use crate::plan::{EventType, PatchedPart, Plan, PlanAction};
use crate::pod_template;
use crate::replica_set::{MAX_BURST, delete_pod};
use crate::revisions::{self, RevisionHistory};
use claims::ClaimState;

/// The StatefulSets that a change affects.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    if change.key.is(resource::STATEFUL_SETS) {
        return vec![change.key.clone()];
    }
    let mut keys = change.controllers(resource::STATEFUL_SETS, cache);
    // Also the StatefulSets whose pods or claims have this name: they may adopt the object, or wait
    // for its deletion.
    let names = match ordinal::parse(&change.key.name) {
        Some((name, _)) if change.key.is(resource::PODS) => vec![name],
        Some((name, _)) if change.key.is(resource::PERSISTENT_VOLUME_CLAIMS) => {
            claims::possible_owners(name).collect()
        }
        _ => Vec::new(),
    };
    let namespace = change.key.namespace.as_deref();
    keys.extend(names.into_iter().map(|name| Key::new(resource::STATEFUL_SETS, namespace, name)));
    keys.retain(|key| key.is(resource::STATEFUL_SETS) && cache.entry(key).is_some());
    keys.sort();
    keys.dedup();
    keys
}

/// A version of the pod template, with the name of its ControllerRevision.
struct TemplateVersion {
    revision: String,
    template: Value,
}

/// A StatefulSet with its pods.
struct StatefulPods<'a> {
    now: Timestamp,
    key: &'a Key,
    cache: &'a Cache,
    set: &'a StatefulSet,
    spec: &'a StatefulSetSpec,
    /// The ordinals that should have a pod.
    wanted: Range<i64>,
    /// All pods by ordinal.
    pods: BTreeMap<i64, Arc<Pod>>,
    /// The version that the pods are updated to.
    new: TemplateVersion,
    /// The version before that; `None` if the last update is complete.
    old: Option<TemplateVersion>,
}

/// Creates, updates and deletes pods and claims, and updates the status.
pub(crate) fn reconcile(now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let Some(set) = cache.get::<StatefulSet>(key.namespace.as_deref(), &key.name) else {
        return plan;
    };
    let (spec, Some(entry)) = (&set.spec, cache.entry(key)) else { return plan };
    let claim = ControllerRefManager::new(key, &set.metadata, &spec.selector);
    let is_replica_name = |name: &str| ordinal::parse(name).is_some_and(|(set, _)| set == key.name);
    let pods: Vec<Arc<Pod>> = claim.claim_named(cache, is_replica_name, &mut plan);
    let revisions = claim.claim::<ControllerRevision>(cache, &mut plan);
    if !plan.is_empty() {
        // A plan patches an object only once: the next one continues with the adopted pods.
        return plan;
    }
    let template = pod_template::of_workload(entry);
    let status = set.status.as_ref();
    let history =
        RevisionHistory::new(revisions, &template, status.and_then(|s| s.collision_count));
    let is_terminating = set.metadata.deletion_timestamp.is_some();
    if !is_terminating && !history.record(key, &set.metadata, &template, cache, &mut plan) {
        // This plan only counts the name collision. The next one uses another name.
        return plan;
    }
    let old_revision = status.and_then(|s| s.current_revision.clone());
    let replicas = StatefulPods {
        now,
        key,
        cache,
        set,
        spec,
        wanted: ordinal::wanted(spec),
        pods: pods.into_iter().filter_map(|pod| Some((ordinal::of_pod(&pod)?, pod))).collect(),
        new: TemplateVersion { revision: history.current_name(key), template },
        old: old_revision.and_then(|revision| {
            let template = history.old_template(&revision)?;
            Some(TemplateVersion { revision, template })
        }),
    };
    // First, because a pod that cannot be created must not delay it.
    let new_status = replicas.status(&mut plan);
    plan.actions.extend(edit::status_patch(key, &set.metadata, status, &new_status));
    if !is_terminating {
        plan.subject = Some(Box::new(edit::object_reference(cache, key)));
        replicas.sync(&mut plan);
        replicas.delete_old_revisions(&history, &mut plan);
    }
    plan
}

impl StatefulPods<'_> {
    /// Whether pods are created and deleted one after the other.
    fn is_ordered(&self) -> bool {
        self.spec.pod_management_policy.as_deref() != Some("Parallel")
    }

    /// Takes the next steps: for the pods that should exist, then for surplus ones, then for
    /// outdated ones. With the policy OrderedReady each step waits for the one before.
    fn sync(&self, plan: &mut Plan) {
        self.sync_claim_owners(plan);
        if self.sync_wanted(plan) && self.delete_surplus(plan) {
            self.replace_outdated(plan);
        }
    }

    /// Creates missing pods. Returns whether the plan may go on.
    fn sync_wanted(&self, plan: &mut Plan) -> bool {
        let mut created = 0;
        for ordinal in self.wanted.clone() {
            let is_settled = match self.pods.get(&ordinal) {
                Some(pod) => self.sync_pod(ordinal, pod, plan),
                None => {
                    created += usize::from(self.create(ordinal, plan));
                    false
                }
            };
            if !is_settled && self.is_ordered() {
                return false;
            }
            if created == MAX_BURST {
                plan.requeue_in(Duration::ZERO);
                return false;
            }
        }
        true
    }

    /// Restores what an existing pod lacks. Returns whether the pods after it may be created.
    fn sync_pod(&self, ordinal: i64, pod: &Pod, plan: &mut Plan) -> bool {
        if pod.is_finished() {
            // The pod must run again whatever its exit code was, and the new pod needs the same
            // name.
            self.delete(pod, plan);
            return false;
        }
        if pod.is_terminating() {
            return false;
        }
        if pod.phase() == PodPhase::Pending {
            self.sync_claims(ordinal, plan);
        }
        let name = ordinal::name(self.key, ordinal);
        let index = ordinal.to_string();
        let labels = [(LABEL_STATEFUL_SET_POD_NAME, &name), (LABEL_POD_INDEX, &index)];
        let current = |label: &str| pod.metadata.labels.as_ref().and_then(|l| l.get(label));
        let missing: BTreeMap<&str, &String> =
            labels.into_iter().filter(|(label, value)| current(label) != Some(*value)).collect();
        if !missing.is_empty() {
            // An adopted pod.
            let pod_key = Key::new(resource::PODS, self.key.namespace.as_deref(), &name);
            let patch = json!({"metadata": {"labels": missing}});
            plan.push(edit::conditional_patch(&pod_key, &pod.metadata, PatchedPart::Whole, patch));
        }
        self.is_available(pod)
    }

    /// Creates the pod, or first its claims. Returns whether it planned anything but Events.
    fn create(&self, ordinal: i64, plan: &mut Plan) -> bool {
        let name = ordinal::name(self.key, ordinal);
        let pod_key = Key::new(resource::PODS, self.key.namespace.as_deref(), &name);
        if let Some(other) = self.cache.entry(&pod_key) {
            // If the pod's StatefulSet was deleted, the pod will be deleted soon, too.
            let is_orphaned =
                other.controller().is_some_and(|uid| self.cache.by_uid(uid).is_none());
            if !other.meta().is_terminating() && !is_orphaned {
                let message = format!("Pod {name} exists, but does not belong to the StatefulSet");
                self.event(EventType::Warning, "FailedCreate", message, plan);
            }
            return false;
        }
        match self.sync_claims(ordinal, plan) {
            ClaimState::Created => true,
            ClaimState::Terminating => false,
            ClaimState::Existing => {
                plan.push(self.new_pod(ordinal, &name));
                let set = &self.key.name;
                let message = format!("create Pod {name} in StatefulSet {set} successful");
                self.event(EventType::Normal, "SuccessfulCreate", message, plan);
                true
            }
        }
    }

    /// Creates a pod of the version that its ordinal should have.
    fn new_pod(&self, ordinal: i64, name: &str) -> PlanAction {
        let has_old_version = ordinal < self.first_updated();
        let version = self.old.as_ref().filter(|_| has_old_version).unwrap_or(&self.new);
        let mut template = version.template.clone();
        let index = ordinal.to_string();
        let labels = BTreeMap::from([
            (LABEL_STATEFUL_SET_POD_NAME, name),
            (LABEL_POD_INDEX, index.as_str()),
            (LABEL_CONTROLLER_REVISION_HASH, version.revision.as_str()),
        ]);
        pod_template::add_labels(&mut template, &labels);
        if let Some(pod_spec) = template.get_mut("spec").and_then(Value::as_object_mut) {
            // The pod's DNS name is `hostname.subdomain.namespace.svc.cluster.local`.
            pod_spec.insert("hostname".to_owned(), json!(name));
            pod_spec.remove("subdomain");
            if let Some(service) = self.spec.service_name.as_ref().filter(|s| !s.is_empty()) {
                pod_spec.insert("subdomain".to_owned(), json!(service));
            }
            self.add_claim_volumes(ordinal, pod_spec);
        }
        let uid = self.set.metadata.uid.as_deref().unwrap_or_default();
        pod_template::create_pod(&template, name, self.key, uid)
    }

    /// Deletes a pod, unless it is terminating already.
    fn delete(&self, pod: &Pod, plan: &mut Plan) {
        if pod.is_terminating() {
            return;
        }
        plan.push(delete_pod(pod));
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        let message = format!("delete Pod {name} in StatefulSet {} successful", self.key.name);
        self.event(EventType::Normal, "SuccessfulDelete", message, plan);
    }

    fn event(&self, kind: EventType, reason: &'static str, message: String, plan: &mut Plan) {
        plan.event(&edit::object_reference(self.cache, self.key), kind, reason, message);
    }

    /// Whether the pod has been ready for `minReadySeconds`, and is not terminating.
    fn is_available(&self, pod: &Pod) -> bool {
        let min_ready_seconds = self.spec.min_ready_seconds.unwrap_or(0);
        pod.is_active() && availability::is_available(pod, min_ready_seconds, self.now)
    }

    /// The new status. The key is requeued for the time when the next pod becomes available.
    fn status(&self, plan: &mut Plan) -> StatefulSetStatus {
        let new_revision = self.new.revision.as_str();
        let old_revision = self.old.as_ref().map_or(new_revision, |old| old.revision.as_str());
        let (mut ready, mut available, mut current, mut updated) = (0, 0, 0, 0);
        for pod in self.pods.values() {
            ready += i32::from(pod.is_ready());
            let min_ready_seconds = self.spec.min_ready_seconds.unwrap_or(0);
            match availability::available_in(pod, min_ready_seconds, self.now) {
                Some(left) if left.is_zero() => available += 1,
                Some(left) => plan.requeue_in(left.unsigned_abs()),
                None => {}
            }
            if !pod.is_terminating() {
                let revision = revisions::of_pod(pod);
                current += i32::from(revision == Some(old_revision));
                updated += i32::from(revision == Some(new_revision));
            }
        }
        let existing = i32::try_from(self.pods.len()).unwrap_or(i32::MAX);
        let wanted = self.spec.replicas.unwrap_or(1);
        let is_updated = !self.is_on_delete() && [existing, ready, updated] == [wanted; 3];
        let current_revision = if is_updated { new_revision } else { old_revision };
        StatefulSetStatus {
            replicas: existing,
            ready_replicas: Some(ready),
            available_replicas: Some(available),
            current_replicas: Some(if is_updated { updated } else { current }),
            updated_replicas: Some(updated),
            current_revision: Some(current_revision.to_owned()),
            update_revision: Some(new_revision.to_owned()),
            observed_generation: self.set.metadata.generation,
            ..self.set.status.clone().unwrap_or_default()
        }
    }

    /// Deletes old revisions beyond `revisionHistoryLimit`. A negative limit keeps all.
    fn delete_old_revisions(&self, history: &RevisionHistory, plan: &mut Plan) {
        let limit = self.spec.revision_history_limit;
        if limit.is_some_and(i32::is_negative) {
            return;
        }
        let of_pods = self.pods.values().filter_map(|pod| revisions::of_pod(pod));
        let old = self.old.as_ref().map(|old| old.revision.as_str());
        let in_use: BTreeSet<&str> = of_pods.chain(old).collect();
        history.delete_old_revisions(limit, &in_use, plan);
    }
}
