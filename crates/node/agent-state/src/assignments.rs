//! The desired state of one node, which the managers send. The agent reconciles the node with it.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{
    ConfigMap, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, Secret, Service,
    ServicePort,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::api::storage::v1::{CSIDriver, VolumeAttachment};
use pontoon_discovery::policy::Policies;
pub use pontoon_discovery::services::{ObjectKey, ObjectMap, is_ready, old_and_new};
use pontoon_ip_family::Ipv6Prefix;
use pontoon_model::load_balancer::Grant;
use pontoon_model::node_state::internal_address;
use pontoon_model::postgres_pair::PostgresPair;
use pontoon_model::settings::{ENCRYPTION, ipv6_prefix};
use pontoon_model::tunnel::TunnelPeers;
use pontoon_network::TransportProtocol;
use pontoon_routes::gateway::Served;

/// Nodes by name, in a persistent map like [`ObjectMap`].
pub type NodeMap = imbl::OrdMap<String, Arc<Node>>;

/// The desired state of one node. Objects are shared and compared by pointer first, so that the
/// cost of an update depends on what changed.
#[derive(Clone, Debug, Default)]
pub struct Assignments {
    /// Whether a manager has sent the whole state. Until then, a pod that is missing here is not
    /// stopped.
    pub complete: bool,
    /// Whether nodes, services and slices were restored from disk after a restart. They are good
    /// enough for DNS and networking until a manager sends newer ones, but not to start or stop
    /// pods.
    pub remembered: bool,
    /// Whether the node has removed the endpoints of failed nodes from the state that it restored.
    pub skips_failed_nodes: bool,
    /// The node's own object, for its labels and its pod range.
    pub node: Option<Arc<Node>>,
    /// The pods bound to this node.
    pub pods: ObjectMap<Pod>,
    /// The ConfigMaps that those pods use.
    pub config_maps: ObjectMap<ConfigMap>,
    /// The Secrets that those pods use, and that the node needs for their CSI volumes.
    pub secrets: ObjectMap<Secret>,
    /// The claims that those pods use.
    pub claims: ObjectMap<PersistentVolumeClaim>,
    /// The volumes of these claims, and all that the node keeps on its disk. None has a namespace.
    pub volumes: ObjectMap<PersistentVolume>,
    /// All CSIDrivers. None has a namespace.
    pub csi_drivers: ObjectMap<CSIDriver>,
    /// The VolumeAttachments of this node. See [`CsiReports::attachment`](crate::CsiReports).
    pub attachments: ObjectMap<VolumeAttachment>,
    /// The PostgresPairs that have a seat on this node. Their Secrets are in `secrets`.
    pub pairs: ObjectMap<PostgresPair>,
    /// All Services.
    pub services: ObjectMap<Service>,
    /// All EndpointSlices.
    pub slices: ObjectMap<EndpointSlice>,
    /// All NetworkPolicies, and the sets of peers that the pods of this node need.
    pub policies: Policies,
    /// All Nodes by name, for the overlay's peers.
    pub nodes: NodeMap,
    /// The nodes that have a key for the tunnel.
    pub tunnel: Arc<TunnelPeers>,
    /// The namespace `kube-system`, for the cluster's settings.
    pub system: Option<Arc<Namespace>>,
    /// The Ingresses that nodes serve.
    pub ingresses: ObjectMap<Ingress>,
    /// The same for Gateways and their routes.
    pub gateways: ObjectMap<Served>,
    /// Whether this node serves them, and then the Secrets that they use.
    pub serves_ingress: bool,
    pub ingress_secrets: ObjectMap<Secret>,
}

impl Assignments {
    /// Whether there is any state, from a manager or from disk.
    pub fn is_known(&self) -> bool {
        self.complete || self.remembered
    }

    /// Whether these routes replace those that an earlier daemon left in the kernel and the proxy.
    /// Those may be newer than the state from disk, so they stay unless they lead to a failed node.
    pub fn replaces_earlier_routes(&self) -> bool {
        self.complete || self.skips_failed_nodes
    }

    /// Whether the node's proxy has anything to serve.
    pub fn has_routes(&self) -> bool {
        self.serves_ingress && !(self.ingresses.is_empty() && self.gateways.is_empty())
    }

    /// The annotations that have the cluster's settings.
    pub fn settings(&self) -> Option<&BTreeMap<String, String>> {
        self.system.as_ref()?.metadata.annotations.as_ref()
    }

    /// With dual stack, the prefix of the addresses of pods and Services.
    pub fn ipv6_prefix(&self) -> Option<Ipv6Prefix> {
        ipv6_prefix(self.settings())
    }

    /// Whether all traffic of pods and replicated volumes goes through the tunnel.
    pub fn is_encrypted(&self) -> bool {
        ENCRYPTION.is_on(self.settings()) || self.tunnel.values().any(|peer| peer.is_behind_nat)
    }

    /// The address to which such traffic for a node goes, inside the tunnel or outside.
    pub fn underlay(&self, node: &str, is_encrypted: bool) -> Option<Ipv4Addr> {
        match is_encrypted {
            true => self.tunnel.get(node).map(|peer| peer.address),
            false => internal_address(self.nodes.get(node)?),
        }
    }

    /// The Service that has this port on all nodes, if any.
    pub fn service_at(&self, protocol: TransportProtocol, port: u16) -> Option<&Service> {
        let has_port = |service: &Service, one: &ServicePort| {
            let named = one.protocol.as_deref().unwrap_or("TCP");
            let is_same = named.eq_ignore_ascii_case(&protocol.to_string());
            let is_balanced = || Grant::of(service).is_some_and(|grant| grant.opens(one));
            let port = i32::from(port);
            is_same && (one.node_port == Some(port) || (one.port == port && is_balanced()))
        };
        let mut services = self.services.values().map(AsRef::as_ref);
        services.find(|service: &&Service| {
            let mut ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
            ports.any(|one| has_port(service, one))
        })
    }
}

/// Whether both have the same objects. Parts that they share are not compared.
pub fn same_objects<K: PartialEq>(a: &ObjectMap<K>, b: &ObjectMap<K>) -> bool {
    a.ptr_eq(b) || a.diff(b).next().is_none()
}
