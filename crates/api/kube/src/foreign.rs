//! Warnings about configuration for components that Pontoon replaces. The objects are valid, so
//! they are accepted, but they won't do what their author expects.
//!
//! This is part of the Kubernetes API rather than of admission, so stacks don't get these warnings.

use std::path::Path;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::Ingress;
use pontoon_apiserver::{ListOptions, Objects};
use pontoon_model::load_balancer::{self, ANNOTATION_NODE_ADDRESSES, Grant};
use pontoon_model::names::{LABEL_DOCKER_SERVICE, LABEL_DOCKER_STACK, NAMESPACE_SYSTEM};
use pontoon_model::object::Object;
use pontoon_model::resource::{
    CONFIG_MAPS, CUSTOM_RESOURCE_DEFINITIONS, INGRESSES, NAMESPACES, Resource, SERVICES,
};
use pontoon_model::settings::{DEFER_TO_METALLB, INGRESS, LOAD_BALANCER, LOAD_BALANCER_POOL};

/// What a warning is about.
enum Trigger {
    /// The ConfigMap with this name in `kube-system`.
    ConfigMap(&'static str),
    /// A pod or a pod template with a `hostPath` volume at or below one of these paths.
    HostPath(&'static [&'static str]),
    /// A load balancer that takes port 80 or 443 from the proxy while there are sites.
    SitePorts,
}

/// Each warning says what happens, and what to do. The Kubernetes reference has the same list.
const TABLE: &[(Trigger, &str)] = &[
    (
        Trigger::ConfigMap("coredns-custom"),
        "the ConfigMap coredns-custom has no effect, because Pontoon's DNS server isn't CoreDNS. \
         Set hostAliases or dnsConfig on the pods that need these names, or add the names to the \
         DNS server that your nodes use",
    ),
    (
        Trigger::HostPath(&[
            "/etc/cni",
            "/opt/cni",
            "/var/lib/cni",
            "/var/lib/rancher/k3s/agent/etc/cni",
            "/var/lib/rancher/k3s/data/cni",
        ]),
        "a hostPath volume mounts a CNI directory, but Pontoon never calls CNI plugins. If this \
         workload installs one, remove it and use the built-in pod network, which also enforces \
         NetworkPolicies",
    ),
    (
        Trigger::HostPath(&[
            "/run/containerd",
            "/run/k3s/containerd",
            "/run/crio",
            "/run/cri-dockerd.sock",
            "/run/dockershim.sock",
        ]),
        "a hostPath volume mounts a container runtime's socket or directory, but Pontoon doesn't \
         use containerd or CRI-O and has no CRI socket. Turn off the feature that needs this \
         mount, or remove the workload",
    ),
    (
        Trigger::HostPath(&["/run/docker.sock"]),
        "a hostPath volume mounts Docker's socket, which only leads to Pontoon on nodes installed \
         with --docker-symlink. To use Pontoon's Docker API on any node, mount \
         /run/pontoon/docker.sock instead",
    ),
    (
        Trigger::SitePorts,
        "this load balancer takes port 80 or 443 on the nodes from the built-in proxy, so the \
         sites that the proxy serves will stop responding on that port. Use an Ingress or another \
         port, or give the Service its own address from the load-balancer-pool setting",
    ),
];

/// MetalLB counts as installed while this CustomResourceDefinition exists.
const METALLB_DEFINITION: &str = "ipaddresspools.metallb.io";

/// The warnings for an object that a client has written, perhaps in a dry run.
pub(crate) async fn warnings(
    objects: &Objects,
    resource: &Resource,
    object: &Object,
) -> Vec<String> {
    let meta = &object.meta;
    // In a stack, Docker's socket does lead to Pontoon.
    if meta.labels.contains_key(LABEL_DOCKER_STACK)
        || meta.labels.contains_key(LABEL_DOCKER_SERVICE)
    {
        return Vec::new();
    }
    let mounted = host_paths(resource, object).unwrap_or_default();
    let takes_ports = resource == SERVICES && takes_site_ports(objects, object).await == Some(true);
    let applies = |trigger: &Trigger| match trigger {
        Trigger::ConfigMap(name) => {
            resource == CONFIG_MAPS
                && meta.name == *name
                && meta.namespace.as_deref() == Some(NAMESPACE_SYSTEM)
        }
        Trigger::HostPath(roots) => mounted.iter().any(|path| is_below(path, roots)),
        Trigger::SitePorts => takes_ports,
    };
    let rows = TABLE.iter().filter(|(trigger, _)| applies(trigger));
    rows.map(|(_, warning)| (*warning).to_owned()).collect()
}

/// The paths of the `hostPath` volumes in a pod or a pod template.
fn host_paths(resource: &Resource, object: &Object) -> Option<Vec<String>> {
    let spec_path = resource.pod_spec?;
    // Most pods have none, and needn't be decoded.
    if !String::from_utf8_lossy(&object.stored()).contains("\"hostPath\"") {
        return None;
    }
    let (value, _) = object.value_and_managed_fields().ok()?;
    let spec = spec_path.split('.').try_fold(&value, |value, field| value.get(field))?;
    let volumes = spec["volumes"].as_array()?;
    let paths = volumes.iter().filter_map(|volume| volume["hostPath"]["path"].as_str());
    Some(paths.map(str::to_owned).collect())
}

fn is_below(path: &str, roots: &[&str]) -> bool {
    // `/var/run` is a link to `/run`.
    let path = path.strip_prefix("/var").filter(|rest| rest.starts_with("/run/")).unwrap_or(path);
    roots.iter().any(|root| Path::new(path).starts_with(root))
}

/// Predicts the load balancer controller's decision. `None` if something can't be read: a warning
/// is no reason to fail a write that has already happened.
async fn takes_site_ports(objects: &Objects, object: &Object) -> Option<bool> {
    let service = object.typed::<Service>().ok()?;
    if !asks_for_site_port(&service) {
        return Some(false);
    }
    let system = objects.get_local(NAMESPACES, None, NAMESPACE_SYSTEM).await.ok()?;
    let settings = Some(&system.meta.annotations);
    let annotation = object.meta.annotations.get(ANNOTATION_NODE_ADDRESSES);
    let is_on_nodes = LOAD_BALANCER_POOL.ranges(settings).is_empty()
        || annotation.is_some_and(|value| value == "true");
    if !is_on_nodes || !LOAD_BALANCER.is_on(settings) || !INGRESS.is_on(settings) {
        return Some(false);
    }
    if service.spec.as_ref()?.load_balancer_class.is_none()
        && DEFER_TO_METALLB.is_on(settings)
        && objects.get_local(CUSTOM_RESOURCE_DEFINITIONS, None, METALLB_DEFINITION).await.is_ok()
    {
        return Some(false);
    }
    let local = ListOptions { resource_version: Some(0), ..ListOptions::default() };
    let ingresses = objects.list(INGRESSES, None, &local).await.ok()?;
    Some(ingresses.items.iter().any(has_address))
}

/// Whether a load balancer without an address of its own wants 80/tcp or 443/tcp, and doesn't have
/// that port yet.
fn asks_for_site_port(service: &Service) -> bool {
    let Some(spec) = &service.spec else { return false };
    let mut annotations = service.metadata.annotations.iter().flatten();
    let names_address = spec.load_balancer_ip.as_ref().is_some_and(|ip| !ip.is_empty())
        || annotations.any(|(key, _)| is_address_annotation(key));
    let grant = Grant::of(service);
    let wants_port = spec.ports.iter().flatten().any(|port| {
        matches!(load_balancer::port_name(port).as_str(), "80/TCP" | "443/TCP")
            && !grant.as_ref().is_some_and(|grant| grant.opens(port))
    });
    wants_port
        && !names_address
        && load_balancer::is_served(service)
        && !load_balancer::is_of_ingress(service)
}

/// Whether MetalLB, kube-vip or Cilium reads a Service's address from this annotation.
fn is_address_annotation(key: &str) -> bool {
    key.to_ascii_lowercase().ends_with("/loadbalancerips") || key.ends_with("cilium.io/ips")
}

/// Whether an Ingress is being served.
fn has_address(ingress: &Object) -> bool {
    let status = ingress.typed::<Ingress>().ok().and_then(|ingress| ingress.status);
    let addresses = status.and_then(|status| status.load_balancer?.ingress);
    addresses.is_some_and(|addresses| !addresses.is_empty())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn paths_match_by_whole_components() {
        let roots = ["/etc/cni", "/run/containerd"];
        for path in ["/etc/cni", "/etc/cni/net.d/", "/var/run/containerd/containerd.sock"] {
            assert!(is_below(path, &roots), "{path}");
        }
        for path in ["/", "/etc", "/etc/cni-notes", "/var/etc/cni"] {
            assert!(!is_below(path, &roots), "{path}");
        }
    }

    #[test]
    fn only_a_load_balancer_on_the_nodes_asks_for_the_ports_of_sites() {
        let asks = |field: &str, value: Value| {
            let mut spec = json!({"type": "LoadBalancer", "ports": [{"port": 443}]});
            spec[field] = value;
            let service = json!({"metadata": {}, "spec": spec});
            asks_for_site_port(&serde_json::from_value(service).unwrap())
        };
        assert!(asks("ports", json!([{"port": 53}, {"port": 80}])));
        assert!(!asks("ports", json!([{"port": 443, "protocol": "UDP"}, {"port": 8080}])));
        assert!(!asks("type", json!("NodePort")));
        assert!(!asks("loadBalancerIP", json!("192.0.2.9")));
        assert!(!asks("loadBalancerClass", json!("example.com/other")));
    }
}
