//! The volumes of a cluster that was restored on new servers. Each *awaits* its data: it is marked
//! and held before the cluster first runs, and one write gives it its data and ends both.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use pontoon_cache::Cache;
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::download::{BackupFiles, DownloadRequest};
use pontoon_data_wire::requests::VolumeData;
use pontoon_data_wire::wal_archive::RecoveryPoint;
use pontoon_model::docker::annotation;
use pontoon_model::docker_volumes::{VolumeUse, recorded_name};
use pontoon_model::names::{
    ANNOTATION_AWAITS_RESTORE, ANNOTATION_PROVISIONED_BY, FINALIZER_PROVISIONER,
    FINALIZER_VOLUME_PROTECTION, PROVISIONER_LOCAL,
};
use pontoon_model::replicated::Replication;
use pontoon_model::volumes::{VolumeState, only_node, volume_name};
use pontoon_restic::Repository;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::backup_reader::BackupReader;
use crate::coordinator::{ClaimedVolume, VolumeCoordinator, location, new_operation};
use crate::cutover::{Cutover, NewData};
use crate::hold::{self, VolumeHold};
use crate::sets;

/// The fields of a PersistentVolume's spec that do not depend on its kind of storage.
const COMMON_FIELDS: [&str; 6] = [
    "accessModes",
    "capacity",
    "claimRef",
    "persistentVolumeReclaimPolicy",
    "storageClassName",
    "volumeMode",
];

/// What a volume waits for: the value of [`ANNOTATION_AWAITS_RESTORE`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Awaited {
    /// Its files in this snapshot. `bytes` are those of all volumes in it.
    Backup {
        snapshot: String,
        time: Option<Timestamp>,
        bytes: u64,
        #[serde(default)]
        dump: bool,
    },
    /// A recovery from its database's WAL archive.
    Recovery(Box<RecoveryPoint>),
    /// An empty directory: it lives only as long as its pod or preview.
    Scratch,
    /// A person's decision: it has no backup.
    Decision,
    /// Nothing: it has no backup, and its storage belongs to the original of this rehearsal.
    Never,
}

impl Awaited {
    /// Marks and holds a volume.
    pub fn mark(&self, volume: &mut Value) {
        let text = json!(self).to_string();
        volume["metadata"]["annotations"][ANNOTATION_AWAITS_RESTORE] = json!(text);
        hold::hold_for_restore(volume);
    }
}

/// Turns a volume on other storage into one that a node keeps, and that was lost with `node`.
pub fn keep_on_node(volume: &mut Value, node: &str) {
    if let Some(spec) = volume["spec"].as_object_mut() {
        spec.retain(|field, _| COMMON_FIELDS.contains(&field.as_str()));
    }
    volume["spec"]["local"] = json!({"path": "/awaits-restore/data"});
    volume["spec"]["nodeAffinity"] = hold::affinity(node);

    let size = volume["spec"]["capacity"]["storage"].as_str().unwrap_or_default().to_owned();
    let metadata = &mut volume["metadata"];
    metadata["finalizers"] = json!([FINALIZER_VOLUME_PROTECTION, FINALIZER_PROVISIONER]);
    metadata["annotations"][ANNOTATION_PROVISIONED_BY] = json!(PROVISIONER_LOCAL);
    for (name, value) in (VolumeState { size: Some(size), ..VolumeState::default() }).annotations()
    {
        if let Some(value) = value {
            metadata["annotations"][name] = json!(value);
        }
    }
}

/// A volume that awaits its data.
#[derive(Clone, Debug)]
pub struct AwaitedVolume {
    pub claim: ClaimName,
    /// The name of the PersistentVolume.
    pub volume: String,
    pub awaited: Awaited,
    /// The lost node that had it. Empty if the volume names none.
    pub former_node: String,
    pub docker_name: Option<String>,
    /// Whether containers of `docker run` have it, so that it must go where they go.
    pub has_containers: bool,
    /// `None` unless nodes keep it.
    data: Option<VolumeData>,
}

impl AwaitedVolume {
    /// All of them, by the names of their PersistentVolumes.
    #[must_use]
    pub fn all(cache: &Cache) -> BTreeMap<String, Self> {
        let awaiting = cache.list::<PersistentVolume>(None).filter_map(|volume| Self::of(volume));
        awaiting.map(|volume| (volume.volume.clone(), volume)).collect()
    }

    fn of(volume: &PersistentVolume) -> Option<Self> {
        let awaited = annotation(volume.metadata.annotations.as_ref(), ANNOTATION_AWAITS_RESTORE)?;
        let owner = volume.spec.as_ref()?.claim_ref.as_ref()?;
        Some(Self {
            claim: ClaimName { namespace: owner.namespace.clone()?, name: owner.name.clone()? },
            volume: volume.metadata.name.clone()?,
            awaited,
            former_node: only_node(volume).unwrap_or_default().to_owned(),
            docker_name: recorded_name(volume).map(str::to_owned),
            has_containers: !VolumeUse::of(volume).containers.is_empty(),
            data: location(volume).map(|(_, data)| data),
        })
    }

    /// Groups volumes that must be on one node: they share a pod, or did so when they were saved.
    #[must_use]
    pub fn into_sets(cache: &Cache, volumes: BTreeMap<String, Self>) -> Vec<Vec<Self>> {
        let mut by_snapshot: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for volume in volumes.values() {
            if let Some((snapshot, _)) = volume.backup() {
                by_snapshot.entry(snapshot.to_owned()).or_default().push(volume.volume.clone());
            }
        }

        let linked = |volume: &Self| {
            let saved_with = volume.backup().and_then(|(snapshot, _)| by_snapshot.get(snapshot));
            let neighbours = volume.neighbours(cache).into_iter().map(|(name, _)| name);
            neighbours.chain(saved_with.into_iter().flatten().cloned()).collect()
        };
        sets::group(volumes, linked)
    }

    /// The other volumes of its pods, each with its node.
    #[must_use]
    pub fn neighbours(&self, cache: &Cache) -> Vec<(String, String)> {
        let with_volume = |(claim, node): (String, String)| {
            let claim = cache.get::<PersistentVolumeClaim>(Some(&self.claim.namespace), &claim)?;
            Some((volume_name(claim)?.to_owned(), node))
        };
        sets::nodes_of_other_claims(cache, &self.claim)
            .into_iter()
            .filter_map(with_volume)
            .collect()
    }

    /// Its snapshot, and the size of that.
    #[must_use]
    pub fn backup(&self) -> Option<(&str, u64)> {
        match &self.awaited {
            Awaited::Backup { snapshot, bytes, .. } => Some((snapshot, *bytes)),
            Awaited::Recovery(point) => Some((&point.base, point.bytes)),
            Awaited::Scratch | Awaited::Decision | Awaited::Never => None,
        }
    }

    /// Completes "restored the volume" with the time of its data, if that is known.
    #[must_use]
    pub fn as_of(&self) -> String {
        match &self.awaited {
            Awaited::Backup { time: Some(time), .. } => format!(", as of {time:.0}"),
            Awaited::Recovery(point) => {
                let others = point.other_files.as_ref().map(|files| format!("; {files}"));
                let others = others.unwrap_or_default();
                format!(", as of {:.0}, from its WAL archive{others}", point.time)
            }
            _ => String::new(),
        }
    }

    /// Whether it is rebuilt from a dump, which takes the image of its container.
    #[must_use]
    pub fn is_dump(&self) -> bool {
        matches!(self.awaited, Awaited::Backup { dump: true, .. })
    }

    /// Whether its data is to be on a node's disk. Otherwise its storage is an administrator's.
    #[must_use]
    pub fn is_kept_by_node(&self) -> bool {
        self.data.is_some()
    }

    pub(crate) fn files(&self, repository: &Repository) -> BackupFiles {
        if let Awaited::Recovery(point) = &self.awaited {
            return BackupFiles::of_recovery(repository, point);
        }
        match self.backup() {
            Some((snapshot, _)) => {
                BackupFiles::of_backup(repository, snapshot, &self.claim, self.is_dump())
            }
            None => {
                BackupFiles::Empty { mode: if self.docker_name.is_some() { 0o755 } else { 0o777 } }
            }
        }
    }
}

impl std::fmt::Display for AwaitedVolume {
    /// The name by which users know it.
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.docker_name {
            Some(name) => write!(formatter, "{name}@{}", self.former_node),
            None => self.claim.fmt(formatter),
        }
    }
}

/// The disk of a node that answers.
#[derive(Clone, Debug, Default)]
pub struct NodeDisk {
    pub free_bytes: u64,
    /// The awaited volumes whose data is still there, because the node has kept its name and disk.
    pub survivors: BTreeSet<String>,
}

/// Gives volumes their data after a cluster restore.
#[derive(Clone, Copy)]
pub struct AwaitedRestores<'a> {
    coordinator: &'a VolumeCoordinator,
}

impl<'a> AwaitedRestores<'a> {
    #[must_use]
    pub fn new(coordinator: &'a VolumeCoordinator) -> Self {
        Self { coordinator }
    }

    /// The disks of the nodes that answer.
    pub async fn disks(self) -> BTreeMap<String, NodeDisk> {
        let stored = self.coordinator.stored_volumes().await;
        let awaited = AwaitedVolume::all(&self.coordinator.view.read());

        let disks = stored.into_iter().map(|(node, stored)| {
            let is_awaited = |data: &VolumeData| {
                let volume = awaited.get(&data.volume);
                volume.is_some_and(|it| it.former_node == node && it.data.as_ref() == Some(data))
            };
            let survivors = stored.volumes.into_iter().filter(is_awaited).map(|data| data.volume);
            let writes_here = |name: &&String| {
                let cache = self.coordinator.view.read();
                let replication = cache.get(None, name).and_then(|it| Replication::of(it));
                replication.is_some_and(|it| {
                    it.current_report(&node).is_some_and(|it| it.mounted.is_some())
                })
            };
            let survivors = survivors.chain(awaited.keys().filter(writes_here).cloned());
            let disk = NodeDisk { free_bytes: stored.free_bytes, survivors: survivors.collect() };
            (node, disk)
        });
        disks.collect()
    }

    /// Gives a set of volumes its data on a node. One without a backup gets an empty directory.
    /// `report` hears how far each has come.
    ///
    /// # Errors
    /// When the backup cannot be read, or the node fails. All volumes still wait then.
    pub async fn restore_awaited(
        self,
        set: &[AwaitedVolume],
        node: &str,
        repository: &Repository,
        report: &(dyn Fn(String) + Send + Sync + '_),
    ) -> Result<(), RpcError> {
        let (operation, mut volumes) = (new_operation(), Vec::new());
        for volume in set {
            let Some(data) = volume.data.clone() else { continue };
            let (claim, files) = (volume.claim.clone(), volume.files(repository));
            let request = DownloadRequest {
                claim: claim.clone(),
                operation: operation.clone(),
                files,
                host: None,
            };
            let report = |size| report(format!("{volume}, {size}"));
            if let Err(error) =
                BackupReader::new(self.coordinator).download(node, &request, &report).await
            {
                let complete = volumes.into_iter().map(|volume: ClaimedVolume| volume.claim);
                let complete = Vec::from_iter(complete);
                BackupReader::new(self.coordinator).discard_downloads(node, &complete).await;
                return Err(error);
            }
            volumes.push(ClaimedVolume { claim, data, node: volume.former_node.clone() });
        }

        let mut holds = Vec::new();
        let place = async {
            // This fails if a user has given the volume other data meanwhile.
            for volume in &volumes {
                holds.push(VolumeHold::take(self.coordinator, &volume.data).await?);
            }
            let data = NewData::Filled(operation);
            Cutover::new(self.coordinator).place(&volumes, node, &data, true).await
        };
        let placed = place.await;
        Cutover::new(self.coordinator).end_holds(&holds, placed).await?;

        for volume in &volumes {
            self.refresh(&volume.data.volume).await?;
        }
        Ok(())
    }

    /// Lets pods use a volume as it is.
    ///
    /// # Errors
    /// When the store cannot be written, or a command is restoring the volume.
    pub async fn stop_awaiting(self, volume: &AwaitedVolume) -> Result<(), RpcError> {
        let end = |value: &mut Value| hold::end_wait(value, &volume.volume);
        self.coordinator
            .view
            .apply_written(self.coordinator.objects.relocate_volume(&volume.volume, end).await?);
        Ok(())
    }

    /// Makes the view show the last write of a volume.
    async fn refresh(self, volume: &str) -> Result<(), RpcError> {
        let resource = pontoon_model::resource::PERSISTENT_VOLUMES;
        self.coordinator
            .view
            .apply_written(self.coordinator.objects.get(resource, None, volume).await?);
        Ok(())
    }
}
