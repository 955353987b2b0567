//! Docker's named volumes in the cluster. Each one on a node has a *record*: a
//! PersistentVolume, and a claim in the namespace `default`. Managers write both as the node
//! reports, and deleting them deletes no data.

// Docker volumes can't simply be claims: `docker run -v` must work without a quorum, tools expect
// `volumes/NAME/_data`, and each node may have its own volume of one name. So the record follows
// the volume. Deleting it deletes no data, and an absent volume is a problem rather than a removal.
// The claim's name derives from Docker's, so a recreated volume finds its backups. The record names
// the task slots that used it, because task history can be erased. Kubernetes pods can't mount
// these claims, since `docker volume rm` and pauses wouldn't know of them.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::docker::{self, ContainerSettings, VolumeSettings};
use crate::names::{
    ANNOTATION_BACKUP, ANNOTATION_BACKUP_STATUS, ANNOTATION_CONTAINER, ANNOTATION_COPIES,
    ANNOTATION_COPIES_STATUS, ANNOTATION_DOCKER_VOLUME, ANNOTATION_DOCKER_VOLUME_USE,
    ANNOTATION_ERASE_ON_DELETE, ANNOTATION_PRE_DEPLOY_COPY, ANNOTATION_PROVISIONED_BY,
    ANNOTATION_REQUIRED_VOLUMES, ANNOTATION_SLOT, LABEL_DOCKER_CONTAINER, LABEL_DOCKER_SERVICE,
    LABEL_LEAVE_VOLUMES, NAMESPACE_DEFAULT, PROVISIONER_DOCKER, STORAGE_CLASS_DOCKER,
};
use crate::pod_state::{PodExt, PodPhase};
use crate::task_placeholders::PlaceholderValues;

/// The labels of a volume that begin with this are options, and become annotations of its claim.
pub const OPTION_PREFIX: &str = "pontoon.io/";
pub const OPTIONS: [&str; 4] =
    [ANNOTATION_COPIES, ANNOTATION_BACKUP, ANNOTATION_ERASE_ON_DELETE, ANNOTATION_PRE_DEPLOY_COPY];
/// The names of the PersistentVolumes begin with this, and end with 32 hexadecimal digits.
pub const VOLUME_PREFIX: &str = "docker-";
/// The most volumes of one node that have a record.
pub const RECORDS_MAX: usize = 1000;
/// The most containers and slots in a record.
pub const CONTAINERS_MAX: usize = 8;
const SLOTS_MAX: usize = 256;
/// How much of Docker's name is in that of a claim.
const STEM_MAX: usize = 48;

/// The labels of a volume in Docker.
pub type VolumeLabels = BTreeMap<String, String>;

/// What a node has reported of a volume: [`ANNOTATION_DOCKER_VOLUME_USE`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VolumeUse {
    /// The volume gets these labels on another node, too.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: VolumeLabels,
    /// The disk usage of its files; 0 only if it has none. `None` until that is measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// The names of some containers of `docker run` that have it, running or not.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub containers: Vec<String>,
    /// The [slots](slot_of) whose tasks have run with it, each with the second in which its last
    /// such task was created. A slot belongs to the volume with the latest time.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub slots: BTreeMap<String, i64>,
}

impl VolumeUse {
    /// Empty for a volume that is not Docker's.
    #[must_use]
    pub fn of(volume: &PersistentVolume) -> Self {
        let annotations = volume.metadata.annotations.as_ref();
        docker::annotation(annotations, ANNOTATION_DOCKER_VOLUME_USE).unwrap_or_default()
    }

    /// The record after a report. A report has only the slots of present tasks, and the record
    /// keeps the others.
    #[must_use]
    pub fn after(&self, report: &Self) -> Self {
        let mut slots = self.slots.clone();
        for (slot, time) in &report.slots {
            let known = slots.entry(slot.clone()).or_insert(*time);
            *known = (*known).max(*time);
        }

        let mut newest: Vec<(String, i64)> = slots.into_iter().collect();
        newest.sort_by_key(|(_, time)| std::cmp::Reverse(*time));
        newest.truncate(SLOTS_MAX);

        Self {
            labels: report.labels.clone(),
            bytes: report.bytes.or(self.bytes),
            containers: report.containers.iter().take(CONTAINERS_MAX).cloned().collect(),
            slots: newest.into_iter().collect(),
        }
    }
}

/// Docker's name of the volume that a PersistentVolume or a claim records; `None` for others.
#[must_use]
pub fn docker_name(object: &ObjectMeta) -> Option<&str> {
    object.annotations.as_ref()?.get(ANNOTATION_DOCKER_VOLUME).map(String::as_str)
}

/// Whether a PersistentVolume is the record of one of Docker's volumes.
#[must_use]
pub fn is_record(volume: &PersistentVolume) -> bool {
    let annotations = volume.metadata.annotations.as_ref();
    let provisioner = annotations.and_then(|all| all.get(ANNOTATION_PROVISIONED_BY));
    provisioner.is_some_and(|name| name == PROVISIONER_DOCKER)
}

/// The name of the Docker volume that this PersistentVolume records, if any.
#[must_use]
pub fn recorded_name(volume: &PersistentVolume) -> Option<&str> {
    docker_name(&volume.metadata).filter(|_| is_record(volume))
}

/// Whether quotas and limit ranges leave a claim alone. Users can write such a claim, but it gets
/// no storage: it names its volume, and no provisioner makes volumes with such names.
#[must_use]
pub fn is_exempt_claim(claim: &Value) -> bool {
    claim["metadata"]["namespace"] == NAMESPACE_DEFAULT
        && claim["spec"]["storageClassName"] == STORAGE_CLASS_DOCKER
        && claim["spec"]["volumeName"].as_str().is_some_and(is_record_name)
}

/// Whether a record can have this name.
#[must_use]
pub fn is_record_name(volume: &str) -> bool {
    volume.strip_prefix(VOLUME_PREFIX).is_some_and(is_id)
}

/// Whether a text has 32 hexadecimal digits, as the names of records and their directories do.
#[must_use]
pub fn is_id(text: &str) -> bool {
    text.len() == 32 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// The name of the directory in a record's path. New data gets another one.
#[must_use]
pub fn directory(volume: &PersistentVolume) -> Option<&str> {
    volume.spec.as_ref()?.local.as_ref()?.path.rsplit('/').next()
}

/// The name of the claim of the first volume with this name. It has a hash, so that it takes no
/// name that users want.
#[must_use]
pub fn first_claim_name(name: &str) -> String {
    hashed_name(name, name)
}

/// The names that the claim of a volume on this node may get, by preference.
pub fn claim_names<'a>(name: &'a str, node: &'a str) -> impl Iterator<Item = String> + 'a {
    let others = (0..16).map(move |number| hashed_name(name, &format!("{name}@{node}#{number}")));
    std::iter::once(first_claim_name(name)).chain(others)
}

fn hashed_name(name: &str, hashed: &str) -> String {
    let allowed = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let stem: String = name.chars().take(STEM_MAX).map(allowed).collect();
    let hash = Sha256::digest(hashed.as_bytes());
    let hash = u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]);
    format!("{}-{hash:08x}", stem.trim_matches('-'))
}

/// The options among the labels of a volume.
#[must_use]
pub fn options(labels: &VolumeLabels) -> VolumeLabels {
    let options = labels.iter().filter(|(key, _)| is_option(key));
    options.map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// Whether a label is an option. Others with [`OPTION_PREFIX`] are refused.
#[must_use]
pub fn is_option(key: &str) -> bool {
    OPTIONS.contains(&key)
}

/// Whether an empty volume must not take the place of this one's lost data: a service has relied on
/// the data, or there may be something to restore.
#[must_use]
pub fn is_worth_restoring(volume: &PersistentVolume) -> bool {
    let has = |name: &str| volume.metadata.annotations.iter().any(|all| all.contains_key(name));
    let used = VolumeUse::of(volume);
    has(ANNOTATION_BACKUP_STATUS)
        || has(ANNOTATION_COPIES_STATUS)
        || used.labels.contains_key(ANNOTATION_COPIES)
        || (!used.slots.is_empty() && used.bytes != Some(0))
}

/// Whether a service with these labels in Docker has this item in [`LABEL_LEAVE_VOLUMES`].
#[must_use]
pub fn may_leave(labels: &BTreeMap<String, String>, item: &str) -> bool {
    let items = labels.get(LABEL_LEAVE_VOLUMES);
    items.is_some_and(|items| items.split(',').any(|listed| listed.trim() == item))
}

/// Whether a pod is the mirror of a container of `docker run`.
#[must_use]
pub fn is_container(pod: &Pod) -> bool {
    pod.metadata.labels.as_ref().is_some_and(|all| all.contains_key(LABEL_DOCKER_CONTAINER))
}

/// The slot of a replicated service's task, as `SERVICE.NUMBER` with the name of the workload.
#[must_use]
pub fn slot_of(pod: &Pod) -> Option<String> {
    let service = pod.metadata.labels.as_ref()?.get(LABEL_DOCKER_SERVICE)?;
    let slot =
        pod.metadata.annotations.as_ref()?.get(ANNOTATION_SLOT).filter(|slot| *slot != "0")?;
    Some(format!("{service}.{slot}"))
}

/// The named volumes that a task's node must not create, each with the name of its record.
#[must_use]
pub fn required_volumes(pod: &Pod) -> BTreeMap<String, String> {
    docker::annotation(pod.metadata.annotations.as_ref(), ANNOTATION_REQUIRED_VOLUMES)
        .unwrap_or_default()
}

/// Whether the container of a task has ever started.
#[must_use]
pub fn has_run(pod: &Pod) -> bool {
    let statuses = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
    let mut states = statuses.flat_map(|status| status.state.iter().chain(&status.last_state));
    pod.phase() == PodPhase::Running || states.any(|state| state.terminated.is_some())
}

/// The named volumes that a task or container has on a node's disk if it runs on `node`, with
/// their placeholders replaced. Volumes with mount options are elsewhere.
#[must_use]
pub fn mounted_by(pod: &Pod, node: &str, node_uid: Option<&str>) -> Vec<VolumeSettings> {
    mounted_by_name(pod, node, node_uid).into_values().collect()
}

/// Like [`mounted_by`], by the names that the volumes have in the pod.
pub fn mounted_by_name(
    pod: &Pod,
    node: &str,
    node_uid: Option<&str>,
) -> BTreeMap<String, VolumeSettings> {
    let settings: Option<ContainerSettings> =
        docker::annotation(pod.metadata.annotations.as_ref(), ANNOTATION_CONTAINER);
    let is_dockers = pod.metadata.namespace.as_deref() == Some(NAMESPACE_DEFAULT);
    let Some(settings) = settings.filter(|_| is_dockers) else { return BTreeMap::new() };

    let node_id = node_uid.and_then(crate::swarm_id::from_uid);
    let values = PlaceholderValues {
        pod: &pod.metadata,
        restarts: 0,
        node_name: node,
        node_id: node_id.as_deref(),
        architecture: std::env::consts::ARCH,
    };
    let has_templates = settings.templates;
    let expand = |mut volume: VolumeSettings| {
        if has_templates {
            for text in std::iter::once(&mut volume.name).chain(volume.labels.values_mut()) {
                *text = values.expand(text).ok()?;
            }
        }
        Some(volume)
    };

    let is_on_disk = |volume: &VolumeSettings| {
        !volume.name.is_empty() && volume.options.is_empty() && volume.class.is_none()
    };
    let on_disk = settings.volumes.into_iter().filter(|(_, volume)| is_on_disk(volume));
    on_disk.filter_map(|(name, volume)| Some((name, expand(volume)?))).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::validate::name::label_value;

    #[test]
    fn every_name_of_docker_has_its_own_claims() {
        let long = "A_".repeat(127);
        let names = ["chat_db", "chat.db", "Chat_db", "chat-db", "9", &long, &format!("{long}b")];
        let mut claims: Vec<String> =
            names.iter().flat_map(|name| claim_names(name, "a").take(3)).collect();
        for claim in &claims {
            assert!(label_value(claim).is_empty() && *claim == claim.to_lowercase(), "{claim}");
        }

        claims.sort();
        claims.dedup();
        assert_eq!(claims.len(), 3 * names.len());
        assert_eq!(claim_names("chat_db", "b").next(), Some(first_claim_name("chat_db")));
    }

    #[test]
    fn a_record_keeps_the_newest_slots_and_settles() {
        let with = |slots: std::ops::Range<i64>| VolumeUse {
            slots: slots.map(|number| (format!("web.{number}"), number)).collect(),
            ..VolumeUse::default()
        };
        let record = VolumeUse { bytes: Some(7), ..with(0..200) };
        let report = with(100..400);

        let after = record.after(&report);
        assert_eq!(after, VolumeUse { bytes: Some(7), ..with(144..400) });
        assert_eq!(after.after(&report), after);
    }

    #[test]
    fn a_task_mounts_the_volumes_that_its_placeholders_name() {
        let volumes = json!({
            "a": {"name": "db-{{.Task.Slot}}-{{.Node.Hostname}}"}, "b": {"name": ""},
            "c": {"name": "share", "options": {"type": "nfs"}},
            "d": {"name": "fast", "class": {"name": "ssd"}},
        });
        let settings = json!({"templates": true, "volumes": volumes}).to_string();
        let pod = json!({"metadata": {
            "namespace": "default", "labels": {LABEL_DOCKER_SERVICE: "db"},
            "annotations": {ANNOTATION_CONTAINER: settings, ANNOTATION_SLOT: "2"},
        }});
        let pod: Pod = serde_json::from_value(pod).unwrap();

        let names: Vec<_> = mounted_by(&pod, "b", None).into_iter().map(|it| it.name).collect();
        assert_eq!((names, slot_of(&pod)), (vec!["db-2-b".to_owned()], Some("db.2".to_owned())));
    }
}
