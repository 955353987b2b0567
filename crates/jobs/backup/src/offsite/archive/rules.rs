//! Decides what a round uploads, when a base backup is due, and which snapshots can go. Pure.
//!
//! The WAL snapshots with the same start form a *run*, in which each extends and replaces the one
//! before. Runs are short, so that a snapshot's tree stays small.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use pontoon_backup_types::Failure;
use pontoon_data_wire::backup::archive::{ServerState, WalMark};
use pontoon_data_wire::wal_archive::{
    ArchiveSnapshot, Fork, WalArchive, WalRange, base_end, chain_ranks,
};

/// The tag with [`ServerState::digest`].
pub(super) const DIGEST_TAG: &str = "digest=";
/// A run ends at each multiple of this time, or at this size.
const RUN_SECONDS: i64 = 3_600;
const RUN_BYTES: u64 = 1 << 30;
const BASE_INTERVAL: SignedDuration = SignedDuration::from_hours(24);
/// A base backup itself causes some WAL. If that's all there is, the database needs no new one.
const BASE_AFTERMATH: SignedDuration = SignedDuration::from_hours(1);
/// An extra base backup is due after this much WAL, or twice the database's size if that is more.
/// This limits how long a recovery replays.
const BASE_WAL_BYTES: u64 = 16 << 30;
/// The delay after a failed base backup, which doubles up to the maximum.
const BASE_RETRY_SECONDS: (i64, i64) = (15, 1_800);
/// A restore lists the snapshots and then downloads them, so a replaced one stays for this long.
const REPLACED_AGE_MIN: SignedDuration = SignedDuration::from_mins(2);
/// A prune may be removing an older snapshot, which must not get back into the inventory then.
const CLOSED_AGE_MAX: SignedDuration = SignedDuration::from_mins(90);
/// How many chains a server is compared with, and with how many snapshots of each.
const FORK_CHAINS_MAX: usize = 4;
const FORKS_PER_CHAIN_MAX: usize = 3;

/// The end of the newest chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub snapshot: String,
    pub time: Timestamp,
    pub chain: String,
    pub range: WalRange,
    pub digest: Option<String>,
    pub timeline: Option<u32>,
    pub fork: Option<Fork>,
}

fn digest_of(saved: &ArchiveSnapshot) -> Option<String> {
    saved.snapshot.tags.iter().find_map(|tag| tag.strip_prefix(DIGEST_TAG)).map(str::to_owned)
}

/// The places from which a pair's new primary may continue the archive, the latest first. The
/// archive's very end may be past the fork, and even a whole chain. Data that was replaced or
/// restored continues nothing, because the times before that must remain as they were.
pub(super) fn possible_forks(
    all: &[ArchiveSnapshot],
    writer: &str,
    volume: &str,
    restored_at: Option<Timestamp>,
) -> Vec<(Fork, WalMark)> {
    let own = || all.iter().filter(|saved| saved.tags.writer == writer);
    let mut chains = Vec::from_iter(chain_ranks(own()));
    chains.sort_by_key(|(_, rank)| Reverse(*rank));

    let latest = chains.into_iter().take(FORK_CHAINS_MAX).flat_map(|(chain, _)| {
        let of_chain = own().filter(|saved| saved.tags.chain == chain);
        let mut ranges = Vec::from_iter(of_chain.filter_map(|saved| Some((saved, saved.wal()?))));
        ranges.sort_by_key(|(_, range)| Reverse((range.to, range.until)));
        ranges.dedup_by_key(|(_, range)| range.to);
        ranges.truncate(FORKS_PER_CHAIN_MAX);
        ranges
    });
    let forks = latest.map_while(|(saved, WalRange { to: lsn, until, .. })| {
        let is_same_data = saved.tags.volume.uid == volume
            && restored_at.is_none_or(|at| at < saved.snapshot.time);
        let mark = WalMark { timeline: saved.timeline()?, lsn, digest: digest_of(saved)? };
        is_same_data.then(|| (Fork { parent: saved.tags.chain.clone(), lsn, until }, mark))
    });
    forks.collect()
}

/// The ID of this cluster's newest chain.
pub(super) fn newest_chain<'a>(all: &'a [ArchiveSnapshot], writer: &str) -> Option<&'a str> {
    let ranks = chain_ranks(all.iter().filter(|saved| saved.tags.writer == writer));
    ranks.into_iter().max_by_key(|(_, rank)| *rank).map(|(chain, _)| chain)
}

impl Head {
    /// `None` unless this cluster wrote the newest chain, from the claim with this UID.
    pub(super) fn of(all: &[ArchiveSnapshot], writer: &str, volume: &str) -> Option<Self> {
        let own = || all.iter().filter(|saved| saved.tags.writer == writer);
        let newest = newest_chain(all, writer)?;
        let chain = own().filter(|saved| saved.tags.chain == newest);
        let ranges = chain.filter_map(|saved| Some((saved, saved.wal()?)));
        let (saved, range) = ranges.max_by_key(|(_, range)| (range.to, range.until))?;

        (saved.tags.volume.uid == volume).then(|| Self {
            snapshot: saved.snapshot.id.clone(),
            time: saved.snapshot.time,
            chain: saved.tags.chain.clone(),
            range,
            digest: digest_of(saved),
            timeline: saved.timeline(),
            fork: saved.fork(),
        })
    }

    /// Whether the server's WAL continues this chain. After a crash, the slot can be at an earlier
    /// position, which is harmless. So it can after a volume was restored in place, but the WAL
    /// then ends early or has other content.
    fn is_continued_by(&self, state: &ServerState) -> bool {
        state.slot.is_some_and(|slot| slot <= self.range.to)
            && state.flushed >= self.range.to
            && self.digest.is_some()
            && state.archived_digest == self.digest
    }

    /// Whether the slot was replaced by one that starts after the archive's end.
    pub(super) fn has_lost_wal(&self, state: &ServerState) -> bool {
        state.slot.is_some_and(|slot| slot > self.range.to)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step<'h> {
    Idle,
    Extend(&'h Head),
    NewRun(&'h Head),
    NewChain,
}

/// With `is_forced`, even an idle database gets a snapshot, which moves the end of its window.
pub(super) fn next_step<'h>(
    head: Option<&'h Head>,
    state: &ServerState,
    is_forced: bool,
    now: Timestamp,
) -> Step<'h> {
    let Some(head) = head.filter(|head| head.is_continued_by(state)) else { return Step::NewChain };
    if state.flushed == head.range.to && !is_forced {
        return Step::Idle;
    }
    // If the clock has stepped back, the head stays, because it has the end of the earlier times.
    let is_open = state.until >= head.range.until
        && head.time.as_second() / RUN_SECONDS == now.as_second() / RUN_SECONDS
        && head.range.to.0.saturating_sub(head.range.from.0) < RUN_BYTES;
    if is_open { Step::Extend(head) } else { Step::NewRun(head) }
}

fn bases<'a>(all: &'a [ArchiveSnapshot], head: &Head) -> impl Iterator<Item = &'a ArchiveSnapshot> {
    all.iter().filter(|saved| saved.tags.chain == head.chain && saved.base().is_some())
}

pub(super) fn newest_base<'a>(
    all: &'a [ArchiveSnapshot],
    head: &Head,
) -> Option<&'a ArchiveSnapshot> {
    bases(all, head).max_by_key(|saved| saved.base().map(|base| base.lsn))
}

/// A base backup is only usable once the WAL is known to reach its end.
pub(super) fn awaits_wal(all: &[ArchiveSnapshot], head: &Head) -> bool {
    bases(all, head).any(|base| base_end(all, base).is_none())
}

/// Whether a round has to ask the server again, once its latest commits are flushed. `until` must
/// not be before a request or the end of a base backup. And if it were before the archive's end,
/// the clock would seem to have stepped back.
pub(super) fn awaits_flush(head: Option<&Head>, state: &ServerState, is_forced: bool) -> bool {
    !state.is_current && (is_forced || head.is_some_and(|head| state.until < head.range.until))
}

/// Whether the chain has a base backup, and the state was last saved before the first one.
pub(super) fn is_state_due(all: &[ArchiveSnapshot], head: &Head, saved: Option<Timestamp>) -> bool {
    let first = bases(all, head).min_by_key(|saved| saved.base().map(|base| base.lsn));
    first.is_some_and(|first| saved.is_none_or(|saved| saved < first.snapshot.time))
}

pub(super) fn is_base_due(
    all: &[ArchiveSnapshot],
    head: &Head,
    failure: Option<&Failure>,
    now: Timestamp,
) -> bool {
    if let Some(failure) = failure {
        let (first, most) = BASE_RETRY_SECONDS;
        let delay = most.min(first << failure.attempts.saturating_sub(1).min(10));
        if now.duration_since(failure.at).abs() < SignedDuration::from_secs(delay) {
            return false;
        }
    }

    let newest = newest_base(all, head).and_then(|saved| Some((saved, saved.base()?)));
    let Some((saved, base)) = newest else { return true };
    let ArchiveSnapshot { snapshot, tags } = saved;
    // If the target has lost a WAL snapshot, the later ones are useless without a new base backup.
    // After the clock has stepped back, a replay from the old one stops before the repeated times.
    if base_end(all, saved).is_some()
        && !WalArchive::of(all, &tags.database).is_sufficient(saved, head.range.to)
    {
        return true;
    }

    let wal_bytes = head.range.to.0.saturating_sub(base.lsn.0);
    let is_old = now.duration_since(snapshot.time).abs() >= BASE_INTERVAL;
    (is_old && head.time.duration_since(snapshot.time).abs() > BASE_AFTERMATH)
        || wal_bytes > BASE_WAL_BYTES.max(snapshot.bytes.saturating_mul(2))
}

/// A run of this cluster in which the oldest snapshots can be forgotten.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Run {
    pub chain: String,
    /// Oldest first.
    pub snapshots: Vec<String>,
    /// How many of them are old enough to replace the earlier ones. At least two.
    pub settled: usize,
}

/// This cluster's runs, each with its oldest snapshot first.
fn runs<'a>(all: &'a [ArchiveSnapshot], writer: &str) -> Vec<Vec<&'a ArchiveSnapshot>> {
    let mut runs = BTreeMap::<_, Vec<_>>::new();
    for saved in all.iter().filter(|saved| saved.tags.writer == writer) {
        if let Some(range) = saved.wal() {
            runs.entry((&saved.tags.chain, range.from)).or_default().push(saved);
        }
    }
    let mut runs = Vec::from_iter(runs.into_values());
    for run in &mut runs {
        run.sort_by_key(|saved| saved.extent());
    }
    runs
}

pub(super) fn untidy_runs(all: &[ArchiveSnapshot], writer: &str, now: Timestamp) -> Vec<Run> {
    let mut untidy = Vec::new();
    for run in runs(all, writer) {
        let ages = run.iter().map(|saved| now.duration_since(saved.snapshot.time).abs());
        let settled = ages.take_while(|age| *age >= REPLACED_AGE_MIN).count();
        if settled >= 2 {
            let snapshots = run.iter().map(|saved| saved.snapshot.id.clone()).collect();
            untidy.push(Run { chain: run[0].tags.chain.clone(), snapshots, settled });
        }
    }
    untidy
}

/// The recent snapshots that nothing will replace, because a later run continues them.
pub(super) fn closed_runs(
    all: &[ArchiveSnapshot],
    writer: &str,
    now: Timestamp,
) -> BTreeSet<String> {
    let runs = runs(all, writer);
    let continued = runs.windows(2).filter_map(|pair| match (&pair[0][..], pair[1][0]) {
        ([only], next) if only.tags.chain == next.tags.chain => Some(&only.snapshot),
        _ => None,
    });
    let recent = continued.filter(|snapshot| now.duration_since(snapshot.time) < CLOSED_AGE_MAX);
    recent.map(|snapshot| snapshot.id.clone()).collect()
}

#[cfg(test)]
mod tests;
