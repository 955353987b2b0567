//! Orders an archive without a clock: which chain is the newest, and where a base backup ends. Pure.
//!
//! A WAL snapshot without the tag `generation` has neither fact, so its time stands in for both.

use std::collections::BTreeMap;

use jiff::Timestamp;

use super::{ArchiveSnapshot, Lsn, tag_value};

const GENERATION_TAG: &str = "generation";
const BASE_END_TAG: &str = "base-end";

/// The place of a chain among those of its database. The newest is the greatest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChainRank {
    pub generation: u64,
    /// Only decides between chains of one generation.
    last_upload: Timestamp,
}

/// The rank of each chain that has WAL, by its ID.
pub fn chain_ranks<'a>(
    all: impl IntoIterator<Item = &'a ArchiveSnapshot>,
) -> BTreeMap<&'a str, ChainRank> {
    let mut ranks = BTreeMap::new();
    for saved in all.into_iter().filter(|saved| saved.wal().is_some()) {
        let generation = saved.generation().unwrap_or(0);
        let rank = ChainRank { generation, last_upload: saved.snapshot.time };
        let known = ranks.entry(saved.tags.chain.as_str()).or_insert(rank);
        *known = rank.max(*known);
    }
    ranks
}

/// A position by which a base backup had ended. Its files are inconsistent without the WAL up to
/// there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BaseEnd {
    pub lsn: Lsn,
    /// The database's clock at that position.
    pub time: Timestamp,
}

/// `None` until one of these WAL snapshots was started after the base backup had finished.
pub fn base_end<'a>(
    all: impl IntoIterator<Item = &'a ArchiveSnapshot>,
    base: &ArchiveSnapshot,
) -> Option<BaseEnd> {
    let start = base.base()?.lsn;
    let end_in = |saved: &ArchiveSnapshot| {
        let range = saved.wal().filter(|range| range.to >= start)?;
        let time = base.snapshot.time;
        match saved.generation() {
            Some(_) => saved.base_ends().find(|(of, _)| *of == time).map(|(_, end)| end),
            None => (range.until >= time).then_some(BaseEnd { lsn: range.to, time }),
        }
    };
    all.into_iter().filter(|saved| saved.tags.chain == base.tags.chain).filter_map(end_in).min()
}

/// The tags that order a new WAL snapshot of a chain, which starts at `from` and ends at `end`.
/// `all` must have been listed before the server reported that end, so that every base backup in it
/// had finished by then. Without `counts_up`, a new chain stays in the newest generation.
#[must_use]
pub fn order_tags(
    all: &[ArchiveSnapshot],
    chain: &str,
    (from, end): (Lsn, BaseEnd),
    counts_up: bool,
) -> Vec<String> {
    let ranks = chain_ranks(all);
    let newest = ranks.values().map(|rank| rank.generation).max().unwrap_or(0);
    let next = newest.saturating_add(u64::from(counts_up));
    let generation = ranks.get(chain).map_or(next, |rank| rank.generation);
    let mut tags = vec![format!("{GENERATION_TAG}={generation}")];

    // The new snapshot replaces those with the same start, so it repeats what only they know.
    let replaced = || all.iter().filter(|saved| saved.wal().is_some_and(|it| it.from == from));
    for base in all.iter().filter(|saved| saved.tags.chain == chain && saved.base().is_some()) {
        let known = base_end(all, base);
        if known.is_none() || known == base_end(replaced(), base) {
            let BaseEnd { lsn, time } = known.unwrap_or(end);
            tags.push(format!("{BASE_END_TAG}={}@{lsn}@{time}", base.snapshot.time));
        }
    }
    tags
}

impl ArchiveSnapshot {
    fn generation(&self) -> Option<u64> {
        tag_value(&self.snapshot.tags, GENERATION_TAG)?.parse().ok()
    }

    /// A base backup is named by its time, because `restic copy` changes IDs.
    fn base_ends(&self) -> impl Iterator<Item = (Timestamp, BaseEnd)> {
        self.snapshot.tags.iter().filter_map(|tag| {
            let mut parts = tag.strip_prefix(BASE_END_TAG)?.strip_prefix('=')?.split('@');
            let base = parts.next()?.parse().ok()?;
            let lsn = parts.next()?.parse().ok()?;
            Some((base, BaseEnd { lsn, time: parts.next()?.parse().ok()? }))
        })
    }

    /// Orders the WAL snapshots with one start, of which the greatest replaces the others.
    #[must_use]
    pub fn extent(&self) -> Option<(Lsn, usize, Timestamp)> {
        self.wal().map(|range| (range.to, self.base_ends().count(), range.until))
    }
}
