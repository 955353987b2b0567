//! The state of a custom object, from the conditions that most operators write.

use jiff::Timestamp;
use pontoon_model::conditions::{ConditionExt, ConditionStatus};
use pontoon_model::object::Meta;
use pontoon_model::text::cut_at;
use serde::Serialize;
use serde_json::Value;

use crate::cause::{Cause, CustomCause};
use crate::finding::{Finding, Show, State};
use crate::words::cut;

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
/// How many conditions are read.
const READ_MAX: usize = 256;
/// The most characters of a type, status or reason.
const WORD_MAX: usize = 100;

/// A condition, with texts of bounded length.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Condition {
    #[serde(rename = "type")]
    pub kind: String,
    pub status: String,
    pub reason: String,
    pub message: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parent: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<i64>,
    /// That of the object which it is about.
    #[serde(skip)]
    pub generation: Option<i64>,
}

impl ConditionExt for Condition {
    fn type_(&self) -> &str {
        &self.kind
    }

    fn status(&self) -> &str {
        &self.status
    }

    fn reason(&self) -> &str {
        &self.reason
    }

    fn since(&self) -> Option<Timestamp> {
        Timestamp::from_second(self.since?).ok()
    }

    fn copy_transition_time(&mut self, old: &Self) {
        self.since = old.since.or(self.since);
    }
}

/// The conditions of a status, whatever its schema is.
pub fn read(status: &Value) -> Vec<Condition> {
    let nested = NESTED.into_iter().flat_map(|(list, reference)| {
        let items = status[list].as_array().into_iter().flatten();
        items.map(move |item| (item, item[reference]["name"].as_str()))
    });
    let all = [(status, None)].into_iter().chain(nested).flat_map(|(holder, parent)| {
        let all = holder["conditions"].as_array().into_iter().flatten();
        all.filter_map(move |value| condition(value, parent))
    });
    all.take(READ_MAX).collect()
}

fn condition(value: &Value, parent: Option<&str>) -> Option<Condition> {
    let word = |field: &str| Some(cut_at(value[field].as_str()?, WORD_MAX));
    Some(Condition {
        kind: word("type")?,
        // Some operators have a condition only while it holds.
        status: if value["status"].is_null() {
            ConditionStatus::True.to_string()
        } else {
            word("status")?
        },
        reason: word("reason").unwrap_or_default(),
        message: cut(value["message"].as_str().unwrap_or_default()),
        parent: parent.map(cut),
        since: value.since().map(Timestamp::as_second),
        generation: value["observedGeneration"].as_i64().filter(|generation| *generation > 0),
    })
}

/// An object's status in a word or two, and what is wrong with it. `has_status` tells whether its
/// kind has that subresource.
pub fn verdict(
    meta: &Meta,
    status: &Value,
    conditions: &[Condition],
    has_status: bool,
) -> (String, Option<Finding>) {
    if let Some(since) = meta.deletion_timestamp {
        let cause = Cause::Custom(CustomCause::Finalizers(cut(&meta.finalizers.join(", "))));
        let finding =
            Finding::new(State::Pending, Show::Yaml, cause).since(Some(since.as_second()));
        return ("Terminating".to_owned(), Some(finding));
    }

    // Without the subresource, writing the status makes another generation.
    let generation = if has_status { meta.generation } else { 0 };
    let of_types = |types: &'static [&str]| {
        types.iter().flat_map(|kind| conditions.iter().filter(move |condition| condition.is(kind)))
    };
    let summary = of_types(&SUMMARIES).next();
    let wanted = summary.into_iter().chain(of_types(&PARTS).filter(|_| summary.is_none()));

    let is_fault = |condition: &&Condition| {
        let kind = condition.kind.as_str();
        condition.is_true() && (FAULTS.contains(&kind) || kind.ends_with("Error"))
    };
    let faults = conditions.iter().filter(is_fault).map(|fault| {
        let state = if fault.is("Degraded") { State::Warning } else { State::Failing };
        (fault.kind.clone(), Some(finding(state, fault, &fault.kind)))
    });

    let all = faults.chain(wanted.map(|condition| judge(condition, generation)));
    let worst =
        all.min_by_key(|(_, finding)| finding.as_ref().map_or(State::Fine, |found| found.state));
    worst.unwrap_or_else(|| without_conditions(status, has_status))
}

/// Some kinds have only a phase and a reason.
fn without_conditions(status: &Value, has_status: bool) -> (String, Option<Finding>) {
    if status.as_object().is_none_or(serde_json::Map::is_empty) {
        let cause = Cause::Custom(CustomCause::NoStatus);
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
        true => (State::Failing, CustomCause::FailedWithoutReason),
        false => (State::Unknown, CustomCause::NoVerdict),
    };
    let reported = first(["message", "reason"]).map(|text| CustomCause::Reported(cut(text)));
    let cause = Cause::Custom(reported.unwrap_or(cause));
    (phase.to_owned(), Some(Finding::new(state, Show::Events, cause)))
}

/// The verdict of a condition that should be true.
fn judge(condition: &Condition, generation: i64) -> (String, Option<Finding>) {
    let kind = &condition.kind;
    if condition.is_true() {
        if condition.generation.is_none_or(|seen| seen >= generation) {
            return (kind.clone(), None);
        }
        let cause = Cause::Custom(CustomCause::Outdated);
        return ("Outdated".to_owned(), Some(Finding::new(State::Pending, Show::Events, cause)));
    }

    let negated = match kind.as_str() {
        "ResolvedRefs" => "Unresolved references".to_owned(),
        _ => format!("Not {}", kind.to_lowercase()),
    };
    let state = if condition.is_false() { State::Failing } else { State::Pending };
    (negated.clone(), Some(finding(state, condition, &negated)))
}

/// As in `DoesNotExist: issuing a certificate`. Without a reason, the cause begins with `words`.
fn finding(state: State, condition: &Condition, words: &str) -> Finding {
    let Condition { reason, message, parent, since, .. } = condition;
    let reason = if reason.is_empty() { words } else { reason }.to_owned();
    let cause = CustomCause::Condition { reason, parent: parent.clone(), message: message.clone() };
    Finding::new(state, Show::Events, Cause::Custom(cause)).since(*since)
}
