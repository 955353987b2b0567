//! The daemon's configuration, from its command line, and the paths of its files.

mod audit;
mod consul;
mod dashboard;
mod lock;
pub mod node_meta;
pub mod registries;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use ipnet::Ipv4Net;
pub use pontoon_cluster::ports::{
    ClusterPorts, GOSSIP_PORT, KUBE_PORT, MANAGER_PORT, NODE_PORT, Ports,
};
pub use pontoon_store::{OLDEST_PROTOCOL, PROTOCOL};

pub use audit::{AuditLevel, AuditOptions, DEFAULT_AUDIT_LOG_MAXBACKUP, DEFAULT_AUDIT_LOG_MAXSIZE};
pub use consul::{CONSUL_DNS_PORT, CONSUL_PORT, ConsulOptions};
pub use dashboard::{DASHBOARD_PORT, DashboardOptions};
pub use lock::{lock, lock_in};

/// Default port of the etcd API.
pub const ETCD_PORT: u16 = 2379;
/// Default maximum number of pods per node.
pub const DEFAULT_MAX_PODS: u32 = 110;
/// The highest value of `--max-pods`: a node has 253 pod addresses, and those of stopped pods stay
/// reserved for a while.
pub const HIGHEST_MAX_PODS: u32 = 250;
/// Default maximum number of processes and threads per pod. A fork bomb then leaves most of the
/// 32,768 PIDs of a small machine to others.
pub const DEFAULT_POD_PIDS_LIMIT: u32 = 4096;
/// The highest value of `--pod-pids-limit`: the most processes that kernels support.
pub const HIGHEST_POD_PIDS_LIMIT: u32 = 1 << 22;
/// Default grace period in seconds for pods when their machine shuts down.
pub const DEFAULT_SHUTDOWN_GRACE_SECONDS: u32 = 30;
/// The longest round trip between nodes that the default timeouts allow, in milliseconds.
pub const DEFAULT_ROUND_TRIP_MS: u32 = 150;
/// The highest value of `--max-round-trip`. Timeouts that do not depend on it allow no more.
pub const HIGHEST_ROUND_TRIP_MS: u32 = 450;
/// The maximum length of a node name, which is a DNS label.
const NAME_LEN_MAX: usize = 63;

/// Checks that a node name is a DNS label.
///
/// # Errors
/// When the name is invalid, with the rules for names.
pub fn check_node_name(name: &str) -> Result<(), String> {
    let is_alphanumeric = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    let has_valid_characters = name.bytes().all(|b| is_alphanumeric(b) || b == b'-');
    let begins_and_ends_alphanumeric = name.bytes().next().is_some_and(is_alphanumeric)
        && name.bytes().last().is_some_and(is_alphanumeric);
    if has_valid_characters && begins_and_ends_alphanumeric && name.len() <= NAME_LEN_MAX {
        return Ok(());
    }
    Err(format!(
        "{name:?} is not a valid node name: use up to {NAME_LEN_MAX} of a-z, 0-9 and '-', beginning and ending with a letter or digit"
    ))
}

/// The settings of one daemon.
#[derive(Clone, Debug)]
pub struct DaemonConfig {
    /// Persistent state: identity, log, images.
    pub data_dir: PathBuf,
    /// Sockets and other state that does not survive a reboot.
    pub run_dir: PathBuf,
    /// The kubelet's directory, for plugins; `None` keeps it in the data directory.
    pub kubelet_dir: Option<PathBuf>,
    /// This node's name: a DNS label, unique in the cluster.
    pub node_name: String,
    /// The advertised address. If `None`, it is detected when the node enters a cluster.
    pub advertise: Option<IpAddr>,
    /// The only address at which the cluster's ports are open; `None` for all addresses. It is also
    /// the advertised one.
    pub listen: Option<Ipv4Addr>,
    /// The ports of this node.
    pub ports: Ports,
    /// Port of the Kubernetes API in a new cluster; `None` for the default. If the node joins a
    /// cluster, this must be `None` or the cluster's port.
    pub kube_port: Option<u16>,
    /// UDP port of the overlay in a new cluster; `None` as for [`Self::kube_port`].
    pub vxlan_port: Option<u16>,
    /// The newest protocol version that this node claims to support. A version older than
    /// [`PROTOCOL`] keeps the cluster at that version, so that a downgrade remains possible.
    pub protocol: u32,
    /// The longest round trip to another node, in milliseconds.
    pub max_round_trip_ms: u32,
    /// Parent of all cgroups that this daemon creates, relative to the root of the cgroup
    /// hierarchy.
    pub cgroup_parent: String,
    /// Registries (`host:port`, or a range of addresses) that need no trusted certificate.
    pub insecure_registries: Vec<String>,
    /// Registries that are asked before others.
    pub registry_mirrors: Vec<registries::RegistryMirror>,
    /// The registry (`HOST[:PORT][/PATH]`) for image names without one. If `None`, such images are
    /// not pulled.
    pub default_registry: Option<String>,
    /// Additional CA bundles (PEM) for registries.
    pub registry_ca: Vec<PathBuf>,
    /// Labels of the Node object.
    pub labels: Vec<(String, String)>,
    /// The address by which clients outside of the cluster reach this node, if it has another.
    pub public_address: Option<Ipv4Addr>,
    /// The UDP port of WireGuard.
    pub tunnel_port: u16,
    /// Maximum number of pods on this node.
    pub max_pods: u32,
    /// Maximum number of processes and threads per pod; `None` disables the limit.
    pub pod_pids_limit: Option<u32>,
    /// External networks from which this node forwards connections to pods and services.
    pub forward_from: Vec<Ipv4Net>,
    /// Whether pods may connect to the cloud's metadata service.
    pub allow_metadata: bool,
    /// Whether pods may send from any address or MAC.
    pub allow_spoofing: bool,
    /// Networks without nodes, to which pods may send on the overlay's UDP port.
    pub allow_vxlan_to: Vec<Ipv4Net>,
    /// Whether the data of a deleted volume is erased at once.
    pub erase_deleted_volumes: bool,
    /// Whether containers get an AppArmor profile, if the host has AppArmor.
    pub apparmor: bool,
    /// Whether Docker's containers and tasks publish their host ports on IPv6, too.
    pub ipv6_ports: bool,
    /// Whether Docker's usual socket, `/var/run/docker.sock`, is a link to this node's.
    pub docker_symlink: bool,
    /// The name or number of the group that can use Docker's socket, or `none`.
    pub docker_group: Option<String>,
    /// Whether this node, as the leading manager, moves pods to nodes that have joined or returned.
    pub rebalance: bool,
    /// Grace period for pods when this machine shuts down.
    pub shutdown_grace_period: Duration,
    /// Listen address of the etcd API on a manager; `None` disables it.
    pub etcd: Option<EtcdListen>,
    pub consul: ConsulOptions,
    pub dashboard: DashboardOptions,
    pub audit: AuditOptions,
    pub eviction: EvictionOptions,
    pub build: BuildOptions,
}

/// What builds of images may use of a node.
#[derive(Clone, Copy, Debug, Default)]
pub struct BuildOptions {
    /// Of each command; `None` for a share of the machine's memory.
    pub memory_bytes: Option<u64>,
    /// Of each build.
    pub disk_bytes: u64,
    pub cache_bytes: u64,
    pub timeout: Duration,
}

/// What a node does when its resources are low.
#[derive(Clone, Copy, Debug, Default)]
pub struct EvictionOptions {
    /// For how long it keeps reporting pressure afterwards.
    pub transition_period: Duration,
    /// Whether it evicts pods for memory. It always does for disk space and inodes.
    pub for_memory: bool,
}

/// The listener of the etcd API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EtcdListen {
    /// The address it listens on.
    pub address: SocketAddr,
    /// Plain HTTP instead of TLS; loopback addresses only.
    pub insecure: bool,
    /// Linearizable reads use the leader's lease, as in raft's lease reads. That is faster, but
    /// relies on the managers' clocks.
    pub lease_reads: bool,
}

impl EtcdListen {
    /// A listener for root only, with a quorum for each linearizable read.
    ///
    /// # Errors
    /// When the listener would expose the cluster to the network, or the address has no port.
    pub fn new(address: SocketAddr, insecure: bool) -> Result<Self, String> {
        if address.port() == 0 {
            return Err(format!(
                "the port cannot be 0, because etcd's clients must know it; omit it to use {ETCD_PORT}"
            ));
        }
        if insecure && !address.ip().is_loopback() {
            return Err(format!(
                "--etcd-insecure would let anyone who can reach {address} write to the cluster's state, so it is allowed for \
                 loopback addresses only; omit it to use TLS, or listen on 127.0.0.1:{ETCD_PORT}"
            ));
        }
        Ok(Self { address, insecure, lease_reads: false })
    }
}

impl DaemonConfig {
    /// The factor of the timeouts of raft, gossip and the probes of nodes.
    #[must_use]
    pub fn slowdown(&self) -> u32 {
        self.max_round_trip_ms.div_ceil(DEFAULT_ROUND_TRIP_MS)
    }

    /// The address to which the cluster's ports are bound.
    #[must_use]
    pub fn listen_ip(&self) -> IpAddr {
        self.listen.unwrap_or(Ipv4Addr::UNSPECIFIED).into()
    }

    /// The address to advertise: the one that a command asks for, or else the daemon's.
    ///
    /// # Errors
    /// When the daemon does not listen there.
    pub fn address_to_advertise(&self, asked: Option<IpAddr>) -> Result<Option<IpAddr>, String> {
        match (asked.or(self.advertise), self.listen.map(IpAddr::V4)) {
            (Some(asked), Some(listen)) if asked != listen => Err(format!(
                "other nodes could not reach this one at {asked}, because --listen-addr opens its \
                 ports only at {listen}; omit --advertise-addr"
            )),
            (asked, listen) => Ok(asked.or(listen)),
        }
    }

    /// The settings with the manager port of a membership, unless the daemon's flag names one.
    #[must_use]
    pub fn with_manager_port(&self, manager_port: Option<u16>) -> Self {
        let mut config = self.clone();
        if config.ports.manager == Ports::default().manager {
            config.ports.manager = manager_port.unwrap_or(config.ports.manager);
        }
        config
    }

    /// The ports of a cluster that this node bootstraps.
    #[must_use]
    pub fn cluster_ports(&self) -> ClusterPorts {
        let default = ClusterPorts::default();
        ClusterPorts {
            kube: self.kube_port.unwrap_or(default.kube),
            vxlan: self.vxlan_port.unwrap_or(default.vxlan),
        }
    }

    /// Checks that this node's flags do not contradict the cluster's ports.
    ///
    /// # Errors
    /// When a flag contradicts them, with the flag's name.
    pub fn check_cluster_ports(&self, cluster: ClusterPorts) -> Result<(), String> {
        for (option, port, cluster_port) in [
            ("--kube-port", self.kube_port, cluster.kube),
            ("--vxlan-port", self.vxlan_port, cluster.vxlan),
        ] {
            if let Some(port) = port.filter(|port| *port != cluster_port) {
                return Err(format!(
                    "{option} {port}: all nodes of this cluster use port {cluster_port}, which was chosen when it was created; \
                     start the daemon without {option}"
                ));
            }
        }
        Ok(())
    }

    /// The admin socket, which the command line uses.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        socket_in(&self.run_dir)
    }

    /// The socket of Docker's API.
    #[must_use]
    pub fn docker_socket(&self) -> PathBuf {
        docker_socket_in(&self.run_dir)
    }

    /// The node's identity and its membership of the cluster.
    #[must_use]
    pub fn membership_file(&self) -> PathBuf {
        membership_in(&self.data_dir)
    }

    /// The last received DNS names and services, used until a manager responds.
    #[must_use]
    pub fn names_file(&self) -> PathBuf {
        self.data_dir.join("names.json")
    }

    /// The time at which the daemon last ran, to notice a wrong clock.
    #[must_use]
    pub fn clock_file(&self) -> PathBuf {
        self.data_dir.join("clock.json")
    }

    /// The registrations that come from definition files of this machine.
    #[must_use]
    pub fn definitions_file(&self) -> PathBuf {
        self.data_dir.join("definitions.json")
    }

    /// Why this node was removed from its cluster.
    #[must_use]
    pub fn removal_file(&self) -> PathBuf {
        self.data_dir.join("removed.json")
    }

    /// The request to join a cluster, until a manager has responded.
    #[must_use]
    pub fn join_attempt_file(&self) -> PathBuf {
        self.data_dir.join("joining.json")
    }

    /// Marks an unfinished bootstrap, until the membership is saved.
    #[must_use]
    pub fn bootstrap_file(&self) -> PathBuf {
        self.data_dir.join("founding.json")
    }

    /// The administrator's kubeconfig on a manager.
    #[must_use]
    pub fn kubeconfig(&self) -> PathBuf {
        self.data_dir.join("admin.kubeconfig")
    }

    /// The keys that encrypt Secrets, on a manager.
    #[must_use]
    pub fn secrets_keys_file(&self) -> PathBuf {
        secrets_keys_in(&self.data_dir)
    }

    /// The raft log and snapshots.
    #[must_use]
    pub fn store_dir(&self) -> PathBuf {
        store_in(&self.data_dir)
    }

    /// The snapshots that a manager takes by itself.
    #[must_use]
    pub fn backup_dir(&self) -> PathBuf {
        self.data_dir.join("backups")
    }

    /// The image store.
    #[must_use]
    pub fn image_dir(&self) -> PathBuf {
        images_in(&self.data_dir)
    }
}

/// The directory with certificates for etcd clients, in a data directory.
#[must_use]
pub fn etcd_client_in(data_dir: &Path) -> PathBuf {
    data_dir.join("etcd-client")
}

/// The default file of the audit log, in a data directory.
#[must_use]
pub fn audit_log_in(data_dir: &Path) -> PathBuf {
    data_dir.join("audit.log")
}

/// The configuration of a test daemon with its directories below `dir`, also for other crates.
pub fn testing(dir: &Path) -> DaemonConfig {
    DaemonConfig {
        etcd: None,
        eviction: EvictionOptions::default(),
        consul: ConsulOptions::default(),
        dashboard: DashboardOptions::default(),
        audit: AuditOptions {
            level: AuditLevel::None,
            counts_keys: true,
            path: None,
            max_size: 1 << 20,
            max_backup: DEFAULT_AUDIT_LOG_MAXBACKUP,
        },
        data_dir: dir.join("data"),
        run_dir: dir.join("run"),
        node_name: "a".to_owned(),
        advertise: None,
        listen: None,
        ports: Ports::default(),
        kube_port: None,
        vxlan_port: None,
        protocol: PROTOCOL,
        max_round_trip_ms: DEFAULT_ROUND_TRIP_MS,
        cgroup_parent: String::new(),
        insecure_registries: Vec::new(),
        registry_mirrors: Vec::new(),
        default_registry: None,
        registry_ca: Vec::new(),
        labels: Vec::new(),
        public_address: None,
        tunnel_port: 51_877,
        max_pods: DEFAULT_MAX_PODS,
        pod_pids_limit: Some(DEFAULT_POD_PIDS_LIMIT),
        forward_from: Vec::new(),
        allow_metadata: false,
        allow_spoofing: false,
        allow_vxlan_to: Vec::new(),
        erase_deleted_volumes: false,
        apparmor: true,
        ipv6_ports: true,
        kubelet_dir: None,
        docker_symlink: false,
        docker_group: None,
        build: BuildOptions::default(),
        rebalance: true,
        shutdown_grace_period: Duration::from_secs(DEFAULT_SHUTDOWN_GRACE_SECONDS.into()),
    }
}

/// The image store below a data directory.
pub fn images_in(data_dir: &Path) -> PathBuf {
    data_dir.join("images")
}

/// The membership file below a data directory.
pub fn membership_in(data_dir: &Path) -> PathBuf {
    data_dir.join("node.json")
}

/// The file with the keys that encrypt Secrets, below a data directory.
pub fn secrets_keys_in(data_dir: &Path) -> PathBuf {
    data_dir.join("secrets.keys")
}

/// The directory of the replicated state below a data directory.
pub fn store_in(data_dir: &Path) -> PathBuf {
    data_dir.join("store")
}

/// The admin socket below a run directory.
#[must_use]
pub fn socket_in(run_dir: &Path) -> PathBuf {
    run_dir.join("pontoon.sock")
}

/// The socket of Docker's API below a run directory.
#[must_use]
pub fn docker_socket_in(run_dir: &Path) -> PathBuf {
    run_dir.join("docker.sock")
}

/// Parses an IP address with an optional port. Does not resolve names.
#[must_use]
pub fn parse_address(text: &str, default_port: u16) -> Option<SocketAddr> {
    if let Ok(address) = text.parse::<SocketAddr>() {
        return Some(address);
    }
    let bare = text.strip_prefix('[').and_then(|t| t.strip_suffix(']')).unwrap_or(text);
    bare.parse::<IpAddr>().ok().map(|ip| SocketAddr::new(ip, default_port))
}

/// Whether this is an IP address or a domain name, with or without a port.
#[must_use]
pub fn is_host(text: &str) -> bool {
    let is_host_character = |c: char| c.is_ascii_alphanumeric() || "-._:[]".contains(c);
    // The longest domain name has 253 characters, and a port 6 with its colon.
    if text.len() > 260 || !text.chars().all(is_host_character) {
        return false;
    }
    if parse_address(text, KUBE_PORT).is_some() {
        return true;
    }
    match text.split_once(':') {
        Some((_, port)) => port.parse::<u16>().is_ok(),
        None => true,
    }
}

/// The longest prefixes (the smallest ranges) that a cluster accepts.
pub mod longest_prefix {
    /// Of the pod range: each node gets a /24 of it.
    pub const PODS: u8 = 24;
    /// Of the service range.
    pub const SERVICES: u8 = 28;
}

/// The address ranges of a cluster.
#[derive(Clone, Copy, Debug)]
pub struct ClusterRanges {
    pub pods: Ipv4Net,
    pub services: Ipv4Net,
}

/// The address ranges that the user has asked for. The first manager chooses the missing ones.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestedRanges {
    pub pods: Option<Ipv4Net>,
    pub services: Option<Ipv4Net>,
}

/// Parses an IPv4 network.
///
/// # Errors
/// When the text is malformed. The message begins with the text.
pub fn parse_network(text: &str) -> Result<Ipv4Net, String> {
    let parsed: Ipv4Net =
        text.parse().map_err(|_| format!("{text:?} is not an IPv4 range such as 10.244.0.0/16"))?;
    if parsed.trunc() != parsed {
        return Err(format!("{parsed} has host bits set; do you mean {}?", parsed.trunc()));
    }
    Ok(parsed)
}

/// Parses an address range for pods or services, whose prefix has at most `prefix_max` bits.
///
/// # Errors
/// When the range is malformed or unsuitable. The message begins with the text.
pub fn parse_range(text: &str, prefix_max: u8) -> Result<Ipv4Net, String> {
    let parsed = parse_network(text)?;
    let first = parsed.network();
    if first.is_loopback()
        || first.is_multicast()
        || first.is_link_local()
        || first.octets()[0] == 0
        || parsed.contains(&pontoon_model::tunnel::RANGE)
        || pontoon_model::tunnel::RANGE.contains(&parsed)
    {
        return Err(format!(
            "{parsed} is a reserved range; choose a private one, such as 10.244.0.0/16"
        ));
    }
    if parsed.prefix_len() > prefix_max || parsed.prefix_len() < 8 {
        return Err(format!("{parsed}: the prefix must be /8 to /{prefix_max}"));
    }
    Ok(parsed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_that_differs_from_the_cluster_wide_port_is_rejected() {
        let mut config = testing(Path::new("/nowhere"));
        let cluster = ClusterPorts { kube: 16_443, vxlan: 4789 };
        assert_eq!(config.check_cluster_ports(cluster), Ok(()));
        (config.kube_port, config.vxlan_port) = (Some(16_443), Some(14_789));
        assert_eq!(config.cluster_ports(), ClusterPorts { kube: 16_443, vxlan: 14_789 });
        let error = config.check_cluster_ports(cluster).unwrap_err();
        assert!(error.starts_with("--vxlan-port 14789:") && error.contains("4789"), "{error}");
    }

    #[test]
    fn etcd_without_tls_is_allowed_on_loopback_only() {
        let insecure = |address: &str| EtcdListen::new(address.parse().unwrap(), true);
        let with_tls = |address: &str| EtcdListen::new(address.parse().unwrap(), false);
        for address in ["127.0.0.1:2379", "[::1]:2379"] {
            assert!(insecure(address).is_ok(), "{address}");
        }
        for address in ["0.0.0.0:2379", "192.0.2.1:2379", "[::]:2379"] {
            assert!(insecure(address).is_err_and(|error| error.contains("--etcd-insecure")));
            assert!(with_tls(address).is_ok(), "{address}");
        }
        assert!(with_tls("127.0.0.1:0").is_err(), "clients must know the port");
    }
}
