//! Keeps pods away from nodes for whose architecture their image has no version.
//!
//! Only a node finds that out, when it tries to pull the image with a pod's credentials. It then
//! lists the image in an annotation, which counts for that node alone. A pod avoids such a node if
//! one of another architecture can take it. Otherwise it goes there and shows the error of its
//! pull, so nothing changes in a cluster of one architecture.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Node, Pod};
use pontoon_model::names::ANNOTATION_FOREIGN_IMAGES;
use pontoon_model::pod_state::PodExt;
use pontoon_model::volumes::claim_names;

use super::ClusterSnapshot;
use crate::filter::passes_static_filters;
use crate::pod_info::PodInfo;

/// The images that the node has found to be only for other platforms.
pub(crate) fn foreign_images(node: &Node) -> BTreeSet<String> {
    let annotations = node.metadata.annotations.as_ref();
    let names = annotations.and_then(|all| all.get(ANNOTATION_FOREIGN_IMAGES));
    names.into_iter().flat_map(|names| names.split_whitespace()).map(str::to_owned).collect()
}

pub(crate) fn images(pod: &Pod) -> impl Iterator<Item = &str> {
    let specs = pod.spec.iter();
    let containers =
        specs.flat_map(|spec| spec.init_containers.iter().flatten().chain(&spec.containers));
    containers.filter_map(|container| container.image.as_deref())
}

impl ClusterSnapshot {
    /// The nodes that list foreign images, if the cluster has several architectures.
    pub fn nodes_with_foreign_images(&self) -> Vec<&str> {
        if self.with_foreign_images.is_empty() {
            return Vec::new();
        }

        let listing = self.with_foreign_images.iter().map(|index| &self.nodes[*index]);
        let mut nodes = self.present_nodes.iter().map(|index| &self.nodes[*index]);
        let first = nodes.next().map(|node| node.docker.architecture());
        match nodes.any(|node| Some(node.docker.architecture()) != first) {
            true => listing.map(|node| node.name.as_str()).collect(),
            false => Vec::new(),
        }
    }

    /// The names of the nodes that a pod with these requirements avoids for its images.
    pub(super) fn foreign_nodes(&self, pod: &Pod, info: &PodInfo) -> BTreeSet<String> {
        let is_foreign = |index: &usize| {
            images(pod).any(|image| self.nodes[*index].foreign_images.contains(image))
        };
        let foreign: Vec<usize> =
            self.with_foreign_images.iter().copied().filter(is_foreign).collect();
        if foreign.is_empty() {
            return BTreeSet::new();
        }

        let others = self.present_nodes.iter().filter(|index| !is_foreign(index));
        let others = others.map(|index| &self.nodes[*index]);
        let architectures: BTreeSet<&str> = others
            .filter(|node| passes_static_filters(info, node))
            .map(|node| node.docker.architecture())
            .collect();
        let foreign = foreign.into_iter().map(|index| &self.nodes[index]);
        foreign
            .filter(|node| architectures.iter().any(|other| *other != node.docker.architecture()))
            .map(|node| node.name.clone())
            .collect()
    }

    /// Whether the pod waits on a node that its replacement would avoid. One with claims does not
    /// count: they may tie it to that node.
    pub fn is_on_foreign_node(&self, pod: &Pod) -> bool {
        let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
        let can_go = phase.is_none_or(|phase| phase == "Pending")
            && !pod.is_terminating()
            && claim_names(pod).next().is_none();

        pod.node_name().filter(|_| can_go).is_some_and(|node| {
            let replacement = PodInfo { node_name: None, ..PodInfo::of(pod) };
            self.foreign_nodes(pod, &replacement).contains(node)
        })
    }
}
