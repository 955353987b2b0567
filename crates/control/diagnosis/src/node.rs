//! Why a node is not fine.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Node, NodeCondition};
use pontoon_model::conditions::ConditionExt;
use pontoon_model::names::{LABEL_CONTROL_PLANE, TAINT_OUT_OF_SERVICE};
use pontoon_model::node_state::NodeExt;

use crate::cause::{Cause, ConditionKind, NodeCause, Reach};
use crate::clock::{Clock, LONG_SECONDS};
use crate::expiry::{Credential, Expiring};
use crate::finding::{Finding, Show, State};
use crate::words::{cut, quote, seconds, text};

/// A running node's certificate has at least 30 days left, and can be renewed for 30 more.
const RENEWABLE_SECONDS: i64 = 60 * 86_400;
/// How long a new node may take to get its pod range and its tunnel.
const JOINING_SECONDS: i64 = 60;
/// The reasons of the condition `Ready` while it waits for them.
const JOINING_REASONS: [&str; 2] = ["NetworkNotReady", "TunnelNotReady"];

/// What a node finds wrong with itself or the cluster at one moment, with a message for each kind
/// of condition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Conditions(BTreeMap<ConditionKind, String>);

impl Conditions {
    /// Adds the condition unless there is no message. Several messages are joined.
    pub fn add(&mut self, kind: ConditionKind, messages: impl IntoIterator<Item = String>) {
        for message in messages {
            let known = self.0.entry(kind).or_default();
            if !known.is_empty() {
                known.push_str("; ");
            }
            known.push_str(&message);
        }
    }

    pub fn merge(&mut self, other: Self) {
        for (kind, message) in other.0 {
            self.add(kind, [message]);
        }
    }

    pub fn get(&self, kind: ConditionKind) -> Option<&str> {
        self.0.get(&kind).map(String::as_str)
    }

    pub fn iter(&self) -> impl Iterator<Item = (ConditionKind, &str)> {
        self.0.iter().map(|(kind, message)| (*kind, message.as_str()))
    }

    /// The findings of the conditions with this reach.
    pub fn findings(&self, reach: Reach) -> Vec<Finding> {
        let selected = self.iter().filter(|(kind, _)| kind.reach() == reach);
        selected.map(|(kind, message)| of_condition(kind, message)).collect()
    }
}

pub fn findings(node: &Node, clock: &Clock) -> Vec<Finding> {
    let unhealthy = known_conditions(node).map(|(kind, condition)| {
        let since = seconds(&condition.last_transition_time);
        of_condition(kind, text(&condition.message)).since(since)
    });
    let expiry = offline_certificate(node).and_then(|certificate| certificate.finding(clock));
    not_ready(node, clock).into_iter().chain(unhealthy).chain(expiry).collect()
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

pub fn of_condition(kind: ConditionKind, message: &str) -> Finding {
    let cause = Cause::Node(NodeCause::Unhealthy(kind, cut(message)));
    Finding::new(kind.state(), Show::Events, cause)
}

/// The conditions of a Node whose kind Pontoon knows.
pub fn known_conditions(node: &Node) -> impl Iterator<Item = (ConditionKind, &NodeCondition)> {
    // What a lost node has reported is unknown, also during its grace period.
    let known = if node.is_recorded_lost() { &[][..] } else { node.conditions() };
    known.iter().filter(|condition| condition.is_true()).filter_map(|condition| {
        let kind = ConditionKind::ALL.iter().find(|kind| condition.is(kind.condition()))?;
        matches!(kind.reach(), Reach::Agent | Reach::Daemon).then_some((*kind, condition))
    })
}

fn not_ready(node: &Node, clock: &Clock) -> Option<Finding> {
    let created = seconds(&node.metadata.creation_timestamp);
    let Some(ready) = node.ready_condition() else {
        let is_long = clock.has_passed(created, LONG_SECONDS);
        let cause = Cause::Node(NodeCause::NotReported);
        return Some(
            Finding::new(State::Pending, Show::Events, cause).since(created).problem_if(is_long),
        );
    };
    let name = || text(&node.metadata.name).to_owned();
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    let is_off = taints.any(|taint| taint.key == TAINT_OUT_OF_SERVICE);
    let since = seconds(&ready.last_transition_time);
    if ready.is_true() {
        return is_off.then(|| {
            let cause = Cause::Node(NodeCause::OutOfService(name()));
            Finding::new(State::Warning, Show::Events, cause).since(since)
        });
    }

    let (show, cause) = match ready.is_false() {
        true => (Show::Events, NodeCause::NotReady(quote(&ready.message))),
        false => (Show::Moved, NodeCause::Silent { node: name(), is_off }),
    };
    let is_joining = ready.is_false()
        && JOINING_REASONS.contains(&ready.reason())
        && !clock.has_passed(created, JOINING_SECONDS);
    let state = if is_joining { State::Pending } else { State::Failing };
    Some(Finding::new(state, show, Cause::Node(cause)).since(since))
}
