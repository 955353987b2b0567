//! Why a node is not fine.

use k8s_openapi::api::core::v1::{Node, NodeCondition};
use pontoon_model::conditions::ConditionExt;
use pontoon_model::node_state::NodeExt;

use crate::cause::{Ailment, Cause, NodeCause};
use crate::clock::{Clock, LONG_SECONDS};
use crate::finding::{Finding, Show, State};
use crate::words::{quote, seconds};

pub fn findings(node: &Node, clock: &Clock) -> Vec<Finding> {
    let warnings = ailments(node).map(|(ailment, condition)| {
        let cause = Cause::Node(NodeCause::Ailing(ailment, quote(&condition.message)));
        Finding::new(State::Warning, Show::Events, cause)
            .since(seconds(&condition.last_transition_time))
    });
    not_ready(node, clock).into_iter().chain(warnings).collect()
}

/// The node's conditions that are a warning now.
pub fn ailments(node: &Node) -> impl Iterator<Item = (Ailment, &NodeCondition)> {
    node.conditions().iter().filter(|condition| condition.is_true()).filter_map(|condition| {
        let ailment = Ailment::ALL.into_iter().find(|ailment| condition.is(ailment.condition()))?;
        Some((ailment, condition))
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
