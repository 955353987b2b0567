//! Chooses what a volume is restored from: a snapshot, a backup, a dump or the WAL archive. Pure.
//!
//! A user whose data is still there wants to go back, and gets the kind of source that they asked
//! for. A user whose data is lost gets the newest state of any kind. A name or a time always wins.

pub(crate) mod candidates;
pub(crate) mod request;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_admin_types::data::lost_nodes::RecoverySource;
use pontoon_cache::Cache;
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::backup_layout::{SavedVolume, TaggedSnapshot};
use pontoon_data_wire::requests::StoredVolumes;
use pontoon_data_wire::wal_archive::{
    ArchiveSnapshot, DatabaseName, OTHER_FILES_TAG, OtherFiles, RecoveryPoint, WalArchive,
};
use pontoon_data_wire::{ClaimName, CopyPurpose, VolumeCopy};
use pontoon_restic::split_snapshot_id;

use crate::backup_reader::named_backup;
use crate::restore::choice::{Moment, short_id};
use crate::sets;
use crate::snapshots::choice::named_copy;

/// Everything that data can be restored from.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sources<'s> {
    /// What each live node stores. `None` if the nodes weren't asked.
    pub nodes: Option<&'s BTreeMap<String, StoredVolumes>>,
    /// Backups of files and dumps, the best first.
    pub backups: &'s [&'s TaggedSnapshot],
    pub archives: &'s [ArchiveSnapshot],
    /// The IDs of the backups that a check has found damaged.
    pub damaged: Option<&'s BTreeSet<String>>,
    pub now: Timestamp,
}

/// A volume whose data is gone. Another volume with the same name doesn't count as its source.
#[derive(Clone, Debug)]
pub struct LostData {
    pub claim: ClaimName,
    /// The claim's UID, which backups record.
    pub uid: String,
    /// The name of the PersistentVolume, which snapshots record.
    pub volume: String,
    /// The other claims of its pods.
    pub linked: BTreeSet<String>,
}

impl LostData {
    /// `None` for a volume that has never had a claim. It has no links.
    #[must_use]
    pub fn of(volume: &PersistentVolume) -> Option<Self> {
        let owner = volume.spec.as_ref()?.claim_ref.clone()?;
        Some(Self {
            claim: ClaimName { namespace: owner.namespace?, name: owner.name? },
            uid: owner.uid?,
            volume: volume.metadata.name.clone()?,
            linked: BTreeSet::new(),
        })
    }

    pub(crate) fn with_links(cache: &Cache, volume: &PersistentVolume) -> Option<Self> {
        let lost = Self::of(volume)?;
        Some(Self { linked: sets::other_claims(cache, &lost.claim), ..lost })
    }
}

/// What the user has asked for.
#[derive(Clone, Copy, Debug)]
pub enum Wanted<'w> {
    /// The newest state of lost data. The WAL is replayed no further than `until`.
    Newest { lost: &'w LostData, until: Timestamp },
    /// The snapshot with this name, or the latest one. With `only`, it may lack the rest of its set.
    Snapshot { claim: &'w ClaimName, name: Option<&'w str>, only: bool },
    /// `shown` is the name by which the user knows the volume.
    Backup { claim: &'w ClaimName, shown: &'w str, moment: &'w Moment, only_dumps: bool },
    /// A database at exactly this time or else at the latest one, on whichever volume it was then.
    Archive { database: &'w DatabaseName, time: Option<Timestamp> },
}

impl<'w> Wanted<'w> {
    /// What the same request means once the data is lost.
    #[must_use]
    pub fn after_loss(self, lost: &'w LostData) -> Self {
        match self {
            Self::Snapshot { name: None, .. }
            | Self::Backup { moment: Moment::Newest, only_dumps: false, .. } => {
                Self::Newest { lost, until: Timestamp::MAX }
            }
            named => named,
        }
    }
}

/// The chosen source.
#[derive(Clone, Debug)]
pub enum Source<'s> {
    Snapshot { node: &'s str, copy: &'s VolumeCopy },
    Backup { backup: &'s TaggedSnapshot, volume: &'s SavedVolume },
    Archive(Box<RecoveryPoint>),
}

impl Source<'_> {
    /// The time of its data.
    #[must_use]
    pub fn time(&self) -> Timestamp {
        match self {
            Self::Snapshot { copy, .. } => copy.created,
            // A dump has the data of its start, which can be long before it was saved.
            Self::Backup { backup: TaggedSnapshot { tags, .. }, .. } if tags.is_dump => {
                tags.started.unwrap_or(tags.round)
            }
            Self::Backup { backup, .. } => backup.snapshot.time,
            Self::Archive(point) => point.time,
        }
    }

    pub(crate) fn describe(&self) -> RecoverySource {
        let (kind, id) = match self {
            Self::Snapshot { copy, .. } => ("snapshot", Some(copy.name.as_str())),
            Self::Backup { backup, .. } => {
                let kind = if backup.tags.is_dump { "dump" } else { "backup" };
                (kind, Some(short_id(&backup.snapshot.id)))
            }
            Self::Archive(_) => ("WAL archive", None),
        };
        RecoverySource { kind: kind.to_owned(), id: id.map(str::to_owned), time: self.time() }
    }

    /// This as the source of the files that a replay doesn't bring back.
    fn other_files(&self) -> OtherFiles {
        let time = self.time();
        match self {
            Self::Snapshot { node, copy } => {
                OtherFiles::Snapshot { node: (*node).to_owned(), name: copy.name.clone(), time }
            }
            Self::Backup { backup, volume } => OtherFiles::Backup {
                id: backup.snapshot.id.clone(),
                claim: volume.claim.clone(),
                is_dump: backup.tags.is_dump,
                time,
            },
            Self::Archive(_) => OtherFiles::Missing,
        }
    }

    /// Says what is older than [`Self::time`], or missing.
    pub(crate) fn note_on_other_files(&self) -> Option<String> {
        let Self::Archive(point) = self else { return None };
        point.other_files.as_ref().map(OtherFiles::to_string)
    }

    /// The other claims whose files it has from the same moment. Bind mounts don't count.
    #[must_use]
    pub fn other_claims(&self) -> BTreeSet<&str> {
        match self {
            Self::Snapshot { copy, .. } => copy.set.iter().map(String::as_str).collect(),
            Self::Backup { backup, volume } => {
                let others = backup.tags.volumes.iter().filter(|other| {
                    other.claim != volume.claim
                        && other.claim.namespace == volume.claim.namespace
                        && other.bind_path().is_none()
                });
                others.map(|other| other.claim.name.as_str()).collect()
            }
            Self::Archive(_) => BTreeSet::new(),
        }
    }
}

/// # Errors
/// If there is no such source. The message says what the user can restore instead.
pub fn choose<'s>(wanted: Wanted<'_>, sources: &Sources<'s>) -> Result<Source<'s>, RpcError> {
    match wanted {
        Wanted::Newest { lost, until } => newest(lost, until, sources).ok_or_else(|| {
            RpcError::not_found("it has no backup, and no snapshot on a node that responds")
        }),
        Wanted::Snapshot { claim, name, only } => {
            static NO_NODES: BTreeMap<String, StoredVolumes> = BTreeMap::new();
            let nodes = sources.nodes.unwrap_or(&NO_NODES);
            let (node, copy) = named_copy(nodes, claim, name, only, sources.now)?;
            Ok(Source::Snapshot { node, copy })
        }
        Wanted::Backup { claim, shown, moment, only_dumps } => {
            let (backup, volume) = named_backup(sources.backups, claim, shown, moment, only_dumps)?;
            Ok(Source::Backup { backup, volume })
        }
        Wanted::Archive { database, time } => {
            let archive = sources.without_damage(WalArchive::of(sources.archives, database));
            let point = archive.point_at(time).map_err(|outside| {
                RpcError::conflict(format!("can't restore {}: {outside}", database.service))
            })?;
            Ok(Source::Archive(Box::new(point)))
        }
    }
}

fn newest<'s>(lost: &LostData, until: Timestamp, sources: &Sources<'s>) -> Option<Source<'s>> {
    // A time in the future comes from a wrong clock, and says nothing about the data's age.
    let age = |source: &Source<'_>| match source {
        Source::Snapshot { copy, .. } => copy.recency(sources.now),
        other => (true, other.time()),
    };
    let backups = sources.backups.iter().filter_map(|&backup| {
        let volume = backup.tags.volumes.iter().find(|volume| volume.uid == lost.uid)?;
        Some(Source::Backup { backup, volume })
    });
    let backup = backups.min_by_key(|backup| sources.is_damaged(backup));
    let (dump, backup) = match backup {
        Some(Source::Backup { backup: saved, .. }) if saved.tags.is_dump => (backup, None),
        _ => (None, backup),
    };

    // Files only fit together if they are from one moment: a database whose data is older than its
    // log doesn't start. A dump or a replay needs no other volume.
    let files = sources.snapshots_of(lost).into_iter().chain(backup).max_by_key(|source| {
        let others = source.other_claims();
        let together = lost.linked.iter().filter(|claim| others.contains(claim.as_str())).count();
        (!sources.is_damaged(source), together, age(source))
    });
    let archive = sources.without_damage(WalArchive::of_volume(sources.archives, &lost.uid));
    // A replay only brings back the data directory.
    let other_files = sources.has_other_files(lost).then(|| {
        let intact = dump.iter().chain(&files).filter(|source| !sources.is_damaged(source));
        intact.max_by_key(|source| age(source)).map_or(OtherFiles::Missing, Source::other_files)
    });
    let replay = archive.point_until(until);
    let replay =
        replay.map(|point| Source::Archive(Box::new(RecoveryPoint { other_files, ..point })));
    // After the clock has stepped back, the end of the WAL is newer than its time says.
    let reached = archive.windows().last().map(|window| window.until);
    [dump, files, replay].into_iter().flatten().max_by_key(|source| {
        let age = match source {
            Source::Archive(point) if until == Timestamp::MAX => {
                (true, reached.unwrap_or(point.time))
            }
            other => age(other),
        };
        (!sources.is_damaged(source), age)
    })
}

impl<'s> Sources<'s> {
    fn last_wal(&self, lost: &LostData) -> Option<&'s ArchiveSnapshot> {
        let own = self.archives.iter().filter(|saved| saved.tags.volume.uid == lost.uid);
        own.filter(|saved| saved.wal().is_some()).max_by_key(|saved| saved.snapshot.time)
    }

    fn has_other_files(&self, lost: &LostData) -> bool {
        self.last_wal(lost)
            .is_some_and(|saved| saved.snapshot.tags.iter().any(|tag| tag == OTHER_FILES_TAG))
    }

    /// Such a source is the last resort, because its restore would fail again and again.
    fn is_damaged(&self, source: &Source<'_>) -> bool {
        let id = match source {
            Source::Snapshot { .. } => return false,
            Source::Backup { backup, .. } => &backup.snapshot.id,
            Source::Archive(point) => &point.base,
        };
        self.damaged.is_some_and(|damaged| damaged.contains(split_snapshot_id(id).0))
    }

    fn without_damage(&self, archive: WalArchive) -> WalArchive {
        archive.avoiding(self.damaged.cloned().unwrap_or_default())
    }

    /// Leaves out the data that a restore has replaced, because the user didn't want it.
    fn snapshots_of(&self, lost: &LostData) -> Vec<Source<'s>> {
        let mut found = Vec::new();
        for (node, stored) in self.nodes.into_iter().flatten() {
            let own = stored.copies.iter().filter(|copy| {
                ClaimName::of(copy) == lost.claim
                    && copy.volume.as_ref().is_none_or(|volume| *volume == lost.volume)
                    && (copy.purpose != CopyPurpose::Former || copy.is_moved)
                    && sets::is_whole(copy, &stored.copies)
            });
            found.extend(own.map(|copy| Source::Snapshot { node, copy }));
        }
        found
    }
}
