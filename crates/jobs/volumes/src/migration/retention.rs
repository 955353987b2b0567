//! Decides which pre-migration snapshots have to go before they expire, to make way for a new
//! snapshot. Pure.

use std::collections::BTreeSet;
use std::fmt;

/// The most pre-migration snapshots that a volume has.
pub const MIGRATION_SNAPSHOTS_MAX: usize = 50;
/// How many earlier snapshots stay as long as the new snapshot fits, however large they are.
const KEPT_IF_POSSIBLE: usize = 2;

/// How much a stack values its earlier snapshots, by their names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotRanking {
    /// The least valuable comes first. Snapshots that aren't listed go before these.
    pub order: Vec<String>,
    /// These never make way.
    pub protected: BTreeSet<String>,
}

/// Why a snapshot is deleted before it expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DisplacementReason {
    Count,
    Space,
    /// Backups and other volumes need disk space for their snapshots too.
    Share,
}

impl fmt::Display for DisplacementReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Count => write!(f, "a volume keeps at most {MIGRATION_SNAPSHOTS_MAX} snapshots"),
            Self::Space => f.write_str("the new snapshot needs the disk space"),
            Self::Share => {
                f.write_str("snapshots may use at most half of the available disk space")
            }
        }
    }
}

/// An earlier snapshot that makes way for the new snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DisplacedSnapshot {
    pub name: String,
    pub reason: DisplacementReason,
}

/// Picks as few snapshots as possible, in the order of their deletion. `earlier` has their names
/// and sizes, oldest first. Returns `None` if a new snapshot of `bytes` can't fit.
///
/// As much space as the new snapshot takes stays free, because a restore needs that. The last pick
/// is only deleted once the new snapshot exists, so a failure never leaves a volume without any.
pub(super) fn displace(
    mut earlier: Vec<(&str, u64)>,
    ranking: &SnapshotRanking,
    bytes: u64,
    mut free: u64,
) -> Option<Vec<DisplacedSnapshot>> {
    // The disk is below its reserve by an unknown amount, so deleting snapshots may not help.
    if free == 0 {
        return None;
    }
    let needed = bytes.saturating_mul(2);
    let count = earlier.len();
    let mut used = earlier.iter().map(|(_, size)| *size).fold(0, u64::saturating_add);
    earlier.retain(|(name, _)| !ranking.protected.contains(*name));
    earlier.sort_by_key(|(name, _)| ranking.order.iter().position(|ranked| ranked == name));

    let mut displaced = Vec::new();
    let mut free_while_copying = free;
    for (name, size) in earlier {
        let left = count - displaced.len();
        let reason = if left >= MIGRATION_SNAPSHOTS_MAX {
            DisplacementReason::Count
        } else if needed >= free || bytes >= free_while_copying {
            DisplacementReason::Space
        } else if left > KEPT_IF_POSSIBLE && used.saturating_add(needed) > free {
            DisplacementReason::Share
        } else {
            break;
        };
        displaced.push(DisplacedSnapshot { name: name.to_owned(), reason });
        free_while_copying = free;
        free = free.saturating_add(size);
        used = used.saturating_sub(size);
    }
    (needed < free && bytes < free_while_copying).then_some(displaced)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What makes way among snapshots that are numbered from 1. Every snapshot has 10 bytes.
    fn displaced(count: usize, free: u64, ranking: &SnapshotRanking) -> Option<String> {
        let names = Vec::from_iter((1..=count).map(|number| number.to_string()));
        let earlier = names.iter().map(|name| (name.as_str(), 10)).collect();
        let picks = displace(earlier, ranking, 10, free)?.into_iter();
        Some(Vec::from_iter(picks.map(|it| format!("{} {:?}", it.name, it.reason))).join(", "))
    }

    #[test]
    fn snapshots_only_go_at_a_limit() {
        for (count, free, expected) in [
            (49, 9_000, Some("")),
            (50, 9_000, Some("1 Count")),
            (5, 70, Some("")),
            (5, 69, Some("1 Share")),
            (2, 21, Some("")),
            (2, 11, Some("1 Space")),
            (3, 9, Some("1 Space, 2 Space")),
            (1, 11, Some("1 Space")),
            (1, 10, None),
            (0, 20, None),
            (9, 0, None),
        ] {
            let found = displaced(count, free, &SnapshotRanking::default());
            assert_eq!(found.as_deref(), expected, "{count} snapshots, {free} bytes free");
        }
    }

    #[test]
    fn the_ranking_decides_which_snapshots_go() {
        let order = ["1", "3", "2"].map(str::to_owned).to_vec();
        let ranking = SnapshotRanking { order, protected: ["1".to_owned()].into() };
        assert_eq!(displaced(4, 9, &ranking).as_deref(), Some("4 Space, 3 Space"));
        assert_eq!(displaced(1, 11, &ranking), None);
    }
}
