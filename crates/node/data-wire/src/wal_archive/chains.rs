//! Finds the times to which an archive can be recovered, and the snapshots for one of them. Pure.
//!
//! A recovery to a time stops before the first commit that the database stamped with a later time.
//! If its clock stepped back, that depends on where the replay starts. The newest base backup that
//! reaches the time is used, so a time that has occurred twice means the second occurrence.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use jiff::{SignedDuration, Timestamp};
use pontoon_restic::split_snapshot_id;
use serde::{Deserialize, Serialize};

use super::{
    ArchiveSnapshot, ChainRank, DatabaseName, Lineage, Lsn, OtherFiles, WalRange, chain_ranks,
};
use crate::requests::ClaimName;

/// A commit gets its timestamp before it is flushed, so a recovery takes this much more WAL if
/// the archive has it.
const FLUSH_MARGIN: SignedDuration = SignedDuration::from_secs(10);
/// The most windows that an error message lists.
const WINDOWS_SHOWN: usize = 5;

/// A period without holes. Both ends can be recovered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Window {
    pub from: Timestamp,
    pub until: Timestamp,
}

/// Rounds inward to whole seconds, so that users can copy either end.
impl fmt::Display for Window {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let from = self.from.checked_add(SignedDuration::from_nanos(999_999_999));
        match from.ok().filter(|from| from.as_second() <= self.until.as_second()) {
            Some(from) => write!(f, "{from:.0} to {:.0}", self.until),
            None => write!(f, "{} to {}", self.from, self.until),
        }
    }
}

/// How to recover a database to one time. It names the WAL by position, because the newest WAL
/// snapshot is replaced all the time. Volumes and operations store this, so fields can only be added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RecoveryPoint {
    pub time: Timestamp,
    /// Whether all WAL up to `to` is replayed. `time` is then only a label.
    pub is_latest: bool,
    /// The snapshot ID of the base backup, and its size.
    pub base: String,
    pub bytes: u64,
    /// The claim that was backed up.
    pub claim: ClaimName,
    /// The image that can open the recovered volume, and where it mounts the volume.
    pub image: String,
    pub mount: String,
    /// The chain that has `to`. The base backup may be one of its ancestors'.
    pub chain: String,
    pub from: Lsn,
    pub to: Lsn,
    /// Set if the recovery replaces a volume that had more than the data directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other_files: Option<OtherFiles>,
}

/// A time that can't be recovered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutsideWindows {
    pub time: Option<Timestamp>,
    pub windows: Vec<Window>,
}

impl fmt::Display for OutsideWindows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(time) = self.time.filter(|_| !self.windows.is_empty()) else {
            return f.write_str(
                "there is no recovery window yet, because no base backup has finished; see \
                 `pontoon backup status`",
            );
        };
        let mut nearest = self.windows.clone();
        nearest.sort_by_key(|window| {
            window.from.duration_since(time).abs().min(window.until.duration_since(time).abs())
        });
        nearest.truncate(WINDOWS_SHOWN);
        nearest.sort_by_key(|window| window.from);
        let shown = Vec::from_iter(nearest.iter().map(Window::to_string)).join(", or from ");
        write!(f, "{time} is outside the recovery window; choose a time from {shown}")
    }
}

impl std::error::Error for OutsideWindows {}

/// The chains of one database.
#[derive(Clone, Debug, Default)]
pub struct WalArchive {
    snapshots: Vec<ArchiveSnapshot>,
    damaged: BTreeSet<String>,
}

impl WalArchive {
    /// `history` comes from [`ArchiveSnapshot::history`].
    #[must_use]
    pub fn of(history: &[ArchiveSnapshot], database: &DatabaseName) -> Self {
        let own = history.iter().filter(|saved| saved.tags.database == *database);
        Self { snapshots: own.cloned().collect(), damaged: BTreeSet::new() }
    }

    /// Only the chains of the claim with this UID.
    #[must_use]
    pub fn of_volume(history: &[ArchiveSnapshot], uid: &str) -> Self {
        let own = history.iter().filter(|saved| saved.tags.volume.uid == uid);
        Self { snapshots: own.cloned().collect(), damaged: BTreeSet::new() }
    }

    /// Makes plans avoid the base backups with these IDs, if another one reaches the same time.
    /// Damage never changes the time, because only the user can accept older data.
    #[must_use]
    pub fn avoiding(self, damaged: BTreeSet<String>) -> Self {
        Self { damaged, ..self }
    }

    /// The times that can be recovered, oldest first.
    #[must_use]
    pub fn windows(&self) -> Vec<Window> {
        let mut all = Vec::from_iter(self.spans().into_iter().map(|span| span.window));
        all.sort_by_key(|window| window.from);

        let mut merged: Vec<Window> = Vec::new();
        for window in all {
            match merged.last_mut().filter(|last| window.from <= last.until) {
                Some(last) => last.until = last.until.max(window.until),
                None => merged.push(window),
            }
        }
        merged
    }

    /// Plans a recovery to exactly this time, or else to the latest one.
    ///
    /// # Errors
    /// When no window has the time.
    pub fn point_at(&self, time: Option<Timestamp>) -> Result<RecoveryPoint, OutsideWindows> {
        let found = match time {
            None => self.point_until(Timestamp::MAX),
            Some(time) => self.best(|span| {
                let Window { from, until } = span.window;
                // A fraction of a second lies between `until` and `to`, and may have commits.
                if time == span.last.until {
                    return Some(Target::End);
                }
                (from..=until).contains(&time).then_some(Target::Time(time))
            }),
        };
        found.ok_or_else(|| OutsideWindows { time, windows: self.windows() })
    }

    /// Plans a recovery to the latest state that is not after `limit`.
    #[must_use]
    pub fn point_until(&self, limit: Timestamp) -> Option<RecoveryPoint> {
        self.best(|span| match span.window {
            Window { from, .. } if limit < from => None,
            Window { until, .. } if limit < until => Some(Target::Time(limit)),
            _ => Some(Target::End),
        })
    }

    /// Whether a recovery can reach this position of a chain.
    #[must_use]
    pub fn reaches(&self, chain: &str, position: Lsn) -> bool {
        self.spans().iter().any(|span| span.chain == chain && span.last.to >= position)
    }

    /// Whether the WAL after this base backup has no hole up to a position, and its clock never
    /// steps back. Otherwise some times or commits are out of its reach.
    #[must_use]
    pub fn is_sufficient(&self, base: &ArchiveSnapshot, position: Lsn) -> bool {
        self.spans().iter().any(|span| {
            span.base.snapshot.id == base.snapshot.id
                && span.last.to >= position
                && span.is_steady()
        })
    }

    /// Uses the span that ends the latest by position, among those that have a target. Of its base
    /// backups, the newest has the least WAL to replay.
    fn best(&self, target_in: impl Fn(&Span<'_>) -> Option<Target>) -> Option<RecoveryPoint> {
        let spans = self.spans().into_iter().filter_map(|span| Some((target_in(&span)?, span)));
        let (target, best) = spans.max_by_key(|(target, span)| {
            let is_exact = *target == Target::End || span.is_steady();
            let is_intact = !self.damaged.contains(split_snapshot_id(&span.base.snapshot.id).0);
            (span.rank, span.last.to, is_exact, is_intact, span.start, span.window.from)
        })?;

        let end = (best.chain, best.last);
        let (time, (chain, last)) = match target {
            Target::End => (best.last.until, end),
            Target::Time(time) => {
                let enough = time.checked_add(FLUSH_MARGIN).unwrap_or(time);
                let last = best.wal.iter().find(|(_, range)| range.until >= enough);
                (time, last.copied().unwrap_or(end))
            }
        };
        let ArchiveSnapshot { snapshot, tags } = best.base;
        let base = best.base.base()?;
        Some(RecoveryPoint {
            time,
            is_latest: target == Target::End,
            base: snapshot.id.clone(),
            bytes: snapshot.bytes,
            claim: tags.volume.claim.clone(),
            image: base.image.clone(),
            mount: base.mount.clone(),
            chain: chain.to_owned(),
            from: base.lsn,
            to: last.to,
            other_files: None,
        })
    }

    fn spans(&self) -> Vec<Span<'_>> {
        let ranks = chain_ranks(&self.snapshots);
        let lineage = Lineage::of(&self.snapshots);
        let all = &self.snapshots;
        all.iter().filter_map(|base| Span::after(base, all, &ranks, &lineage)).collect()
    }
}

/// Where a replay stops.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    Time(Timestamp),
    End,
}

/// A base backup, and the WAL that follows it without a hole, also in later chains.
struct Span<'a> {
    base: &'a ArchiveSnapshot,
    start: Lsn,
    /// The chain of the last range, and its rank.
    chain: &'a str,
    rank: ChainRank,
    /// From the range in which the base backup ends, each with its chain.
    wal: Vec<(&'a str, WalRange)>,
    last: WalRange,
    /// Up to the latest time that the clock has shown, even if it has stepped back since.
    window: Window,
}

impl<'a> Span<'a> {
    /// `None` until the WAL reaches the end of the backup, before which its files are inconsistent.
    fn after(
        base: &'a ArchiveSnapshot,
        all: &'a [ArchiveSnapshot],
        ranks: &BTreeMap<&str, ChainRank>,
        lineage: &Lineage,
    ) -> Option<Self> {
        let start = base.base()?.lsn;
        let end = lineage.usable_end(all, base)?;
        let ranges = contiguous(all, lineage, lineage.heir(&base.tags.chain), start).into_iter();
        let ranges = ranges.map(|(saved, range)| (saved.tags.chain.as_str(), range));
        let wal = Vec::from_iter(ranges.filter(|(_, range)| range.to >= end.lsn));

        let (chain, last) = *wal.last()?;
        let until = wal.iter().map(|(_, range)| range.until).fold(end.time, Timestamp::max);
        let window = Window { from: end.time, until };
        Some(Self { base, start, chain, rank: *ranks.get(chain)?, wal, last, window })
    }

    /// Whether the clock has never stepped back, except by a few seconds.
    fn is_steady(&self) -> bool {
        let steps_back = |before: Timestamp, after| before.duration_since(after) > FLUSH_MARGIN;
        !steps_back(self.window.from, self.last.until)
            && !self.wal.windows(2).any(|pair| steps_back(pair[0].1.until, pair[1].1.until))
    }
}

/// The WAL snapshots of a chain and its ancestors from a position up to the first hole, in order,
/// without those that are superseded. An ancestor's ranges end at its fork.
fn contiguous<'a>(
    all: &'a [ArchiveSnapshot],
    lineage: &Lineage,
    chain: &str,
    from: Lsn,
) -> Vec<(&'a ArchiveSnapshot, WalRange)> {
    let forks = lineage.forks_before(chain).map(|fork| (fork.parent.as_str(), fork));
    let forks = BTreeMap::from_iter(forks);
    let range_of = |saved: &ArchiveSnapshot| {
        let range = saved.wal()?;
        if saved.tags.chain == chain {
            return Some(range);
        }
        let fork = forks.get(saved.tags.chain.as_str())?;
        if range.to <= fork.lsn {
            return Some(range);
        }
        (range.from <= fork.lsn).then_some(WalRange { to: fork.lsn, until: fork.until, ..range })
    };
    let mut ranges = Vec::from_iter(all.iter().filter_map(|saved| Some((saved, range_of(saved)?))));
    ranges.sort_by_key(|(_, range)| (range.from, Reverse((range.to, range.until))));

    let mut reached = (from, Timestamp::MIN);
    ranges.retain(|(_, range)| {
        let continues = range.from <= reached.0 && (range.to, range.until) > reached;
        if continues {
            reached = (range.to, range.until);
        }
        continues
    });
    ranges
}

/// The snapshots with the WAL of a recovery, oldest first. `None` if a part of it is missing.
#[must_use]
pub fn wal_between<'a>(
    all: &'a [ArchiveSnapshot],
    point: &RecoveryPoint,
) -> Option<Vec<&'a ArchiveSnapshot>> {
    let following = contiguous(all, &Lineage::of(all), &point.chain, point.from);
    let last = following.iter().position(|(_, range)| range.to >= point.to)?;
    Some(following[..=last].iter().map(|(saved, _)| *saved).collect())
}
