//! The next version of a pair whose record isn't in doubt.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use pontoon_cache::Cache;
use pontoon_failover::authority::{self, Liveness, Observed};
use pontoon_model::pod_state::PodExt;
use pontoon_model::postgres_pair::{PostgresPair, Record, Request, Stage, Status};

use crate::fencing::is_out_of_service;

/// The pause after a switchover that the controller began by itself, and that has failed. Each one
/// restarts the primary.
const SWITCH_PAUSE: SignedDuration = SignedDuration::from_secs(30);

/// Returns when to call again without a change.
pub(super) fn advance(now: Timestamp, cache: &Cache, pair: &mut PostgresPair) -> Option<Duration> {
    let Some(record) = pair.status.record.clone() else {
        found(pair);
        return None;
    };
    if let Some(Request::Force { node }) = pair.status.request.clone() {
        pair.status.request = None;
        if let Some(candidate) = pair.candidate(&node) {
            pair.status.record = Some(authority::force(record.epoch, node, candidate));
            return None;
        }
    }

    let primary = observe_primary(cache, pair, &record);
    // The other seat's node also reports while the record has no standby.
    let standby = match &record.standby {
        Some(standby) => observe(cache, pair, &standby.node),
        None => Observed { report: None, liveness: Liveness::Unreachable },
    };
    let record = match authority::decide(&record, primary, standby) {
        // Only the floor has risen, so the reports still count.
        Some(next) if next.epoch == record.epoch => next,
        Some(next) => {
            pair.status.record = Some(next);
            return None;
        }
        None => record,
    };
    pair.status.record = Some(record.clone());

    let keep = pair.status.dissolution.as_ref().map(|dissolution| &dissolution.keep);
    if keep == Some(&record.primary.node) {
        dissolve(pair, &record, primary);
        return None;
    }
    if record.standby.is_none() {
        let node = pair.standby_seat().node.clone();
        pair.status.record = authority::set_standby(&record, primary, Some(node)).or(Some(record));
        pair.status.request = None;
        return None;
    }
    switch_over(now, cache, pair, &record)
}

/// Whether the node's daemon can act on a record. A new leader assumes so until it knows better.
pub(super) fn responds(cache: &Cache, node: &str) -> bool {
    let is_alive = cache.liveness(node).is_none_or(|it| it == pontoon_cache::Liveness::Alive);
    is_alive && !is_out_of_service(cache, node)
}

/// Creates the first record, or ends a pair that has never had one.
fn found(pair: &mut PostgresPair) {
    pair.status.request = None;
    let (founder, epoch) = pair.founder();
    let founder = founder.node.clone();
    if let Some(dissolution) = pair.status.dissolution.as_mut().filter(|it| it.keep == founder) {
        dissolution.stage = Stage::Releasing;
        return;
    }
    let standby = pair.standby_seat().node.clone();
    let run = pair.primary_report().and_then(|report| report.prepared_run);
    pair.status.record = run.map(|run| Record::new(epoch, founder, run, standby));
}

/// A node without its daemon counts as unreachable, because its last report is outdated. That alone
/// never moves the primary: the standby must have lost it too.
fn observe(cache: &Cache, pair: &PostgresPair, node: &str) -> Observed {
    Observed {
        report: pair.status.reports.get(node).and_then(|server| server.report),
        liveness: if responds(cache, node) { Liveness::Up } else { Liveness::Unreachable },
    }
}

/// The reports of a stalled primary don't count, so it is only one while the standby can take over.
fn observe_primary(cache: &Cache, pair: &PostgresPair, record: &Record) -> Observed {
    let observed = observe(cache, pair, &record.primary.node);
    let has_evidence = pair.status.reports.iter().any(|(node, server)| {
        server.stalled_run.is_some_and(|run| record.primary.run == Some(run))
            && responds(cache, node)
    });
    let standby = &pair.standby_seat().node;
    let has_successor =
        record.is_promotable() && responds(cache, standby) && pair.candidate(standby).is_some();
    if has_evidence && has_successor {
        return Observed { liveness: Liveness::Stalled, ..observed };
    }
    observed
}

/// Drops the standby, and releases the primary once it commits alone.
fn dissolve(pair: &mut PostgresPair, record: &Record, primary: Observed) {
    pair.status.request = None;
    if record.standby.is_some() {
        if let Some(alone) = authority::set_standby(record, primary, None) {
            pair.status.record = Some(alone);
        }
        return;
    }
    let is_alone = matches!(pair.status_of(&record.primary.node), Some(Status::Unconfirmed { .. }));
    if let Some(dissolution) = pair.status.dissolution.as_mut().filter(|_| is_alone) {
        dissolution.stage = Stage::Releasing;
    }
}

/// Begins a switchover that is requested or needed. Returns when to try again.
fn switch_over(
    now: Timestamp,
    cache: &Cache,
    pair: &mut PostgresPair,
    record: &Record,
) -> Option<Duration> {
    let standby = pair.standby_seat().node.clone();
    let is_possible = pair.is_promotable() && record.nodes().all(|node| responds(cache, node));
    let is_requested = pair.status.request == Some(Request::Switchover { node: standby.clone() });
    if !is_possible || !is_requested {
        pair.status.request = None;
    }
    // The standby's report may still be on its way. Without it, the primary would stop in vain.
    if !is_possible || !matches!(pair.status_of(&standby), Some(Status::Streaming(_))) {
        return None;
    }

    if !is_requested {
        if !needs_switchover(cache, pair) {
            return None;
        }
        let pause = pair.status.switch_attempted.map(|at| SWITCH_PAUSE - now.duration_since(at));
        if let Some(pause) = pause.filter(SignedDuration::is_positive) {
            return Some(pause.unsigned_abs());
        }
        pair.status.switch_attempted = Some(now);
    }
    pair.status.request = None;
    pair.status.record = Some(authority::switch_over(record)?);
    None
}

/// Whether the standby's server is the one that remains: after the pair, or after the deletion of
/// the primary's pod.
fn needs_switchover(cache: &Cache, pair: &PostgresPair) -> bool {
    let is_terminating = |node: &str| {
        let uid = pair.status.reports.get(node)?.pod_uid.as_ref()?;
        let pod = cache.pods_on(node).find(|pod| pod.metadata.uid.as_ref() == Some(uid))?;
        Some(pod.is_terminating())
    };
    let standby = &pair.standby_seat().node;
    let is_kept = pair.status.dissolution.as_ref().is_some_and(|it| it.keep == *standby);
    let is_leaving = is_terminating(&pair.primary_seat().node) == Some(true);
    is_kept || (is_leaving && is_terminating(standby) == Some(false))
}
