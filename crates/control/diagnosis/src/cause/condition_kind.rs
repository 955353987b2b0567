//! What a node or a manager can find wrong with itself, or with the cluster.

use pontoon_model::names;
use pontoon_model::node_state::NodeConditionType;
use strum::{IntoStaticStr, VariantArray};

use super::Topic;
use crate::finding::State;

/// The type of a condition that is bad while it is true. `pontoon status` prints them in this order.
/// The clock comes first, because a wrong clock causes other problems.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, IntoStaticStr, VariantArray)]
pub enum ConditionKind {
    /// No manager may accept the node, as its clock differs so much.
    ClockFarOff,
    ClocksDiffer,
    ClockJumped,
    NotReady,
    /// The node was removed, or lacks an address, a valid certificate or its state.
    NotInCluster,
    /// The node has lost its address, and cannot take the machine's new one.
    MoveFailed,
    Cloned,
    /// A disk was restored from a VM snapshot, so deletions are on hold.
    DiskRestored,
    ReportsFailing,
    PodsStopped,
    DiskUnwritable,
    DiskPressure,
    MemoryPressure,
    PidPressure,
    VolumeDiskUnwritable,
    VolumeDiskPressure,
    DiskFilling,
    VolumesNotRecorded,
    VolumesNotReleased,
    /// The node has copies of replicated volumes, and its next boot brings another DRBD.
    ReplicationAtRisk,
    CleanupFailing,
    NetworkUnavailable,
    NetworkIncomplete,
    RouteConflict,
    /// The subnet of a `Network` overlaps a network that a node can reach.
    SubnetOverlap,
    NarrowPath,
    RelayedByWorker,
    /// A node has a public address, and the tunnel doesn't work yet.
    TrafficUnencrypted,
    /// An upgrade has left the overlay networks of a namespace unfiltered.
    OverlaysUnfiltered,
    Ipv6Unavailable,
    NamesUnavailable,
    /// A test pod gets no answer from the node's DNS server.
    ClusterDnsFailing,
    OutsideDnsFailing,
    BuildsFailing,
    /// The host's firewall drops the visitors of sites.
    SitePortsClosed,
    /// Ports stay open despite the host's firewall, because they were in use at an upgrade.
    FirewallExceptions,
    IngressUnavailable,
    PublishedPortsInUse,
    GatewayPortsInUse,
    RedirectLoop,
    StoreUnwritable,
    StoreStalled,
    NoQuorum,
    StoreFull,
    StoreAlmostFull,
    LogReverted,
    SnapshotsFailing,
    MigrationFailed,
    SecretsKeyBroken,
    ClusterSplit,
    NodesLockedOut,
    PortsClosed,
    RegistryCredentialsRejected,
    AuditLogFailing,
    TaskPanicked,
    FilesDamaged,
    ApiUnavailable,
    DefinitionsInvalid,
    ApiExposed,
    /// Workloads have kept their host access in an upgrade, and the owner hasn't reviewed them.
    HostAccessUnreviewed,
    /// The kernel lacks a protection, or another program has the kubelet's directory.
    HostLimited,
    TwoManagers,
    RotationUnfinished,
    /// It becomes a problem of its site two weeks before its end.
    CertificateOverdue,
}

/// How a condition reaches the managers' index of problems.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// The agent's own reports have it as a condition of the Node.
    Agent,
    /// The daemon adds it to those conditions.
    Daemon,
    /// Each manager finds it by itself. It is one problem, of the cluster.
    Cluster,
    /// The managers see its consequence: a node that is not ready, or does not respond.
    Local,
    /// It does not, because nothing is broken. Only the node's status shows it.
    Advice,
}

impl ConditionKind {
    pub const ALL: &[Self] = Self::VARIANTS;

    /// The type of the Node's condition. For the daemon's conditions it is the variant's name.
    pub fn condition(self) -> &'static str {
        match self {
            Self::DiskPressure => NodeConditionType::DiskPressure.as_str(),
            Self::MemoryPressure => NodeConditionType::MemoryPressure.as_str(),
            Self::PidPressure => NodeConditionType::PidPressure.as_str(),
            Self::NetworkUnavailable => NodeConditionType::NetworkUnavailable.as_str(),
            Self::Ipv6Unavailable => names::CONDITION_IPV6_UNAVAILABLE,
            Self::NamesUnavailable => names::CONDITION_NAMES_UNAVAILABLE,
            Self::IngressUnavailable => names::CONDITION_INGRESS_UNAVAILABLE,
            Self::PublishedPortsInUse => names::CONDITION_PUBLISHED_PORTS_IN_USE,
            Self::GatewayPortsInUse => names::CONDITION_GATEWAY_PORTS_IN_USE,
            Self::StoreStalled => names::CONDITION_STORE_STALLED,
            Self::DiskUnwritable => names::CONDITION_DISK_UNWRITABLE,
            other => other.into(),
        }
    }

    /// Whether the node is low on a resource, in Kubernetes' sense.
    pub fn is_pressure(self) -> bool {
        matches!(self, Self::DiskPressure | Self::MemoryPressure | Self::PidPressure)
    }

    pub fn reach(self) -> Reach {
        self.class().0
    }

    pub fn state(self) -> State {
        self.class().1
    }

    pub fn topic(self) -> Topic {
        self.class().2
    }

    fn class(self) -> (Reach, State, Topic) {
        use Reach::{Advice, Agent, Cluster, Daemon, Local};
        use State::{Failing, Warning};
        match self {
            Self::ClockFarOff => (Cluster, Failing, Topic::Clock),
            Self::ClocksDiffer => (Cluster, Warning, Topic::Clock),
            Self::ClockJumped => (Daemon, Warning, Topic::Clock),
            Self::NotReady => (Local, Failing, Topic::Health),
            Self::NotInCluster => (Local, Failing, Topic::Health),
            Self::MoveFailed => (Daemon, Failing, Topic::Membership),
            Self::Cloned => (Daemon, Warning, Topic::Membership),
            Self::DiskRestored => (Cluster, Failing, Topic::Cleanup),
            Self::ReportsFailing => (Local, Failing, Topic::Health),
            Self::PodsStopped => (Local, Warning, Topic::Health),
            Self::DiskUnwritable => (Agent, Failing, Topic::Disk),
            Self::DiskPressure => (Agent, Warning, Topic::Disk),
            Self::MemoryPressure => (Agent, Warning, Topic::Memory),
            Self::PidPressure => (Agent, Warning, Topic::Processes),
            Self::VolumeDiskUnwritable => (Daemon, Failing, Topic::Space),
            Self::VolumeDiskPressure | Self::DiskFilling => (Daemon, Warning, Topic::Space),
            Self::VolumesNotRecorded => (Daemon, Warning, Topic::Backup),
            Self::VolumesNotReleased => (Daemon, Warning, Topic::Volumes),
            Self::ReplicationAtRisk => (Daemon, Warning, Topic::Volumes),
            Self::CleanupFailing => (Daemon, Failing, Topic::Cleanup),
            Self::NetworkUnavailable => (Agent, Warning, Topic::Network),
            Self::NetworkIncomplete => (Daemon, Failing, Topic::Network),
            Self::RouteConflict | Self::NarrowPath | Self::RelayedByWorker => {
                (Daemon, Warning, Topic::Network)
            }
            Self::SubnetOverlap => (Cluster, Warning, Topic::Network),
            Self::TrafficUnencrypted => (Cluster, Warning, Topic::Network),
            Self::OverlaysUnfiltered => (Cluster, Warning, Topic::Network),
            Self::Ipv6Unavailable => (Agent, Failing, Topic::Network),
            Self::NamesUnavailable => (Agent, Failing, Topic::Dns),
            Self::ClusterDnsFailing | Self::OutsideDnsFailing => (Daemon, Warning, Topic::Dns),
            Self::BuildsFailing => (Daemon, Warning, Topic::Network),
            Self::SitePortsClosed => (Daemon, Warning, Topic::Ingress),
            Self::FirewallExceptions => (Daemon, Warning, Topic::Network),
            Self::IngressUnavailable => (Agent, Warning, Topic::Ingress),
            Self::PublishedPortsInUse => (Agent, Failing, Topic::Ports),
            Self::GatewayPortsInUse => (Agent, Warning, Topic::Ports),
            Self::RedirectLoop => (Daemon, Warning, Topic::Ingress),
            Self::StoreUnwritable => (Daemon, Failing, Topic::Store),
            Self::StoreStalled => (Agent, Failing, Topic::Store),
            Self::NoQuorum => (Cluster, Failing, Topic::Quorum),
            Self::StoreFull => (Cluster, Failing, Topic::Quota),
            Self::StoreAlmostFull => (Cluster, Warning, Topic::Quota),
            Self::LogReverted => (Cluster, Warning, Topic::Store),
            Self::MigrationFailed => (Daemon, Warning, Topic::Store),
            Self::SnapshotsFailing => (Daemon, Warning, Topic::Snapshots),
            Self::SecretsKeyBroken => (Daemon, Failing, Topic::Secrets),
            Self::ClusterSplit => (Cluster, Warning, Topic::Membership),
            Self::NodesLockedOut => (Cluster, Warning, Topic::Certificate),
            Self::PortsClosed => (Cluster, Warning, Topic::Ports),
            Self::RegistryCredentialsRejected => (Cluster, Warning, Topic::Registry),
            Self::AuditLogFailing => (Daemon, Warning, Topic::Audit),
            Self::FilesDamaged => (Daemon, Warning, Topic::Files),
            Self::TaskPanicked => (Daemon, Warning, Topic::Processes),
            Self::ApiUnavailable => (Daemon, Warning, Topic::Api),
            Self::DefinitionsInvalid => (Daemon, Warning, Topic::Catalog),
            Self::ApiExposed | Self::HostAccessUnreviewed => (Advice, Warning, Topic::Api),
            Self::HostLimited => (Advice, Warning, Topic::Health),
            Self::TwoManagers => (Advice, Warning, Topic::Quorum),
            Self::RotationUnfinished | Self::CertificateOverdue => {
                (Advice, Warning, Topic::Certificate)
            }
        }
    }

    pub(super) fn verdict(self) -> &'static str {
        match self {
            Self::ClockFarOff => "Clock wrong",
            Self::ClocksDiffer => "Clocks differ",
            Self::ClockJumped => "Clock jumped",
            Self::NotReady => "Not ready",
            Self::NotInCluster => "Not in the cluster",
            Self::MoveFailed => "Address outdated",
            Self::Cloned => "Cloned",
            Self::DiskRestored => "Deletions on hold",
            Self::ReportsFailing => "Not reporting",
            Self::PodsStopped => "Pods stopped",
            Self::DiskUnwritable => "Disk not writable",
            Self::DiskPressure => "Disk almost full",
            Self::MemoryPressure => "Low on memory",
            Self::PidPressure => "Low on processes",
            Self::VolumeDiskUnwritable => "Disk not writable",
            Self::VolumeDiskPressure => "Disk almost full",
            Self::DiskFilling => "Disk filling up",
            Self::VolumesNotRecorded => "Volumes not backed up",
            Self::VolumesNotReleased => "Volume stuck",
            Self::ReplicationAtRisk => "Unsupported DRBD",
            Self::CleanupFailing => "Not cleaning up",
            Self::NetworkUnavailable => "No pod network",
            Self::NetworkIncomplete => "Network incomplete",
            Self::RouteConflict => "Routes conflict",
            Self::SubnetOverlap => "Subnets overlap",
            Self::NarrowPath => "Narrow path",
            Self::RelayedByWorker => "Relayed by a worker",
            Self::TrafficUnencrypted => "Not encrypted",
            Self::OverlaysUnfiltered => "Policies not enforced",
            Self::Ipv6Unavailable => "No IPv6",
            Self::NamesUnavailable => "No DNS",
            Self::ClusterDnsFailing => "DNS unreachable",
            Self::OutsideDnsFailing => "No outside DNS",
            Self::BuildsFailing => "Builds failing",
            Self::SitePortsClosed => "Site port closed",
            Self::FirewallExceptions => "Firewall bypassed",
            Self::IngressUnavailable => "Not serving sites",
            Self::PublishedPortsInUse => "Port in use",
            Self::GatewayPortsInUse => "Port in use",
            Self::RedirectLoop => "Redirect loop",
            Self::StoreUnwritable => "Store not writable",
            Self::StoreStalled => "Store stalled",
            Self::NoQuorum => "No quorum",
            Self::StoreFull => "Store full",
            Self::StoreAlmostFull => "Store almost full",
            Self::LogReverted => "Log entries lost",
            Self::MigrationFailed => "Migration failed",
            Self::SnapshotsFailing => "Snapshots failing",
            Self::SecretsKeyBroken => "Key of Secrets broken",
            Self::ClusterSplit => "Split",
            Self::NodesLockedOut => "Nodes locked out",
            Self::PortsClosed => "Port closed",
            Self::RegistryCredentialsRejected => "Registry credentials rejected",
            Self::AuditLogFailing => "Audit log failing",
            Self::FilesDamaged => "Files damaged",
            Self::TaskPanicked => "Internal error",
            Self::ApiUnavailable => "API not served",
            Self::DefinitionsInvalid => "Services not registered",
            Self::ApiExposed => "API exposed",
            Self::HostAccessUnreviewed => "Host access unreviewed",
            Self::HostLimited => "Host limited",
            Self::TwoManagers => "Two managers",
            Self::RotationUnfinished => "Rotation unfinished",
            Self::CertificateOverdue => "Certificate overdue",
        }
    }

    pub(super) fn meaning(self) -> &'static str {
        match self {
            Self::ClockFarOff => "The clock is wrong",
            Self::ClocksDiffer => "The node clocks are out of sync",
            Self::ClockJumped => "The clock may be wrong",
            Self::NotReady => "The node cannot run pods",
            Self::NotInCluster => "The node cannot take part in the cluster",
            Self::MoveFailed => "The node cannot move to its new address",
            Self::Cloned => "Two machines are using the same node identity",
            Self::DiskRestored => "A node was restored from a VM snapshot",
            Self::ReportsFailing => "The node cannot report its status",
            Self::PodsStopped => "Pods are waiting for a manager",
            Self::DiskUnwritable => "The disk is not writable",
            Self::DiskPressure => "The disk is almost full",
            Self::MemoryPressure => "The node is low on memory",
            Self::PidPressure => "The node is low on process IDs",
            Self::VolumeDiskUnwritable => "A disk with volumes is not writable",
            Self::VolumeDiskPressure => "A disk with volumes is almost full",
            Self::DiskFilling => "The disk is filling up",
            Self::VolumesNotRecorded => "Some volumes have no snapshots or backups",
            Self::VolumesNotReleased => "A storage driver is not releasing a volume",
            Self::ReplicationAtRisk => {
                "The node's replicated volumes need a different DRBD kernel module"
            }
            Self::CleanupFailing => "The node cannot clean up after deleted pods",
            Self::NetworkUnavailable => "The pod network is not available",
            Self::NetworkIncomplete => "Part of the pod network is not working",
            Self::RouteConflict => "Another network uses the cluster's addresses",
            Self::SubnetOverlap => "A subnet overlaps one of the servers' networks",
            Self::NarrowPath => "Some large packets to another node are lost",
            Self::RelayedByWorker => "Encryption between nodes is not end to end",
            Self::TrafficUnencrypted => "Pod traffic may cross the internet unencrypted",
            Self::OverlaysUnfiltered => "Some NetworkPolicies don't filter overlay networks",
            Self::Ipv6Unavailable => "Pods have no IPv6 connectivity",
            Self::NamesUnavailable => "Pods cannot resolve DNS names",
            Self::ClusterDnsFailing => "Pods cannot reach the cluster DNS",
            Self::OutsideDnsFailing => "Pods cannot resolve public DNS names",
            Self::BuildsFailing => "Builds do not work on the node",
            Self::SitePortsClosed => "Visitors cannot reach sites on the node",
            Self::FirewallExceptions => "Some ports are open despite the firewall",
            Self::IngressUnavailable => "The node does not serve Ingresses",
            Self::PublishedPortsInUse => "The node does not serve a published port",
            Self::GatewayPortsInUse => "The node is not serving a Gateway port",
            Self::RedirectLoop => "Visitors get a redirect loop",
            Self::StoreUnwritable => "The manager's store cannot write to its disk",
            Self::StoreStalled => "The manager's store is not replicating from the leader",
            Self::NoQuorum => "The managers have no quorum",
            Self::StoreFull => "The store is full",
            Self::StoreAlmostFull => "The store is almost full",
            Self::LogReverted => "A manager's disk is not reliable",
            Self::MigrationFailed => "The leader could not convert data from an older release",
            Self::SnapshotsFailing => "The manager is not saving store snapshots",
            Self::SecretsKeyBroken => "An encryption key for Secrets is missing or damaged",
            Self::ClusterSplit => "The cluster is split",
            Self::NodesLockedOut => "Some nodes have certificates from an old CA",
            Self::PortsClosed => "A port between the nodes is closed",
            Self::RegistryCredentialsRejected => "A registry rejects the stored credentials",
            Self::AuditLogFailing => "The audit log is incomplete",
            Self::FilesDamaged => "Files in the node's data directory are damaged",
            Self::TaskPanicked => "The daemon had an internal error in the last hour",
            Self::ApiUnavailable => "Some of the node's APIs are unavailable",
            Self::DefinitionsInvalid => "Some Consul service definitions have no effect",
            Self::ApiExposed => "An API is exposed to other users or hosts",
            Self::HostAccessUnreviewed => "Some workloads have host access without a grant",
            Self::HostLimited => "The host lacks a feature",
            Self::TwoManagers => "The cluster cannot tolerate a manager failure",
            Self::RotationUnfinished => "The old CA is still trusted",
            Self::CertificateOverdue => "A certificate is due for renewal",
        }
    }
}
