//! The assignment stream: a manager sends each node a list, then a watch, of all objects that the
//! node needs. These are its pods, what they reference, and the cluster's services and nodes.
//!
//! In the other direction, the node sends its agent's `reports`, which renew its `pod_lease`.

mod batches;
pub mod compressed;
pub mod digests;
pub mod disk_cache;
pub mod dispatch;
pub mod dns;
pub mod encode;
mod endpoint_changes;
pub mod follow;
pub mod freshness;
mod ingresses;
pub mod leaderless;
mod node_list;
mod pacing;
pub mod pod_lease;
mod policies;
pub mod reboots;
mod records;
mod references;
pub mod reports;
mod shared_list;

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, NodeCondition, NodeSpec, NodeStatus, NodeSystemInfo};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_cache::CachedObject;
use pontoon_cluster::gossip_keys::GossipKey;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::known_nodes::{KnownNode, ManagerAddress};
use pontoon_cluster::records::CaBundle;
use pontoon_discovery::policy::PolicyChange;
use pontoon_model::conditions::ConditionStatus;
use pontoon_model::names::{ANNOTATION_PATH_OFFER, CONDITION_INGRESS_UNAVAILABLE, LABEL_INGRESS};
use pontoon_model::node_state::{NodeConditionType, NodeExt, lacks_proxy};
use pontoon_model::resource::{self, Resource};
use pontoon_model::tunnel::{TunnelPeer, TunnelPeers};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

pub use self::endpoint_changes::EndpointChange;

/// One event of the stream, a line of JSON.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AssignmentEvent {
    /// A full list begins. At [`AssignmentEvent::Complete`] it replaces all that the node received
    /// before.
    Begin,
    /// The list includes these [buckets](digests) as the node has them. It comes before all
    /// objects, and only to a node that has sent its digests.
    Kept(Vec<u8>),
    /// An object was created or changed.
    Put { kind: AssignedKind, object: Arc<RawValue> },
    /// The same for a pod of the watch cache. The manager's own node shares it; for others,
    /// [`encode::put_json`] makes it a `Put`.
    #[serde(skip)]
    PutPod(Arc<CachedObject>),
    /// Some endpoints of a slice have changed.
    Endpoints(Box<EndpointChange>),
    /// An object was deleted, or the node does not need it any more.
    Gone { kind: AssignedKind, namespace: Option<String>, name: String },
    /// A change of the NetworkPolicies or their sets.
    Policy(PolicyChange),
    /// The full list ends.
    Complete,
    /// The managers' addresses, and the certificate authorities to trust, once they are known.
    Managers {
        managers: Vec<ManagerAddress>,
        #[serde(rename = "authorities")]
        ca_bundle: Option<CaBundle>,
    },
    /// All nodes of the cluster, and those of them that are in the tunnel.
    Nodes {
        nodes: Vec<KnownNode>,
        #[serde(default, skip_serializing_if = "TunnelPeers::is_empty")]
        tunnel: TunnelPeers,
    },
    /// A change of those.
    NodesChanged(NodeListChange),
    /// The JSON of another event, which many streams share.
    #[serde(skip)]
    Encoded(Arc<str>),
    /// The role that the node must take.
    Role { role: NodeRole },
    /// Whether the node serves Ingresses. A full list says so only if it does.
    ServesIngress(bool),
    /// The gossip keys: all decrypt, the first one encrypts.
    Gossip { keys: Vec<GossipKey> },
    /// A change of the DNS records of a dialect's domain.
    #[serde(rename = "name")]
    DnsChange(Arc<RawValue>),
    /// The digest of the DNS records after the changes so far, for the node's [next stream](dns).
    DnsDigest(u64),
    /// Many events, compressed. Only nodes that ask for it with the `Accept` header get it.
    Compressed(Arc<str>),
    /// A keepalive.
    Ping,
    /// A keepalive of a manager that has contact with the leader: the node has received all changes
    /// of its own pods up to now.
    Current,
}

/// The difference between two [`AssignmentEvent::Nodes`].
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeListChange {
    /// The nodes that have joined. Each replaces an earlier node of its name.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    put: Vec<KnownNode>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    gone: Vec<String>,
    /// The peers that have changed; `None` for those that have left the tunnel.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tunnel: BTreeMap<String, Option<TunnelPeer>>,
}

/// The resources that nodes receive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AssignedKind {
    Pod,
    ConfigMap,
    Secret,
    Service,
    Slice,
    Node,
    /// A PersistentVolumeClaim.
    Claim,
    /// A PersistentVolume.
    Volume,
    /// The namespace `kube-system`, for the settings.
    Namespace,
    /// An Ingress, and a Secret that it or a Gateway names. The same holds for them.
    Ingress,
    IngressSecret,
    /// A Gateway or a route of Gateway API, as [`Served`](pontoon_routes::gateway::Served).
    Gateway,
    /// A CSIDriver, and a VolumeAttachment to the node.
    Driver,
    Attachment,
    /// A PostgresPair with a seat on the node. Older nodes can't decode it, and never get a seat.
    Pair,
}

impl AssignedKind {
    /// The kind of a resource, if nodes receive it.
    #[must_use]
    pub(crate) fn of(resource: &Resource) -> Option<Self> {
        let table = [
            (resource::PODS, Self::Pod),
            (resource::CONFIG_MAPS, Self::ConfigMap),
            (resource::SECRETS, Self::Secret),
            (resource::SERVICES, Self::Service),
            (resource::ENDPOINT_SLICES, Self::Slice),
            (resource::NODES, Self::Node),
            (resource::PERSISTENT_VOLUME_CLAIMS, Self::Claim),
            (resource::PERSISTENT_VOLUMES, Self::Volume),
            (resource::NAMESPACES, Self::Namespace),
            (resource::CSI_DRIVERS, Self::Driver),
            (resource::VOLUME_ATTACHMENTS, Self::Attachment),
            (resource::POSTGRES_PAIRS, Self::Pair),
        ];
        let found =
            table.iter().find(|(r, _)| r.plural == resource.plural && r.group == resource.group);
        found.map(|(_, kind)| *kind)
    }

    /// Whether every node receives all objects of this kind.
    #[must_use]
    pub(crate) fn is_for_all_nodes(self) -> bool {
        matches!(self, Self::Service | Self::Slice | Self::Node)
    }
}

/// What a node needs of another one's Node object: its name and uid, addresses and pod ranges, its
/// offer of paths, and the boot ID of its last report. Of a lost node it also needs the condition
/// that says so. DNS records that lead to the proxy need to know whether the node serves sites. The
/// whole objects would be most of what a large cluster sends to a node.
fn other_node(node: &Node) -> Node {
    let spec = node.spec.as_ref().map(|spec| NodeSpec {
        pod_cidr: spec.pod_cidr.clone(),
        pod_cidrs: spec.pod_cidrs.clone(),
        ..NodeSpec::default()
    });
    let boot = |info: &NodeSystemInfo| NodeSystemInfo {
        boot_id: info.boot_id.clone(),
        ..NodeSystemInfo::default()
    };
    // Nodes must not wait for a grace period, and older ones only read `Ready`.
    let lost = node.ready_condition().filter(|_| node.is_recorded_lost()).map(|ready| {
        vec![NodeCondition { type_: NodeConditionType::Ready.to_string(), ..ready.clone() }]
    });
    let proxy_condition = lacks_proxy(node).then(|| {
        let type_ = CONDITION_INGRESS_UNAVAILABLE.to_owned();
        let status = ConditionStatus::True.to_string();
        vec![NodeCondition { type_, status, ..NodeCondition::default() }]
    });
    let status = node.status.as_ref().map(|status| NodeStatus {
        addresses: status.addresses.clone(),
        conditions: lost.or(proxy_condition),
        daemon_endpoints: status.daemon_endpoints.clone(),
        node_info: status.node_info.as_ref().map(boot),
        ..NodeStatus::default()
    });
    let (name, uid) = (node.metadata.name.clone(), node.metadata.uid.clone());
    let offer = node.metadata.annotations.as_ref().and_then(|all| all.get(ANNOTATION_PATH_OFFER));
    let annotations = offer.map(|offer| [(ANNOTATION_PATH_OFFER.to_owned(), offer.clone())].into());
    let label = node.metadata.labels.as_ref().and_then(|all| all.get(LABEL_INGRESS));
    let labels = label.map(|value| [(LABEL_INGRESS.to_owned(), value.clone())].into());
    let metadata = ObjectMeta { name, uid, labels, annotations, ..ObjectMeta::default() };
    Node { metadata, spec, status }
}
