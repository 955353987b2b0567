//! The state of a custom object, from the conditions that most operators write.

use jiff::Timestamp;
use pontoon_model::object::Meta;
use serde_json::Value;

use crate::live::fields::Condition;
use crate::live::row::{Finding, Show, State};
use crate::live::words::{ITEMS_MAX, clause, cut, cut_at};

/// Each of these alone says whether an object works. The first that it has counts.
const SUMMARIES: [&str; 3] = ["Ready", "Available", "Succeeded"];
/// Without one of those, all of these must be true.
const PARTS: [&str; 6] =
    ["Programmed", "Accepted", "ResolvedRefs", "Healthy", "Synced", "Reconciled"];
/// None of these must be true, nor one that ends in `Error`.
const FAULTS: [&str; 5] = ["Failed", "Stalled", "Denied", "InvalidRequest", "Degraded"];
const FAILED_PHASES: [&str; 4] = ["Failed", "Error", "Errored", "Invalid"];
/// The lists in which a route or a policy of the Gateway API has its conditions, and what each
/// item is about.
const NESTED: [(&str, &str); 2] = [("parents", "parentRef"), ("ancestors", "ancestorRef")];
/// How many conditions are read, and the most bytes of those in a row.
const READ_MAX: usize = 256;
const SHOWN_BYTES_MAX: usize = 8 << 10;
/// The most characters of a type, status or reason.
const WORD_MAX: usize = 100;

/// The conditions of a status, whatever its schema is.
pub(super) fn read(status: &Value) -> Vec<Condition> {
    let nested = NESTED.into_iter().flat_map(|(list, reference)| {
        let items = status[list].as_array().into_iter().flatten();
        items.map(move |item| (item, item[reference]["name"].as_str()))
    });
    let all = [(status, None)].into_iter().chain(nested).flat_map(|(holder, parent)| {
        let all = holder["conditions"].as_array().into_iter().flatten();
        all.filter_map(move |one| condition(one, parent))
    });
    all.take(READ_MAX).collect()
}

fn condition(value: &Value, parent: Option<&str>) -> Option<Condition> {
    let word = |field: &str| Some(cut_at(value[field].as_str()?, WORD_MAX));
    let since = value["lastTransitionTime"].as_str().and_then(|time| time.parse().ok());
    Some(Condition {
        kind: word("type")?,
        // Some operators have a condition only while it holds.
        status: if value["status"].is_null() { "True".to_owned() } else { word("status")? },
        reason: word("reason").unwrap_or_default(),
        message: cut(value["message"].as_str().unwrap_or_default()),
        parent: parent.map(cut),
        since: since.map(Timestamp::as_second),
        generation: value["observedGeneration"].as_i64().filter(|generation| *generation > 0),
    })
}

/// Those that a row has room for.
pub(super) fn shown(conditions: Vec<Condition>) -> Vec<Condition> {
    let mut bytes = 0;
    let fits = |one: &Condition| {
        bytes += serde_json::to_vec(one).map_or(0, |json| json.len());
        bytes <= SHOWN_BYTES_MAX
    };
    conditions.into_iter().take(ITEMS_MAX).take_while(fits).collect()
}

/// The status of an object's row, and what is wrong with it. `has_status` tells whether its kind
/// has that subresource.
pub(super) fn verdict(
    meta: &Meta,
    status: &Value,
    conditions: &[Condition],
    has_status: bool,
) -> (String, Option<Finding>) {
    if let Some(since) = meta.deletion_timestamp {
        let cause = format!("Its deletion waits for the finalizers {}", meta.finalizers.join(", "));
        let finding =
            Finding::new(State::Pending, Show::Yaml, cause).since(Some(since.as_second()));
        return ("Terminating".to_owned(), Some(finding));
    }
    // Without the subresource, writing the status makes another generation.
    let generation = if has_status { meta.generation } else { 0 };
    let of_types = |types: &'static [&str]| {
        types.iter().flat_map(|kind| conditions.iter().filter(move |one| one.kind == *kind))
    };
    let summary = of_types(&SUMMARIES).next();
    let wanted = summary.into_iter().chain(of_types(&PARTS).filter(|_| summary.is_none()));
    let is_fault = |one: &&Condition| {
        one.status == "True" && (FAULTS.contains(&&*one.kind) || one.kind.ends_with("Error"))
    };
    let faults = conditions.iter().filter(is_fault).map(|one| {
        let state = if one.kind == "Degraded" { State::Warning } else { State::Failing };
        (one.kind.clone(), Some(finding(state, one, &one.kind)))
    });
    let all = faults.chain(wanted.map(|one| judge(one, generation)));
    let worst =
        all.min_by_key(|(_, finding)| finding.as_ref().map_or(State::Fine, |one| one.state));
    worst.unwrap_or_else(|| without_conditions(status, has_status))
}

/// Some kinds have only a phase and a reason.
fn without_conditions(status: &Value, has_status: bool) -> (String, Option<Finding>) {
    if status.as_object().is_none_or(serde_json::Map::is_empty) {
        let cause = "No operator has written its status";
        return match has_status {
            true => {
                ("No status".to_owned(), Some(Finding::new(State::Unknown, Show::Events, cause)))
            }
            false => (String::new(), None),
        };
    }
    let first = |fields: [&str; 2]| {
        fields.into_iter().filter_map(|field| status[field].as_str()).find(|text| !text.is_empty())
    };
    let phase = first(["phase", "state"]).unwrap_or_default();
    let (state, cause) = match FAILED_PHASES.iter().any(|one| one.eq_ignore_ascii_case(phase)) {
        true => (State::Failing, "Its status gives no reason"),
        false => (State::Unknown, "No condition says whether it works"),
    };
    let cause = first(["message", "reason"]).unwrap_or(cause);
    (phase.to_owned(), Some(Finding::new(state, Show::Events, cause)))
}

/// The verdict of a condition that should be true.
fn judge(condition: &Condition, generation: i64) -> (String, Option<Finding>) {
    let kind = &condition.kind;
    let negated = match kind.as_str() {
        "ResolvedRefs" => "Unresolved references".to_owned(),
        _ => format!("Not {}", kind.to_lowercase()),
    };
    match condition.status.as_str() {
        "True" if condition.generation.is_some_and(|seen| seen < generation) => {
            let cause = "Its operator has not acted on the last change yet";
            ("Outdated".to_owned(), Some(Finding::new(State::Pending, Show::Events, cause)))
        }
        "True" => (kind.clone(), None),
        "False" => (negated.clone(), Some(finding(State::Failing, condition, &negated))),
        _ => (negated.clone(), Some(finding(State::Pending, condition, &negated))),
    }
}

/// As in `DoesNotExist: issuing a certificate`. Without a reason, the cause begins with `words`.
fn finding(state: State, condition: &Condition, words: &str) -> Finding {
    let Condition { reason, message, parent, since, .. } = condition;
    let reason = if reason.is_empty() { words } else { reason };
    let place = parent.as_ref().map(|parent| format!(" at {parent}")).unwrap_or_default();
    let colon = if message.is_empty() { "" } else { ": " };
    let cause = format!("{reason}{place}{colon}{}", clause(message));
    Finding::new(state, Show::Events, cause).since(*since)
}
