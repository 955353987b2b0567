//! The rolling update of a DaemonSet, within `maxUnavailable` and `maxSurge`.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use pontoon_model::pod_state::PodExt;

use super::{Daemons, order_to_keep};
use crate::deployment::bounds::{Rounding, resolve};
use crate::plan::Plan;
use crate::replica_set::clamp_to_i32;

/// The pods of a node that run or have done their work: at most an outdated and an up-to-date one.
pub(super) struct NodePods<'p> {
    pub(super) node: &'p str,
    /// The outdated pod.
    pub(super) old: Option<&'p Arc<Pod>>,
    /// The up-to-date pod.
    pub(super) new: Option<&'p Arc<Pod>>,
    /// Whether the node also has a terminating pod.
    has_terminating_pod: bool,
}

impl NodePods<'_> {
    /// Whether the node still has only an outdated pod.
    pub(super) fn is_outdated(&self) -> bool {
        self.old.is_some() && self.new.is_none()
    }
}

impl Daemons<'_> {
    /// Takes the next step of a rolling update.
    pub(super) fn update_outdated_pods(&self, plan: &mut Plan) {
        let strategy = self.spec.update_strategy.as_ref();
        if strategy.and_then(|s| s.type_.as_deref()) == Some("OnDelete") {
            return;
        }
        let rolling = strategy.and_then(|s| s.rolling_update.as_ref());
        // Both limits may be percentages of the nodes that should have a pod.
        let node_count = clamp_to_i32(self.nodes.values().filter(|f| f.should_run).count());
        let resolved =
            |limit: Option<&IntOrString>| limit.map(|l| resolve(l, node_count, Rounding::Up));
        let max_surge = resolved(rolling.and_then(|r| r.max_surge.as_ref())).unwrap_or(0);
        let max_unavailable = resolved(rolling.and_then(|r| r.max_unavailable.as_ref()));
        let pods_by_node = self.pods_by_node();
        if max_surge > 0 {
            self.surge(&pods_by_node, max_surge, plan);
        } else {
            // With 0 the update would never proceed.
            self.replace(&pods_by_node, max_unavailable.unwrap_or(1).max(1), plan);
        }
    }

    /// The pods of the nodes that should have one or still have one. Other nodes, such as those
    /// with a taint that keeps new pods away, must not count as unavailable.
    pub(super) fn pods_by_node<'a>(&'a self) -> Vec<NodePods<'a>> {
        let nodes = self.nodes.iter().filter(|(node, fit)| {
            fit.should_run || (fit.may_stay && self.pods.contains_key(node.as_str()))
        });
        let node_pods = |(node, _): (&'a String, _)| {
            let pods: &[Arc<Pod>] = self.pods.get(node).map(Vec::as_slice).unwrap_or_default();
            let kept = pods.iter().filter(|p| p.keeps_its_place());
            let (new, old): (Vec<&Arc<Pod>>, Vec<_>) =
                kept.partition(|p| self.daemon_template.is_current(p));
            NodePods {
                node,
                old: old.into_iter().min_by_key(|p| order_to_keep(p)),
                new: new.into_iter().min_by_key(|p| order_to_keep(p)),
                has_terminating_pod: pods.iter().any(|p| p.is_terminating()),
            }
        };
        nodes.map(node_pods).collect()
    }

    /// Without surge: deletes outdated pods, after which new ones are created. Unavailable pods are
    /// deleted regardless of the limit.
    fn replace(&self, pods_by_node: &[NodePods<'_>], max_unavailable: i32, plan: &mut Plan) {
        let is_unavailable =
            |p: &&NodePods<'_>| !p.old.into_iter().chain(p.new).any(|pod| self.is_serving(pod));
        let unavailable = clamp_to_i32(pods_by_node.iter().filter(is_unavailable).count());
        let mut deletable = max_unavailable - unavailable;
        for node_pods in pods_by_node.iter().filter(|p| p.new.is_none()) {
            let Some(old) = node_pods.old else { continue };
            if !self.is_serving(old) {
                self.delete_pods([old].into_iter(), plan);
            } else if deletable > 0 {
                deletable -= 1;
                self.delete_pods([old].into_iter(), plan);
            }
        }
    }

    /// With surge: creates new pods next to outdated ones, and deletes an outdated pod once its
    /// replacement is available. An outdated pod that is unavailable itself gets its replacement
    /// regardless of the limit, and does not wait for it to become available.
    fn surge(&self, pods_by_node: &[NodePods<'_>], max_surge: i32, plan: &mut Plan) {
        // Nodes that only keep an old pod would not start its replacement, which would use up the
        // surge forever.
        let should_run = |p: &&NodePods<'_>| self.nodes[p.node].should_run;
        // A terminating pod counts, too: it still uses the resources of its node.
        let has_additional_pod =
            |p: &&NodePods<'_>| p.new.is_some() && (p.old.is_some() || p.has_terminating_pod);
        let updatable = || pods_by_node.iter().filter(should_run);
        let additional_pods = updatable().filter(has_additional_pod).count();
        let mut remaining_surge = max_surge - clamp_to_i32(additional_pods);
        // Their old pods are deleted without a replacement: those that serve only while there are
        // more serving pods than nodes that should have one.
        let serves = |p: &&NodePods<'_>| p.old.or(p.new).is_some_and(|pod| self.is_serving(pod));
        let serving = pods_by_node.iter().filter(serves).count();
        let mut deletable = serving.saturating_sub(updatable().count());
        for node_pods in pods_by_node {
            match (node_pods.old, node_pods.new) {
                (Some(old), Some(new)) if self.is_serving(new) || !self.is_serving(old) => {
                    self.delete_pods([old].into_iter(), plan);
                }
                (Some(old), None) if !should_run(&node_pods) => {
                    if !self.is_serving(old) {
                        self.delete_pods([old].into_iter(), plan);
                    } else if deletable > 0 {
                        deletable -= 1;
                        self.delete_pods([old].into_iter(), plan);
                    }
                }
                (Some(old), None) if remaining_surge > 0 || !self.is_serving(old) => {
                    remaining_surge -= 1;
                    self.create_pod(node_pods.node, plan);
                }
                _ => {}
            }
        }
    }
}
