//! Replicated volumes on servers without DRBD. The lab's scenarios cover servers that have it.

use crate::cluster::kubectl::{Kubectl, assert_contains};
use crate::world::wait_until;

const CLAIM: &str = "
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: mirrored}
spec: {storageClassName: replicated, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
";

pub(super) fn a_claim_says_what_the_nodes_lack(kubectl: &Kubectl) {
    let support = kubectl.field("node a", r".metadata.annotations.pontoon\.io/replication-support");
    if support == "true" {
        return;
    }

    kubectl.apply(CLAIM);
    let lack = "a replicated volume needs two nodes with DRBD";
    let description = wait_until("the claim has an event", || {
        Some(kubectl.run("describe pvc mirrored")).filter(|text| text.contains(lack))
    });
    assert_contains(&description, &format!("node a: {support}"));
    assert_eq!(kubectl.field("pvc mirrored", ".status.phase"), "Pending");

    kubectl.run("delete pvc mirrored");
}
