//! The controller of databases with a standby. It feeds the nodes' reports to the
//! [authority](pontoon_failover::authority), and carries out the requests in a pair's status.

mod recovery;
mod roles;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::{Cache, CacheChange, Key};
use pontoon_model::pod_state::PodExt;
use pontoon_model::postgres_pair::{Phase, PostgresPair, Record, Request, Seat, Stage};
use pontoon_model::resource::{NODES, POSTGRES_PAIRS};

use crate::edit;
use crate::plan::{EventType, Plan, PlanAction};

/// The changed pair, or those whose seats have a changed node or pod.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let key = &change.key;
    if key.is(POSTGRES_PAIRS) {
        return vec![key.clone()];
    }
    if key.is(NODES) {
        let pairs = cache.list::<PostgresPair>(None);
        let with_seat = pairs.filter(|pair| pair.seat_of_node(&key.name).is_some());
        return with_seat.map(|pair| key_of(pair)).collect();
    }
    let pod = change.states().find_map(|state| state.get::<Pod>());
    let pair = pod.and_then(|pod| pair_of_pod(cache, pod));
    pair.map(|(pair, _)| key_of(pair)).into_iter().collect()
}

pub(crate) fn reconcile(now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let Some(old) = cache.get::<PostgresPair>(key.namespace.as_deref(), &key.name) else {
        return plan;
    };

    // If the peer's copy was chosen, a deployment has to move the database there first.
    if old.is_forgotten() && old.is_dissolved() && *old.primary_seat() == old.spec.home {
        plan.push(PlanAction::delete(key.clone(), old.metadata.uid.clone().unwrap_or_default()));
        return plan;
    }

    let mut new = PostgresPair::clone(old);
    withdraw_addresses(cache, &mut new);
    if new.is_released() {
        finish_release(&mut new);
    } else if new.is_forgotten() {
        recovery::advance_forgotten(&mut new);
    } else if new.status.recovery.is_some() {
        recovery::advance(cache, &mut new);
    } else if let Some(after) = roles::advance(now, cache, &mut new) {
        plan.requeue_in(after);
    }
    note_times(now, old, &mut new);

    if let Some(patch) = edit::status_patch(key, &old.metadata, Some(&old.status), &new.status) {
        plan.push(patch);
        if let Some((kind, reason, message)) = describe(old, &new) {
            plan.event(&edit::object_reference(cache, key), kind, reason, message);
        }
    }
    plan
}

/// The pair and the seat whose server this pod runs.
pub fn pair_of_pod<'c>(cache: &'c Cache, pod: &Pod) -> Option<(&'c PostgresPair, &'c Seat)> {
    let mut pairs = cache.list::<PostgresPair>(Some(pod.metadata.namespace.as_deref()?));
    pairs.find_map(|pair| Some((&**pair, pair.seat_of_pod(pod)?)))
}

fn key_of(pair: &PostgresPair) -> Key {
    let name = pair.metadata.name.as_deref().unwrap_or_default();
    Key::new(POSTGRES_PAIRS, pair.metadata.namespace.as_deref(), name)
}

/// The other node lets a reported address through its network policies. Once the pod is gone, any
/// other one can get that address, and a node that is lost or removed never takes its report back.
fn withdraw_addresses(cache: &Cache, pair: &mut PostgresPair) {
    for (node, report) in &mut pair.status.reports {
        let mut pods = cache.pods_on(node);
        if !pods.any(|pod| pod.metadata.uid == report.pod_uid && !pod.is_finished()) {
            report.address = None;
        }
    }
}

fn finish_release(pair: &mut PostgresPair) {
    pair.status.request = None;
    let is_released = pair.primary_report().is_some_and(|report| report.is_released);
    if let Some(dissolution) = pair.status.dissolution.as_mut().filter(|_| is_released) {
        dissolution.stage = Stage::Done;
    }
}

fn has_safe_standby(pair: &PostgresPair) -> bool {
    pair.status.record.as_ref().is_some_and(Record::is_promotable)
}

fn note_times(now: Timestamp, old: &PostgresPair, new: &mut PostgresPair) {
    if old.primary_seat() != new.primary_seat() {
        new.status.moved = Some(now);
        new.status.switch_attempted = None;
    }
    if has_safe_standby(new) {
        new.status.alone_since = None;
    } else if has_safe_standby(old) {
        new.status.alone_since = Some(now);
    }
}

/// The Event for a change that people should know about.
fn describe(old: &PostgresPair, new: &PostgresPair) -> Option<(EventType, &'static str, String)> {
    let before = old.status.record.as_ref()?;
    let after = new.status.record.as_ref()?;
    let primary = &new.primary_seat().node;
    let standby = &new.standby_seat().node;

    if matches!(old.status.request, Some(Request::Force { .. })) && before.link != after.link {
        let message = format!("The server on node {primary} was forced to be the primary");
        return Some((EventType::Warning, "Forced", message));
    }
    if before.primary.node != after.primary.node {
        let message = format!("The primary has moved from node {standby} to node {primary}");
        return Some(match before.phase {
            Phase::Comparing { is_switchover: true } => (EventType::Normal, "Switchover", message),
            _ => (EventType::Warning, "Failover", message),
        });
    }
    match (before.is_promotable(), after.is_promotable()) {
        (false, true) => {
            let message = format!("The standby on node {standby} has every commit");
            Some((EventType::Normal, "StandbyReady", message))
        }
        (true, false) if new.status.dissolution.is_none() => {
            let message = format!("The standby on node {standby} can't take over for now");
            Some((EventType::Warning, "StandbyNotReady", message))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests;
