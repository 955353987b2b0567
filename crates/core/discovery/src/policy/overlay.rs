//! Policies on overlay networks: the sets of the peers' addresses there, and the namespaces whose
//! policies don't filter those networks yet.

use std::collections::BTreeSet;
use std::fmt;

use imbl::OrdMap;

use super::{Labels, Members, Policies, SetName};

/// A part of the protocol between managers and nodes. A network's subnet may overlap the servers'
/// own network, so its addresses must not be in the sets of the pod network.
const SET_SUFFIX: &str = "/overlay";

/// The name of the set with the same pods as `set`, but with their addresses on overlay networks.
pub(super) fn overlay_set(set: &str) -> SetName {
    format!("{set}{SET_SUFFIX}").into()
}

impl Policies {
    /// The sets for overlay networks, by the names that rules use.
    pub fn overlay_sets(&self) -> OrdMap<SetName, Members> {
        let renamed = self.sets.iter().filter_map(|(name, members)| {
            Some((SetName::from(name.strip_suffix(SET_SUFFIX)?), members.clone()))
        });
        renamed.collect()
    }
}

/// The namespaces whose apps may rely on overlay traffic that their policies forbid, because the
/// policies were written when they had no effect there. Until the leader has stored this list,
/// nodes filter no overlay network.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OverlayExceptions(pub BTreeSet<String>);

impl OverlayExceptions {
    /// On `kube-system`: the namespaces, with commas between them.
    pub const ANNOTATION: &str = "pontoon.io/unfiltered-overlays";

    /// Reads the annotations of `kube-system`; `None` if the list isn't stored yet.
    pub fn of(annotations: Option<&Labels>) -> Option<Self> {
        let names = annotations?.get(Self::ANNOTATION)?.split(',');
        Some(Self(names.filter(|name| !name.is_empty()).map(str::to_owned).collect()))
    }

    /// Whether the policies of this namespace filter its pods on overlay networks.
    pub fn filters(&self, namespace: &str) -> bool {
        !self.0.contains(namespace)
    }
}

/// The value of the annotation.
impl fmt::Display for OverlayExceptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.0.iter().map(String::as_str)).join(","))
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;
    use pontoon_model::names::ANNOTATION_ATTACHMENTS;
    use serde_json::json;

    use crate::policy::{PodSource, PolicyIndex};

    struct NoPods;

    impl PodSource for NoPods {
        fn pods_in<'a>(&'a self, _: &'a str) -> impl Iterator<Item = &'a Pod> {
            std::iter::empty()
        }
    }

    fn pod(overlay_address: &str, phase: &str) -> Pod {
        let attachments = json!([{
            "namespace": "n", "network": "shop", "uid": "w", "vni": 4096,
            "address": overlay_address, "subnet": "10.0.1.0/24", "gateway": "10.0.1.1",
        }]);
        let annotations = json!({ANNOTATION_ATTACHMENTS: attachments.to_string()});
        let metadata = json!({"namespace": "n", "uid": "u", "annotations": annotations});
        let status = json!({"phase": phase, "podIP": "10.244.1.2"});
        serde_json::from_value(json!({"metadata": metadata, "status": status})).unwrap()
    }

    #[test]
    fn overlay_addresses_have_their_own_sets_and_follow_the_pod() {
        let spec =
            json!({"policyTypes": ["Ingress"], "ingress": [{"from": [{"podSelector": {}}]}]});
        let spec = serde_json::from_value(spec).unwrap();
        let mut index = PolicyIndex::default();
        index.set_policy(("n".into(), "p".into()), Some(&spec), &NoPods);
        let members = |index: &PolicyIndex| {
            let (name, overlay) = index.policies().overlay_sets().into_iter().next().unwrap();
            [&index.policies().sets()[&name], &overlay]
                .map(|set| String::from_iter(set.iter().map(|member| member.ip().to_string())))
        };

        let first = pod("10.0.1.5", "Running");
        let moved = pod("10.0.1.6", "Running");
        index.change_pod(None, Some(&first));
        assert_eq!(members(&index), ["10.244.1.2", "10.0.1.5"]);
        index.change_pod(Some(&first), Some(&moved));
        assert_eq!(members(&index), ["10.244.1.2", "10.0.1.6"]);
        index.change_pod(Some(&moved), Some(&pod("10.0.1.6", "Succeeded")));
        assert_eq!(members(&index), ["", ""]);
    }
}
