//! The annotations and labels that MetalLB, kube-vip, Cilium and k3s's ServiceLB read on Services:
//! those that Pontoon honors, and what to do about the rest.

use k8s_openapi::api::core::v1::Service;

/// Annotations with comma-separated addresses, in order of precedence.
pub const ADDRESSES: [&str; 5] = [
    "metallb.io/loadBalancerIPs",
    "metallb.universe.tf/loadBalancerIPs",
    "kube-vip.io/loadbalancerIPs",
    "lbipam.cilium.io/ips",
    "io.cilium/lb-ipam-ips",
];
/// Annotations with a sharing key, in order of precedence.
pub const SHARING_KEYS: [&str; 4] = [
    "metallb.io/allow-shared-ip",
    "metallb.universe.tf/allow-shared-ip",
    "lbipam.cilium.io/sharing-key",
    "io.cilium/lb-ipam-sharing-key",
];
/// Annotations with the comma-separated namespaces that a Service shares with, or `*` for all.
pub const SHARING_NAMESPACES: [&str; 2] =
    ["lbipam.cilium.io/sharing-cross-namespace", "io.cilium/lb-ipam-sharing-cross-namespace"];
/// MetalLB writes one of these when it assigns an address.
pub const ALLOCATED_BY_METALLB: [&str; 2] =
    ["metallb.io/ip-allocated-from-pool", "metallb.universe.tf/ip-allocated-from-pool"];

/// The prefix of ServiceLB's labels, on Services and on Nodes.
pub const SERVICE_LB_PREFIX: &str = "svccontroller.k3s.cattle.io/";
const PREFIXES: [&str; 7] = [
    "metallb.io/",
    "metallb.universe.tf/",
    "kube-vip.io/",
    "lbipam.cilium.io/",
    "service.cilium.io/",
    "io.cilium/",
    SERVICE_LB_PREFIX,
];
/// kube-vip's own notes, and the request that it leave a Service alone.
const OF_KUBE_VIP: [&str; 3] =
    ["kube-vip.io/vipHost", "kube-vip.io/active-endpoint", "kube-vip.io/ignore"];

/// The most annotations and labels that are reported for one Service.
const REPORTED_MAX: usize = 8;

/// The value of an annotation, unless it is blank.
#[must_use]
pub fn annotation<'s>(service: &'s Service, name: &str) -> Option<&'s str> {
    let value = service.metadata.annotations.as_ref()?.get(name)?.trim();
    (!value.is_empty()).then_some(value)
}

/// Whether one of the [`ADDRESSES`] is set.
#[must_use]
pub fn has_address_annotation(service: &Service) -> bool {
    ADDRESSES.iter().any(|name| annotation(service, name).is_some())
}

/// Whether `loadBalancerIP` is set.
#[must_use]
pub fn has_address_field(service: &Service) -> bool {
    let field = service.spec.as_ref().and_then(|spec| spec.load_balancer_ip.as_ref());
    field.is_some_and(|text| !text.is_empty())
}

/// A message for each annotation and label of these load balancers that Pontoon doesn't support.
#[must_use]
pub fn unsupported(service: &Service) -> Vec<String> {
    let meta = &service.metadata;
    let keys = meta.annotations.iter().chain(&meta.labels).flat_map(|all| all.keys());
    let messages = keys.filter_map(|key| {
        let advice = advice(service, key)?;
        Some(format!("{key} is ignored: {advice}"))
    });
    messages.take(REPORTED_MAX).collect()
}

fn advice(service: &Service, key: &str) -> Option<&'static str> {
    let name = PREFIXES.iter().find_map(|prefix| key.strip_prefix(prefix))?;
    let known: [&[&str]; 5] =
        [&ADDRESSES, &SHARING_KEYS, &SHARING_NAMESPACES, &ALLOCATED_BY_METALLB, &OF_KUBE_VIP];
    if known.iter().any(|keys| keys.contains(&key)) {
        return None;
    }
    Some(match name {
        // The address decides the pool.
        "address-pool" if has_address_field(service) || has_address_annotation(service) => {
            return None;
        }
        "address-pool" => {
            "Pontoon has a single pool, so the Service can get any address in the setting \
             load-balancer-pool, or the nodes' addresses if that is empty; to choose the address, \
             set metallb.io/loadBalancerIPs"
        }
        "lbpool" | "enablelb" => {
            "the ports open on every node; to limit that, label the other nodes with \
             node.kubernetes.io/exclude-from-external-load-balancers, or give the Service its own \
             address from the setting load-balancer-pool"
        }
        "priorityclassname" | "tolerations" => "load balancers don't use pods; remove it",
        "egress" => "outgoing connections come from the node's address, not from the Service's",
        "loadbalancerHostname" | "ddns" | "hwaddr" | "requestedIP" => {
            "Pontoon doesn't use DHCP; reserve an address, add it to the setting \
             load-balancer-pool, and request it with kube-vip.io/loadbalancerIPs"
        }
        "forwardUPNP" => "Pontoon doesn't use UPnP; forward the ports on your router",
        "serviceInterface" => "Pontoon announces an address on the interface that has its subnet",
        _ if ADDRESSES.iter().any(|known| known.eq_ignore_ascii_case(key)) => {
            "check its capitalization, as in metallb.io/loadBalancerIPs and \
             kube-vip.io/loadbalancerIPs"
        }
        _ => "the built-in load balancer doesn't support it; remove it",
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn messages(annotations: &Value, labels: &Value) -> Vec<String> {
        let service = json!({"metadata": {"annotations": annotations, "labels": labels}});
        unsupported(&serde_json::from_value(service).unwrap())
    }

    #[test]
    fn each_unsupported_key_gets_advice() {
        for (key, advice) in [
            ("metallb.universe.tf/address-pool", "single pool"),
            ("metallb.io/loadbalancerIPs", "capitalization"),
            ("kube-vip.io/egress", "outgoing"),
            ("service.cilium.io/global", "doesn't support"),
        ] {
            let found = messages(&json!({key: "x"}), &json!({}));
            assert!(found[0].starts_with(key) && found[0].contains(advice), "{found:?}");
        }
        let pool = json!({"svccontroller.k3s.cattle.io/lbpool": "lan"});
        assert!(messages(&json!({}), &pool)[0].contains("exclude-from"));
    }

    #[test]
    fn honored_and_unrelated_keys_get_none() {
        let annotations = json!({"metallb.io/loadBalancerIPs": "192.0.2.1", "example.com/a": "b",
            "metallb.io/address-pool": "lan", "metallb.io/ip-allocated-from-pool": "lan"});
        assert!(messages(&annotations, &json!({"app": "web"})).is_empty());
    }
}
