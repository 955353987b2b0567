//! Makes a new volume from a backup: under another name, or for a claim that was deleted. The data
//! is complete on its node before any object names it, so no pod sees a part of it.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use pontoon_admin_types::data::restores::RestoredVolume;
use pontoon_apiserver::WriteOptions;
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::volumes::{
    record_on, records_named, records_volumes, storage_class, why_pods_avoid,
};
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::backup_layout::{TaggedSnapshot, node_path};
use pontoon_data_wire::requests::PlaceRequest;
use pontoon_model::docker_volumes::{VOLUME_PREFIX, VolumeLabels, VolumeUse, claim_names};
use pontoon_model::names::{
    ANNOTATION_DOCKER_VOLUME, ANNOTATION_DOCKER_VOLUME_USE, ANNOTATION_PROVISIONED_BY,
    DOCKER_VOLUMES_DIRECTORY, PROVISIONER_DOCKER, PROVISIONER_LOCAL, STORAGE_CLASS_DOCKER,
    STORAGE_CLASS_LOCAL,
};
use pontoon_model::resource::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES};
use pontoon_model::volumes::{class_of_claim, requested_size, volume_name};
use pontoon_restic::Client;
use serde_json::{Value, json};
use uuid::Uuid;

use super::Restores;
use super::awaited::keep_on_node;
use crate::backup_reader::download::describe_left_out;
use crate::backup_reader::{BackupReader, VolumeBackup};
use crate::claims::{Claims, reference};
use crate::coordinator::{ReportStep, new_operation};

const GIB: u64 = 1 << 30;

/// The objects of a volume that is to be made.
pub(crate) struct NewVolume {
    pub claim: ClaimName,
    /// Its name for the user.
    shown: String,
    node: String,
    /// The PersistentVolume, without its path.
    volume: Value,
    /// The claim, unless it exists or the node of a Docker volume reports it.
    new_claim: Option<Value>,
}

impl Restores<'_> {
    /// Makes a volume with the files of a backup, in the backup's namespace. It is called `name`,
    /// or else as it was.
    ///
    /// # Errors
    /// When the name is taken, or the backup cannot be read. Nothing is made then.
    pub async fn restore_as_new(
        self,
        backup: &VolumeBackup,
        name: Option<&str>,
        node: Option<&str>,
        report: &ReportStep,
    ) -> Result<RestoredVolume, RpcError> {
        let new = match &backup.volume.docker_name {
            Some(own) => self.new_docker_volume(backup, name.unwrap_or(own), node).await?,
            None => self.new_claim(backup, name.unwrap_or(&backup.volume.claim.name), node).await?,
        };
        let (claim, shown, node) = (new.claim.clone(), new.shown.clone(), new.node.clone());

        let operation = new_operation();
        let request = backup.request(&backup.volume.claim, &claim, &operation);
        let left_out =
            BackupReader::new(self.coordinator).download_for_user(&node, &request, report).await?;
        report(format!("creating {shown}"));
        self.create(new, operation).await?;

        let mut result = RestoredVolume {
            node,
            claims: Some(vec![claim.name]),
            created: Some(shown.clone()),
            ..RestoredVolume::default()
        };
        backup.describe_in(&mut result, describe_left_out(&shown, &left_out));
        Ok(result)
    }

    /// Creates a volume whose data an operation has downloaded to its node.
    pub(crate) async fn create(self, new: NewVolume, operation: String) -> Result<(), RpcError> {
        let NewVolume { claim, node, mut volume, new_claim, .. } = new;
        let name = volume["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        let request = PlaceRequest {
            claim: claim.clone(),
            operation,
            volume: name.clone(),
            replicated: false,
        };
        let path: String = self.coordinator.call(&node, "place", &request).await?;

        volume["spec"]["local"]["path"] = json!(path);
        self.coordinator
            .objects
            .create(PERSISTENT_VOLUMES, None, volume, &WriteOptions::default())
            .await?;
        Claims::new(self.coordinator).bind(&claim, &name, new_claim).await
    }

    async fn new_claim(
        self,
        backup: &VolumeBackup,
        name: &str,
        node: Option<&str>,
    ) -> Result<NewVolume, RpcError> {
        let claim = ClaimName { name: name.to_owned(), ..backup.volume.claim.clone() };
        let (existing, original) = (
            self.coordinator.claim(&claim).await?,
            self.coordinator.claim(&backup.volume.claim).await?,
        );
        if existing.as_ref().is_some_and(|it| volume_name(it).is_some()) {
            return Err(RpcError::conflict(format!(
                "{claim} already has a volume; choose another name"
            )));
        }

        let volume = format!("pvc-{}", Uuid::new_v4());
        let (wanted, new_claim) = match existing {
            Some(existing) => (existing, None),
            None => {
                let TaggedSnapshot { snapshot, tags } = &backup.snapshot;
                // A dump has neither the indexes nor the log of its database.
                let bytes = match tags.is_dump && original.is_none() {
                    true => snapshot.bytes.saturating_mul(2).saturating_add(GIB),
                    false => snapshot.bytes,
                };
                let mut new = default_claim(name, original.as_ref(), bytes);
                new["spec"]["volumeName"] = json!(volume);
                // A quota or a wrong name shows before the download.
                let dry_run = WriteOptions { dry_run: true, ..WriteOptions::default() };
                let (resource, namespace) = (PERSISTENT_VOLUME_CLAIMS, Some(&*claim.namespace));
                let checked = self
                    .coordinator
                    .objects
                    .create(resource, namespace, new.clone(), &dry_run)
                    .await?;
                (checked.typed().map_err(|error| RpcError::internal(&error))?, Some(new))
            }
        };

        let class = class_of_claim(&wanted).unwrap_or_default();
        let found = storage_class(&self.coordinator.view.read(), class).cloned();
        let Some(found) = found.filter(|found| found.provisioner == PROVISIONER_LOCAL) else {
            return Err(RpcError::conflict(format!(
                "can't restore a backup to the StorageClass {class:?} of {claim}; use a \
                 StorageClass with the provisioner {PROVISIONER_LOCAL}, which stores data on the \
                 nodes' disks"
            )));
        };

        let suits = |node: &str| {
            why_pods_avoid(&self.coordinator.view.read(), node, &claim.namespace, name).is_none()
        };
        let node = self.node_for(backup, node, &suits).await?;
        let spec = json!(wanted.spec);
        let mut volume = json!({
            "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": volume},
            "spec": {
                "accessModes": spec["accessModes"],
                "capacity": {"storage": spec["resources"]["requests"]["storage"]},
                "claimRef": reference(&claim),
                "persistentVolumeReclaimPolicy": found.reclaim_policy,
                "storageClassName": class,
            },
        });
        keep_on_node(&mut volume, &node);
        Ok(NewVolume { shown: claim.to_string(), claim, node, volume, new_claim })
    }

    /// The node makes Docker's volume when it sees the record, and then reports the claim.
    async fn new_docker_volume(
        self,
        backup: &VolumeBackup,
        name: &str,
        node: Option<&str>,
    ) -> Result<NewVolume, RpcError> {
        if !pontoon_mounts::is_volume_name(name) {
            return Err(RpcError::bad_request(format!("{name:?} cannot be the name of a volume")));
        }
        let is_original = backup.volume.docker_name.as_deref() == Some(name);
        if !is_original && !records_named(&self.coordinator.view.read(), name).is_empty() {
            return Err(RpcError::conflict(format!("a volume {name} exists; choose another name")));
        }

        let suits = |node: &str| {
            let cache = self.coordinator.view.read();
            records_volumes(&cache, node) && record_on(&cache, node, name).is_none()
        };
        let node = self.node_for(backup, node, &suits).await?;
        if !suits(&node) {
            return Err(RpcError::conflict(format!(
                "node {node} either already has a volume named {name} or hasn't reported its \
                 volumes yet; choose another node or name"
            )));
        }

        // Compose would take a second volume with the same labels for its own.
        let labels = if is_original { saved_labels(backup, name).await } else { None };
        let namespace = backup.volume.claim.namespace.clone();
        self.docker_volume_on(node, namespace, name, labels.unwrap_or_default())
    }

    /// The record of a new Docker volume, with a free name for its claim.
    pub(crate) fn docker_volume_on(
        self,
        node: String,
        namespace: String,
        name: &str,
        labels: VolumeLabels,
    ) -> Result<NewVolume, RpcError> {
        let is_free = |claim: &String| {
            self.coordinator
                .view
                .read()
                .get::<PersistentVolumeClaim>(Some(&namespace), claim)
                .is_none()
        };
        let free = claim_names(name, &node).find(is_free);
        let free = free.ok_or_else(|| {
            RpcError::conflict(
                "can't create the volume's claim, because all possible names are taken",
            )
        })?;
        let claim = ClaimName { namespace, name: free };

        let used = VolumeUse { labels, ..VolumeUse::default() };
        let annotations = json!({
            ANNOTATION_PROVISIONED_BY: PROVISIONER_DOCKER,
            ANNOTATION_DOCKER_VOLUME: name,
            ANNOTATION_DOCKER_VOLUME_USE: json!(used).to_string(),
        });
        let volume = json!({
            "apiVersion": "v1", "kind": "PersistentVolume",
            "metadata": {"name": format!("{VOLUME_PREFIX}{}", new_operation()), "annotations": annotations},
            "spec": {
                "accessModes": ["ReadWriteOnce"],
                "capacity": {"storage": "1"},
                "claimRef": reference(&claim),
                "nodeAffinity": crate::hold::affinity(&node),
                "persistentVolumeReclaimPolicy": "Retain",
                "storageClassName": STORAGE_CLASS_DOCKER,
            },
        });
        Ok(NewVolume { claim, shown: name.to_owned(), node, volume, new_claim: None })
    }

    /// The node that was asked for, else the one that had the volume, else the one with most room.
    async fn node_for(
        self,
        backup: &VolumeBackup,
        asked: Option<&str>,
        suits: &(dyn Fn(&str) -> bool + Sync + '_),
    ) -> Result<String, RpcError> {
        let mut stored = self.coordinator.stored_volumes().await;
        stored.retain(|node, _| asked.is_none_or(|asked| asked == node));

        let TaggedSnapshot { snapshot, tags } = &backup.snapshot;
        let best = stored.into_iter().max_by_key(|(node, stored)| {
            (
                suits(node),
                stored.free_bytes > snapshot.bytes && *node == tags.node,
                stored.free_bytes,
            )
        });
        best.map(|(node, _)| node).ok_or_else(|| {
            let which =
                asked.map_or("no node answers".to_owned(), |it| format!("{it} does not answer"));
            RpcError::unavailable(format!("{which}; see `pontoon node ls`"))
        })
    }
}

/// A claim like the original, if that exists. It has room for twice the backup otherwise.
fn default_claim(name: &str, original: Option<&PersistentVolumeClaim>, bytes: u64) -> Value {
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

/// The labels that Docker's volume had. The data is worth having without them.
async fn saved_labels(backup: &VolumeBackup, name: &str) -> Option<VolumeLabels> {
    let node = node_path(&backup.snapshot.tags.node);
    let path = format!("{node}/{DOCKER_VOLUMES_DIRECTORY}/{name}/volume.json");
    let client = Client::new(backup.repository.clone());
    let bytes = client.read(backup.node_snapshot.as_ref()?, &path).await.ok()?;

    let mut description: Value = serde_json::from_slice(&bytes).ok()?;
    serde_json::from_value(description.get_mut("labels")?.take()).ok()
}
