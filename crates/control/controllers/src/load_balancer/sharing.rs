//! Decides which Services may share a pool address. The rules are MetalLB's, plus Cilium's rule for
//! namespaces: a sharing key is no secret, so it must not let another namespace in.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Service;
use pontoon_model::load_balancer::foreign::{SHARING_KEYS, SHARING_NAMESPACES, annotation};
use pontoon_model::load_balancer::{is_of_ingress, port_name};
use pontoon_routes::gateway::is_of_gateway;

use super::nodes::is_local;
use crate::service_backends::selector;

/// The Service's sharing key. The proxy's Services have none, because they need particular holders.
pub(super) fn key(service: &Service) -> Option<&str> {
    let key = SHARING_KEYS.into_iter().find_map(|name| annotation(service, name))?;
    (!is_of_ingress(service) && !is_of_gateway(service)).then_some(key)
}

/// Why a Service with a sharing key cannot have the same address as `owner`.
pub(super) fn conflict(service: &Service, owner: &Service) -> Option<String> {
    if key(service).is_none() || key(service) != key(owner) {
        return Some("which does not have the same sharing key".to_owned());
    }
    let is_same_namespace = service.metadata.namespace == owner.metadata.namespace;
    let is_admitted = is_same_namespace || (admits(service, owner) && admits(owner, service));
    if !is_admitted {
        let name = SHARING_NAMESPACES[0];
        return Some(format!("and each must list the other's namespace in the annotation {name}"));
    }
    if let Some(port) = ports(service).intersection(&ports(owner)).next() {
        return Some(format!("which also has the port {port}"));
    }

    // One node gets all traffic for the address. With `Local`, it needs a pod of each Service.
    let has_same_pods =
        is_same_namespace && selector(service).is_some() && selector(service) == selector(owner);
    match (is_local(service), is_local(owner)) {
        (false, false) => None,
        (true, true) if has_same_pods => None,
        (true, true) => {
            Some("and with externalTrafficPolicy Local, both must select the same pods".to_owned())
        }
        _ => Some("which has a different externalTrafficPolicy".to_owned()),
    }
}

/// Whether `service` agrees to share with the namespace of `other`.
fn admits(service: &Service, other: &Service) -> bool {
    let list = SHARING_NAMESPACES.into_iter().find_map(|name| annotation(service, name));
    let namespace = other.metadata.namespace.as_deref();
    let mut names = list.unwrap_or_default().split(',').map(str::trim);
    names.any(|name| name == "*" || Some(name) == namespace)
}

fn ports(service: &Service) -> BTreeSet<String> {
    service.spec.iter().flat_map(|spec| spec.ports.iter().flatten()).map(port_name).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn service(namespace: &str, admitted: &str, port: u16, policy: &str, app: &str) -> Service {
        let annotations = json!({"metallb.io/allow-shared-ip": "key",
            "lbipam.cilium.io/sharing-cross-namespace": admitted});
        let metadata = json!({"namespace": namespace, "annotations": annotations});
        let spec = json!({"ports": [{"port": port}], "externalTrafficPolicy": policy,
            "selector": {"app": app}});
        serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
    }

    #[track_caller]
    fn check(one: &Service, other: &Service, expected: &str) {
        for why in [conflict(one, other), conflict(other, one)] {
            let why = why.unwrap_or_else(|| "shared".to_owned());
            assert!(why.contains(expected), "{why}");
        }
    }

    #[test]
    fn sharing_needs_the_same_key_and_different_ports() {
        let owner = service("a", "", 80, "Cluster", "web");
        let mut other = service("a", "", 81, "Cluster", "mail");
        check(&owner, &other, "shared");
        check(&owner, &service("a", "", 80, "Cluster", "mail"), "port 80/TCP");
        other.metadata.annotations = None;
        check(&owner, &other, "same sharing key");
    }

    #[test]
    fn both_namespaces_must_agree() {
        let guest = service("b", "*", 81, "Cluster", "web");
        check(&service("a", "", 80, "Cluster", "web"), &guest, "other's namespace");
        check(&service("a", "c", 80, "Cluster", "web"), &guest, "other's namespace");
        check(&service("a", "c, b", 80, "Cluster", "web"), &guest, "shared");
    }

    #[test]
    fn the_policy_local_needs_the_same_pods() {
        let owner = service("a", "*", 80, "Local", "web");
        check(&owner, &service("a", "", 81, "Local", "web"), "shared");
        check(&owner, &service("a", "", 81, "Local", "mail"), "same pods");
        check(&owner, &service("b", "*", 81, "Local", "web"), "same pods");
        check(&owner, &service("a", "", 81, "Cluster", "web"), "different externalTrafficPolicy");
    }
}
