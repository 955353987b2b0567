//! Writes the claims of the [binds that are saved](pontoon_model::binds), as nodes report them.

pub(crate) mod selection;

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use pontoon_apiserver::{DeleteOptions, Patch, WriteOptions, WrittenPart};
use pontoon_controllers::volumes::binds::{BindRecord, StoredBind};
use pontoon_data_wire::backup::directories::Directories;
use pontoon_model::binds::NAME_PREFIX;
use pontoon_model::docker_volumes::claim_names;
use pontoon_model::mounted_paths::MountedPath;
use pontoon_model::names::{
    ANNOTATION_BACKUP, ANNOTATION_BIND, ANNOTATION_DOCKER_NAME, NAMESPACE_SYSTEM,
};
use pontoon_model::resource::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES};
use pontoon_model::status::Status;
use pontoon_model::volumes::volume_name;
use serde_json::json;

use self::selection::BindSelection;
use crate::coordinator::{VolumeCoordinator, new_operation};
use crate::hold::affinity;

/// The most saved binds of one node.
const BINDS_MAX: usize = 200;
const STORAGE_CLASS: &str = "bind.pontoon.io";

/// A path for a record, which no pod can mount. Each restore gives the record another.
pub(crate) fn unmountable_path() -> String {
    format!("/dev/null/{}", new_operation())
}

/// Keeps a claim for each bind mount that is backed up.
#[derive(Clone, Copy)]
pub struct BindClaims<'a> {
    coordinator: &'a VolumeCoordinator,
}

impl<'a> BindClaims<'a> {
    #[must_use]
    pub fn new(coordinator: &'a VolumeCoordinator) -> Self {
        Self { coordinator }
    }

    /// Makes a node's records follow its mounts. A mount that gets no record says why afterwards.
    /// `target` is where backups are stored.
    pub async fn record_binds(
        self,
        node: &str,
        mounts: &mut [MountedPath],
        found: &Directories,
        target: &str,
    ) {
        let (records, mut new) = {
            let cache = self.coordinator.view.read();
            let records = Vec::from_iter(BindRecord::all(&cache).filter(|it| it.node == node));
            (records, BindSelection::of(&cache, node).select(mounts, found, target))
        };

        for record in &records {
            let written = match new.get(&record.bind.path) {
                Some(bind) if *bind == record.stored() => Ok(()),
                Some(bind) => self.update_bind(record, bind).await,
                None => self.delete_bind(&record.name).await,
            };
            if let Err(status) = written {
                tracing::warn!(claim = record.name, error = status.message, "cannot record a bind");
            }
        }

        new.retain(|path, _| records.iter().all(|record| record.bind.path != *path));
        for (count, stored) in (records.len()..).zip(new.values()) {
            let created = match count {
                ..BINDS_MAX => {
                    self.create_bind(node, stored).await.map_err(|status| status.message)
                }
                _ => Err(format!(
                    "node {node} has reached the limit of {BINDS_MAX} backed-up bind mounts"
                )),
            };
            if let Err(why) = created {
                let own = mounts.iter_mut().filter(|mount| stored.bind.is_source_of(mount));
                own.for_each(|mount| mount.mistake = Some(format!("cannot make its claim: {why}")));
            }
        }
    }

    /// Deletes the volumes of binds whose claims a user has deleted.
    ///
    /// # Errors
    /// When the store cannot be written.
    pub async fn forget_released_binds(self) -> Result<(), Status> {
        let is_released = |record: &BindRecord| {
            let status = record.volume.status.as_ref();
            status.is_some_and(|status| status.phase.as_deref() == Some("Released"))
        };
        let released: Vec<BindRecord> = {
            let cache = self.coordinator.view.read();
            let records = cache.list::<PersistentVolume>(None).filter_map(BindRecord::of);
            records.filter(is_released).collect()
        };

        for BindRecord { name, volume, .. } in released {
            let options = DeleteOptions { uid: volume.metadata.uid.clone(), ..Default::default() };
            self.coordinator.objects.delete(PERSISTENT_VOLUMES, None, &name, &options).await?;
        }
        Ok(())
    }

    /// Two managers choose the same name, and each completes what the other has begun.
    async fn create_bind(self, node: &str, stored: &StoredBind) -> Result<(), Status> {
        let bind = &stored.bind;
        let (objects, options) = (&self.coordinator.objects, WriteOptions::default());
        let stem = format!("{NAME_PREFIX}{}", bind.path.trim_start_matches('/'));
        let is_free = |name: &String| {
            BindRecord::named(&self.coordinator.view.read(), name)
                .is_none_or(|other| other.node == node)
        };
        let name = claim_names(&stem, node).skip(1).find(is_free).unwrap_or_default();

        let mut annotations = BTreeMap::from([(ANNOTATION_DOCKER_NAME, &bind.path)]);
        annotations.extend(bind.option.as_ref().map(|option| (ANNOTATION_BACKUP, option)));
        let claim = json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"name": name, "annotations": annotations},
            "spec": {
                "accessModes": ["ReadWriteOnce"],
                "resources": {"requests": {"storage": "1"}},
                "storageClassName": STORAGE_CLASS,
                "volumeName": name,
            },
        });
        let namespace = Some(NAMESPACE_SYSTEM);
        match objects.create(PERSISTENT_VOLUME_CLAIMS, namespace, claim, &options).await {
            Err(status) if status.code == 409 => {}
            created => self.coordinator.view.apply_written(created?),
        }
        let claim: PersistentVolumeClaim = objects.get_as(namespace, &name).await?;
        if volume_name(&claim) != Some(name.as_str()) {
            return Err(Status::conflict(PERSISTENT_VOLUME_CLAIMS, &name, "the name is taken"));
        }

        let volume = json!({
            "apiVersion": "v1", "kind": "PersistentVolume",
            "metadata": {"name": name, "annotations": {ANNOTATION_BIND: json!(stored).to_string()}},
            "spec": {
                "accessModes": ["ReadWriteOnce"],
                "capacity": {"storage": "1"},
                "claimRef": {
                    "apiVersion": "v1", "kind": "PersistentVolumeClaim",
                    "namespace": namespace, "name": name, "uid": claim.metadata.uid,
                },
                "local": {"path": unmountable_path()},
                "nodeAffinity": affinity(node),
                "persistentVolumeReclaimPolicy": "Retain",
                "storageClassName": STORAGE_CLASS,
            },
        });
        match objects.create(PERSISTENT_VOLUMES, None, volume, &options).await {
            Err(status) if status.code == 409 => {}
            created => self.coordinator.view.apply_written(created?),
        }
        Ok(())
    }

    async fn update_bind(self, record: &BindRecord, stored: &StoredBind) -> Result<(), Status> {
        let bind = &stored.bind;
        let option = json!({ANNOTATION_BACKUP: bind.option});
        let of_claim = (PERSISTENT_VOLUME_CLAIMS, Some(NAMESPACE_SYSTEM), option);
        let of_claim = (bind.option != record.bind.option).then_some(of_claim);
        let of_volume =
            (PERSISTENT_VOLUMES, None, json!({ANNOTATION_BIND: json!(stored).to_string()}));

        for (resource, namespace, annotations) in of_claim.into_iter().chain([of_volume]) {
            let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
            let (name, options) = (&record.name, WriteOptions::default());
            let written = self.coordinator.objects.patch(
                resource,
                namespace,
                name,
                &patch,
                WrittenPart::None,
                &options,
            );
            self.coordinator.view.apply_written(written.await?);
        }
        Ok(())
    }

    pub(crate) async fn delete_bind(self, name: &str) -> Result<(), Status> {
        let (objects, options) = (&self.coordinator.objects, DeleteOptions::default());
        objects.delete(PERSISTENT_VOLUME_CLAIMS, Some(NAMESPACE_SYSTEM), name, &options).await?;
        objects.delete(PERSISTENT_VOLUMES, None, name, &options).await.map(drop)
    }
}
