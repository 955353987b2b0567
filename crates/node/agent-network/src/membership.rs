//! Reads from a pod's annotations which additional networks it has joined. Pure.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::ObjectKey;
use pontoon_agent_state::pod_spec::{docker_settings, spec, uses_host_network};
use pontoon_discovery::dns::{DnsClient, Upstream};
use pontoon_model::names::{ANNOTATION_CONTAINER, ANNOTATION_ISOLATED};
use pontoon_model::networks::{NetworkAttachment, attachments};

use crate::host_ports::{PodPort, host_ports};
use crate::local_networking::{BridgeEndpoint, LocalNetworking, gateway_endpoint};

const DNS_PORT: u16 = 53;

/// The names of a pod's interfaces by the uids of the networks.
pub type InterfaceNames = BTreeMap<String, String>;

/// A pod that has joined additional networks, is restricted in the pod network, or is Docker's.
#[derive(Clone, Debug, PartialEq)]
pub struct NetworkPod {
    /// Its address in the pod network, in which most containers of `docker run` are not.
    pub address: Option<Ipv4Addr>,
    pub namespace: String,
    /// Its addresses in the cluster's networks, each with the name of an interface.
    pub attachments: Vec<NetworkAttachment>,
    /// Whether it refuses connections from pods over the pod network.
    pub is_isolated: bool,
    /// Its own name servers, for names that the node does not know.
    pub name_servers: Vec<IpAddr>,
    /// Its stack, if that has Compose semantics.
    pub stack: Option<String>,
    pub docker: Option<DockerNetworking>,
}

/// What a task or a container of Docker has beyond other pods.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DockerNetworking {
    /// Its places in the node's bridge networks, each with the name of an interface.
    pub bridges: Vec<BridgeEndpoint>,
    /// The ports that it publishes from there.
    pub ports: Vec<PodPort>,
    pub links: BTreeMap<String, String>,
    pub has_name_server: bool,
}

impl NetworkPod {
    /// Reads the pod's annotations; `None` for an ordinary pod, and one without a network namespace
    /// of its own. `interfaces` has the names that its interfaces had so far, and gets those that
    /// they have now.
    pub fn of(
        pod: &Pod,
        address: Option<Ipv4Addr>,
        interfaces: &mut InterfaceNames,
    ) -> Option<Self> {
        let LocalNetworking { mut bridges, mut links, shares } =
            LocalNetworking::of(pod).unwrap_or_default();
        let settings = docker_settings(pod);
        let compose = settings.as_ref().and_then(|settings| settings.compose.as_deref());
        let is_guest = shares.is_some() || compose.is_some_and(|it| it.network_of.is_some());
        let needs_address = !settings.as_ref().is_some_and(|settings| settings.no_network);
        if uses_host_network(pod) || is_guest || (needs_address && address.is_none()) {
            return None;
        }
        links.extend(compose.into_iter().flat_map(|compose| compose.links.clone()));
        let annotations = pod.metadata.annotations.as_ref();
        let mut attachments = annotations.map(attachments).unwrap_or_default();
        let of_bridges = bridges.iter_mut().map(|one| (&one.network, &mut one.interface));
        let of_overlays = attachments.iter_mut().map(|one| (&one.uid, &mut one.interface));
        // The pod network has `eth0`.
        let first = u32::from(address.is_some());
        name_interfaces(of_bridges.chain(of_overlays).collect(), first, interfaces);
        let isolated = annotations.and_then(|all| all.get(ANNOTATION_ISOLATED));
        let target = gateway_endpoint(&bridges).filter(|_| address.is_none());
        let ports = target.map(|endpoint| host_ports(pod, endpoint.address)).unwrap_or_default();
        let has_name_server = has_embedded_name_server(pod);
        let joined = Self {
            address,
            namespace: pod.metadata.namespace.clone().unwrap_or_default(),
            attachments,
            is_isolated: isolated.is_some_and(|value| value == "true"),
            name_servers: name_servers(pod),
            stack: compose.map(|compose| compose.stack.clone()),
            docker: settings.map(|_| DockerNetworking { bridges, ports, links, has_name_server }),
        };
        (joined.docker.is_some() || joined.concerns_cluster()).then_some(joined)
    }

    /// Whether the cluster's networks, or the name server of the pod network, must know of it.
    pub(crate) fn concerns_cluster(&self) -> bool {
        !self.attachments.is_empty() || self.is_isolated || !self.name_servers.is_empty()
    }

    pub fn bridges(&self) -> &[BridgeEndpoint] {
        self.docker.as_ref().map_or(&[], |docker| &docker.bridges)
    }

    pub(crate) fn has_name_server(&self) -> bool {
        self.docker.as_ref().is_some_and(|docker| docker.has_name_server)
    }

    /// Whether all its networks are internal, so that it cannot reach external addresses.
    pub(crate) fn is_internal(&self) -> bool {
        let overlays = self.attachments.iter().map(|one| one.internal);
        let mut all =
            overlays.chain(self.bridges().iter().map(|one| one.bridge.internal)).peekable();
        all.peek().is_some() && all.all(|is_internal| is_internal)
    }

    /// How the name server of the pod network answers its queries.
    pub(crate) fn dns_client(&self) -> DnsClient {
        let bridges = self.bridges().iter().map(|one| bridge_zone(&one.network));
        let overlays =
            self.attachments.iter().map(|one| (one.namespace.clone(), one.network.clone()));
        let servers = self.name_servers.iter().map(|server| SocketAddr::new(*server, DNS_PORT));
        DnsClient {
            namespace: self.namespace.clone(),
            stack: self.stack.clone(),
            networks: bridges.chain(overlays).collect(),
            upstream: (!self.name_servers.is_empty()).then(|| Upstream::new(servers.collect())),
            ..DnsClient::default()
        }
    }

    /// How the name server in its own namespace does.
    pub(crate) fn embedded_dns_client(&self) -> DnsClient {
        let links = self.docker.iter().flat_map(|docker| &docker.links);
        let links = links.map(|(alias, name)| (alias.to_lowercase(), name.to_lowercase()));
        let mut client = DnsClient { searches: true, links: links.collect(), ..self.dns_client() };
        // As in Docker, the node's servers are no way out of an internal bridge network.
        if self.address.is_none() && self.is_internal() {
            client.upstream.get_or_insert_default();
        }
        client
    }
}

/// The key of a bridge network's names. No `Network` has an empty namespace.
pub(crate) fn bridge_zone(network: &str) -> ObjectKey {
    (String::new(), network.to_owned())
}

/// Whether the pod asks a name server at 127.0.0.11: it is Docker's, and has a network of its own.
pub fn has_embedded_name_server(pod: &Pod) -> bool {
    let has_network = docker_settings(pod)
        .is_some_and(|settings| !settings.no_network || LocalNetworking::of(pod).is_some());
    let policy = spec(pod).dns_policy.as_deref().unwrap_or("ClusterFirst");
    has_network && !uses_host_network(pod) && policy.starts_with("ClusterFirst")
}

/// Names the interfaces for which the user has not chosen a name: `eth1`, `eth2` and so on, from
/// the number `first`. An interface keeps its name as long as the pod is in the network.
/// `interfaces` has the uid of each network, and the name.
fn name_interfaces(
    mut interfaces: Vec<(&String, &mut String)>,
    first: u32,
    names: &mut InterfaceNames,
) {
    names.retain(|known, _| interfaces.iter().any(|(network, _)| *network == known));
    for (network, chosen) in interfaces.iter().filter(|(_, name)| !name.is_empty()) {
        // Another network may have had this interface name before.
        names.retain(|_, name| name != *chosen);
        names.insert((*network).clone(), (*chosen).clone());
    }
    for (network, interface) in interfaces.iter_mut().filter(|(_, name)| name.is_empty()) {
        if !names.contains_key(*network) {
            let is_free = |name: &String| !names.values().any(|used| used == name);
            let free = (first..).map(|number| format!("eth{number}")).find(is_free);
            names.insert((*network).clone(), free.unwrap_or_default());
        }
        interface.clone_from(&names[*network]);
    }
}

/// The name servers that a pod with Docker's semantics has instead of the node's. In Kubernetes,
/// those in the `dnsConfig` are only asked when the node's server does not respond.
pub fn name_servers(pod: &Pod) -> Vec<IpAddr> {
    let annotations = pod.metadata.annotations.as_ref();
    if !annotations.is_some_and(|all| all.contains_key(ANNOTATION_CONTAINER)) {
        return Vec::new();
    }
    let servers =
        spec(pod).dns_config.iter().flat_map(|config| config.nameservers.iter().flatten());
    // `::ffff:127.0.0.1` is a loopback address, too.
    let servers = servers.filter_map(|server| Some(server.parse::<IpAddr>().ok()?.to_canonical()));
    // The node sends the queries, and its own loopback interface is not the pod's.
    servers.filter(|server| !server.is_loopback() && !server.is_unspecified()).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::json;

    use super::*;
    use crate::local_networking::tests::endpoint;

    /// The place `10.0.NUMBER.5` in the network `d/net-NUMBER`, whose uid is `w-NUMBER`.
    pub(crate) fn attachment(number: u8, interface: &str) -> NetworkAttachment {
        serde_json::from_value(json!({"namespace": "d", "network": format!("net-{number}"),
            "uid": format!("w-{number}"), "vni": 4096 + u32::from(number), "interface": interface,
            "address": format!("10.0.{number}.5"), "subnet": format!("10.0.{number}.0/24"),
            "gateway": format!("10.0.{number}.1")}))
        .unwrap()
    }

    /// The names of the interfaces after these attachments.
    fn named(names: &mut InterfaceNames, attachments: &[(u8, &str)]) -> Vec<String> {
        let mut attachments: Vec<_> =
            attachments.iter().map(|(number, name)| attachment(*number, name)).collect();
        let interfaces = attachments.iter_mut().map(|one| (&one.uid, &mut one.interface));
        name_interfaces(interfaces.collect(), 1, names);
        attachments.into_iter().map(|one| one.interface).collect()
    }

    #[test]
    fn interfaces_keep_their_names_while_networks_come_and_go() {
        let mut names = InterfaceNames::new();
        assert_eq!(named(&mut names, &[(1, ""), (2, "lan"), (3, "")]), ["eth1", "lan", "eth2"]);
        assert_eq!(named(&mut names, &[(3, ""), (4, "")]), ["eth2", "eth1"]);
        assert_eq!(named(&mut names, &[(3, ""), (5, "eth2")]), ["eth1", "eth2"]);
        assert!(named(&mut names, &[]).is_empty() && names.is_empty());
    }

    #[test]
    fn a_container_has_its_bridges_first_and_publishes_from_the_gateways() {
        let ports = json!([{"containerPort": 80, "hostPort": 8080}]);
        let annotations = json!({
            "pontoon.io/container": r#"{"noNetwork": true}"#,
            "pontoon.io/network-attachments": json!([attachment(1, "")]).to_string(),
        });
        let metadata =
            json!({"labels": {"pontoon.io/docker-container": ""}, "annotations": annotations});
        let pod =
            json!({"metadata": metadata, "spec": {"containers": [{"name": "a", "ports": ports}]}});
        let mut pod: Pod = serde_json::from_value(pod).unwrap();
        let mut bridges = vec![endpoint(18), endpoint(19)];
        bridges[0].bridge.internal = true;
        LocalNetworking { bridges, ..LocalNetworking::default() }.write(&mut pod);
        let joined = NetworkPod::of(&pod, None, &mut InterfaceNames::new()).unwrap();
        let bridges = joined.bridges().iter().map(|one| one.interface.as_str());
        assert_eq!(bridges.collect::<Vec<_>>(), ["eth0", "eth1"]);
        assert_eq!(joined.attachments[0].interface, "eth2");
        assert!(joined.has_name_server() && !joined.is_internal());
        assert_eq!(joined.docker.unwrap().ports[0].pod_ip, Ipv4Addr::new(172, 19, 0, 2));
    }

    #[test]
    fn ordinary_pods_are_none_of_the_networks_business() {
        let read = |annotations: serde_json::Value| {
            let servers = ["127.0.0.1", "::ffff:127.0.0.1", "9.9.9.9"];
            let pod = json!({"metadata": {"namespace": "d", "annotations": annotations},
                "spec": {"containers": [], "dnsConfig": {"nameservers": servers}}});
            let pod: Pod = serde_json::from_value(pod).unwrap();
            NetworkPod::of(&pod, Some(Ipv4Addr::new(10, 244, 1, 2)), &mut InterfaceNames::new())
        };
        assert_eq!(read(json!({})), None);
        assert!(read(json!({"pontoon.io/isolated": "true"})).unwrap().is_isolated);
        let with_docker = read(json!({"pontoon.io/container": "{}"})).unwrap();
        assert_eq!(with_docker.name_servers, [IpAddr::from([9, 9, 9, 9])]);
        let mut internal = attachment(1, "eth1");
        internal.internal = true;
        for (attachments, is_internal) in
            [(vec![internal.clone()], true), (vec![internal, attachment(2, "eth2")], false)]
        {
            let text = serde_json::to_string(&attachments).unwrap();
            let pod = read(json!({"pontoon.io/network-attachments": text})).unwrap();
            assert_eq!((pod.is_internal(), pod.attachments), (is_internal, attachments));
        }
    }
}
