//! Why a node is not fine.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Node, NodeCondition};
use pontoon_model::conditions::ConditionExt;
use pontoon_model::names::LABEL_CONTROL_PLANE;
use pontoon_model::node_state::NodeExt;

use crate::cause::{Ailment, Cause, NodeCause, Reach};
use crate::clock::{Clock, LONG_SECONDS};
use crate::expiry::{Credential, Expiring};
use crate::finding::{Finding, Show, State};
use crate::words::{cut, quote, seconds, text};

/// A running node's certificate has at least 30 days left, and can be renewed for 30 more.
const RENEWABLE_SECONDS: i64 = 60 * 86_400;

/// What a node finds wrong with itself or the cluster at one moment, with a message for each ailment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Conditions(BTreeMap<Ailment, String>);

impl Conditions {
    /// Adds the ailment unless there is no message. Several messages are joined.
    pub fn add(&mut self, ailment: Ailment, messages: impl IntoIterator<Item = String>) {
        for message in messages {
            let known = self.0.entry(ailment).or_default();
            if !known.is_empty() {
                known.push_str("; ");
            }
            known.push_str(&message);
        }
    }

    pub fn merge(&mut self, other: Self) {
        for (ailment, message) in other.0 {
            self.add(ailment, [message]);
        }
    }

    pub fn get(&self, ailment: Ailment) -> Option<&str> {
        self.0.get(&ailment).map(String::as_str)
    }

    pub fn iter(&self) -> impl Iterator<Item = (Ailment, &str)> {
        self.0.iter().map(|(ailment, message)| (*ailment, message.as_str()))
    }

    /// The findings of the ailments with this reach.
    pub fn findings(&self, reach: Reach) -> Vec<Finding> {
        let selected = self.iter().filter(|(ailment, _)| ailment.reach() == reach);
        selected.map(|(ailment, message)| of_ailment(ailment, message)).collect()
    }
}

pub fn findings(node: &Node, clock: &Clock) -> Vec<Finding> {
    let ailing = ailments(node).map(|(ailment, condition)| {
        let since = seconds(&condition.last_transition_time);
        of_ailment(ailment, text(&condition.message)).since(since)
    });
    let expiry = offline_certificate(node).and_then(|certificate| certificate.finding(clock));
    not_ready(node, clock).into_iter().chain(ailing).chain(expiry).collect()
}

/// `None` for a manager, which signs its own certificate after any outage.
fn offline_certificate(node: &Node) -> Option<Expiring> {
    let labels = node.metadata.labels.as_ref();
    if node.is_ready() || labels.is_some_and(|labels| labels.contains_key(LABEL_CONTROL_PLANE)) {
        return None;
    }
    let heartbeats = node.conditions().iter().filter_map(|it| seconds(&it.last_heartbeat_time));
    let end = heartbeats.max()? + RENEWABLE_SECONDS;
    let credential = Credential::OfflineNode { name: node.metadata.name.clone()? };
    Some(Expiring { credential, issued: None, end, until: None })
}

pub fn of_ailment(ailment: Ailment, message: &str) -> Finding {
    let cause = Cause::Node(NodeCause::Ailing(ailment, cut(message)));
    Finding::new(ailment.state(), Show::Events, cause)
}

/// The ailments among the conditions of a Node.
pub fn ailments(node: &Node) -> impl Iterator<Item = (Ailment, &NodeCondition)> {
    // What a lost node has reported is unknown, also during its grace period.
    let known = if node.is_recorded_lost() { &[][..] } else { node.conditions() };
    known.iter().filter(|condition| condition.is_true()).filter_map(|condition| {
        let ailment = Ailment::ALL.iter().find(|ailment| condition.is(ailment.condition()))?;
        matches!(ailment.reach(), Reach::Agent | Reach::Daemon).then_some((*ailment, condition))
    })
}

fn not_ready(node: &Node, clock: &Clock) -> Option<Finding> {
    let Some(ready) = node.ready_condition() else {
        let created = seconds(&node.metadata.creation_timestamp);
        let is_long = clock.has_passed(created, LONG_SECONDS);
        let cause = Cause::Node(NodeCause::NotReported);
        return Some(
            Finding::new(State::Pending, Show::Events, cause).since(created).problem_if(is_long),
        );
    };
    if ready.is_true() {
        return None;
    }

    let (show, cause) = match ready.is_false() {
        true => (Show::Events, NodeCause::NotReady(quote(&ready.message))),
        false => (Show::Moved, NodeCause::Silent),
    };
    let since = seconds(&ready.last_transition_time);
    Some(Finding::new(State::Failing, show, Cause::Node(cause)).since(since))
}
