//! The next version of a volume's [`Replication`]: its record, its mirror, and its comparisons.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_cache::Cache;
use pontoon_model::replicated::{Phase, Replication, Status};
use pontoon_model::settings::{REPLICA_REBUILD_DELAY, REPLICA_VERIFY_INTERVAL};
use pontoon_model::volumes::must_be_removed;
use pontoon_replication::authority::{self, Member, Recovery};

use super::{is_down, placement};
use crate::fencing::is_out_of_service;

/// How long the mirror of a volume that has no data yet is waited for.
const NEW_MIRROR_SECONDS: i64 = 20;
/// When to look again for a node that can keep a copy.
const RETRY_AFTER: Duration = Duration::from_secs(30);

/// Returns when to call again without a change.
pub(super) fn advance(
    now: Timestamp,
    cache: &Cache,
    volume: &PersistentVolume,
    replication: &mut Replication,
) -> Option<Duration> {
    forget_retired(cache, replication);
    if must_be_removed(volume) {
        replication.turn_off();
        return None;
    }
    if let Some(recovery) = &mut replication.recovery {
        if let Some(left) =
            recovery.also.as_ref().and_then(|choice| time_left(now, choice.until, 0))
        {
            return Some(left);
        }
        recovery.also = None;
        recover(replication);
        return None;
    }

    let member = |node: Option<&String>| Member {
        report: node.and_then(|node| replication.reports.get(node)).map(|copy| copy.report),
        is_down: node.is_none_or(|node| is_down(cache, node)),
    };
    let record = &replication.record;
    let next =
        authority::decide(record, member(Some(&record.writer)), member(record.mirror.as_ref()));
    note_verification(replication);
    if let Some(next) = next {
        replication.set_record(next);
        return None;
    }

    match replication.record.phase {
        Phase::New | Phase::Syncing => keep_mirror(now, cache, volume, replication),
        Phase::Mirrored => {
            replication.troubled_since = None;
            order_verification(now, cache, replication)
        }
        Phase::Sealing | Phase::Off => None,
    }
}

/// A node that was removed from the cluster cannot give its copy up.
fn forget_retired(cache: &Cache, replication: &mut Replication) {
    let is_done = |node: &String| {
        cache.node(node).is_none() || replication.status_of(node) == Status::Retired
    };
    replication.retired = replication.retired.iter().filter(|it| !is_done(it)).cloned().collect();

    let nodes: Vec<String> = replication.nodes().into_iter().map(str::to_owned).collect();
    replication.reports.retain(|node, _| nodes.contains(node));
}

fn recover(replication: &mut Replication) {
    let note_of = |node: &String| replication.recalled(node)?.note.as_ref();
    match authority::recover(&replication.record, note_of) {
        Recovery::Waiting => {}
        Recovery::Newer(record) => replication.set_record(record),
        Recovery::Done(record) => {
            replication.set_record(record);
            replication.recovery = None;
        }
    }
}

/// Gives the volume another mirror if it has none, or if the stale one stays away.
fn keep_mirror(
    now: Timestamp,
    cache: &Cache,
    volume: &PersistentVolume,
    replication: &mut Replication,
) -> Option<Duration> {
    let record = replication.record.clone();
    let is_troubled =
        |node: &String| is_down(cache, node) || replication.status_of(node) == Status::Unfit;
    // Without the writer, even a stale copy is worth keeping.
    if is_troubled(&record.writer) || record.mirror.as_ref().is_some_and(|it| !is_troubled(it)) {
        replication.troubled_since = None;
        return None;
    }

    let delay = match &record.mirror {
        Some(mirror) if is_out_of_service(cache, mirror) => 0,
        Some(_) if record.was_mirrored() => cache.setting(REPLICA_REBUILD_DELAY),
        Some(_) => NEW_MIRROR_SECONDS,
        None => 0,
    };
    if let Some(left) = time_left(now, *replication.troubled_since.get_or_insert(now), delay) {
        return Some(left);
    }

    let wanted = placement::Wanted::of(cache, volume, &record.writer, replication.nodes());
    let Ok(mirror) = placement::choose_mirror(cache, &wanted) else { return Some(RETRY_AFTER) };
    replication.set_record(authority::replace_mirror(&record, Some(mirror))?);
    replication.troubled_since = None;
    None
}

fn note_verification(replication: &mut Replication) {
    let writer = replication.reports.get(&replication.record.writer);
    let result = writer.and_then(|copy| copy.verified);
    let is_ordered = result.is_some_and(|result| result.round == replication.verify_round);
    replication.verified = if is_ordered { result } else { replication.verified };
}

fn order_verification(
    now: Timestamp,
    cache: &Cache,
    replication: &mut Replication,
) -> Option<Duration> {
    let interval = Some(cache.setting(REPLICA_VERIFY_INTERVAL)).filter(|seconds| *seconds > 0)?;
    let left = time_left(now, *replication.verify_ordered.get_or_insert(now), interval);

    let is_running = replication.verified.map_or(0, |it| it.round) < replication.verify_round;
    if left.is_none() && !is_running {
        replication.verify_round += 1;
        replication.verify_ordered = Some(now);
    }
    left
}

/// `None` once that many seconds have passed.
fn time_left(now: Timestamp, since: Timestamp, seconds: i64) -> Option<Duration> {
    let left = SignedDuration::from_secs(seconds) - now.duration_since(since);
    left.is_positive().then(|| left.unsigned_abs())
}
