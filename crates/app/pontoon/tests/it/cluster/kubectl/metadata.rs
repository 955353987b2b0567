//! Users own their metadata: Pontoon adds no label or annotation that a client can see, other than
//! Kubernetes' own.

use std::collections::BTreeSet;

use pontoon_model::names::{self, ANNOTATION_RESTART_ON_CHANGE};
use pontoon_model::resource;
use serde_json::Value;

use super::Kubectl;
use crate::world::{text, wait_until};

const MANIFEST: &str = include_str!("metadata.yaml");
/// The kinds that only the cluster creates.
const CLUSTER_KINDS: [&str; 7] = [
    "CSINode",
    "Node",
    "PostgresPair",
    "ServiceCIDR",
    "StackDeployment",
    "TaskRecord",
    "VolumeAttachment",
];
/// What the controllers record about the manifest's objects, by their collections.
const RECORDS: [(&str, &str, &str); 4] = [
    ("/apis/networking.k8s.io/v1", "ingresses", names::ANNOTATION_INGRESS_PROBLEMS),
    ("/apis/apps/v1", "deployments", names::ANNOTATION_CONFIG_HASH),
    ("/api/v1", "resourcequotas", names::ANNOTATION_QUOTA_COUNTED),
    ("/api/v1", "secrets", names::ANNOTATION_TOKEN_KEY),
];

pub(super) fn users_objects_gain_no_labels_or_annotations(kubectl: &Kubectl) {
    let run = |line: &str, version: &str| {
        let line = format!("{line} -n owned -f -");
        kubectl.run_with_input(&line, &MANIFEST.replace("$N", version)).expect_ok().out
    };
    for version in ["1", "2"] {
        run("apply --server-side --force-conflicts", version);
        wait_for_controllers(kubectl);
    }
    run("label changed=true", "2");

    let list: Value = serde_json::from_str(&run("get -o json", "2")).unwrap();
    let objects = list["items"].as_array().unwrap();
    let mut kinds = BTreeSet::from(CLUSTER_KINDS.map(str::to_owned));
    kinds.extend(objects.iter().map(|object| text(&object["kind"])));
    for resource in resource::ALL {
        assert!(kinds.contains(resource.kind), "add a {} to metadata.yaml", resource.kind);
    }

    let written = ["app", "changed", ANNOTATION_RESTART_ON_CHANGE];
    for object in objects {
        let maps = ["labels", "annotations"].map(|field| object["metadata"][field].as_object());
        for key in maps.into_iter().flatten().flat_map(|map| map.keys()) {
            let is_expected = key.contains("kubernetes.io/") || written.contains(&key.as_str());
            assert!(is_expected, "the {} has gained {key}", object["kind"]);
        }
    }
}

fn wait_for_controllers(kubectl: &Kubectl) {
    for (root, plural, annotation) in RECORDS {
        let path = format!("{root}/namespaces/owned/{plural}/own?showBookkeeping=true");
        wait_until(&format!("{path} has {annotation}"), || {
            kubectl.world.api_get("a", &path)?["metadata"]["annotations"].get(annotation).cloned()
        });
    }
    kubectl.wait_for_field("pod own -n owned", ".status.phase", "Running");
}
