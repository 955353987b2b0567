//! Recovers a PostgreSQL database from its WAL archive, into a volume that no pod has used yet.

use std::slice::from_ref;

use jiff::Timestamp;
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::volumes::records_named;
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::wal_archive::{DatabaseName, RecoveryPoint};
use pontoon_model::docker_volumes::{VOLUME_PREFIX, VolumeLabels};

use crate::backup_reader::BackupReader;
use crate::coordinator::{ReportStep, VolumeCoordinator, new_operation};
use crate::cutover::{Cutover, FormerData};
use crate::duplicate::Duplicates;
use crate::replace::fill::{Fill, OpenedSource};
use crate::replace::new_volume::NewVolume;
use crate::source::{Source, Wanted, choose};

/// The volume that gets the recovered data, in the namespace of the database.
#[derive(Clone, Debug)]
pub enum RecoveryTarget {
    /// The name of an existing claim, which may be unbound.
    Claim(String),
    /// A named volume of Docker. If no node has it yet, it is created with these labels.
    Docker { name: String, labels: VolumeLabels },
}

/// Recovers a PostgreSQL database to a point in time, into a new volume.
#[derive(Clone, Copy)]
pub struct Recoveries<'a> {
    coordinator: &'a VolumeCoordinator,
}

impl<'a> Recoveries<'a> {
    #[must_use]
    pub fn new(coordinator: &'a VolumeCoordinator) -> Self {
        Self { coordinator }
    }

    /// Plans a recovery to exactly this time, or else to the latest one. Changes nothing.
    ///
    /// # Errors
    /// When the archive cannot be read, or the time is outside of its windows.
    pub async fn plan(
        self,
        database: &DatabaseName,
        time: Option<Timestamp>,
    ) -> Result<RecoveryPoint, RpcError> {
        let listing = BackupReader::new(self.coordinator).list().await?;
        match choose(Wanted::Archive { database, time }, &listing.sources(&[]))? {
            Source::Archive(point) => Ok(*point),
            other => unreachable!("a database's archive can't be {other:?}"),
        }
    }

    /// Gives a volume the recovered data, and erases what it had. A volume that doesn't exist yet is
    /// created on the node `preferred`, if that responds. Returns the volume's node. Only the leader
    /// may call this, and a repeated call starts over.
    ///
    /// # Errors
    /// When the archive cannot be replayed, or the node lacks disk space. The volume is unchanged
    /// then.
    pub async fn recover(
        self,
        point: &RecoveryPoint,
        target: &RecoveryTarget,
        preferred: Option<&str>,
        report: &ReportStep,
    ) -> Result<String, RpcError> {
        let volumes = self.coordinator;
        let source = OpenedSource::Recovery(Box::new(point.clone()));
        let named = |name: &str| ClaimName { name: name.to_owned(), ..point.claim.clone() };
        let claim = match target {
            RecoveryTarget::Claim(name) => named(name),
            RecoveryTarget::Docker { name, labels } => match self.claim_of_docker_volume(name) {
                Some(claim) => named(&claim),
                None => {
                    let node = self.choose_node(preferred).await?;
                    let record = format!("{VOLUME_PREFIX}{}", new_operation());
                    let new =
                        NewVolume::of_docker(volumes, record, node, &named(name), labels.clone())?;
                    let (data, _) = Box::pin(new.fill(volumes, report).run(&source)).await?;
                    new.create(volumes, &data).await?;
                    Box::pin(new.bind(volumes)).await?;
                    return Ok(new.node);
                }
            },
        };

        let volume = match volumes.has_volume(&claim).await? {
            true => volumes.find(&claim).await?,
            false => {
                let node = self.choose_node(preferred).await?;
                Duplicates::new(volumes).provision_on(&claim, &node).await?
            }
        };
        let node = &volume.node;
        let claims = from_ref(&claim);
        let fill = Fill { volumes, claims, volume: &volume.data.volume, node, report };
        let (data, _) = Box::pin(fill.run(&source)).await?;
        Cutover::new(volumes)
            .switch(from_ref(&volume), node, &data, FormerData::Erased, &drop)
            .await?;
        Ok(node.clone())
    }

    fn claim_of_docker_volume(self, name: &str) -> Option<String> {
        let cache = self.coordinator.view.read();
        let records = records_named(&cache, name);
        records.first()?.spec.as_ref()?.claim_ref.as_ref()?.name.clone()
    }

    async fn choose_node(self, preferred: Option<&str>) -> Result<String, RpcError> {
        let stored = self.coordinator.stored_volumes().await.into_iter();
        let best = stored
            .max_by_key(|(node, stored)| (preferred == Some(node.as_str()), stored.free_bytes));
        let (node, _) =
            best.ok_or_else(|| RpcError::unavailable("no node responds; see `pontoon node ls`"))?;
        Ok(node)
    }
}
