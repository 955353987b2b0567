//! When a daily snapshot is due, which manager gets it, and when it has to go. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use pontoon_backup_types::{Failure, FailureKind, JobRecord};
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::migration::Measurement;
use pontoon_data_wire::requests::StoredVolumes;
use pontoon_data_wire::{CopyPurpose, VolumeCopy};
use pontoon_model::names::ANNOTATION_ERASE_ON_DELETE;
use pontoon_units::format_size;

use super::volumes::{DailyVolume, Places};
use crate::coordinator::ClaimedVolume;
use crate::migration::BYTES_PER_SECOND;
use crate::sets;
use crate::snapshots::rules::{CopySchedule, CopyTarget, choose_targets, is_due};

const DAILY: CopySchedule = CopySchedule {
    every: SignedDuration::from_hours(24),
    nodes: 1,
    keep: 1,
    pause: SignedDuration::from_secs(2),
    rate: None,
};
/// The wait after a failure that has paused nothing.
const RETRY_AFTER: SignedDuration = SignedDuration::from_hours(1);

/// Why a volume gets no daily snapshot.
#[derive(Clone, Debug)]
pub(super) enum Obstacle {
    OneManager,
    OtherStorage,
    ErasedOnDelete,
    /// The size of the volume's set.
    NoSpace(u64),
    TooBusy,
    Failed(RpcError),
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OneManager => f.write_str("the cluster has only one manager"),
            Self::OtherStorage => f.write_str("only local volumes get daily snapshots"),
            Self::ErasedOnDelete => {
                write!(
                    f,
                    "a snapshot would outlive it, although it has {ANNOTATION_ERASE_ON_DELETE}"
                )
            }
            Self::NoSpace(bytes) => {
                write!(f, "no other manager can spare {} of disk space", format_size(*bytes))
            }
            Self::TooBusy => write!(
                f,
                "it changes too fast for a snapshot with a pause of {} s",
                DAILY.pause.as_secs()
            ),
            Self::Failed(error) => write!(f, "its daily snapshot failed: {}", error.message),
        }
    }
}

impl Obstacle {
    /// [`FailureKind::Other`] stands for the obstacles that show without an attempt.
    fn kind(&self) -> FailureKind {
        match self {
            Self::OneManager | Self::OtherStorage | Self::ErasedOnDelete => FailureKind::Other,
            Self::NoSpace(_) => FailureKind::Target,
            Self::TooBusy => FailureKind::Pause,
            Self::Failed(_) => FailureKind::Node,
        }
    }

    pub(super) fn added_to(&self, record: JobRecord, at: Timestamp) -> JobRecord {
        let since = record.failure.as_ref().map_or(at, |failure| failure.since);
        let attempts = record.failure.as_ref().map_or(1, |it| it.attempts.saturating_add(1));
        let failure = Failure { since, at, attempts, kind: self.kind(), message: self.to_string() };
        JobRecord { failure: Some(failure), ..record }
    }
}

/// How long the pods of a set may be paused. A set that would need over half of that isn't tried.
pub(super) fn pause(set: &[DailyVolume], measured: &Measurement) -> Result<Duration, Obstacle> {
    let allowed = set.iter().map(|volume| volume.pause_seconds).max().unwrap_or_default();
    let seconds = allowed.min(DAILY.pause.as_secs()).unsigned_abs();
    if seconds > 0 && measured.busy_bytes > seconds * BYTES_PER_SECOND / 2 {
        return Err(Obstacle::TooBusy);
    }
    Ok(Duration::from_secs(seconds))
}

/// What the nodes have at one moment.
pub(super) struct Survey {
    pub managers: BTreeSet<String>,
    /// Only of the nodes that respond.
    pub stored: BTreeMap<String, StoredVolumes>,
    pub now: Timestamp,
}

impl Survey {
    /// What a volume's record should say. It stays the same while nothing changes.
    pub(super) fn record_of(&self, volume: &DailyVolume) -> JobRecord {
        let succeeded = self.newest(volume);
        let failure = volume.record.failure.clone();
        let obstacle = match &volume.source {
            Err(obstacle) => Some(obstacle.clone()),
            Ok(_) => (self.managers.len() < 2).then_some(Obstacle::OneManager),
        };

        let Some(obstacle) = obstacle else {
            let is_current =
                |it: &Failure| it.kind != FailureKind::Other && succeeded < Some(it.at);
            return JobRecord {
                succeeded,
                failure: failure.filter(is_current),
                ..JobRecord::default()
            };
        };
        let is_recorded = failure.as_ref().is_some_and(|it| it.message == obstacle.to_string());
        let record = JobRecord { succeeded, failure, ..JobRecord::default() };
        if is_recorded { record } else { obstacle.added_to(record, self.now) }
    }

    /// Whether to try a snapshot of this set now.
    pub(super) fn is_due(&self, set: &[DailyVolume]) -> bool {
        let Some(ClaimedVolume { node, .. }) = set[0].copied() else { return false };
        let is_possible = self.managers.len() > 1
            && self.stored.contains_key(node)
            && self.other_managers(node).next().is_some()
            && !set.iter().any(|volume| volume.is_held);

        let mature = set.iter().filter(|volume| volume.is_mature);
        let records = Vec::from_iter(mature.map(|volume| self.record_of(volume)));
        let must_wait = |failure: &Failure| {
            let wait = if failure.kind == FailureKind::Pause { DAILY.every } else { RETRY_AFTER };
            (SignedDuration::ZERO..wait).contains(&self.now.duration_since(failure.at))
        };
        is_possible
            && records.iter().any(|record| is_due(&DAILY, record.succeeded, self.now))
            && !records.iter().filter_map(|record| record.failure.as_ref()).any(must_wait)
    }

    /// The manager that gets the next snapshot of these volumes, which have so many bytes.
    pub(super) fn target(
        &self,
        volumes: &[ClaimedVolume],
        bytes: u64,
        can_run_pods: impl Fn(&str) -> bool,
    ) -> Result<String, Obstacle> {
        let is_replaced =
            |copy: &&VolumeCopy| volumes.iter().any(|volume| is_of(copy, &volume.data.volume));
        let target = |(node, stored): (&String, &StoredVolumes)| {
            let daily = || stored.copies.iter().filter(|copy| copy.is_automatic);
            let held = size(daily());
            let replaced = size(daily().filter(is_replaced));

            // The new snapshot is written beside the old one. Afterward, the daily snapshots have
            // at most half of the space that the manager could spare without them.
            let spare = stored.spare_bytes.checked_sub(bytes)?;
            let fits = (held - replaced).saturating_add(bytes) <= spare.saturating_add(replaced);
            fits.then(|| CopyTarget {
                node: node.clone(),
                can_run_pods: can_run_pods(node),
                newest: daily().filter(is_replaced).map(|copy| copy.created).max(),
                free_bytes: stored.spare_bytes,
            })
        };

        let targets = self.other_managers(&volumes[0].node).filter_map(target);
        choose_targets(&DAILY, targets.collect()).pop().ok_or(Obstacle::NoSpace(bytes))
    }

    /// The daily snapshots that a newer snapshot has replaced, or whose node needs the space. A
    /// snapshot stays unless the node of its volume responds, and still has the data.
    pub(super) fn unneeded(&self, places: &Places) -> Vec<(&str, &VolumeCopy)> {
        let is_unneeded = |stored: &StoredVolumes, copy: &VolumeCopy| {
            let Some((node, data)) = copy.volume.as_ref().and_then(|name| places.get(name)) else {
                return false;
            };
            let is_intact = self.stored.get(node).is_some_and(|it| it.volumes.contains(data));
            let is_replaced = self
                .newest_found(&data.volume, node)
                .is_some_and(|newest| copy.recency(self.now) < (true, newest));
            is_intact && (is_replaced || stored.spare_bytes == 0)
        };

        let mut unneeded = Vec::new();
        for (node, stored) in &self.stored {
            let daily = stored.copies.iter().filter(|copy| copy.is_automatic);
            let found = daily.filter(|copy| is_unneeded(stored, copy));
            unneeded.extend(found.map(|copy| (node.as_str(), copy)));
        }
        unneeded
    }

    /// When a volume's newest snapshot on another node was taken. While a manager doesn't respond,
    /// it may have the recorded one, so a reboot doesn't have all volumes copied again.
    fn newest(&self, volume: &DailyVolume) -> Option<Timestamp> {
        let found = self.newest_found(&volume.name, &volume.copied()?.node);
        let is_complete = self.managers.iter().all(|node| self.stored.contains_key(node));
        found.max(volume.record.succeeded.filter(|at| !is_complete && *at <= self.now))
    }

    /// The newest scheduled snapshot of a PersistentVolume that isn't on the volume's own node.
    fn newest_found(&self, volume: &str, own_node: &str) -> Option<Timestamp> {
        let others = self.stored.iter().filter(|(node, _)| *node != own_node);
        let copies = others.flat_map(|(_, stored)| {
            let copies = stored.copies.iter().filter(|copy| is_of(copy, volume));
            copies.filter(|copy| sets::is_whole(copy, &stored.copies))
        });
        copies.map(|copy| copy.created).filter(|created| *created <= self.now).max()
    }

    fn other_managers<'a>(
        &'a self,
        node: &'a str,
    ) -> impl Iterator<Item = (&'a String, &'a StoredVolumes)> {
        self.stored.iter().filter(move |(name, _)| *name != node && self.managers.contains(*name))
    }
}

fn is_of(copy: &VolumeCopy, volume: &str) -> bool {
    copy.purpose == CopyPurpose::Schedule && copy.volume.as_deref() == Some(volume)
}

fn size<'a>(copies: impl Iterator<Item = &'a VolumeCopy>) -> u64 {
    copies.map(|copy| copy.totals.bytes).fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests;
