//! Folds the nodes' reports of bad paths into one problem for each cause.
//!
//! A path belongs to the first of these that applies:
//!
//! 1. each end that finds the fault in its own firewall or routes;
//! 2. the node that all connected bad paths have in common, or a single path's suspect;
//! 3. an end that is isolated, if some ends are not;
//! 4. the cluster, as when two groups or all nodes are cut off from each other.

mod describe;
mod pair;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use pontoon_model::names::TAINT_NETWORK_UNAVAILABLE;
use pontoon_model::paths::{PathFault, PathReport};

use crate::cause::{Cause, NodeCause};
use crate::finding::{Finding, Show, State};
use pair::Pair;

/// More problems than this have a common cause, and become one.
const PROBLEMS_MAX: usize = 8;

/// The bad paths that have one cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PathProblem {
    /// `None` if it is a problem of the cluster.
    pub node: Option<String>,
    pub finding: Finding,
    /// The peers that each node reports itself. What others say of a node excuses none of its apps.
    pub peers: BTreeMap<String, BTreeSet<String>>,
}

/// The paths of each node that has a problem, and those of the cluster.
type Groups<'r> = BTreeMap<Option<&'r str>, Vec<Pair<'r>>>;

/// A node, or the cluster, gets at most one failure and one warning of relays. Paths count only
/// between ready nodes.
pub fn fold(
    reports: &BTreeMap<String, PathReport>,
    is_ready: impl Fn(&str) -> bool,
) -> Vec<PathProblem> {
    let (relayed, cut) = pair::all(reports, is_ready).into_iter().partition(Pair::is_relayed);
    let groups = [cut, relayed].into_iter().flat_map(by_cause);
    groups.map(|(node, pairs)| problem(node, &pairs)).collect()
}

fn problem(node: Option<&str>, pairs: &[Pair<'_>]) -> PathProblem {
    let cause = describe::cause(node, pairs);
    let state = if cause.is_relayed() { State::Warning } else { State::Failing };
    let cause = Cause::Node(NodeCause::Paths(Arc::new(cause)));

    let mut peers = BTreeMap::<String, BTreeSet<String>>::new();
    for [end, peer] in pairs.iter().flat_map(|pair| [pair.ends, pair.turned().ends]) {
        if end.path.is_some_and(|path| path.fault != PathFault::TunnelCut) {
            peers.entry(end.node.to_owned()).or_default().insert(peer.node.to_owned());
        }
    }
    PathProblem {
        node: node.map(str::to_owned),
        finding: Finding::new(state, Show::Events, cause),
        peers,
    }
}

/// The finding of a node's problem, which also tells of the node's taint.
pub fn of_node(finding: &Finding, node: &Node) -> Finding {
    let mut finding = finding.clone();
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    if let Cause::Node(NodeCause::Paths(cause)) = &mut finding.cause
        && taints.any(|taint| taint.key == TAINT_NETWORK_UNAVAILABLE)
    {
        Arc::make_mut(cause).is_tainted = true;
    }
    finding
}

fn by_cause(pairs: Vec<Pair<'_>>) -> Groups<'_> {
    let mut groups = Groups::new();
    let mut unexplained = Vec::new();
    for pair in &pairs {
        let mut at_fault = pair.ends.iter().filter(|end| end.own_fault().is_some()).peekable();
        if at_fault.peek().is_none() {
            unexplained.push(*pair);
        }
        for end in at_fault {
            groups.entry(Some(end.node)).or_default().push(*pair);
        }
    }

    for component in components(&unexplained) {
        let common = common_node(&component);
        let are_all_isolated = pair::are_all_isolated(&component);
        for pair in component {
            let isolated = pair.ends.into_iter().find(|end| end.is_isolated && !are_all_isolated);
            groups.entry(common.or(isolated.map(|end| end.node))).or_default().push(pair);
        }
    }

    if groups.len() > PROBLEMS_MAX { Groups::from([(None, pairs)]) } else { groups }
}

/// The sets of paths that are connected by their ends.
fn components<'r>(pairs: &[Pair<'r>]) -> Vec<Vec<Pair<'r>>> {
    let peers = pair::peers(pairs);
    let mut roots = BTreeMap::new();
    for &root in peers.keys() {
        let mut reached = vec![root];
        while let Some(node) = reached.pop() {
            roots.entry(node).or_insert_with(|| {
                reached.extend(&peers[node]);
                root
            });
        }
    }

    let mut components = BTreeMap::<&str, Vec<Pair<'r>>>::new();
    for pair in pairs {
        components.entry(roots[pair.ends[0].node]).or_default().push(*pair);
    }
    components.into_values().collect()
}

fn common_node<'r>(pairs: &[Pair<'r>]) -> Option<&'r str> {
    let [other, suspect] = pairs.first()?.sender_and_receiver();
    [suspect.node, other.node].into_iter().find(|node| pairs.iter().all(|pair| pair.has(node)))
}
