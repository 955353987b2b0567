//! Lists the backup target once, so that a restore can choose among all that it has.

use std::collections::BTreeSet;

use jiff::Timestamp;
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::backup_layout::{BackupKind, SavedVolume, TaggedSnapshot};
use pontoon_data_wire::wal_archive::ArchiveSnapshot;
use pontoon_distribution::records::ImageRecords;
use pontoon_restic::{Client, Repository};
use pontoon_units::format_span;

use super::{BackupReader, RETRY_TIMEOUT, VolumeBackup};
use crate::backup_access::{read_damage, read_repository};
use crate::restore::choice::{Moment, history, short_id};
use crate::source::{Source, Sources, Wanted, choose};

/// What the backup target has.
pub(crate) struct Listing {
    repository: Repository,
    /// The backups of every cluster that shares the target.
    all: Vec<TaggedSnapshot>,
    host: String,
    writer: String,
    archives: Vec<ArchiveSnapshot>,
    damaged: BTreeSet<String>,
}

impl Listing {
    /// The backups that the user may mean, the best first. Only an ID leads to another cluster's.
    pub(crate) fn backups(&self, moment: &Moment) -> Vec<&TaggedSnapshot> {
        match moment {
            Moment::Snapshot(_) => self.all.iter().collect(),
            _ => history(&self.all, &self.host, &self.writer),
        }
    }

    pub(crate) fn sources<'s>(&'s self, backups: &'s [&'s TaggedSnapshot]) -> Sources<'s> {
        Sources {
            nodes: None,
            backups,
            archives: &self.archives,
            damaged: Some(&self.damaged),
            now: Timestamp::now(),
        }
    }

    /// All that a download of a chosen backup needs.
    pub(crate) fn open(&self, snapshot: &TaggedSnapshot, volume: &SavedVolume) -> VolumeBackup {
        let of_node = self.backups(&Moment::Newest).into_iter().find(|saved| {
            saved.tags.kind == BackupKind::Node
                && saved.tags.node == snapshot.tags.node
                && saved.tags.round <= snapshot.tags.round
        });
        VolumeBackup {
            repository: self.repository.clone(),
            snapshot: snapshot.clone(),
            volume: volume.clone(),
            node_snapshot: of_node.map(|saved| saved.snapshot.id.clone()),
            skips_damaged: false,
        }
    }
}

impl BackupReader<'_> {
    /// # Errors
    /// 404 if backups were never set up, and 503 if the target can't be read.
    pub(crate) async fn list(self) -> Result<Listing, RpcError> {
        let objects = &self.coordinator.objects;
        let repository = read_repository(objects).await?;
        let listed = Client::new(repository.clone()).retry_timeout(RETRY_TIMEOUT).snapshots().await;
        let listed = listed.map_err(|error| RpcError::unavailable(error.message))?;

        let host = self.coordinator.records.cluster().await?.id;
        let writer = ImageRecords(objects.store().clone()).restored().await?;
        Ok(Listing {
            repository,
            archives: ArchiveSnapshot::history(&listed, &host, &writer),
            all: TaggedSnapshot::among(listed),
            host,
            writer,
            damaged: read_damage(objects).await?,
        })
    }

    /// What to run after a replay of this claim's WAL has failed. Only the user can accept older
    /// data, so no restore falls back by itself.
    pub(crate) async fn advice_after_replay(self, claim: &ClaimName) -> Option<String> {
        let listing = self.list().await.ok()?;
        let shown = self.coordinator.shown(claim);
        let moment = &Moment::Newest;
        let backups = listing.backups(moment);
        let sources = listing.sources(&backups);
        let newest = |only_dumps| {
            choose(Wanted::Backup { claim, shown: &shown, moment, only_dumps }, &sources).ok()
        };

        let source = newest(true).or_else(|| newest(false))?;
        let Source::Backup { backup, .. } = source else { return None };
        Some(format!(
            "To restore the newest {} instead, which is {} old, run `pontoon volume restore {} -n \
             {} --backup {}`",
            if backup.tags.is_dump { "dump" } else { "backup" },
            format_span(sources.now.as_second() - source.time().as_second()),
            claim.name,
            claim.namespace,
            short_id(&backup.snapshot.id)
        ))
    }
}
