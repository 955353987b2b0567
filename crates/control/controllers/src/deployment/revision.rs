//! The revisions of a Deployment: creates the new ReplicaSet, numbers it, and deletes old ones
//! beyond the limit.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_cache::Key;
use pontoon_model::names::{
    ANNOTATION_CONFIG_HASH, ANNOTATION_DOCKER_LABELS, ANNOTATION_DOCKER_UPDATED,
    ANNOTATION_LAST_APPLIED, ANNOTATION_PLACEMENT, ANNOTATION_REVISION, ANNOTATION_UPDATE,
    ANNOTATION_UPDATE_STATUS, LABEL_POD_TEMPLATE_HASH,
};
use pontoon_model::resource;
use serde_json::{Value, json};

use super::rollout::{DESIRED_REPLICAS, MAX_REPLICAS, OwnedReplicaSet, Rollout};
use crate::edit;
use crate::generated_name;
use crate::plan::{PatchedPart, PlanAction};
use crate::pod_template;

/// The annotation with the former revision numbers of a ReplicaSet, such as `1,3`. It gets a new
/// number with each rollback to its template.
const REVISION_HISTORY: &str = "deployment.kubernetes.io/revision-history";
/// The maximum length of that annotation.
const MAX_HISTORY_BYTES: usize = 2_000;
/// Annotations of the Deployment that are not copied to ReplicaSets.
const NOT_COPIED: [&str; 11] = [
    ANNOTATION_LAST_APPLIED,
    "deprecated.deployment.rollback.to",
    ANNOTATION_REVISION,
    REVISION_HISTORY,
    DESIRED_REPLICAS,
    MAX_REPLICAS,
    ANNOTATION_CONFIG_HASH,
    ANNOTATION_DOCKER_LABELS,
    ANNOTATION_DOCKER_UPDATED,
    ANNOTATION_UPDATE,
    ANNOTATION_UPDATE_STATUS,
];

impl Rollout<'_> {
    /// Gives the new ReplicaSet the highest revision number and the Deployment's `minReadySeconds`
    /// and annotations, and records the number on the Deployment.
    pub(super) fn sync_revision(&mut self) {
        let Some(new) = self.new.clone() else { return };
        let highest_old = self.highest_old_revision();
        let current = of(&new.rs.metadata);
        let next = if current > highest_old { current } else { highest_old.saturating_add(1) };
        let mut annotations = self.copied_annotations();
        annotations.insert(ANNOTATION_REVISION.to_owned(), next.to_string());
        let is_rollback = next != current && current > 0;
        if is_rollback {
            let earlier =
                new.annotation(REVISION_HISTORY).map_or_else(String::new, |h| format!("{h},"));
            let history = format!("{earlier}{current}");
            // Cuts off the oldest numbers. Users may have written non-ASCII text to the annotation.
            let cut = history.ceil_char_boundary(history.len().saturating_sub(MAX_HISTORY_BYTES));
            annotations.insert(REVISION_HISTORY.to_owned(), history[cut..].to_owned());
        }
        let mut patch = edit::annotation_patch(&new.rs.metadata, &annotations);
        let min_ready = self.spec.min_ready_seconds.unwrap_or(0);
        if new.rs.spec.min_ready_seconds.unwrap_or(0) != min_ready {
            patch["spec"]["minReadySeconds"] = json!(min_ready);
        }
        self.add_placement(&new, &mut patch);
        if patch != json!({}) {
            self.plan.push(edit::conditional_patch(
                &new.key,
                &new.rs.metadata,
                PatchedPart::Whole,
                patch,
            ));
        }
        self.record_revision(next);
    }

    /// Adds the placement of a Docker service to the patch of the new ReplicaSet, if it has
    /// changed. That alone makes no new revision, but the next pods must have it.
    fn add_placement(&self, new: &OwnedReplicaSet, patch: &mut Value) {
        let templates = [new.rs.spec.template.as_ref(), Some(&self.spec.template)];
        let [recorded, placement] = templates.map(|template| {
            template?.metadata.as_ref()?.annotations.as_ref()?.get(ANNOTATION_PLACEMENT)
        });
        if recorded != placement {
            let annotations = json!({ANNOTATION_PLACEMENT: placement});
            patch["spec"]["template"]["metadata"]["annotations"] = annotations;
        }
    }

    fn highest_old_revision(&self) -> i64 {
        self.old.iter().map(|set| of(&set.rs.metadata)).max().unwrap_or(0)
    }

    /// Records the revision on the Deployment, which is no new generation of it.
    fn record_revision(&mut self, revision: i64) {
        let annotations = BTreeMap::from([(ANNOTATION_REVISION.to_owned(), revision.to_string())]);
        let meta = &self.deployment.metadata;
        let patch = edit::annotation_patch(meta, &annotations);
        if patch != json!({}) {
            let part = PatchedPart::StatusAndMetadata;
            self.plan.push(edit::conditional_patch(self.key, meta, part, patch));
            self.patches_deployment = true;
        }
    }

    /// The annotations of the Deployment that its ReplicaSets get.
    fn copied_annotations(&self) -> BTreeMap<String, String> {
        let annotations = self.deployment.metadata.annotations.iter().flatten();
        let copied = annotations.filter(|(k, _)| !NOT_COPIED.contains(&k.as_str()));
        copied.map(|(k, v)| (k.clone(), v.clone())).collect()
    }

    /// Creates the new ReplicaSet with as many replicas as a rolling update allows.
    pub(super) fn create_new_replica_set(&mut self) {
        let existing_replicas = 0;
        self.create_replica_set(self.allowed_new_replicas(existing_replicas), &[]);
    }

    /// Creates the new ReplicaSet with these replicas and annotations. Its name contains the
    /// template's hash, so that creating it twice has no effect. If another ReplicaSet has that
    /// name, it increments `collisionCount`, which changes the hash.
    pub(super) fn create_replica_set(
        &mut self,
        replicas: i32,
        annotations: &[(&str, Option<String>)],
    ) {
        let status = self.deployment.status.as_ref();
        let collisions = status.and_then(|s| s.collision_count).unwrap_or(0);
        let hash = pod_template::hash(self.template(), collisions);
        let template_hash = generated_name::hash_text(&hash, pod_template::HASH_LENGTH);
        let name = format!("{}-{template_hash}", self.key.name);
        let key = Key::new(resource::REPLICA_SETS, self.key.namespace.as_deref(), &name);
        if self.cache.entry(&key).is_some() {
            self.count_collision(collisions);
            return;
        }
        let revision = self.highest_old_revision().saturating_add(1);
        let mut body = self.replica_set_body(&name, &template_hash, replicas, revision);
        for (name, value) in annotations.iter().filter(|(_, value)| value.is_some()) {
            body["metadata"]["annotations"][*name] = json!(value);
        }
        let namespace = self.key.namespace.clone();
        self.plan.push(PlanAction::Create { resource: resource::REPLICA_SETS, namespace, body });
        if replicas > 0 {
            let message = format!("Scaled up replica set {name} from 0 to {replicas}");
            self.event("ScalingReplicaSet", message);
        }
        self.record_revision(revision);
    }

    fn count_collision(&mut self, collisions: i32) {
        let patch = json!({"status": {"collisionCount": collisions.saturating_add(1)}});
        let meta = &self.deployment.metadata;
        self.plan.push(edit::conditional_patch(self.key, meta, PatchedPart::Status, patch));
        self.patches_deployment = true;
    }

    fn replica_set_body(
        &self,
        name: &str,
        template_hash: &str,
        replicas: i32,
        revision: i64,
    ) -> Value {
        let mut template = self.template().clone();
        pod_template::add_labels(
            &mut template,
            &BTreeMap::from([(LABEL_POD_TEMPLATE_HASH, template_hash)]),
        );
        let mut selector = edit::to_json(&self.spec.selector);
        selector["matchLabels"][LABEL_POD_TEMPLATE_HASH] = json!(template_hash);
        let mut annotations = self.copied_annotations();
        for (key, value) in [
            (ANNOTATION_REVISION, revision.to_string()),
            (DESIRED_REPLICAS, self.bounds.replicas.to_string()),
            (MAX_REPLICAS, self.bounds.max_pods().to_string()),
        ] {
            annotations.insert(key.to_owned(), value);
        }
        let uid = self.deployment.metadata.uid.as_deref().unwrap_or_default();
        let labels = template["metadata"]["labels"].clone();
        json!({
            "apiVersion": "apps/v1",
            "kind": "ReplicaSet",
            "metadata": {
                "name": name,
                "namespace": self.key.namespace,
                "labels": labels,
                "annotations": annotations,
                "ownerReferences": [edit::controller_reference(self.key, uid)],
            },
            "spec": {
                "replicas": replicas,
                "minReadySeconds": self.spec.min_ready_seconds.unwrap_or(0),
                "selector": selector,
                "template": template,
            },
        })
    }

    /// Deletes the oldest ReplicaSets beyond `revisionHistoryLimit` that have no pods.
    pub(super) fn delete_old_revisions(&mut self) {
        let limit = usize::try_from(self.spec.revision_history_limit.unwrap_or(10)).unwrap_or(0);
        let is_unused = |set: &&OwnedReplicaSet| {
            let meta = &set.rs.metadata;
            let observed = set.rs.status.as_ref().and_then(|s| s.observed_generation).unwrap_or(0);
            let is_status_current = observed >= meta.generation.unwrap_or(0);
            set.replicas == 0
                && set.reported_replicas() == 0
                && is_status_current
                && meta.deletion_timestamp.is_none()
        };
        let mut unused: Vec<&OwnedReplicaSet> = self.old.iter().filter(is_unused).collect();
        unused.sort_by_key(|set| of(&set.rs.metadata));
        let excess = unused.len().saturating_sub(limit);
        let deletions: Vec<PlanAction> = unused[..excess].iter().map(|set| deletion(set)).collect();
        self.plan.actions.extend(deletions);
    }
}

fn deletion(set: &OwnedReplicaSet) -> PlanAction {
    PlanAction::delete(set.key.clone(), set.rs.metadata.uid.clone().unwrap_or_default())
}

/// The revision number of a ReplicaSet; 0 without one.
pub(crate) fn of(meta: &ObjectMeta) -> i64 {
    let annotations = meta.annotations.as_ref();
    annotations.and_then(|all| all.get(ANNOTATION_REVISION)?.parse().ok()).unwrap_or(0)
}
