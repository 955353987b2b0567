//! The next version of a pair in a restored store, which may have forgotten records.

use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::Cache;
use pontoon_failover::authority::{self, Answer, Recovery};
use pontoon_model::postgres_pair::{PostgresPair, Record, Request};

use super::roles::responds;

/// Why a node doesn't start a member whose volume is empty.
pub(super) const AWAITS_COPY: &str = "WaitingForCopy";

pub(super) fn advance(cache: &Cache, pair: &mut PostgresPair) {
    if let Some(Request::Force { node }) = pair.status.request.take()
        && pair.can_be_forced(&node)
    {
        force(pair, node);
        return;
    }

    let Some(record) = newest_record(pair).cloned() else {
        // The founder notes the first record before any server can act on it.
        let standby = &pair.standby_seat().node;
        let has_answered = |node: &str| pair.recalled(node).is_some();
        let is_waited_for = responds(cache, standby) && !has_answered(standby);
        if has_answered(&pair.primary_seat().node) && !is_waited_for {
            pair.status.recovery = None;
        }
        return;
    };
    if let Some(node) = only_copy(cache, pair) {
        pair.refound(&node);
        return;
    }
    let outcome = authority::recover(&record, |node| answer(pair, node));
    apply(pair, outcome);
}

/// Asks the nodes of a forgotten pair for their notes, and ends it if the home seat was the last
/// primary. Anything else is for a person to decide.
pub(super) fn advance_forgotten(pair: &mut PostgresPair) {
    pair.status.request = None;
    if pair.status.recovery.is_none() {
        pair.status.recovery = pair.spec.forgotten_uid.clone();
    }
    let home = pair.spec.home.node.clone();
    if pair.noted_primary() == Some(home.as_str()) {
        pair.end_forgotten(&home);
    }
}

/// If no node has a note, the pair has ended since the store was saved, and either seat may have
/// been kept. This is the node that must have the data: the other one has none, or still has the
/// pair's, which has been left behind.
fn only_copy(cache: &Cache, pair: &PostgresPair) -> Option<String> {
    let seats = pair.seats();
    if !seats.iter().all(|seat| matches!(answer(pair, &seat.node), Answer::NoNote)) {
        return None;
    }
    let is_empty = |node: &str| {
        let uid = pair.status.reports.get(node).and_then(|server| server.pod_uid.as_ref());
        cache.pods_on(node).any(|pod| pod.metadata.uid.as_ref() == uid && awaits_copy(pod))
    };
    let is_kept = |node: &str| {
        let other = &pair.other_seat(node).node;
        let is_ordinary = pair.recalled(node).is_some_and(|it| it.is_ordinary);
        // A higher term may be that of a later pair.
        let is_behind =
            pair.candidate(other).is_some_and(|it| it.copy.term < pair.next_first_epoch());
        is_empty(other) || (is_ordinary && is_behind)
    };
    let kept = seats.into_iter().find(|seat| is_kept(&seat.node))?;
    Some(kept.node.clone())
}

fn awaits_copy(pod: &Pod) -> bool {
    let all = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
    let mut waiting = all.filter_map(|container| container.state.as_ref()?.waiting.as_ref());
    waiting.any(|waiting| waiting.reason.as_deref() == Some(AWAITS_COPY))
}

/// Goes on with this node's copy, whatever the other node knows.
fn force(pair: &mut PostgresPair, node: String) {
    if let Some(candidate) = pair.candidate(&node) {
        let newest = newest_record(pair).map_or(pair.founder().1, |record| record.epoch);
        pair.status.record = Some(authority::force(newest, node, candidate));
        pair.status.recovery = None;
        return;
    }

    // The server still accepts writes, as the primary of its note or as an ordinary server.
    let Answer::Noted(noted) = answer(pair, &node) else {
        pair.refound(&node);
        return;
    };
    let epoch = newest_record(pair).map_or(noted.epoch, |record| record.epoch);
    let record = Record { epoch, ..noted.clone() };
    let only_own = |member: &String| match *member == node {
        true => Answer::Noted(&record),
        false => Answer::NoNote,
    };
    let outcome = authority::recover(&record, only_own);
    apply(pair, outcome);
}

/// The newest of the stored record and those in the nodes' notes.
fn newest_record(pair: &PostgresPair) -> Option<&Record> {
    let notes =
        pair.seats().into_iter().filter_map(|seat| pair.recalled(&seat.node)?.note.as_ref());
    // The store has the higher floor, and the last of several equal epochs is chosen.
    let records = notes.map(|note| &note.record).chain(&pair.status.record);
    records.filter(|record| record.epoch >= pair.founder().1).max_by_key(|record| record.epoch)
}

fn answer<'p>(pair: &'p PostgresPair, node: &str) -> Answer<'p, String> {
    match pair.recalled(node).map(|recalled| &recalled.note) {
        None => Answer::Pending,
        Some(None) => Answer::NoNote,
        Some(Some(note)) => Answer::Noted(&note.record),
    }
}

fn apply(pair: &mut PostgresPair, outcome: Recovery<String>) {
    match outcome {
        Recovery::Waiting => {}
        Recovery::Newer(record) => pair.status.record = Some(record),
        Recovery::Done(record) => {
            pair.status.record = Some(record);
            pair.status.recovery = None;
        }
    }
}
