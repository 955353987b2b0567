//! Which snapshots of WAL archives a cluster forgets. Pure.
//!
//! A database can be restored to any time in as many days as daily backups are kept. A chain is only
//! ever cut just before a base backup, so all that remains of it can be replayed. Times only say
//! when something may go. Positions and generations say what is the newest, and that always stays.
//!
//! The chains that continue each other across a pair's promotions count as one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use pontoon_data_wire::backup_layout::{BackupKind, TaggedSnapshot};
use pontoon_data_wire::wal_archive::{ArchiveSnapshot, DatabaseName, Lineage, chain_ranks};

use super::{DAY, Owner, SILENCE_MIN, own_snapshots};

/// WAL without a base backup stays this long, because the first one may still be running.
const BASE_WAIT: SignedDuration = SignedDuration::from_hours(3 * 24);
/// The archiver removes the snapshots that it has superseded. Prunes take what it has missed.
const SUPERSEDED_WAIT: SignedDuration = SignedDuration::from_hours(2);

/// The archives of this writer, and those of the writers that it has succeeded.
pub(in crate::offsite) fn own_archives<'a>(
    archives: &'a [ArchiveSnapshot],
    others: &[TaggedSnapshot],
    owner: &Owner,
    now: Timestamp,
) -> Vec<&'a ArchiveSnapshot> {
    let of_cluster = || archives.iter().filter(|saved| saved.snapshot.host == owner.host);
    let ordinary = others.iter().filter(|saved| saved.snapshot.host == owner.host);
    let mut foreign = BTreeSet::from_iter(ordinary.map(|saved| &saved.tags.writer));
    for saved in own_snapshots(others, owner, now) {
        foreign.remove(&saved.tags.writer);
    }
    let recent = of_cluster().filter(|saved| now.duration_since(saved.snapshot.time) < SILENCE_MIN);
    foreign.extend(recent.map(|saved| &saved.tags.writer));
    foreign.remove(&owner.writer);
    of_cluster().filter(|saved| !foreign.contains(&saved.tags.writer)).collect()
}

/// The retention of WAL archives at one time.
pub(in crate::offsite) struct ArchiveRetention<'a> {
    owner: &'a Owner,
    /// Time counts only while backups go on, so this is the newest round of the cluster's state,
    /// less any recent time without backups. A clock that jumps forward looks like such a time.
    latest: Timestamp,
    now: Timestamp,
    is_damaged: &'a dyn Fn(&str) -> bool,
}

impl<'a> ArchiveRetention<'a> {
    pub(in crate::offsite) fn new(
        others: &[TaggedSnapshot],
        owner: &'a Owner,
        now: Timestamp,
        is_damaged: &'a dyn Fn(&str) -> bool,
    ) -> Self {
        let own = own_snapshots(others, owner, now).into_iter();
        let states = own.filter(|saved| saved.tags.kind == BackupKind::Cluster);
        let rounds = states.map(|saved| saved.tags.round).filter(|round| *round <= now);
        let mut rounds = Vec::from_iter(rounds);
        rounds.sort_by_key(|round| Reverse(*round));
        rounds.dedup_by_key(|round| round.as_second().div_euclid(DAY));
        rounds.truncate(owner.keep.daily.max(1) as usize);

        let usual = owner.every + SignedDuration::from_secs(2 * DAY);
        let gaps = rounds.windows(2).map(|pair| pair[0].duration_since(pair[1]));
        let skipped: SignedDuration = gaps.filter(|gap| *gap > usual).sum();
        let latest = rounds.first().and_then(|round| round.checked_sub(skipped).ok());
        Self { owner, latest: latest.unwrap_or(Timestamp::MIN), now, is_damaged }
    }

    /// The IDs of the snapshots that are no longer needed.
    pub(in crate::offsite) fn expired(&self, own: &[&ArchiveSnapshot]) -> Vec<String> {
        let lineage = Lineage::of(own.iter().copied());
        let mut chains: BTreeMap<&str, Vec<&ArchiveSnapshot>> = BTreeMap::new();
        let mut sorted = own.to_vec();
        sorted.sort_by_key(|saved| saved.snapshot.time);
        for saved in sorted {
            chains.entry(lineage.root(&saved.tags.chain)).or_default().push(saved);
        }

        let mut ranked = Vec::from_iter(chain_ranks(own.iter().copied()));
        ranked.sort_by_key(|(_, rank)| *rank);
        let mut last_bases: BTreeMap<&DatabaseName, &str> = BTreeMap::new();
        for (id, _) in ranked {
            let id = lineage.root(id);
            let chain = &chains[id];
            if chain.iter().any(|saved| is_usable(saved, chain, &lineage)) {
                last_bases.insert(&chain[0].tags.database, id);
            }
        }

        let mut expired = Vec::new();
        for (id, chain) in &chains {
            let is_newest = last_bases.get(&chain[0].tags.database) == Some(id);
            let kept = self.kept(chain, &lineage, is_newest);
            let ids = chain.iter().map(|saved| saved.snapshot.id.as_str());
            expired.extend(ids.filter(|id| !kept.contains(id)).map(str::to_owned));
        }
        expired
    }

    /// What stays of a chain, which begins with its oldest snapshot.
    fn kept<'s>(
        &self,
        chain: &[&'s ArchiveSnapshot],
        lineage: &Lineage,
        is_newest: bool,
    ) -> BTreeSet<&'s str> {
        let Some(last) = chain.last() else { return BTreeSet::new() };
        let days = |count: u32| SignedDuration::from_secs(i64::from(count) * DAY);
        let period = days(self.owner.keep.daily.max(1));
        // An idle database adds nothing to its chain, however long it runs.
        let is_current = is_newest
            && (self.owner.claims.contains(&last.tags.volume.uid)
                || self.age(last) <= days(self.owner.keep.deleted_days));
        if !is_current && self.age(last) > period.max(BASE_WAIT) {
            return BTreeSet::new();
        }

        let mut bases = Vec::from_iter(chain.iter().copied().filter(|it| it.base().is_some()));
        bases.sort_by_key(|saved| saved.base().map(|base| base.lsn));
        // A base backup that only looks old must not displace the younger ones before it.
        let is_young =
            |base: &&ArchiveSnapshot| self.age(base) < period && base.snapshot.time <= self.now;
        let old = &bases[..bases.iter().position(is_young).unwrap_or(bases.len())];
        let starts_period = |base: &&ArchiveSnapshot| {
            self.age(base) >= period
                && is_usable(base, chain, lineage)
                && !(self.is_damaged)(&base.snapshot.id)
        };
        let first = old.iter().rposition(starts_period).unwrap_or(0);
        bases.drain(..first);
        let start = bases.iter().filter_map(|saved| Some(saved.base()?.lsn)).min();

        let wal = chain.iter().copied().filter(|saved| {
            let Some(range) = saved.wal() else { return false };
            let replaces = |other: &&ArchiveSnapshot| {
                other.supersedes(saved)
                    && self.age(other) > SUPERSEDED_WAIT
                    && !(self.is_damaged)(&other.snapshot.id)
            };
            start.map_or(self.age(saved) <= BASE_WAIT, |start| range.to >= start)
                && !chain.iter().any(replaces)
        });
        wal.chain(bases).map(|saved| saved.snapshot.id.as_str()).collect()
    }

    fn age(&self, saved: &ArchiveSnapshot) -> SignedDuration {
        self.latest.duration_since(saved.snapshot.time)
    }
}

/// Whether this is a base backup from which a replay leads to the newest of the related chains.
fn is_usable(base: &ArchiveSnapshot, related: &[&ArchiveSnapshot], lineage: &Lineage) -> bool {
    let chain = base.tags.chain.as_str();
    lineage.usable_end(related.iter().copied(), base).is_some()
        && lineage.heir(chain) == lineage.heir(lineage.root(chain))
}

#[cfg(test)]
mod tests {
    use pontoon_backup_types::Retention;
    use pontoon_data_wire::wal_archive::{ArchiveTags, Fork, Lsn, WalArchive};

    use super::super::tests::{at, by, owner, state};
    use super::*;

    /// WAL positions count hours. Without `from`, this is a base backup.
    fn saved(chain: &str, hour: i64, from: Option<i64>) -> ArchiveSnapshot {
        let content = match from {
            None => format!("pontoon=base lsn=0/{hour:X} image=pg mount=/d"),
            Some(from) => format!("pontoon=wal from=0/{from:X} to=0/{hour:X} until={}", at(hour)),
        };
        let tags =
            format!("{content} database=n/s/db writer=me node=a volume=n/d/{chain} chain={chain}");
        let tags = ArchiveTags::parse(&Vec::from_iter(tags.split(' ').map(str::to_owned))).unwrap();
        let mut snapshot = state(hour).snapshot;
        snapshot.id = format!("{chain}{}{hour}", if from.is_some() { "-wal" } else { "-base" });
        ArchiveSnapshot { snapshot, tags }
    }

    fn days(chain: &str, days: std::ops::Range<i64>) -> Vec<ArchiveSnapshot> {
        let day = |day| [saved(chain, day * 24, None), saved(chain, day * 24 + 24, Some(day * 24))];
        days.flat_map(day).collect()
    }

    /// Keeps five days.
    fn remaining(all: &[ArchiveSnapshot], hour: i64, damaged: &str) -> Vec<ArchiveSnapshot> {
        let owner = owner(Retention { daily: 5, ..Retention::default() });
        let is_damaged = |id: &str| id == damaged;
        let retention = ArchiveRetention::new(&[state(hour)], &owner, at(hour), &is_damaged);
        let expired = retention.expired(&Vec::from_iter(all));
        all.iter().filter(|saved| !expired.contains(&saved.snapshot.id)).cloned().collect()
    }

    fn windows(all: &[ArchiveSnapshot]) -> Vec<[i64; 2]> {
        let hour = |time: Timestamp| time.duration_since(at(0)).as_hours();
        let windows = WalArchive::of(all, &all[0].tags.database).windows();
        windows.iter().map(|window| [hour(window.from), hour(window.until)]).collect()
    }

    #[test]
    fn a_chain_is_cut_before_the_base_backup_that_covers_the_period() {
        let all = days("x", 0..20);
        let left = remaining(&all, 490, "");
        assert_eq!((windows(&left), left.len()), (vec![[360, 480]], 11));
        assert_eq!(windows(&remaining(&all, 490, "x-base360")), [[336, 480]]);
    }

    #[test]
    fn a_chain_keeps_its_parent_until_its_own_base_backup_covers_the_period() {
        let mut child = [vec![saved("x", 240, Some(48))], days("x", 10..20)].concat();
        let fork = Fork { parent: "y".to_owned(), lsn: Lsn(48), until: at(48) };
        child.iter_mut().for_each(|saved| saved.snapshot.tags.push(fork.tag()));
        let all = [days("y", 0..2), child].concat();

        assert_eq!(windows(&remaining(&all[..5], 250, "")), [[24, 240]]);
        let left = remaining(&all, 490, "");
        assert_eq!((windows(&left), left.len()), (vec![[360, 480]], 11));
    }

    #[test]
    fn a_clock_that_jumps_forward_expires_nothing() {
        let all = [days("y", 0..2), days("x", 3..5)].concat();
        let owner = owner(Retention { daily: 5, ..Retention::default() });
        let is_damaged = |_: &str| false;
        let count = |hours: &[i64]| {
            let states = Vec::from_iter(hours.iter().copied().map(state));
            let retention = ArchiveRetention::new(&states, &owner, at(9_100), &is_damaged);
            retention.expired(&Vec::from_iter(&all)).len()
        };

        assert_eq!(count(&[72, 96, 120, 9_000]), 0);
        assert!(count(&[120, 9_000, 9_024, 9_048, 9_072, 9_096]) > 0);
    }

    #[test]
    fn a_base_backup_from_a_clock_that_was_behind_cuts_nothing() {
        let mut all = days("x", 0..4);
        all[4].snapshot.time = at(-9_000);
        assert_eq!(remaining(&all, 100, ""), all);
    }

    #[test]
    fn an_idle_database_keeps_its_last_base_backup_and_a_deleted_one_loses_it() {
        let all = [days("y", 0..2), days("x", 3..5)].concat();
        assert_eq!(windows(&remaining(&all, 130, "")), [[0, 48], [72, 120]]);
        assert_eq!(windows(&remaining(&all, 9000, "")), [[96, 120]]);

        let deleted = days("gone", 0..2);
        assert_eq!(windows(&remaining(&deleted, 700, "")), [[24, 48]]);
        assert_eq!(remaining(&deleted, 800, ""), []);
    }

    #[test]
    fn wal_stays_for_a_running_base_backup_unless_it_is_long_superseded() {
        let all = [1, 2, 9].map(|hour| saved("x", hour, Some(0)));
        assert_eq!(remaining(&all, 10, ""), all[1..]);
        assert_eq!(remaining(&all, 100, ""), []);
    }

    #[test]
    fn the_archive_of_a_living_original_is_left_alone() {
        let mut archives = days("x", 0..1);
        archives.iter_mut().for_each(|saved| saved.tags.writer = "original".to_owned());
        let owner = owner(Retention::default());
        let count = |others: &[TaggedSnapshot], hour| {
            own_archives(&archives, others, &owner, at(hour)).len()
        };

        assert_eq!(count(&[by("original", state(900)), state(30)], 900), 0);
        assert_eq!(count(&[by("original", state(0)), state(30)], 100), 0);
        assert_eq!(count(&[by("original", state(0)), state(30)], 900), 2);
        assert_eq!(count(&[state(30)], 900), 2);
    }
}
