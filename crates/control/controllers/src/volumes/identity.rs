//! The identities of a stack's volumes, and how they keep a task from starting on other data.
//!
//! A volume's identity is the name of its PersistentVolume, which survives moves and restores. The
//! stack has the identities in an annotation, so recording one restarts no task.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use pontoon_cache::{Cache, Key};
use pontoon_model::docker;
use pontoon_model::docker_volumes::{required_volumes, slot_of};
use pontoon_model::names::{
    ANNOTATION_RECORDED_VOLUMES, ANNOTATION_REQUIRED_VOLUMES, ANNOTATION_RESTORED_AT,
    LABEL_DOCKER_SERVICE, LABEL_DOCKER_STACK, NAMESPACE_DEFAULT,
};
use pontoon_model::resource::STACKS;
use pontoon_model::stack::StackName;
use pontoon_model::volumes::{claim_names, only_node, volume_name};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::annotation;
use super::groups::service_of;
use super::named::{names_on, records_named};
use crate::edit;
use crate::plan::{PatchedPart, PlanAction};
use crate::task_history::workload_of;

/// The volume that a stack last had under a name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RecordedVolume {
    /// The name that users see.
    pub name: String,
    /// `None` for a Docker volume, whose claim only follows it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub claim: Option<String>,
    /// `None` if only a database's record names the volume. Any volume with the name counts then.
    pub id: Option<String>,
    /// The Docker name of the service that mounts it, and where.
    pub service: String,
    pub path: String,
    /// Whether the stack has named it, because it is anonymous in the Compose file or the image.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unnamed: bool,
    pub state: MountState,
    /// Whether a user has deleted it to start over.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_released: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum MountState {
    /// The running version mounts it, or did until the stack was stopped or removed.
    #[default]
    Mounted,
    /// A deployment is giving it to a service, whose tasks must not start without it.
    Required,
    /// Only an earlier version mounts it.
    Former,
}

/// The volumes in the annotations of a stack, or of what is left of a removed one.
#[must_use]
pub fn recorded_volumes(annotations: &BTreeMap<String, String>) -> Option<Vec<RecordedVolume>> {
    docker::annotation(Some(annotations), ANNOTATION_RECORDED_VOLUMES)
}

impl RecordedVolume {
    /// The volumes that have its name now, except those that are being deleted.
    #[must_use]
    pub fn namesakes(&self, namespace: &str, cache: &Cache) -> Vec<Arc<PersistentVolume>> {
        let mut volumes = match &self.claim {
            Some(name) => {
                let claim = cache.get::<PersistentVolumeClaim>(Some(namespace), name);
                let claim = claim.filter(|claim| claim.metadata.deletion_timestamp.is_none());
                let name = claim.and_then(|claim| volume_name(claim));
                let volume = name.and_then(|name| cache.get::<PersistentVolume>(None, name));
                Vec::from_iter(volume.cloned())
            }
            None if namespace == NAMESPACE_DEFAULT => records_named(cache, &self.name),
            None => Vec::new(),
        };
        // A claim keeps its volume from being deleted.
        volumes.retain(|it| self.claim.is_some() || it.metadata.deletion_timestamp.is_none());
        volumes
    }

    /// The recorded volume, or else a namesake into which a user has restored data.
    #[must_use]
    pub fn find(&self, namespace: &str, cache: &Cache) -> Option<Arc<PersistentVolume>> {
        let namesakes = self.namesakes(namespace, cache);
        let own = namesakes.iter().find(|it| self.id.is_none() || it.metadata.name == self.id);
        let restored = || {
            namesakes.iter().find(|it| annotation(&it.metadata, ANNOTATION_RESTORED_AT).is_some())
        };
        own.or_else(restored).cloned()
    }

    /// Why its service would start without its data, and how to get the data back.
    #[must_use]
    pub fn why_missing(&self, namespace: &str, cache: &Cache) -> Option<String> {
        if self.find(namespace, cache).is_some() {
            return None;
        }
        let Self { name, service, .. } = self;
        let target = match namespace {
            NAMESPACE_DEFAULT => name.clone(),
            _ => format!("{name} -n {namespace}"),
        };
        let (fate, option) = match self.namesakes(namespace, cache).is_empty() {
            true => ("", ""),
            false => (" and another volume has its name now", " --replace"),
        };
        Some(format!(
            "{service} would start without its data, because the volume {name} was deleted{fate}. \
             To get the data back, run `pontoon volume undelete {target}{option}` or `pontoon \
             volume restore {target} --backup`"
        ))
    }
}

/// The [required](MountState::Required) volumes of one task.
#[derive(Default)]
pub(super) struct RequiredVolumes<'c> {
    namespace: &'c str,
    /// The Docker name of the task's service.
    service: &'c str,
    volumes: Vec<RecordedVolume>,
}

impl<'c> RequiredVolumes<'c> {
    pub(super) fn of(cache: &'c Cache, pod: &Pod) -> Self {
        Self::of_stack_task(cache, pod).unwrap_or_default()
    }

    fn of_stack_task(cache: &'c Cache, pod: &Pod) -> Option<Self> {
        pod.metadata.labels.as_ref()?.get(LABEL_DOCKER_SERVICE)?;
        let meta = service_of(cache, workload_of(pod, cache)?.1).meta();
        let namespace = meta.namespace.as_deref()?;
        let stack = StackName::of_label(namespace, meta.labels.get(LABEL_DOCKER_STACK)?)?;
        let stack = cache.entry(&Key::new(STACKS, Some(namespace), &stack.name))?;

        let mut volumes = recorded_volumes(&stack.meta().annotations)?;
        let is_mounted = |volume: &RecordedVolume| match &volume.claim {
            Some(claim) => claim_names(pod).any(|name| name == *claim),
            None => names_on(cache, pod, "").contains(&volume.name),
        };
        volumes.retain(|volume| volume.state == MountState::Required && is_mounted(volume));
        let service = docker::docker_name(&meta.name, Some(&meta.annotations));
        Some(Self { namespace, service, volumes })
    }

    /// Why the task can't start on any node.
    pub(super) fn why_missing(&self, cache: &Cache) -> Option<String> {
        self.volumes.iter().find_map(|volume| volume.why_missing(self.namespace, cache))
    }

    /// The nodes on which the task would get another volume with the same name. Only the first
    /// replica is tied to the recorded volume, because the others may each have their own.
    pub(super) fn nodes_to_avoid(&self, cache: &Cache, pod: &Pod) -> Vec<String> {
        let is_first = || slot_of(pod).is_some_and(|slot| slot.ends_with(".1"));
        let mut nodes = Vec::new();
        for volume in self.volumes.iter().filter(|it| it.service == self.service && is_first()) {
            let Some(own) = volume.find(self.namespace, cache) else { continue };
            let namesakes = volume.namesakes(self.namespace, cache);
            let others = namesakes.iter().filter(|it| only_node(it) != only_node(&own));
            nodes.extend(others.filter_map(|it| only_node(it)).map(str::to_owned));
        }
        nodes
    }

    /// The write that tells `node` which Docker volumes it must not create, unless the task has it.
    /// A claim needs none, because it can't be deleted while a pod on a node uses it.
    pub(super) fn annotate(&self, cache: &Cache, pod: &Pod, node: &str) -> Option<PlanAction> {
        let identity = |volume: &RecordedVolume| {
            let found = volume.find(self.namespace, cache)?;
            let is_there = volume.claim.is_none() && only_node(&found) == Some(node);
            Some((volume.name.clone(), found.metadata.name.clone().filter(|_| is_there)?))
        };
        let wanted = BTreeMap::from_iter(self.volumes.iter().filter_map(identity));
        if wanted == required_volumes(pod) {
            return None;
        }
        let text = (!wanted.is_empty()).then(|| json!(wanted).to_string());
        let patch = json!({"metadata": {"annotations": {ANNOTATION_REQUIRED_VOLUMES: text}}});
        Some(edit::conditional_patch(&Key::of_pod(pod), &pod.metadata, PatchedPart::Whole, patch))
    }
}
