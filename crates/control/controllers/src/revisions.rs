//! The ControllerRevisions of DaemonSets and StatefulSets, which `kubectl rollout history` and
//! `undo` use. Each has a copy of a pod template, its hash as a label, and a revision number. The
//! highest number belongs to the current template.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::apps::v1::ControllerRevision;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_cache::{Cache, Key};
use pontoon_model::names::LABEL_CONTROLLER_REVISION_HASH;
use pontoon_model::resource;
use serde_json::{Value, json};

use crate::edit;
use crate::generated_name;
use crate::plan::{PatchedPart, Plan, PlanAction};
use crate::pod_template;

/// The field of a stored template that makes `kubectl rollout undo`, which applies it as a
/// strategic merge patch, replace the current template and not merge both.
const PATCH_DIRECTIVE: &str = "$patch";

/// The generation of the DaemonSet that first had a revision's template. Ansible's `k8s_rollback`
/// finds the previous revision by it.
const ANNOTATION_TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";

/// The revisions of a workload.
pub(crate) struct RevisionHistory {
    /// The latest revision with the current template; `None` until it is recorded.
    current: Option<Arc<ControllerRevision>>,
    /// The other revisions, oldest first.
    old: Vec<Arc<ControllerRevision>>,
    /// `status.collisionCount` of the workload.
    collisions: i32,
    /// The hash of the current template.
    pub(crate) template_hash: String,
}

impl RevisionHistory {
    pub(crate) fn new(
        revisions: Vec<Arc<ControllerRevision>>,
        template: &Value,
        collisions: Option<i32>,
    ) -> Self {
        let collisions = collisions.unwrap_or(0);
        let (mut current_revisions, mut old): (Vec<_>, Vec<_>) = revisions
            .into_iter()
            .partition(|r| pod_template::is_equivalent(&template_of(r), template));
        current_revisions.sort_by_key(|r| r.revision);
        let current = current_revisions.pop();
        old.extend(current_revisions);
        old.sort_by_key(|r| r.revision);
        // A recorded hash stays valid for its pods, although the collision count, which is part of
        // a new hash, may have changed since.
        let recorded_hash = current.as_ref().and_then(|r| hash_of(r));
        let template_hash = recorded_hash.map(str::to_owned).unwrap_or_else(|| {
            let hash = pod_template::hash(template, collisions);
            generated_name::hash_text(&hash, pod_template::HASH_LENGTH)
        });
        Self { current, old, collisions, template_hash }
    }

    /// The name of the revision with the current template, also before it is recorded.
    pub(crate) fn current_name(&self, workload: &Key) -> String {
        let recorded_name = self.current.as_ref().and_then(|r| r.metadata.name.clone());
        recorded_name.unwrap_or_else(|| generated_name::join(&workload.name, &self.template_hash))
    }

    /// The pod template of an old revision.
    pub(crate) fn old_template(&self, name: &str) -> Option<Value> {
        let revision = self.old.iter().find(|r| r.metadata.name.as_deref() == Some(name))?;
        Some(template_of(revision))
    }

    /// Records the current template as the latest revision. Returns false if the revision's name,
    /// which contains the hash, is taken: then the plan increments the collision count, and the
    /// next plan uses another hash.
    pub(crate) fn record(
        &self,
        workload: &Key,
        meta: &ObjectMeta,
        template: &Value,
        cache: &Cache,
        plan: &mut Plan,
    ) -> bool {
        let next_number = self.old.last().and_then(|r| r.revision).unwrap_or(0).saturating_add(1);
        if let Some(current) = &self.current {
            // After a rollback the current template has an old revision, which gets a new number.
            if current.revision.unwrap_or(0) < next_number {
                let patch = json!({ "revision": next_number });
                plan.push(edit::conditional_patch(
                    &key_of(current),
                    &current.metadata,
                    PatchedPart::Whole,
                    patch,
                ));
            }
            return true;
        }
        let name = self.current_name(workload);
        let namespace = workload.namespace.as_deref();
        let revision_key = Key::new(resource::CONTROLLER_REVISIONS, namespace, &name);
        if cache.entry(&revision_key).is_some() {
            let patch = json!({"status": {"collisionCount": self.collisions.saturating_add(1)}});
            plan.push(edit::conditional_patch(workload, meta, PatchedPart::Status, patch));
            return false;
        }
        let mut body = self.revision_body(workload, meta, template);
        body["metadata"]["name"] = json!(name);
        body["revision"] = json!(next_number);
        let namespace = workload.namespace.clone();
        plan.push(PlanAction::Create { resource: resource::CONTROLLER_REVISIONS, namespace, body });
        true
    }

    /// A new revision without its name and number.
    fn revision_body(&self, workload: &Key, meta: &ObjectMeta, template: &Value) -> Value {
        // The revision has the same labels as the pods.
        let mut labelled_template = template.clone();
        let hash_label =
            BTreeMap::from([(LABEL_CONTROLLER_REVISION_HASH, self.template_hash.as_str())]);
        pod_template::add_labels(&mut labelled_template, &hash_label);
        let mut stored_template = template.clone();
        stored_template[PATCH_DIRECTIVE] = json!("replace");
        let mut annotations = meta.annotations.clone();
        if workload.is(resource::DAEMON_SETS) {
            let generation = meta.generation.unwrap_or(1).to_string();
            annotations
                .get_or_insert_default()
                .insert(ANNOTATION_TEMPLATE_GENERATION.to_owned(), generation);
        }
        let uid = meta.uid.as_deref().unwrap_or_default();
        json!({
            "apiVersion": "apps/v1",
            "kind": "ControllerRevision",
            "metadata": {
                "namespace": workload.namespace,
                "labels": labelled_template["metadata"]["labels"],
                // `kubectl rollout history` shows one of them, the change cause.
                "annotations": annotations,
                "ownerReferences": [edit::controller_reference(workload, uid)],
            },
            "data": {"spec": {"template": stored_template}},
        })
    }

    /// Deletes the oldest revisions beyond `revisionHistoryLimit`, by default 10, except those in
    /// use, which are given by their names or hashes.
    pub(crate) fn delete_old_revisions(
        &self,
        history_limit: Option<i32>,
        in_use: &BTreeSet<&str>,
        plan: &mut Plan,
    ) {
        let history_limit = usize::try_from(history_limit.unwrap_or(10)).unwrap_or(0);
        let is_deletable = |r: &&Arc<ControllerRevision>| {
            let mut ids = r.metadata.name.as_deref().into_iter().chain(hash_of(r));
            r.metadata.deletion_timestamp.is_none() && !ids.any(|id| in_use.contains(id))
        };
        let excess = self.old.len().saturating_sub(history_limit);
        for revision in self.old.iter().filter(is_deletable).take(excess) {
            plan.push(PlanAction::delete(
                key_of(revision),
                revision.metadata.uid.clone().unwrap_or_default(),
            ));
        }
    }
}

/// The revision in the label of a pod: a DaemonSet's pod has the hash, a StatefulSet's the name.
pub(crate) fn of_pod(pod: &Pod) -> Option<&str> {
    let labels = pod.metadata.labels.as_ref()?;
    labels.get(LABEL_CONTROLLER_REVISION_HASH).map(String::as_str)
}

fn hash_of(revision: &ControllerRevision) -> Option<&str> {
    let labels = revision.metadata.labels.as_ref()?;
    labels.get(LABEL_CONTROLLER_REVISION_HASH).map(String::as_str)
}

fn key_of(revision: &ControllerRevision) -> Key {
    let meta = &revision.metadata;
    let name = meta.name.as_deref().unwrap_or_default();
    Key::new(resource::CONTROLLER_REVISIONS, meta.namespace.as_deref(), name)
}

/// The pod template of a revision.
fn template_of(revision: &ControllerRevision) -> Value {
    let mut template = revision.data.0.pointer("/spec/template").cloned().unwrap_or_default();
    if let Some(fields) = template.as_object_mut() {
        fields.remove(PATCH_DIRECTIVE);
    }
    template
}
