//! Warnings about published ports that containers of `docker run` or other services' tasks already
//! have on their nodes. They keep the ports, so clients do not reach the service on these nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ContainerPort, Pod, Service};
use pontoon_cache::Cache;
use pontoon_docker_types::described_pod::describe_pod;
use pontoon_docker_types::spec::published_ports;
use pontoon_model::pod_state::PodExt;

use crate::ClusterAccess;
use crate::find::FoundService;

/// A published port: its number, and whether it is one for UDP.
type PublicPort = (i32, bool);

/// The warnings for the service whose workload has this uid, one for each port.
pub(crate) fn port_warnings(access: &ClusterAccess, workload_uid: &str) -> Vec<String> {
    let cache = access.view.read();
    let Some((_, workload)) = cache.by_uid(workload_uid) else { return Vec::new() };
    let found = FoundService::of(&cache, workload);
    let Some(service) = found.service() else { return Vec::new() };
    let published = published_ports(service);
    if published.is_empty() {
        return Vec::new();
    }
    let mut holders: BTreeMap<PublicPort, Vec<&Arc<Pod>>> = BTreeMap::new();
    for port in &published {
        holders.insert((i32::from(port.published_port), port.protocol == "udp"), Vec::new());
    }
    // Its own tasks may have a port in the mode `host` until an update has replaced them.
    let is_other = |pod: &&Arc<Pod>| !pod.is_finished() && !is_selected(service, pod);
    for pod in cache.list::<Pod>(None).filter(is_other) {
        for port in host_ports(pod) {
            if let Some(holders) = holders.get_mut(&port) {
                holders.push(pod);
            }
        }
    }
    holders.iter().filter_map(|(port, pods)| warning(&cache, *port, pods)).collect()
}

fn is_selected(service: &Service, pod: &Pod) -> bool {
    let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    let labels = pod.metadata.labels.as_ref();
    selector.is_some_and(|selector| {
        selector.iter().all(|(name, value)| labels.and_then(|all| all.get(name)) == Some(value))
    })
}

/// The host ports of a pod that clients of its node reach.
pub fn host_ports(pod: &Pod) -> impl Iterator<Item = PublicPort> {
    let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
    let ports = containers.flat_map(|container| container.ports.iter().flatten());
    let is_local = |port: &ContainerPort| {
        port.host_ip.as_deref().is_some_and(|address| address.starts_with("127."))
    };
    ports.filter(move |port| !is_local(port)).filter_map(|port| {
        let is_udp = match port.protocol.as_deref() {
            None | Some("TCP") => false,
            Some("UDP") => true,
            Some(_) => return None,
        };
        Some((port.host_port?, is_udp))
    })
}

fn warning(cache: &Cache, (number, is_udp): PublicPort, pods: &[&Arc<Pod>]) -> Option<String> {
    let (first, others) = pods.split_first()?;
    let node = first.spec.as_ref()?.node_name.as_deref()?;
    let others = match others.len() {
        0 => String::new(),
        count => format!(", and by {count} more"),
    };
    let protocol = if is_udp { "udp" } else { "tcp" };
    Some(format!(
        "port {number}/{protocol} is in use by {} on node {node}{others}, so clients can't reach \
         the service there",
        describe_pod(cache, first)
    ))
}
