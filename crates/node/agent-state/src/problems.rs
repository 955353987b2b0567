//! The node's current problems, at most one of each kind. They are shown in the node's conditions
//! and by `pontoon status`.

use std::collections::BTreeMap;

use tokio::sync::watch;
use tracing::{info, warn};

/// A kind of node problem. The names of the variants are in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProblemKind {
    /// The agent is not running.
    Agent,
    /// Dead sandboxes cannot be removed.
    Leftovers,
    /// The kernel is too old, so no pod can be created.
    Kernel,
    /// Cgroups cannot be used, so no pod can be created.
    Cgroups,
    /// Pods cannot be connected to the pod network.
    Network,
    /// The node has no tunnel to the others, though it needs one.
    Tunnel,
    /// The cluster has dual stack, but this node gives its pods no IPv6.
    Ipv6,
    /// Pods cannot be connected to additional overlay networks.
    Networks,
    /// Bridge networks of containers do not work.
    Bridges,
    /// Services that preserve the client source IP are unreachable through other nodes.
    ReturnPaths,
    /// The host has routes of its own in the cluster's ranges.
    Routes,
    /// A narrow path to another node is cured only in part.
    NarrowPath,
    /// A worker relays this node's traffic past NAT, and can read it.
    WorkerRelay,
    /// The host's firewall drops pods' packets.
    Firewall,
    /// The firewall cannot be checked, or drops only a peer that is not probed.
    FirewallCheck,
    /// The host's firewall drops the visitors of sites.
    SitePorts,
    /// The owner has yet to confirm or remove exceptions to the host's firewall.
    FirewallExceptions,
    /// The host's firewall cannot be applied to published ports and containers.
    FirewallCopy,
    /// The self-test cannot run a pod.
    SelfTest,
    /// The self-test cannot run a build step, or the firewall blocks the downloads of builds.
    Builds,
    /// The self-test's pod gets no answer from the node's DNS server.
    ClusterDns,
    /// The host's name servers no longer resolve public names.
    OutsideDns,
    /// The paths to other nodes cannot be probed.
    Probes,
    /// Pods cannot look up names.
    Dns,
    /// Status reports do not reach the managers.
    Reports,
    /// Host processes or pods already use published ports.
    PublishedPorts,
    /// The proxy of Ingresses does not run, or lacks a port.
    Ingress,
    /// It lacks a port that only Gateways have.
    GatewayPorts,
    /// A site redirects to itself behind an untrusted proxy.
    RedirectLoop,
    /// The node cannot hold or announce an address of the load balancers' pool.
    PoolAddresses,
    /// NetworkPolicies cannot be enforced.
    Policies,
    /// The pods of a rehearsal cannot be kept inside the cluster.
    Rehearsal,
    /// The kernel lacks source address filtering (anti-spoofing).
    SourceFilter,
    /// The kernel cannot limit the number of a pod's processes.
    PidsLimit,
    /// The host has AppArmor, but the profile of containers cannot be loaded.
    AppArmor,
    /// The kubelet's directory cannot be made, or somebody else uses it.
    KubeletDir,
    /// Some of Docker's named volumes have no claim, and so no copies or backups.
    NamedVolumes,
    /// The DRBD module that the node would load is not supported.
    DrbdModule,
    /// The same on a node with copies of replicated volumes.
    Replication,
    /// Memory is low, or was lately.
    MemoryPressure,
    /// The same for disk space or inodes.
    DiskPressure,
    /// The disk of the data directory is read-only, or fails.
    DiskUnwritable,
    /// The same two for the other disks that hold volumes.
    VolumeDiskPressure,
    VolumeDiskUnwritable,
    /// Most of the disk is taken by data that the garbage collector can't free.
    DiskFilling,
}

impl ProblemKind {
    /// Whether the node works in spite of it.
    pub fn is_warning(self) -> bool {
        self.is_protection()
            || self == Self::RedirectLoop
            || matches!(
                self,
                Self::DrbdModule
                    | Self::Replication
                    | Self::Routes
                    | Self::NarrowPath
                    | Self::WorkerRelay
                    | Self::DiskFilling
            )
            || matches!(self, Self::SitePorts | Self::Builds | Self::ClusterDns | Self::OutsideDns)
            || matches!(self, Self::FirewallExceptions | Self::FirewallCopy)
            || matches!(self, Self::KubeletDir | Self::NamedVolumes | Self::VolumeDiskPressure)
            || matches!(
                self,
                Self::Ingress | Self::GatewayPorts | Self::MemoryPressure | Self::DiskPressure
            )
    }

    /// Whether only a protection of pods from each other is missing. Pods also run without it.
    pub fn is_protection(self) -> bool {
        matches!(self, Self::SourceFilter | Self::PidsLimit | Self::AppArmor)
    }
}

/// The problems by kind.
pub type ProblemMap = BTreeMap<ProblemKind, String>;

/// The current problems, with notifications of changes.
#[derive(Debug, Default)]
pub struct Problems(watch::Sender<ProblemMap>);

impl Problems {
    /// Sets or clears the problem of this kind.
    pub fn set(&self, kind: ProblemKind, problem: Option<String>) {
        self.0.send_if_modified(|all| {
            if all.get(&kind) == problem.as_ref() {
                return false;
            }
            match problem {
                Some(problem) => {
                    warn!(subsystem = ?kind, problem, "the node has a problem");
                    all.insert(kind, problem);
                }
                None => {
                    info!(subsystem = ?kind, "the node's problem is solved");
                    all.remove(&kind);
                }
            }
            true
        });
    }

    /// Sets a problem that every node has for a moment, so the log does not warn of it.
    pub fn set_expected(&self, kind: ProblemKind, problem: &str) {
        self.0.send_if_modified(|all| {
            let is_new = all.insert(kind, problem.to_owned()).as_deref() != Some(problem);
            if is_new {
                info!(subsystem = ?kind, "{problem}");
            }
            is_new
        });
    }

    /// All current problems.
    pub fn all(&self) -> ProblemMap {
        self.0.borrow().clone()
    }

    /// A receiver that is notified of changes.
    pub fn subscribe(&self) -> watch::Receiver<ProblemMap> {
        self.0.subscribe()
    }
}
