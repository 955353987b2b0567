//! The members of networks: containers, tasks and services.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod, Service};
use pontoon_agent_network::{BridgeEndpoint, LocalNetworking};
use pontoon_cache::{Cache, Key};
use pontoon_docker_types::described_pod::{describe_pod, is_task, main_container};
use pontoon_docker_types::id::{hex, node_id};
use pontoon_docker_types::local::is_docker_container;
use pontoon_docker_types::names::{Labels, shown_name};
use pontoon_docker_types::networks::builtin::{BRIDGE, GATEWAY, HOST};
use pontoon_engine::networks::{KnownNetwork, format_mac};
use pontoon_model::names::{ANNOTATION_NETWORKS, LABEL_DOCKER_SERVICE};
use pontoon_model::networks::{NetworkAttachment, NetworkUsers, attachments, parse_requests};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::{PODS, Resource, SERVICES};
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

use crate::server::DockerServer;

/// The pods of this node that have not ended. The node knows its containers sooner than the
/// managers do.
async fn local_pods(server: &DockerServer) -> Vec<Arc<Pod>> {
    let agent = server.engine.settled_access().await.ok();
    let mut pods: Vec<Arc<Pod>> = match (server.cluster_now().await, &agent) {
        (Some(access), _) => {
            access.view.read().pods_on(&server.engine.node_name()).cloned().collect()
        }
        (None, Some(agent)) => agent.pods().into_iter().map(Arc::new).collect(),
        (None, None) => Vec::new(),
    };
    pods.retain(|pod| !pod.is_finished());
    if let Some(agent) = agent {
        pods.retain(|pod| !is_docker_container(pod));
        let runs = agent.local_pods().into_iter();
        pods.extend(runs.filter(|pod| server.engine.containers.is_live(pod)).map(Arc::new));
    }
    pods
}

/// Whether a container of `docker run` on this node is in the network.
pub(super) async fn has_container(server: &DockerServer, network: &KnownNetwork) -> bool {
    let pods = local_pods(server).await;
    pods.iter().any(|pod| is_docker_container(pod) && address(network, pod).is_some())
}

/// The containers of this node that are in a network, by id.
pub(super) async fn local_members(
    server: &DockerServer,
    network: &KnownNetwork,
) -> Map<String, Value> {
    let node = server.host.swarm_membership().node_id();
    let member = |pod: &Arc<Pod>| {
        let address = address(network, pod)?;
        let container = main_container(pod, &node)?;
        let ipv6 = endpoint(network, pod).and_then(|one| one.bridge.ipv6_of(one.address));
        let member = json!({
            "Name": container.name,
            "EndpointID": endpoint_id(&network.id, pod),
            "MacAddress": endpoint(network, pod).map(|one| format_mac(one.mac)).unwrap_or_default(),
            "IPv4Address": address,
            "IPv6Address": ipv6.map(|address| address.to_string()).unwrap_or_default(),
        });
        Some((container.id, member))
    };
    local_pods(server).await.iter().filter_map(member).collect()
}

/// The ID of a pod's endpoint in a network.
pub(crate) fn endpoint_id(network_id: &str, pod: &Pod) -> String {
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    hex(&Sha256::digest(format!("endpoint/{network_id}/{uid}")))
}

/// The address of a pod in a network, with a prefix length; `None` if it is not in it. In the
/// host's network, pods have no address of their own.
fn address(network: &KnownNetwork, pod: &Pod) -> Option<String> {
    if let Some(endpoint) = endpoint(network, pod) {
        return Some(format!("{}/{}", endpoint.address, endpoint.bridge.address.prefix_len()));
    }
    let attached = attachments_of(pod);
    let Some(builtin) = network.builtin else {
        let attachment = attached.iter().find(|place| place.uid == network.meta.uid)?;
        return Some(with_prefix(attachment));
    };
    let is_on_host = pod.spec.as_ref().is_some_and(|spec| spec.host_network == Some(true));
    if is_on_host {
        return (builtin == HOST).then(String::new);
    }
    let own = if attached.is_empty() && network.bridge.is_none() {
        [BRIDGE, GATEWAY]
    } else {
        [GATEWAY; 2]
    };
    let ip = pod.status.as_ref()?.pod_ip.as_ref().filter(|_| own.contains(&builtin))?;
    let prefix = network.spec.range().map_or(32, |range| range.prefix_len());
    Some(format!("{ip}/{prefix}"))
}

/// The place of a pod in a bridge network of this node.
fn endpoint(network: &KnownNetwork, pod: &Pod) -> Option<BridgeEndpoint> {
    let id = &network.bridge.as_ref()?.id;
    LocalNetworking::of(pod)?.bridges.into_iter().find(|endpoint| endpoint.network == *id)
}

fn attachments_of(pod: &Pod) -> Vec<NetworkAttachment> {
    pod.metadata.annotations.as_ref().map(attachments).unwrap_or_default()
}

fn with_prefix(attachment: &NetworkAttachment) -> String {
    format!("{}/{}", attachment.address, attachment.subnet.prefix_len())
}

/// The pods on all nodes that are in a network.
fn members<'c>(cache: &'c Cache, network: &KnownNetwork) -> Vec<(&'c Arc<Pod>, NetworkAttachment)> {
    let place = |pod: &Pod| {
        attachments_of(pod).into_iter().find(|attachment| attachment.uid == network.meta.uid)
    };
    let pods = cache.list::<Pod>(None).filter(|pod| !pod.is_finished());
    pods.filter_map(|pod| Some((pod, place(pod)?))).collect()
}

/// The nodes with members of a network.
pub(super) fn peers(cache: &Cache, network: &KnownNetwork) -> Vec<Value> {
    let node = |pod: &Pod| {
        let address = pod.status.as_ref()?.host_ip.clone()?;
        Some((pod.spec.as_ref()?.node_name.clone()?, address))
    };
    let members = members(cache, network);
    let nodes: BTreeMap<String, String> = members.iter().filter_map(|(pod, _)| node(pod)).collect();
    nodes.into_iter().map(|(name, address)| json!({"Name": name, "IP": address})).collect()
}

/// The services in a network with their tasks, as `docker network inspect --verbose` shows them.
pub(super) fn services(cache: &Cache, network: &KnownNetwork) -> Map<String, Value> {
    let members = members(cache, network);
    let task = |pod: &Arc<Pod>, attachment: &NetworkAttachment| {
        let node = cache.get::<Node>(None, pod.spec.as_ref()?.node_name.as_ref()?)?;
        let host = pod.status.as_ref().and_then(|status| status.host_ip.as_deref());
        Some(json!({
            "Name": main_container(pod, &node_id(node)?)?.name,
            "EndpointID": endpoint_id(&network.id, pod),
            "EndpointIP": attachment.address,
            "Info": {"Host IP": host.unwrap_or_default()},
        }))
    };
    let services = cache.entries(SERVICES, None).filter_map(|(_, entry)| {
        let service = entry.get::<Service>()?;
        let places = attachments(&entry.meta().annotations);
        let place = places.iter().find(|attachment| attachment.uid == network.meta.uid)?;
        let selector = service.spec.as_ref()?.selector.as_ref()?.get(LABEL_DOCKER_SERVICE)?;
        let is_task = |pod: &Pod| {
            let labels = pod.metadata.labels.as_ref();
            labels.and_then(|labels| labels.get(LABEL_DOCKER_SERVICE)) == Some(selector)
        };
        let tasks = members.iter().filter(|(pod, _)| is_task(pod));
        let tasks: Vec<Value> = tasks.filter_map(|(pod, place)| task(pod, place)).collect();
        let view = json!({"VIP": place.address, "Ports": [], "LocalLBIndex": 0, "Tasks": tasks});
        Some((shown_name(entry.meta()), view))
    });
    services.collect()
}

/// Names the users of a network as Docker's clients know them. Also returns whether one of them is
/// a container that is not a task.
pub(super) fn shown_users(cache: &Cache, users: &NetworkUsers<'_>) -> (String, bool) {
    let mut has_container = false;
    let mut shown = |resource: &'static Resource, namespace: &str, name: &str| {
        if resource == PODS {
            let pod = cache.get::<Pod>(Some(namespace), name)?;
            has_container |= !is_task(pod);
            return Some(describe_pod(cache, pod));
        }
        let service = cache.entry(&Key::new(resource, Some(namespace), name))?;
        Some(format!("service {}", shown_name(service.meta())))
    };

    let named = users.named.iter().map(|&(resource, namespace, name)| {
        let as_in_kubernetes = || format!("the {} {namespace}/{name}", resource.singular);
        shown(resource, namespace, name).unwrap_or_else(as_in_kubernetes)
    });
    let named = Vec::from_iter(named).join(", ");
    let others = if users.has_others { " and others" } else { "" };
    (format!("{named}{others}"), has_container)
}

/// The namespaces and names of the networks that pods and Services ask for; on a worker, those of
/// its own pods. A bridge network has its ID, and no namespace.
pub(super) async fn used(server: &DockerServer) -> BTreeSet<(String, String)> {
    let of_pod = |pod: &Arc<Pod>| {
        let meta = &pod.metadata;
        requested(meta.namespace.as_deref(), meta.annotations.as_ref())
    };
    let local = local_pods(server).await;
    let bridges =
        local.iter().filter_map(|pod| LocalNetworking::of(pod)).flat_map(|all| all.bridges);
    let bridges = bridges.map(|endpoint| (String::new(), endpoint.network));
    let own = local.iter().flat_map(of_pod).chain(bridges);
    let Some(access) = server.cluster_now().await else { return own.collect() };
    let cache = access.view.read();
    let pods = cache.list::<Pod>(None).filter(|pod| !pod.is_finished()).flat_map(of_pod);
    let services = cache.entries(SERVICES, None).flat_map(|(_, entry)| {
        let meta = entry.meta();
        requested(meta.namespace.as_deref(), Some(&meta.annotations))
    });
    own.chain(pods).chain(services).collect()
}

fn requested(own_namespace: Option<&str>, annotations: Option<&Labels>) -> Vec<(String, String)> {
    let text = annotations.and_then(|annotations| annotations.get(ANNOTATION_NETWORKS));
    let requests = text.and_then(|text| parse_requests(text).ok()).unwrap_or_default();
    let own = own_namespace.unwrap_or_default();
    let namespace = |namespace: Option<String>| namespace.unwrap_or_else(|| own.to_owned());
    requests.into_iter().map(|request| (namespace(request.namespace), request.name)).collect()
}
