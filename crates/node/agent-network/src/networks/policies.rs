//! Computes the NetworkPolicies' table of each network from the assignments. Pure.
//!
//! A segment routes all traffic between its members, and keeps their addresses. So it is filtered
//! like the pod network, with the same rules and with the peers' addresses in the network.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::Assignments;
use pontoon_discovery::policy::{OverlayExceptions, Policies};
use pontoon_model::networks::{NetworkAttachment, attachments};
use pontoon_model::pod_state::PodExt;
use pontoon_network::{PolicyDirection, PolicyTable};

use super::NetworkPods;
use crate::policies::table::{DirectedRules, rules_of};

/// The tables by the uids of their networks. A network without a filtered pod has none.
pub(super) type SegmentTables = BTreeMap<String, PolicyTable>;

/// Keeps the rules of each pod, so that only those are compiled whose inputs have changed.
#[derive(Default)]
pub(super) struct SegmentCompiler {
    /// Those of the last call.
    policies: Policies,
    exceptions: OverlayExceptions,
    /// By the pod's uid.
    pods: BTreeMap<String, CompiledPod>,
}

struct CompiledPod {
    pod: Arc<Pod>,
    attachments: Vec<NetworkAttachment>,
    rules: DirectedRules,
}

impl SegmentCompiler {
    /// The tables have all assigned pods, because a restarted daemon announces its pods one by one.
    pub(super) fn tables(&mut self, all: &Assignments, announced: &NetworkPods) -> SegmentTables {
        let exceptions = OverlayExceptions::of(all.settings());
        let Some(exceptions) = exceptions.filter(|_| !all.policies.is_empty()) else {
            self.pods.clear();
            return SegmentTables::new();
        };
        self.compile(all, announced, exceptions);

        // A pod that is no longer assigned may still run. Its address can belong to another pod.
        let mut members = BTreeMap::new();
        for (uid, pod) in announced {
            let rules = match self.pods.get(uid) {
                Some(compiled) => compiled.rules.clone(),
                None if self.exceptions.filters(&pod.namespace) => closed(),
                None => continue,
            };
            let own = pod.attachments.iter();
            members.extend(own.map(|one| ((&one.uid, one.address), (one.subnet, rules.clone()))));
        }
        for CompiledPod { attachments, rules, .. } in self.pods.values() {
            let own = attachments.iter();
            members.extend(own.map(|one| ((&one.uid, one.address), (one.subnet, rules.clone()))));
        }

        let sets = all.policies.overlay_sets();
        let mut tables = SegmentTables::new();
        for ((network, address), (subnet, rules)) in members {
            for (direction, rules) in rules {
                let empty = || PolicyTable {
                    subnet,
                    pods: BTreeMap::new(),
                    sets: sets.clone(),
                    ipv6: None,
                };
                let table = tables.entry(network.clone()).or_insert_with(empty);
                table.pods.insert((direction, address), rules);
            }
        }
        tables
    }

    fn compile(
        &mut self,
        all: &Assignments,
        announced: &NetworkPods,
        exceptions: OverlayExceptions,
    ) {
        let is_same =
            all.policies.has_same_policies(&self.policies) && exceptions == self.exceptions;
        self.policies = all.policies.clone();
        self.exceptions = exceptions;

        let mut before = std::mem::take(&mut self.pods);
        for pod in all.pods.values().filter(|pod| !pod.is_finished()) {
            let Some(uid) = &pod.metadata.uid else { continue };
            let kept = before.remove(uid).filter(|old| is_same && Arc::ptr_eq(&old.pod, pod));
            let compiled = kept.unwrap_or_else(|| self.compile_pod(all, pod));
            self.pods.insert(uid.clone(), compiled);
        }
        for (uid, old) in before.into_iter().filter(|(uid, _)| announced.contains_key(uid)) {
            self.pods.insert(uid, CompiledPod { attachments: Vec::new(), ..old });
        }
    }

    fn compile_pod(&self, all: &Assignments, pod: &Arc<Pod>) -> CompiledPod {
        let attachments = pod.metadata.annotations.as_ref().map(attachments).unwrap_or_default();
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let rules = if attachments.is_empty() || !self.exceptions.filters(namespace) {
            Vec::new()
        } else {
            // DNS and the proxy use the pod network.
            rules_of(all, pod, Ipv4Addr::UNSPECIFIED, &BTreeSet::new()).1
        };
        CompiledPod { pod: pod.clone(), attachments, rules }
    }
}

/// The rules of a pod that is being stopped, and whose labels are unknown.
fn closed() -> DirectedRules {
    let directions = [PolicyDirection::Ingress, PolicyDirection::Egress];
    directions.map(|direction| (direction, Arc::default())).into()
}

#[cfg(test)]
mod tests {
    use pontoon_model::names::ANNOTATION_ATTACHMENTS;
    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};

    use super::*;
    use crate::membership::NetworkPod;
    use crate::membership::tests::attachment;

    fn parsed<T: DeserializeOwned>(value: Value) -> T {
        serde_json::from_value(value).unwrap()
    }

    /// A pod of the namespace `d` in the network `w-1`, and a policy that allows nothing in.
    fn assignments(exceptions: Option<&str>) -> Assignments {
        let mut all = Assignments::default();
        let annotations =
            json!({ANNOTATION_ATTACHMENTS: json!([attachment(1, "eth1")]).to_string()});
        let metadata = json!({"namespace": "d", "uid": "u", "annotations": annotations});
        all.pods.insert(("d".to_owned(), "db".to_owned()), parsed(json!({"metadata": metadata})));
        let policy = json!({"key": ["d", "deny"], "spec": {"policyTypes": ["Ingress"]}});
        all.policies.apply(parsed(json!({ "policy": policy })));
        all.system = exceptions.map(|names| {
            parsed(json!({"metadata": {"annotations": {OverlayExceptions::ANNOTATION: names}}}))
        });
        all
    }

    fn filtered(tables: &SegmentTables) -> Vec<String> {
        let pods =
            tables.iter().flat_map(|(id, table)| table.pods.keys().map(move |pod| (id, pod)));
        pods.map(|(id, (direction, address))| format!("{id} {direction:?} {address}")).collect()
    }

    #[test]
    fn nothing_is_filtered_before_the_exceptions_are_stored_or_in_an_excepted_namespace() {
        let mut compiler = SegmentCompiler::default();
        for (exceptions, expected) in [
            (None, &[][..]),
            (Some(""), &["w-1 Ingress 10.0.1.5"]),
            (Some("a,d"), &[]),
            (Some("a"), &["w-1 Ingress 10.0.1.5"]),
        ] {
            let tables = compiler.tables(&assignments(exceptions), &NetworkPods::new());
            assert_eq!(filtered(&tables), expected, "{exceptions:?}");
        }
    }

    #[test]
    fn a_pod_that_is_no_longer_assigned_stays_filtered_while_it_runs() {
        let pod = NetworkPod {
            address: None,
            namespace: "d".to_owned(),
            attachments: vec![attachment(1, "eth1")],
            is_isolated: false,
            name_servers: Vec::new(),
            stack: None,
            docker: None,
        };
        let announced = NetworkPods::from([("u".to_owned(), Arc::new(pod))]);
        let mut compiler = SegmentCompiler::default();
        let mut all = assignments(Some(""));
        let first = compiler.tables(&all, &announced);

        all.pods.clear();
        assert_eq!(compiler.tables(&all, &announced), first);
        assert_eq!(filtered(&SegmentCompiler::default().tables(&all, &announced)).len(), 2);
        assert!(compiler.tables(&all, &NetworkPods::new()).is_empty());
    }
}
