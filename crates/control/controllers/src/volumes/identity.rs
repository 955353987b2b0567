//! The identities of a stack's volumes, and how they keep a task from starting on other data.
//!
//! A volume's identity is the name of its PersistentVolume, which survives moves and restores. The
//! stack has the identities in an annotation, so recording one restarts no task.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use pontoon_cache::{Cache, Key};
use pontoon_model::docker;
use pontoon_model::docker_volumes::{VolumeUse, required_volumes};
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
use crate::daemon_set::daemon_pod::target_node;
use crate::plan::{PatchedPart, PlanAction};
use crate::task_history::workload_of;
use crate::{edit, slots};

/// The volume that a stack last had under a name, for one replica or node.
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
    #[serde(skip_serializing_if = "VolumeUser::is_first")]
    pub user: VolumeUser,
    /// Whether the stack has named it, because it is anonymous in the Compose file or the image.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unnamed: bool,
    /// Whether it is a preview's, which is erased at once and has no backups.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_of_preview: bool,
    pub state: MountState,
    /// Whether a user has deleted it to start over.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_released: bool,
}

/// Which of a service's tasks has a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum VolumeUser {
    /// The first replica, and all that share its volume.
    #[default]
    First,
    /// The replica with this number, which is at least 2.
    Replica(u32),
    /// The task of a global service on this node.
    Node(String),
}

impl VolumeUser {
    #[must_use]
    pub fn of_replica(number: u32) -> Self {
        if number > 1 { Self::Replica(number) } else { Self::First }
    }

    #[must_use]
    pub fn is_first(&self) -> bool {
        *self == Self::First
    }

    #[must_use]
    pub fn replica(&self) -> Option<u32> {
        match self {
            Self::First => Some(1),
            Self::Replica(number) => Some(*number),
            Self::Node(_) => None,
        }
    }

    /// Whether only other replicas have had this volume.
    fn is_stranger_to(&self, volume: &PersistentVolume) -> bool {
        self.replica().is_some_and(|number| {
            let (slots, ending) = (VolumeUse::of(volume).slots, format!(".{number}"));
            !slots.is_empty() && !slots.keys().any(|slot| slot.ends_with(&ending))
        })
    }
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
    /// The running version has the mount, but no longer this replica, or no task on this node.
    ScaledDown,
}

impl MountState {
    /// Whether the stack needs the volume to run.
    #[must_use]
    pub fn is_in_use(self) -> bool {
        matches!(self, Self::Mounted | Self::Required)
    }
}

/// The volumes in the annotations of a stack, or of what is left of a removed one.
#[must_use]
pub fn recorded_volumes(annotations: &BTreeMap<String, String>) -> Option<Vec<RecordedVolume>> {
    docker::annotation(Some(annotations), ANNOTATION_RECORDED_VOLUMES)
}

impl RecordedVolume {
    /// The volumes that have its name now, except those that are being deleted. For a global
    /// service, only the one on its node counts.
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
        if let VolumeUser::Node(node) = &self.user {
            volumes.retain(|volume| only_node(volume) == Some(node));
        }
        volumes
    }

    /// The recorded volume, or else a namesake into which a user has restored data.
    #[must_use]
    pub fn find(&self, namespace: &str, cache: &Cache) -> Option<Arc<PersistentVolume>> {
        let namesakes = self.namesakes(namespace, cache);
        let own = namesakes.iter().find(|it| self.id.is_none() || it.metadata.name == self.id);
        let restored = || {
            namesakes.iter().find(|it| {
                annotation(&it.metadata, ANNOTATION_RESTORED_AT).is_some()
                    && !self.user.is_stranger_to(it)
            })
        };
        own.or_else(restored).cloned()
    }

    /// Why its service would start without its data, and how to get the data back.
    #[must_use]
    pub fn why_missing(&self, namespace: &str, cache: &Cache) -> Option<String> {
        if self.find(namespace, cache).is_some() {
            return None;
        }
        let (name, user) = (self.full_name(), self.describe_user());
        let target = match namespace {
            NAMESPACE_DEFAULT => name.clone(),
            _ => format!("{name} -n {namespace}"),
        };
        let namesakes = self.namesakes(namespace, cache);
        let (fate, option) = match namesakes.iter().all(|it| self.user.is_stranger_to(it)) {
            true => ("", ""),
            false => (" and another volume has its name now", " --replace"),
        };
        let advice = match self.is_of_preview {
            true => "To start over, remove the preview and deploy it again".to_owned(),
            false => format!(
                "To get the data back, run `pontoon volume undelete {target}{option}` or `pontoon \
                 volume restore {target} --backup`"
            ),
        };
        Some(format!(
            "{user} would start without its data, because the volume {name} was deleted{fate}. \
             {advice}"
        ))
    }

    /// The name in commands, which has the node of a global service's volume.
    #[must_use]
    pub fn full_name(&self) -> String {
        match &self.user {
            VolumeUser::Node(node) => format!("{}@{node}", self.name),
            _ => self.name.clone(),
        }
    }

    fn describe_user(&self) -> String {
        match &self.user {
            VolumeUser::Replica(number) => format!("replica {number} of {}", self.service),
            _ => self.service.clone(),
        }
    }
}

/// The [required](MountState::Required) volumes of one task.
#[derive(Default)]
pub(super) struct RequiredVolumes<'c> {
    namespace: &'c str,
    /// The Docker name of the task's service.
    service: &'c str,
    /// `None` for a job that may run on any node.
    user: Option<VolumeUser>,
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
        volumes.retain(|volume| volume.state == MountState::Required);
        if volumes.is_empty() {
            return None;
        }
        let node = target_node(pod);
        let names = names_on(cache, pod, &node);
        let user = slots::of_pod(pod).map(VolumeUser::of_replica);
        let user = user.or((!node.is_empty()).then_some(VolumeUser::Node(node)));
        volumes.retain(|volume| {
            let is_mounted = match &volume.claim {
                Some(claim) => claim_names(pod).any(|name| name == *claim),
                None => names.contains(&volume.name),
            };
            is_mounted && (volume.user.is_first() || user.as_ref() == Some(&volume.user))
        });
        let service = docker::docker_name(&meta.name, Some(&meta.annotations));
        Some(Self { namespace, service, user, volumes })
    }

    /// Why the task can't start on any node.
    pub(super) fn why_missing(&self, cache: &Cache) -> Option<String> {
        self.volumes.iter().find_map(|volume| volume.why_missing(self.namespace, cache))
    }

    /// The nodes on which the task would get another volume with the same name. A record only ties
    /// its own replica, and a further replica may still join another one.
    pub(super) fn nodes_to_avoid(&self, cache: &Cache) -> Vec<String> {
        let is_own = |volume: &&RecordedVolume| {
            volume.service == self.service && self.user.as_ref() == Some(&volume.user)
        };
        let mut nodes = Vec::new();
        for volume in self.volumes.iter().filter(is_own) {
            let Some(own) = volume.find(self.namespace, cache) else { continue };
            let mut others = volume.namesakes(self.namespace, cache);
            others.retain(|other| {
                only_node(other) != only_node(&own)
                    && (volume.user.is_first() || !volume.user.is_stranger_to(other))
            });
            nodes.extend(others.iter().filter_map(|it| only_node(it)).map(str::to_owned));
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
