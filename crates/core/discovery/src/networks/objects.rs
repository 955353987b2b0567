//! Reads from EndpointSlices and Services who is in which network.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use pontoon_model::docker::{annotation, docker_name};
use pontoon_model::names::{
    ANNOTATION_ALIASES, ANNOTATION_DOCKER_NAME, ANNOTATION_NETWORKS, LABEL_NETWORK,
};
use pontoon_model::networks::{attachments, parse_requests};

use crate::services::{ObjectKey, is_ready};

/// A pod in a network, on any node.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NetworkMember {
    pub address: Ipv4Addr,
    /// The name of its node.
    pub node: Option<String>,
    pub is_ready: bool,
    /// In lower case. The first one is that of the pod itself.
    pub names: Vec<Box<str>>,
    /// The name of the network in Docker, if that differs.
    pub network_name: Option<Box<str>>,
}

/// The network whose members an EndpointSlice lists; `None` if it lists those of a Service.
pub(super) fn network_of(slice: &EndpointSlice) -> Option<ObjectKey> {
    let network = slice.metadata.labels.as_ref()?.get(LABEL_NETWORK)?.clone();
    let namespace = slice.metadata.namespace.clone()?;
    (slice.address_type == "IPv4").then_some((namespace, network))
}

/// The members in an EndpointSlice of a network, with the uids of their pods.
pub(super) fn members(slice: &EndpointSlice) -> Vec<(String, NetworkMember)> {
    let annotations = slice.metadata.annotations.as_ref();
    let aliases: BTreeMap<String, Vec<String>> =
        annotation(annotations, ANNOTATION_ALIASES).unwrap_or_default();
    let network_name = annotations.and_then(|all| all.get(ANNOTATION_DOCKER_NAME));
    let member = |endpoint: &Endpoint| {
        let (pod, address) = (endpoint.target_ref.as_ref()?, endpoint.addresses.first()?);
        let names = pod.name.iter().chain(aliases.get(address).into_iter().flatten());
        let member = NetworkMember {
            address: address.parse().ok()?,
            node: endpoint.node_name.clone(),
            is_ready: is_ready(endpoint),
            names: names.map(|name| lower_case(name)).collect(),
            network_name: network_name.map(|name| lower_case(name)),
        };
        Some((pod.uid.clone()?, member))
    };
    slice.endpoints.iter().flatten().filter_map(member).collect()
}

/// The attachment of a Service to a network.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ServiceAttachment {
    pub network: ObjectKey,
    /// Its virtual IP there; `None` if it is headless.
    pub address: Option<Ipv4Addr>,
    /// Whether the network of that virtual IP asks for encryption.
    pub is_encrypted: bool,
    /// In lower case. The first one is that of the Service itself.
    pub names: Vec<Box<str>>,
}

/// The attachments of a Service. A headless one has no addresses, so its networks are known from
/// what it requests.
pub(super) fn service_attachments(
    (namespace, name): &ObjectKey,
    service: &Service,
) -> Vec<ServiceAttachment> {
    let annotations = service.metadata.annotations.as_ref();
    let attachment = |network: ObjectKey, address, aliases: &[String]| {
        let own_names = [name.as_str(), docker_name(name, annotations)];
        let names = own_names.into_iter().chain(aliases.iter().map(String::as_str));
        ServiceAttachment {
            network,
            address,
            is_encrypted: false,
            names: names.map(lower_case).collect(),
        }
    };
    let cluster_ip = service.spec.as_ref().and_then(|spec| spec.cluster_ip.as_deref());
    if cluster_ip == Some("None") {
        let requested = annotations.and_then(|all| all.get(ANNOTATION_NETWORKS));
        let requested = requested.and_then(|text| parse_requests(text).ok()).unwrap_or_default();
        let requested = requested.into_iter().map(|request| {
            let namespace = request.namespace.unwrap_or_else(|| namespace.clone());
            attachment((namespace, request.name), None, &request.aliases)
        });
        return requested.collect();
    }
    let attachments = annotations.map(attachments).unwrap_or_default();
    let attached = attachments.into_iter().map(|one| ServiceAttachment {
        is_encrypted: one.encrypted,
        ..attachment((one.namespace, one.network), Some(one.address), &one.aliases)
    });
    attached.collect()
}

/// The form of a name in which names are compared.
pub(super) fn lower_case(name: &str) -> Box<str> {
    name.to_ascii_lowercase().into()
}
