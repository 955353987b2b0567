//! The status of a route: an entry for each parent that nodes serve, beside those of other
//! controllers.

use std::collections::BTreeSet;

use pontoon_cache::{Cache, GatewayObject, Key};
use pontoon_routes::gateway::{Analysis, CONTROLLER};
use serde_json::{Value, json};

use super::conditions::{Condition, Writer, items, joined};
use super::owners::Owners;
use crate::edit;
use crate::gateway_routes::{Parent, Refusal, check_backend, parents};

/// The most entries that the definitions allow.
const PARENTS_MAX: usize = 32;

/// What a parent has accepted of a route.
pub(super) struct Accepted<'c> {
    pub(super) listeners: BTreeSet<&'c str>,
    /// About the hosts that the route has lost, beside those that it has.
    conflict: Option<Refusal>,
}

/// Whether a parent accepts a route of this namespace.
pub(super) fn accept<'c>(
    parent: &Parent<'c>,
    namespace: &str,
    analysis: &Analysis,
    owners: &mut Owners<'_>,
) -> Result<Accepted<'c>, Refusal> {
    let (mut listeners, mut conflicts) = (BTreeSet::new(), Vec::new());
    for (listener, point) in parent.points.as_ref().map_err(Refusal::clone)? {
        match parent.is_placed.then(|| owners.conflict(namespace, point)).flatten() {
            Some(conflict) => conflicts.push(conflict),
            None => drop(listeners.insert(*listener)),
        }
    }
    match joined(conflicts.into_iter()) {
        Some(conflict) if listeners.is_empty() => Err(conflict),
        _ if analysis.is_unusable => {
            Err(Refusal::new("UnsupportedValue", analysis.problems.join("; ")))
        }
        conflict => Ok(Accepted { listeners, conflict }),
    }
}

/// The status of a route; `None` if this controller has nothing to add or to remove.
pub(super) fn status(cache: &Cache, key: &Key, old: &Value, writer: Writer) -> Option<Value> {
    let GatewayObject::Route(kind, spec, analysis) = cache.entry(key)?.gateway()? else {
        return None;
    };
    let (namespace, mut owners) = (key.namespace(), Owners::new(cache));
    let checked = spec.backends().map(|one| check_backend(cache, *kind, namespace, one));
    let unresolved = joined(checked.filter_map(Result::err));
    let is_own = |entry: &&Value| entry["controllerName"] == CONTROLLER;
    let mut own = Vec::from_iter(parents(cache, key).iter().map(|parent| {
        let accepted = accept(parent, namespace, analysis, &mut owners);
        let reference = edit::to_json(parent.reference);
        let before = items(&old["parents"]).filter(is_own).find(|it| it["parentRef"] == reference);
        let before = before.map_or(&Value::Null, |entry| &entry["conditions"]);
        let conditions = writer.list(before, conditions(accepted, analysis, unresolved.clone()));
        json!({"parentRef": reference, "controllerName": CONTROLLER, "conditions": conditions})
    }));
    if own.is_empty() && !items(&old["parents"]).any(|entry| is_own(&entry)) {
        return None;
    }
    // Entries keep their places, or two controllers could swap them forever.
    let mut entries = Vec::new();
    for entry in items(&old["parents"]) {
        let successor = own.iter().position(|new| new["parentRef"] == entry["parentRef"]);
        match is_own(&entry) {
            true => entries.extend(successor.map(|index| own.remove(index))),
            false => entries.push(entry.clone()),
        }
    }
    own.truncate(PARENTS_MAX.saturating_sub(entries.len()));
    entries.extend(own);
    Some(json!({ "parents": entries }))
}

fn conditions(
    accepted: Result<Accepted<'_>, Refusal>,
    analysis: &Analysis,
    unresolved: Option<Refusal>,
) -> Vec<Condition> {
    let problems = analysis.problems.iter().map(|why| Refusal::new("UnsupportedValue", why));
    let dropped = accepted.as_ref().ok().and_then(|it| joined(problems.chain(it.conflict.clone())));
    let mut all = vec![
        Condition::unless("Accepted", accepted.err(), "the route is attached"),
        Condition::unless("ResolvedRefs", unresolved, "all backends exist"),
    ];
    all.extend(dropped.map(|Refusal { reason, message }| {
        // Gateway API prescribes these first words.
        let message = format!("Dropped Rule: {message}");
        Condition::because("PartiallyInvalid", Refusal { reason, message })
    }));
    all
}
