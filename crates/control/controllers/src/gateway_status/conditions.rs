//! Conditions as Gateway API has them.

use jiff::Timestamp;
use pontoon_model::conditions::ConditionStatus::{False, True};
use pontoon_model::conditions::{self, ConditionStatus};
use pontoon_model::object::timestamp;
use serde_json::{Value, json};

use crate::gateway_routes::Refusal;

/// Longer messages are cut.
const MESSAGE_BYTES_MAX: usize = 2_000;

/// A condition without its times.
pub(super) struct Condition {
    pub(super) kind: &'static str,
    pub(super) status: ConditionStatus,
    pub(super) reason: &'static str,
    pub(super) message: String,
}

impl Condition {
    /// One that is true unless there is a refusal, and then has its type as its reason.
    pub(super) fn unless(kind: &'static str, refusal: Option<Refusal>, message: &str) -> Self {
        match refusal {
            Some(Refusal { reason, message }) => Self { kind, status: False, reason, message },
            None => Self { kind, status: True, reason: kind, message: message.to_owned() },
        }
    }

    /// One that is true, and names a problem.
    pub(super) fn because(kind: &'static str, Refusal { reason, message }: Refusal) -> Self {
        Self { kind, status: True, reason, message }
    }
}

/// The first reason of these refusals, with all their messages.
pub(super) fn joined(refusals: impl Iterator<Item = Refusal>) -> Option<Refusal> {
    refusals.reduce(|mut all, one| {
        if all.message.len() < MESSAGE_BYTES_MAX && !all.message.contains(&one.message) {
            all.message += &format!("; {}", one.message);
        }
        all
    })
}

/// The items of a list in a status.
pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Writes the conditions of one object.
#[derive(Clone, Copy)]
pub(super) struct Writer {
    pub(super) now: Timestamp,
    pub(super) generation: i64,
}

impl Writer {
    /// The list that replaces `old`. Conditions of others, whose types have a domain, stay.
    pub(super) fn list(self, old: &Value, new: impl IntoIterator<Item = Condition>) -> Value {
        let own = new.into_iter().map(|Condition { kind, status, reason, message }| {
            let new = json!({
                "type": kind, "status": status, "reason": reason,
                "message": message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)],
                "observedGeneration": self.generation,
                "lastTransitionTime": timestamp(self.now),
            });
            conditions::keep_transition_time(new, items(old))
        });
        let is_foreign = |one: &&Value| one["type"].as_str().is_some_and(|it| it.contains('/'));
        own.chain(items(old).filter(is_foreign).cloned()).collect()
    }
}
