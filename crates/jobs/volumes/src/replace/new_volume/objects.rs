//! The PersistentVolume and the claim of a volume that is created with data.

use std::slice::from_ref;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use pontoon_apiserver::WriteOptions;
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::volumes::storage_class;
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::backup_layout::{TaggedSnapshot, node_path};
use pontoon_model::docker_volumes::{VolumeLabels, VolumeUse, claim_names, recorded_name};
use pontoon_model::names::{
    ANNOTATION_DOCKER_VOLUME, ANNOTATION_DOCKER_VOLUME_USE, ANNOTATION_PROVISIONED_BY,
    ANNOTATION_RESTORED_AT, DOCKER_VOLUMES_DIRECTORY, PROVISIONER_DOCKER, PROVISIONER_LOCAL,
    STORAGE_CLASS_DOCKER, STORAGE_CLASS_LOCAL,
};
use pontoon_model::resource::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES};
use pontoon_model::volumes::{class_of_claim, only_node, requested_size};
use pontoon_mounts::deleted::FormerClaim;
use pontoon_restic::Client;
use serde_json::{Value, json};

use crate::backup_reader::VolumeBackup;
use crate::claims::{Claims, reference};
use crate::coordinator::{ReportStep, VolumeCoordinator};
use crate::cutover::NewData;
use crate::hold::affinity;
use crate::replace::fill::Fill;
use crate::restore::awaited::keep_on_node;

const GIB: u64 = 1 << 30;

/// The claim that is to get a new volume.
pub(super) struct WantedClaim {
    pub name: ClaimName,
    /// The claim, if it exists and waits for its first volume.
    pub waiting: Option<PersistentVolumeClaim>,
    /// Otherwise this is created.
    pub template: Value,
    /// Whether the volume gets the only copy of the data. It then retains the data at first,
    /// because the volume is deleted if the claim gets another one.
    pub is_only_copy: bool,
}

/// A volume that is to be created.
pub(crate) struct NewVolume {
    pub claim: ClaimName,
    /// Its name for the user.
    pub shown: String,
    pub node: String,
    /// The name of the PersistentVolume.
    pub name: String,
    /// The PersistentVolume, without its path.
    volume: Value,
    /// The claim, unless it exists or the node of a Docker volume reports it.
    new_claim: Option<Value>,
}

impl NewVolume {
    pub(super) async fn of_claim(
        volumes: &VolumeCoordinator,
        name: String,
        node: String,
        wanted: WantedClaim,
    ) -> Result<Self, RpcError> {
        let WantedClaim { name: claim, waiting, mut template, is_only_copy } = wanted;
        template["spec"]["volumeName"] = json!(name);
        let new_claim = waiting.is_none().then(|| template.clone());
        let checked: PersistentVolumeClaim = match waiting {
            Some(waiting) => waiting,
            None => {
                // A quota or a wrong name shows before the data is touched.
                let dry_run = WriteOptions { dry_run: true, ..WriteOptions::default() };
                let namespace = Some(claim.namespace.as_str());
                let objects = &volumes.objects;
                let tried = objects.create(PERSISTENT_VOLUME_CLAIMS, namespace, template, &dry_run);
                tried.await?.typed().map_err(|error| RpcError::internal(&error))?
            }
        };

        let class = class_of_claim(&checked).unwrap_or_default();
        let found = storage_class(&volumes.view.read(), class).cloned();
        // The class of a deleted volume may be gone.
        if found.as_ref().map_or(!is_only_copy, |found| found.provisioner != PROVISIONER_LOCAL) {
            return Err(RpcError::conflict(format!(
                "the StorageClass {class:?} of {claim} doesn't store data on the nodes' disks; use \
                 a StorageClass with the provisioner {PROVISIONER_LOCAL}, or add --as NAME to \
                 create a separate volume"
            )));
        }
        let policy = match is_only_copy {
            true => Some("Retain".to_owned()),
            false => found.and_then(|found| found.reclaim_policy.clone()),
        };

        let spec = json!(checked.spec);
        let mut volume = json!({
            "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name},
            "spec": {
                "accessModes": spec["accessModes"],
                "capacity": {"storage": spec["resources"]["requests"]["storage"]},
                "claimRef": reference(&claim),
                "persistentVolumeReclaimPolicy": policy,
                "storageClassName": class,
            },
        });
        keep_on_node(&mut volume, &node);
        Ok(Self { shown: claim.to_string(), claim, node, name, volume, new_claim })
    }

    /// The record of a Docker volume with the name in `wanted`. Its claim gets a free name.
    pub(crate) fn of_docker(
        volumes: &VolumeCoordinator,
        name: String,
        node: String,
        wanted: &ClaimName,
        labels: VolumeLabels,
    ) -> Result<Self, RpcError> {
        let namespace = wanted.namespace.clone();
        let is_free = |claim: &String| {
            volumes.view.read().get::<PersistentVolumeClaim>(Some(&namespace), claim).is_none()
        };
        let free = claim_names(&wanted.name, &node).find(is_free).ok_or_else(|| {
            RpcError::conflict(
                "can't create the volume's claim, because all possible names are taken",
            )
        })?;
        let claim = ClaimName { namespace, name: free };

        let used = VolumeUse { labels, ..VolumeUse::default() };
        let annotations = json!({
            ANNOTATION_PROVISIONED_BY: PROVISIONER_DOCKER,
            ANNOTATION_DOCKER_VOLUME: wanted.name,
            ANNOTATION_DOCKER_VOLUME_USE: json!(used).to_string(),
        });
        let volume = json!({
            "apiVersion": "v1", "kind": "PersistentVolume",
            "metadata": {"name": name, "annotations": annotations},
            "spec": {
                "accessModes": ["ReadWriteOnce"],
                "capacity": {"storage": "1"},
                "claimRef": reference(&claim),
                "nodeAffinity": affinity(&node),
                "persistentVolumeReclaimPolicy": "Retain",
                "storageClassName": STORAGE_CLASS_DOCKER,
            },
        });
        Ok(Self { claim, shown: wanted.name.clone(), node, name, volume, new_claim: None })
    }

    /// A volume that exists already, and whose claim needn't be created.
    pub(super) fn created(volume: &PersistentVolume) -> Self {
        let owner =
            volume.spec.as_ref().and_then(|spec| spec.claim_ref.clone()).unwrap_or_default();
        let claim = ClaimName {
            namespace: owner.namespace.unwrap_or_default(),
            name: owner.name.unwrap_or_default(),
        };
        Self {
            shown: recorded_name(volume).map_or_else(|| claim.to_string(), str::to_owned),
            claim,
            node: only_node(volume).unwrap_or_default().to_owned(),
            name: volume.metadata.name.clone().unwrap_or_default(),
            volume: Value::Null,
            new_claim: None,
        }
    }

    pub(crate) fn fill<'a>(
        &'a self,
        volumes: &'a VolumeCoordinator,
        report: &'a ReportStep,
    ) -> Fill<'a> {
        Fill {
            volumes,
            claims: from_ref(&self.claim),
            volume: &self.name,
            node: &self.node,
            report,
        }
    }

    /// Creates the PersistentVolume with this data.
    pub(crate) async fn create(
        &self,
        volumes: &VolumeCoordinator,
        data: &NewData<'_>,
    ) -> Result<(), RpcError> {
        let path = data.place(volumes, &self.claim, &self.name, &self.node).await?;
        let mut volume = self.volume.clone();
        volume["spec"]["local"]["path"] = json!(path);
        volume["metadata"]["annotations"][ANNOTATION_RESTORED_AT] = json!(Timestamp::now());
        volumes.objects.create(PERSISTENT_VOLUMES, None, volume, &WriteOptions::default()).await?;
        Ok(())
    }

    /// Creates the claim if necessary, and waits until it has the volume.
    pub(crate) async fn bind(&self, volumes: &VolumeCoordinator) -> Result<(), RpcError> {
        Claims::new(volumes).bind(&self.claim, &self.name, self.new_claim.clone()).await
    }

    /// Ends the retention of [`WantedClaim::is_only_copy`]. Returns the volume.
    pub(super) async fn delete_with_claim(
        &self,
        volumes: &VolumeCoordinator,
    ) -> Result<PersistentVolume, RpcError> {
        let as_before = |volume: &mut Value| {
            volume["spec"]["persistentVolumeReclaimPolicy"] = json!("Delete");
            Ok(())
        };
        volumes.view.apply_written(volumes.objects.relocate_volume(&self.name, as_before).await?);
        Ok(volumes.objects.get_as(None, &self.name).await?)
    }
}

/// A claim like the original, if that exists. It has room for twice the backup otherwise.
pub(super) fn claim_for_backup(
    name: &str,
    original: Option<&PersistentVolumeClaim>,
    TaggedSnapshot { snapshot, tags }: &TaggedSnapshot,
) -> Value {
    // A dump has neither the indexes nor the log of its database.
    let bytes = match tags.is_dump && original.is_none() {
        true => snapshot.bytes.saturating_mul(2).saturating_add(GIB),
        false => snapshot.bytes,
    };
    let fits = |it: &&PersistentVolumeClaim| requested_size(it).unsigned_abs() >= bytes;
    let size = match original.filter(fits) {
        Some(original) => json!(original.spec)["resources"]["requests"]["storage"].clone(),
        None => json!(format!("{}Gi", bytes.saturating_mul(2).div_ceil(GIB).max(1))),
    };
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
        "spec": {
            "accessModes": ["ReadWriteOnce"],
            "resources": {"requests": {"storage": size}},
            "storageClassName": STORAGE_CLASS_LOCAL,
        },
    })
}

pub(super) fn claim_for_deleted(former: &FormerClaim) -> Value {
    let FormerClaim { name, class, size, access_modes, labels, annotations } = former;
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": name, "labels": labels, "annotations": annotations},
        "spec": {
            "accessModes": access_modes,
            "resources": {"requests": {"storage": size}},
            "storageClassName": class,
        },
    })
}

/// The labels that Docker's volume had. The data is worth having without them.
pub(super) async fn saved_labels(backup: &VolumeBackup, name: &str) -> Option<VolumeLabels> {
    let node = node_path(&backup.snapshot.tags.node);
    let path = format!("{node}/{DOCKER_VOLUMES_DIRECTORY}/{name}/volume.json");
    let client = Client::new(backup.repository.clone());
    let bytes = client.read(backup.node_snapshot.as_ref()?, &path).await.ok()?;

    let mut description: Value = serde_json::from_slice(&bytes).ok()?;
    serde_json::from_value(description.get_mut("labels")?.take()).ok()
}
