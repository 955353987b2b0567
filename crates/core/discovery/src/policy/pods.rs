//! What policies read of a pod, and the pod that the nodes' DNS servers count as.

use std::net::Ipv4Addr;
use std::sync::LazyLock;

use k8s_openapi::api::core::v1::{Container, ContainerPort, Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_model::names::{ANNOTATION_ATTACHMENTS, NAMESPACE_SYSTEM};
use pontoon_model::networks::attachments;
use pontoon_model::pod_state::PodExt;

use super::Labels;
use crate::services::PortProtocol;

pub(super) const DNS_PORT: u16 = 53;
pub(super) static NO_LABELS: Labels = Labels::new();

/// A pod of CoreDNS as Kubernetes' distributions run it, which the usual rule for DNS selects.
pub(super) static DNS_POD: LazyLock<Pod> = LazyLock::new(|| {
    let port = |(name, protocol): (&str, &str)| ContainerPort {
        name: Some(name.to_owned()),
        protocol: Some(protocol.to_owned()),
        container_port: DNS_PORT.into(),
        ..ContainerPort::default()
    };
    let ports = Some([("dns", "UDP"), ("dns-tcp", "TCP")].map(port).into());
    let containers = vec![Container { ports, ..Container::default() }];
    let metadata = ObjectMeta {
        namespace: Some(NAMESPACE_SYSTEM.to_owned()),
        labels: Some(Labels::from([("k8s-app".to_owned(), "kube-dns".to_owned())])),
        ..ObjectMeta::default()
    };
    Pod { metadata, spec: Some(PodSpec { containers, ..PodSpec::default() }), status: None }
});

pub(super) fn namespace(pod: &Pod) -> &str {
    pod.metadata.namespace.as_deref().unwrap_or_default()
}

pub(super) fn labels(pod: &Pod) -> &Labels {
    pod.metadata.labels.as_ref().unwrap_or(&NO_LABELS)
}

pub(super) fn uses_host_network(pod: &Pod) -> bool {
    pod.spec.as_ref().is_some_and(|spec| spec.host_network == Some(true))
}

/// The address that belongs to the pod alone. That of a finished pod may be another one's by now.
pub(super) fn own_address(pod: &Pod) -> Option<Ipv4Addr> {
    pod.address().filter(|_| !uses_host_network(pod) && !pod.is_finished())?.parse().ok()
}

/// The text that has the pod's [`overlay_addresses`]. It is cheaper to compare than they are.
pub(super) fn attachments_text(pod: &Pod) -> Option<&String> {
    pod.metadata.annotations.as_ref()?.get(ANNOTATION_ATTACHMENTS).filter(|_| !pod.is_finished())
}

/// The pod's addresses on overlay networks. It has them before it starts.
pub(super) fn overlay_addresses(pod: &Pod) -> Vec<Ipv4Addr> {
    let annotations = pod.metadata.annotations.iter().filter(|_| !pod.is_finished());
    annotations.flat_map(attachments).map(|one| one.address).collect()
}

/// The numbers of the ports with this name, in the pod's containers and sidecars.
pub(super) fn named_ports<'a>(
    pod: &'a Pod,
    protocol: PortProtocol,
    name: &'a str,
) -> impl Iterator<Item = u16> + 'a {
    let containers = pod.spec.iter().flat_map(|spec| {
        let init = spec.init_containers.iter().flatten();
        let sidecars = init.filter(|one| one.restart_policy.as_deref() == Some("Always"));
        spec.containers.iter().chain(sidecars)
    });
    containers
        .flat_map(|container| container.ports.iter().flatten())
        .filter(move |port| port.name.as_deref() == Some(name))
        .filter(move |port| PortProtocol::parse(port.protocol.as_deref()) == Some(protocol))
        .filter_map(|port| port.container_port.try_into().ok())
}
