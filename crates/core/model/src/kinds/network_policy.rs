//! NetworkPolicies.

use ipnet::IpNet;
use k8s_openapi::api::networking::v1::{
    IPBlock, NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort,
};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::{Value, json};

use crate::defaults::{JsonObject, each_of, set_default, with};
use crate::patch::{MergeField, MergeType, OBJECT_META};
use crate::printer::value::or_none;
use crate::printer::{AGE, NAME, Printer, age, name, string};
use crate::resource::{Resource, RoleAccess, Typed, resource, typed};
use crate::selector::ParsedLabelSelector;
use crate::validate::name::port_name;
use crate::validate::workload::check_label_selector;
use crate::validate::{ErrorList, FieldPath, PROTOCOLS, SPEC};

/// The resource `networkpolicies`.
pub const NETWORK_POLICIES: &Resource = &RESOURCE;

/// The most pairs of a peer and a port in a policy. Each is a rule in the kernel.
const MAX_PAIRS: usize = 10_000;
/// The most sets of pods that a policy needs. Managers compare each pod with each of them.
const MAX_SETS: usize = 250;
const PORT_RULE: &str = "must be between 1 and 65535, inclusive";
const CIDR_RULE: &str = "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)";

static RESOURCE: Resource = Resource {
    short_names: &["netpol"],
    has_generation: true,
    merge: &MergeType {
        name: "NetworkPolicy",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField::of(
                "spec",
                &MergeType {
                    name: "NetworkPolicySpec",
                    fields: &[MergeField::atomic("podSelector")],
                },
            ),
        ],
    },
    role_access: RoleAccess::ViewAndEdit,
    printer: Printer {
        columns: &[NAME, string("Pod-Selector", "The pods to which the policy applies."), AGE],
        cells: |policy, now| {
            let selector = ParsedLabelSelector::decode(&policy["spec"]["podSelector"]);
            let selector = or_none(selector.unwrap_or_default().to_string());
            vec![name(policy), selector.into(), age(policy, now)]
        },
        row_conditions: |_| None,
    },
    strategy: typed::<NetworkPolicy>(),
    ..resource!("networking.k8s.io", "v1", "NetworkPolicy", "networkpolicy", "networkpolicies")
};

impl Typed for NetworkPolicy {
    const RESOURCE: &'static Resource = NETWORK_POLICIES;

    fn set_defaults(object: &mut Value) {
        with(Some(object), |policy| {
            set_default(policy, "spec", json!({}));
            with(policy.get_mut("spec"), set_spec_defaults);
        });
    }

    fn validate(&self, errors: &mut ErrorList) {
        let Some(spec) = &self.spec else { return };
        if let Some(selector) = &spec.pod_selector {
            check_label_selector(&SPEC.child("podSelector"), selector, errors);
        }
        let mut size = PolicySize::default();
        let at = SPEC.child("ingress");
        for (i, rule) in spec.ingress.iter().flatten().enumerate() {
            let (peers, ports) = (rule.from.as_deref(), rule.ports.as_deref());
            check_rule(&at.index(i), "from", peers, ports, errors);
            size.add(peers, ports);
        }
        let at = SPEC.child("egress");
        for (i, rule) in spec.egress.iter().flatten().enumerate() {
            let (peers, ports) = (rule.to.as_deref(), rule.ports.as_deref());
            check_rule(&at.index(i), "to", peers, ports, errors);
            size.add(peers, ports);
        }
        size.check(errors);
        let (at, types) = (SPEC.child("policyTypes"), spec.policy_types.as_deref());
        let types = types.unwrap_or_default();
        if types.len() > 2 {
            return errors.invalid(&at, types, "may not specify more than two policyTypes");
        }
        for (i, direction) in types.iter().enumerate() {
            errors.one_of(&at.index(i), direction, &["Ingress", "Egress"]);
        }
    }
}

fn set_spec_defaults(spec: &mut JsonObject) {
    set_default(spec, "podSelector", json!({}));
    for direction in ["ingress", "egress"] {
        each_of(spec, direction, |rule| {
            each_of(rule, "ports", |port| set_default(port, "protocol", json!("TCP")));
        });
    }
    let is_unset =
        |field: &str| spec.get(field).is_none_or(|list| list.is_null() || *list == json!([]));
    if is_unset("policyTypes") {
        let types: &[&str] = if is_unset("egress") { &["Ingress"] } else { &["Ingress", "Egress"] };
        spec.insert("policyTypes".to_owned(), json!(types));
    }
}

/// What the limits count.
#[derive(Default)]
struct PolicySize {
    pairs: usize,
    sets: usize,
}

impl PolicySize {
    /// Adds a rule. Each exception of an `ipBlock` counts as a peer.
    fn add(&mut self, peers: Option<&[NetworkPolicyPeer]>, ports: Option<&[NetworkPolicyPort]>) {
        let (peers, ports) = (peers.unwrap_or_default(), ports.unwrap_or_default());
        let exceptions = peers.iter().filter_map(|peer| peer.ip_block.as_ref()?.except.as_ref());
        let all_peers = peers.len() + exceptions.map(Vec::len).sum::<usize>();
        self.pairs += all_peers.max(1) * ports.len().max(1);
        let selectors = peers.iter().filter(|peer| peer.ip_block.is_none()).count();
        let names = ports.iter().filter(|one| matches!(one.port, Some(IntOrString::String(_))));
        self.sets += selectors + selectors.max(1) * names.count();
    }

    fn check(self, errors: &mut ErrorList) {
        let limits = [
            (self.pairs, MAX_PAIRS, "pairs of a peer and a port"),
            (self.sets, MAX_SETS, "selectors of peers, each counted again for each named port"),
        ];
        for (count, limit, what) in limits.into_iter().filter(|(count, limit, _)| count > limit) {
            let why =
                format!("the rules have {count} {what}, and may have {limit}; split the policy");
            errors.forbidden(&SPEC, &why);
        }
    }
}

fn check_rule(
    at: &FieldPath<'_>,
    peers_field: &'static str,
    peers: Option<&[NetworkPolicyPeer]>,
    ports: Option<&[NetworkPolicyPort]>,
    errors: &mut ErrorList,
) {
    let (peers, ports) = (peers.unwrap_or_default(), ports.unwrap_or_default());
    let list = at.child("ports");
    for (i, port) in ports.iter().enumerate() {
        check_port(&list.index(i), port, errors);
    }
    let list = at.child(peers_field);
    for (i, peer) in peers.iter().enumerate() {
        check_peer(&list.index(i), peer, errors);
    }
}

fn check_port(at: &FieldPath<'_>, port: &NetworkPolicyPort, errors: &mut ErrorList) {
    if let Some(protocol) = &port.protocol {
        errors.one_of(&at.child("protocol"), protocol, PROTOCOLS);
    }
    let (first_at, last_at) = (at.child("port"), at.child("endPort"));
    match (&port.port, port.end_port) {
        (Some(IntOrString::Int(first)), last) => {
            if !(1..=65535).contains(first) {
                errors.invalid(&first_at, first, PORT_RULE);
            }
            if last.is_some_and(|last| last < *first) {
                errors.invalid(&last_at, first, "must be greater than or equal to `port`");
            }
            if let Some(last) = last.filter(|last| !(1..=65535).contains(last)) {
                errors.invalid(&last_at, last, PORT_RULE);
            }
        }
        (Some(IntOrString::String(name)), last) => {
            if let Some(last) = last {
                errors.invalid(&last_at, last, "may not be specified when `port` is non-numeric");
            }
            errors.all_invalid(&first_at, name, port_name(name));
        }
        (None, Some(last)) => {
            errors.invalid(&last_at, last, "may not be specified when `port` is not specified");
        }
        (None, None) => {}
    }
}

fn check_peer(at: &FieldPath<'_>, peer: &NetworkPolicyPeer, errors: &mut ErrorList) {
    if let Some(selector) = &peer.pod_selector {
        check_label_selector(&at.child("podSelector"), selector, errors);
    }
    if let Some(selector) = &peer.namespace_selector {
        check_label_selector(&at.child("namespaceSelector"), selector, errors);
    }
    if let Some(block) = &peer.ip_block {
        check_block(&at.child("ipBlock"), block, errors);
    }
    let has_selector = peer.pod_selector.is_some() || peer.namespace_selector.is_some();
    match (has_selector, peer.ip_block.is_some()) {
        (false, false) => errors.required(at, "must specify a peer"),
        (true, true) => errors.forbidden(at, "may not specify both ipBlock and another peer"),
        _ => {}
    }
}

fn check_block(at: &FieldPath<'_>, block: &IPBlock, errors: &mut ErrorList) {
    if block.cidr.is_empty() {
        return errors.required(&at.child("cidr"), "");
    }
    let Ok(whole) = block.cidr.parse::<IpNet>() else {
        return errors.invalid(&at.child("cidr"), &block.cidr, CIDR_RULE);
    };
    let at = at.child("except");
    for (i, text) in block.except.iter().flatten().enumerate() {
        match text.parse::<IpNet>() {
            Ok(part) if whole.contains(&part) && part.prefix_len() > whole.prefix_len() => {}
            Ok(_) => errors.invalid(&at.index(i), text, "must be a strict subset of `cidr`"),
            Err(_) => errors.invalid(&at.index(i), text, CIDR_RULE),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn faults(to: Value, ports: Value) -> String {
        let spec = json!({"egress": [{"to": to, "ports": ports}]});
        let policy = json!({"metadata": {"name": "a", "namespace": "n"}, "spec": spec});
        let faults = crate::validate::create(NETWORK_POLICIES, &policy).unwrap();
        faults.into_iter().map(|fault| fault.detail).collect()
    }

    #[test]
    fn the_size_of_a_policy_is_limited() {
        let with_exceptions = |count: u8| {
            let except: Vec<_> = (0..count).map(|n| format!("10.0.{n}.0/24")).collect();
            let to = json!([{"ipBlock": {"cidr": "10.0.0.0/8", "except": except}}]);
            faults(to, (1..=100).map(|port| json!({"port": port})).collect())
        };
        assert_eq!(with_exceptions(99), "");
        assert!(with_exceptions(100).contains("have 10100 pairs of a peer and a port"));
        let with_selectors =
            |count| faults(vec![json!({"podSelector": {}}); count].into(), json!([{"port": "a"}]));
        assert_eq!(with_selectors(125), "");
        assert!(with_selectors(126).contains("have 252 selectors"));
    }
}
