//! Fails a pod over to a node that has its images, so that nothing is downloaded or unpacked.
//!
//! Images only count while the pod's workload has a pod on a node that has failed. If they always
//! did, every new app would start on the node that built it. The failed node's list also tells which
//! image a tag stood for, so a spare copy, which has no tag, is found too.

use k8s_openapi::api::core::v1::Pod;
use pontoon_model::node_images::{ImageKey, NodeImage};

use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;
use crate::snapshot::ClusterSnapshot;
use crate::snapshot::platforms::images;

/// The images that a replacement needs. It is empty for any other pod.
#[derive(Default)]
pub(crate) struct FailoverImages(Vec<NodeImage>);

impl FailoverImages {
    pub(crate) fn of(snapshot: &ClusterSnapshot, info: &PodInfo, pod: &Pod) -> Self {
        let workload = snapshot.workload(info).into_iter();
        let nodes = workload.flat_map(|workload| workload.pods_by_node.keys());
        let failed = nodes.map(|index| &snapshot.nodes[*index]).filter(|node| node.has_failed());
        let Some(failed) = failed.min_by_key(|node| &node.name) else { return Self::default() };

        let keys = Vec::from_iter(images(pod).map(ImageKey::of));
        let is_needed = |image: &&NodeImage| image.keys.iter().any(|key| keys.contains(key));
        Self(failed.images.iter().filter(is_needed).cloned().collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The total size of the images that the node doesn't have.
    pub(crate) fn missing_megabytes(&self, node: &NodeInfo) -> i64 {
        let is_missing = |image: &&NodeImage| !node.images.iter().any(|own| own.is_same(image));
        self.0.iter().filter(is_missing).map(|image| i64::from(image.megabytes)).sum()
    }
}
