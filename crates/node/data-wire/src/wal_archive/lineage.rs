//! Which chains continue others. Pure.
//!
//! Each promotion in a pair of servers begins a timeline, and so a chain. That chain starts at a
//! position up to which its server has the same WAL as an earlier chain. What the earlier one has
//! after that position may never have reached the standby, and isn't replayed.

use std::collections::BTreeMap;

use jiff::Timestamp;

use super::{ArchiveSnapshot, BaseEnd, Lsn, base_end, chain_ranks, tag_value};

const PARENT_TAG: &str = "parent";
const TIMELINE_TAG: &str = "timeline";

/// Where a chain takes over from its parent. It's the end of one of the parent's snapshots, at or
/// before the fork of PostgreSQL's timelines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fork {
    pub parent: String,
    pub lsn: Lsn,
    /// All commits up to this time are before `lsn`.
    pub until: Timestamp,
}

impl Fork {
    #[must_use]
    pub fn tag(&self) -> String {
        format!("{PARENT_TAG}={}@{}@{}", self.parent, self.lsn, self.until)
    }
}

/// The tag that lets a later chain continue from a WAL snapshot.
#[must_use]
pub fn timeline_tag(timeline: u32) -> String {
    format!("{TIMELINE_TAG}={timeline}")
}

impl ArchiveSnapshot {
    #[must_use]
    pub fn fork(&self) -> Option<Fork> {
        let mut parts = tag_value(&self.snapshot.tags, PARENT_TAG)?.split('@');
        let parent = parts.next()?.to_owned();
        let lsn = parts.next()?.parse().ok()?;
        Some(Fork { parent, lsn, until: parts.next()?.parse().ok()? })
    }

    /// Only the WAL of a pair has it.
    #[must_use]
    pub fn timeline(&self) -> Option<u32> {
        tag_value(&self.snapshot.tags, TIMELINE_TAG)?.parse().ok()
    }
}

/// How the chains of an archive are related.
#[derive(Debug)]
pub struct Lineage {
    forks: BTreeMap<String, Fork>,
    /// The newest chain that descends from each parent.
    heirs: BTreeMap<String, String>,
}

impl Lineage {
    pub fn of<'a>(all: impl IntoIterator<Item = &'a ArchiveSnapshot> + Clone) -> Self {
        let fork_of = |saved: &ArchiveSnapshot| {
            let fork = saved.fork()?;
            Some((saved.tags.chain.clone(), fork))
        };
        let forks = all.clone().into_iter().filter_map(fork_of).collect();
        let lineage = Self { forks, heirs: BTreeMap::new() };

        let mut ranked = Vec::from_iter(chain_ranks(all));
        ranked.sort_by_key(|(_, rank)| *rank);
        let mut heirs = BTreeMap::new();
        for (chain, _) in ranked {
            let ancestors = lineage.forks_before(chain).map(|fork| fork.parent.clone());
            heirs.extend(ancestors.map(|ancestor| (ancestor, chain.to_owned())));
        }
        Self { heirs, ..lineage }
    }

    /// The forks that lead to a chain, the last one first.
    pub fn forks_before<'l>(&'l self, chain: &str) -> impl Iterator<Item = &'l Fork> + use<'l> {
        let all = std::iter::successors(self.forks.get(chain), |fork| self.forks.get(&fork.parent));
        // Tags could form a cycle.
        all.take(self.forks.len())
    }

    /// The oldest known ancestor of a chain, or the chain itself.
    #[must_use]
    pub fn root<'l>(&'l self, chain: &'l str) -> &'l str {
        self.forks_before(chain).last().map_or(chain, |fork| fork.parent.as_str())
    }

    /// The newest descendant of a chain, or the chain itself.
    #[must_use]
    pub fn heir<'l>(&'l self, chain: &'l str) -> &'l str {
        self.heirs.get(chain).map_or(chain, String::as_str)
    }

    /// Like [`base_end`], but `None` for a base backup that may have ended after a fork.
    pub fn usable_end<'a>(
        &self,
        all: impl IntoIterator<Item = &'a ArchiveSnapshot>,
        base: &ArchiveSnapshot,
    ) -> Option<BaseEnd> {
        let chain = &base.tags.chain;
        let fork = self.forks_before(self.heir(chain)).find(|fork| fork.parent == *chain);
        base_end(all, base).filter(|end| fork.is_none_or(|fork| end.lsn <= fork.lsn))
    }
}
