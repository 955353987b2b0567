//! The problems of the paths between nodes. They follow from the reports of several nodes, so they
//! are kept beside the rows, and computed without the view's lock.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Node;
use pontoon_cache::{Cache, CacheChange};
use pontoon_controllers::ingress::{self, HostSummary};
use pontoon_diagnosis::paths::{self, PathProblem};
use pontoon_diagnosis::{Finding, State};
use pontoon_model::node_paths::current_report;
use pontoon_model::node_state::NodeExt;
use pontoon_model::paths::PathReport;

/// How long after its end a cut may still fail a request that had to wait.
const AFTERMATH_SECONDS: i64 = 10;

#[derive(Debug, Default)]
pub(crate) struct Paths {
    ready: BTreeSet<String>,
    reports: BTreeMap<String, PathReport>,
    is_outdated: bool,
    problems: Vec<PathProblem>,
    /// When each node was last known to be an end of a cut.
    last_cut: BTreeMap<String, i64>,
}

impl Paths {
    /// Takes the change of a Node.
    pub(crate) fn note(&mut self, change: &CacheChange) {
        let name = &change.key.name;
        let node = change.new.as_ref().and_then(|entry| entry.get::<Node>());
        if node.is_none() {
            self.last_cut.remove(name);
        }

        self.is_outdated |= match node.is_some_and(|node| node.is_ready()) {
            true => self.ready.insert(name.clone()),
            false => self.ready.remove(name),
        };

        let report = node.and_then(|node| current_report(node));
        self.is_outdated |= self.reports.get(name) != report.as_ref();
        match report {
            Some(report) => self.reports.insert(name.clone(), report),
            None => self.reports.remove(name),
        };
    }

    /// If the problems have changed, returns the nodes that have or had one.
    pub(crate) fn update(&mut self, now: i64) -> Option<Vec<String>> {
        if !std::mem::take(&mut self.is_outdated) {
            return None;
        }
        let new = paths::fold(&self.reports, |node| self.ready.contains(node));
        if new == self.problems {
            return None;
        }

        let old = std::mem::replace(&mut self.problems, new);
        let ends = cuts(&old).flat_map(|problem| problem.peers.keys());
        let ready_ends = ends.filter(|node| self.ready.contains(*node));
        self.last_cut.extend(ready_ends.map(|node| (node.clone(), now)));
        Some(old.iter().chain(&self.problems).filter_map(|problem| problem.node.clone()).collect())
    }

    /// The findings of a node, or else of the cluster.
    pub(crate) fn findings(&self, node: Option<&str>) -> impl Iterator<Item = &Finding> {
        let own = self.problems.iter().filter(move |problem| problem.node.as_deref() == node);
        own.map(|problem| &problem.finding)
    }

    /// The problem that keeps proxies from the pods of one of the host's routes.
    pub(crate) fn cutting_off(&self, cache: &Cache, host: &HostSummary) -> Option<&PathProblem> {
        cuts(&self.problems).find(|problem| {
            has_route_only_to(host, |node| {
                let mut peers = problem.peers.get(node).into_iter().flatten();
                peers.any(|peer| ingress::may_serve(cache, peer))
            })
        })
    }

    /// Whether the host's last error is from the time of a cut. Without new requests, the counters
    /// show such errors for minutes after its end.
    pub(crate) fn was_cut_off(&self, host: &HostSummary, last_error: i64) -> bool {
        has_route_only_to(host, |node| {
            self.last_cut.get(node).is_some_and(|end| last_error <= end + AFTERMATH_SECONDS)
        })
    }
}

fn cuts(problems: &[PathProblem]) -> impl Iterator<Item = &PathProblem> {
    problems.iter().filter(|problem| problem.finding.state == State::Failing)
}

/// A proxy tries further pods, so a route works while one of them is in reach.
fn has_route_only_to(host: &HostSummary, is_cut_off: impl Fn(&str) -> bool) -> bool {
    let mut backends = host.routes.iter().map(|route| &route.pods).filter(|pods| !pods.is_empty());
    backends.any(|pods| pods.iter().all(|pod| is_cut_off(&pod.node)))
}
