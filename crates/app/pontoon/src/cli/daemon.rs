//! Options of `daemon`, `up`, `init`, `join` and `leave`.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use pontoon_client::cli::Confirm;
use pontoon_config::{
    CONSUL_DNS_PORT, CONSUL_PORT, DEFAULT_MAX_PODS, DEFAULT_POD_PIDS_LIMIT, DEFAULT_ROUND_TRIP_MS,
    DEFAULT_SHUTDOWN_GRACE_SECONDS, GOSSIP_PORT, HIGHEST_ROUND_TRIP_MS, MANAGER_PORT, NODE_PORT,
    PROTOCOL,
};

use super::EtcdPort;
use super::audit::AuditLogOptions;
use super::build::BuildFlags;
use super::dashboard::DashboardPort;
use super::forwarding::ForwardingOptions;
use super::values::{
    cgroup_path, cluster_range, join_target, listen_address, manager_address, max_pods, node_label,
    node_meta, node_name, pids_limit, public_address, seconds, service_range,
};

/// Options of `daemon`.
#[derive(Args, Clone)]
pub(crate) struct DaemonOptions {
    /// Name for this node, which must be a DNS label [default: the hostname]
    #[arg(long, env = "PONTOON_NODE_NAME", hide_env_values = true, value_name = "NAME", value_parser = node_name)]
    pub node_name: Option<String>,
    /// Address that other nodes use to reach this node. You can change it after joining [default:
    /// the last address used, or the default route's address]
    #[arg(long, env = "PONTOON_ADVERTISE_ADDR", hide_env_values = true, value_name = "ADDR")]
    pub advertise_addr: Option<IpAddr>,
    /// Address to listen on and advertise for cluster traffic (ports 2377, 4789, 6443, 6444, 7946
    /// and 10250). This doesn't restrict your sites or published ports [default: all addresses]
    #[arg(long, env = "PONTOON_LISTEN_ADDR", hide_env_values = true, value_name = "ADDR", value_parser = listen_address)]
    pub listen_addr: Option<Ipv4Addr>,
    /// Public address for load balancers and Ingresses. If this server is behind NAT, you can use
    /// its external IP address [default: the advertised address]
    #[arg(long, env = "PONTOON_PUBLIC_ADDR", hide_env_values = true, value_name = "ADDR", value_parser = public_address)]
    pub public_addr: Option<Ipv4Addr>,
    #[command(flatten)]
    pub ports: PortOptions,
    /// WireGuard UDP port, used when traffic between nodes is encrypted
    #[arg(long, env = "PONTOON_TUNNEL_PORT", hide_env_values = true, default_value_t = pontoon_model::tunnel::DEFAULT_PORT, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1024..))]
    pub tunnel_port: u16,
    /// Maximum protocol version to use between managers. Pin the old version during an upgrade so
    /// that you can still downgrade
    #[arg(long, env = "PONTOON_PROTOCOL", hide_env_values = true, default_value_t = PROTOCOL, value_name = "VERSION", value_parser = clap::value_parser!(u32).range(1..=i64::from(PROTOCOL)))]
    pub protocol: u32,
    /// Longest round-trip time you expect between nodes, in milliseconds. Set this option on every
    /// node. Higher values slow down failover
    #[arg(long, env = "PONTOON_MAX_ROUND_TRIP", hide_env_values = true, default_value_t = DEFAULT_ROUND_TRIP_MS, value_name = "MS", value_parser = clap::value_parser!(u32).range(1..=i64::from(HIGHEST_ROUND_TRIP_MS)))]
    pub max_round_trip: u32,
    /// Parent cgroup for all cgroups that the daemon creates
    #[arg(long, default_value = "pontoon", value_name = "PATH", value_parser = cgroup_path)]
    pub cgroup_parent: String,
    /// Host directory that CSI drivers and device plugins see as /var/lib/kubelet [default:
    /// /var/lib/kubelet, or DIR/kubelet if you set a custom --data-dir DIR]
    #[arg(long, env = "PONTOON_KUBELET_DIR", hide_env_values = true, value_name = "DIR")]
    pub kubelet_dir: Option<PathBuf>,
    #[command(flatten)]
    pub registries: Registries,
    /// Label for this node, KEY=VALUE (repeatable)
    #[arg(long, value_name = "KEY=VALUE", value_parser = node_label)]
    pub label: Vec<(String, String)>,
    /// Add KEY=VALUE metadata to this node in the Consul catalog (repeatable)
    #[arg(long, value_name = "KEY=VALUE", value_parser = node_meta)]
    pub node_meta: Vec<(String, String)>,
    /// Maximum number of pods on this node
    #[arg(long, env = "PONTOON_MAX_PODS", hide_env_values = true, default_value_t = DEFAULT_MAX_PODS, value_name = "PODS", value_parser = max_pods)]
    pub max_pods: u32,
    /// Maximum number of processes and threads in a pod, or -1 for no limit. Equivalent to
    /// kubelet's podPidsLimit
    #[arg(long, env = "PONTOON_POD_PIDS_LIMIT", hide_env_values = true, default_value_t = i64::from(DEFAULT_POD_PIDS_LIMIT), value_name = "PIDS", allow_negative_numbers = true, value_parser = pids_limit)]
    pub pod_pids_limit: i64,
    /// Erase deleted volumes immediately, instead of keeping them for 7 days. Use this if deleted
    /// data must not be recoverable, or on CI servers
    #[arg(long, env = "PONTOON_ERASE_DELETED_VOLUMES", hide_env_values = true)]
    pub erase_deleted_volumes: bool,
    /// Run containers without an AppArmor profile. Use this if the server can't load profiles, such
    /// as inside an LXC container
    #[arg(long, env = "PONTOON_NO_APPARMOR", hide_env_values = true)]
    pub no_apparmor: bool,
    /// Use only IPv4 for host ports published by Docker containers and Swarm tasks. Use this if
    /// your firewall only covers IPv4, or if your apps must see each client's address
    #[arg(long, env = "PONTOON_NO_IPV6_PORTS", hide_env_values = true)]
    pub no_ipv6_ports: bool,
    /// Make /var/run/docker.sock a symlink to Pontoon's Docker socket. If Docker is using that
    /// path, it's left alone
    #[arg(long, env = "PONTOON_DOCKER_SYMLINK", hide_env_values = true)]
    pub docker_symlink: bool,
    /// Name or ID of the group that can use the Docker socket, or `none`. Members of this group
    /// effectively have root access. By default, only root can use the socket
    #[arg(long, value_name = "GROUP", env = "PONTOON_DOCKER_GROUP", hide_env_values = true)]
    pub docker_group: Option<String>,
    /// Don't rebalance running pods when a node joins or reconnects. Use this if restarts are
    /// costly, as with long-lived connections or warm caches. Set this option on every manager
    #[arg(long, env = "PONTOON_NO_REBALANCE", hide_env_values = true)]
    pub no_rebalance: bool,
    #[command(flatten)]
    pub forwarding: ForwardingOptions,
    /// Seconds to wait for pods to stop when this server shuts down. Remaining pods are then killed
    #[arg(long, env = "PONTOON_SHUTDOWN_GRACE_PERIOD", hide_env_values = true, default_value_t = DEFAULT_SHUTDOWN_GRACE_SECONDS, value_name = "SECONDS", value_parser = seconds)]
    pub shutdown_grace_period: u32,
    #[command(flatten)]
    pub eviction: EvictionFlags,
    #[command(flatten)]
    pub build: BuildFlags,
    /// Log format. Defaults to `journal` under systemd, `text` under OpenRC, in a terminal or with
    /// `pontoon up`, and `json` everywhere else
    #[arg(long, value_enum, value_name = "FORMAT")]
    pub log_format: Option<LogFormat>,
    #[command(flatten)]
    pub audit: AuditLogOptions,
    #[command(flatten)]
    pub etcd: EtcdPort,
    #[command(flatten)]
    pub dashboard: DashboardPort,
    /// Address for the Consul API to listen on. The API uses plain HTTP. Other hosts can only use
    /// it after `pontoon acl enable`
    #[arg(
        long,
        env = "PONTOON_CLIENT_ADDR",
        hide_env_values = true,
        default_value = "127.0.0.1",
        value_name = "ADDR"
    )]
    pub client_addr: IpAddr,
    /// Port of Consul's API; 0 disables it
    #[arg(long, env = "PONTOON_CONSUL_PORT", hide_env_values = true, default_value_t = CONSUL_PORT, value_name = "PORT")]
    pub consul_port: u16,
    /// Port for Consul DNS (UDP and TCP), or 0 to disable it. Consul DNS listens on the same
    /// address as the Consul API
    #[arg(long, env = "PONTOON_CONSUL_DNS_PORT", hide_env_values = true, default_value_t = CONSUL_DNS_PORT, value_name = "PORT")]
    pub consul_dns_port: u16,
    /// Load Consul services and health checks from the .json and .hcl files in this directory.
    /// These checks are allowed to run scripts
    #[arg(long, env = "PONTOON_CONSUL_CONFIG_DIR", hide_env_values = true, value_name = "DIR")]
    pub consul_config_dir: Option<PathBuf>,
}

/// What a node does when its resources are low.
#[derive(Args, Clone)]
pub(crate) struct EvictionFlags {
    /// Seconds to wait before accepting new pods after running low on memory or disk space
    #[arg(long, env = "PONTOON_EVICTION_PRESSURE_TRANSITION_PERIOD", hide_env_values = true, default_value_t = 300, value_name = "SECONDS", value_parser = seconds)]
    pub eviction_pressure_transition_period: u32,
    /// Don't evict pods when memory is low, and rely on the kernel's OOM killer. Use this if swap
    /// or the ZFS cache makes memory look scarcer than it is
    #[arg(long, env = "PONTOON_NO_MEMORY_EVICTION", hide_env_values = true)]
    pub no_memory_eviction: bool,
}

/// The ports of a node. The manager, gossip and node API ports can differ between nodes.
#[derive(Args, Clone)]
pub(crate) struct PortOptions {
    /// TCP port for join requests and Raft traffic between managers
    #[arg(long, env = "PONTOON_MANAGER_PORT", hide_env_values = true, default_value_t = MANAGER_PORT, value_name = "PORT", value_parser = port())]
    pub manager_port: u16,
    /// TCP and UDP port that nodes use to check each other's health (gossip)
    #[arg(long, env = "PONTOON_GOSSIP_PORT", hide_env_values = true, default_value_t = GOSSIP_PORT, value_name = "PORT", value_parser = port())]
    pub gossip_port: u16,
    /// TCP port for the node API, which handles log, exec and image requests
    #[arg(long, env = "PONTOON_NODE_API_PORT", hide_env_values = true, default_value_t = NODE_PORT, value_name = "PORT", value_parser = port())]
    pub node_api_port: u16,
    /// Kubernetes API TCP port, which must match on all managers [default: the cluster's port, or
    /// 6443 in a new cluster]
    #[arg(long, env = "PONTOON_KUBE_PORT", hide_env_values = true, value_name = "PORT", value_parser = port())]
    pub kube_port: Option<u16>,
    /// VXLAN overlay UDP port, which must match on all nodes [default: the cluster's port, or 4789
    /// in a new cluster]
    #[arg(long, env = "PONTOON_VXLAN_PORT", hide_env_values = true, value_name = "PORT", value_parser = port())]
    pub vxlan_port: Option<u16>,
}

/// Port 0 is invalid, because other nodes must know the port.
fn port() -> clap::builder::RangedI64ValueParser<u16> {
    clap::value_parser!(u16).range(1..)
}

/// The log format.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    /// Readable lines
    Text,
    /// JSON lines
    Json,
    /// Plain text with log levels that the systemd journal understands
    Journal,
}

/// Registry options of the daemon.
#[derive(Args, Clone, Default)]
pub(crate) struct Registries {
    /// Allow an unverified certificate or plain HTTP for this registry or CIDR range (repeatable)
    #[arg(
        long,
        env = "PONTOON_INSECURE_REGISTRY",
        hide_env_values = true,
        value_delimiter = ',',
        value_name = "HOST:PORT"
    )]
    pub insecure_registry: Vec<String>,
    /// Registry mirror to try first when pulling images. Applies to Docker Hub unless you specify
    /// REGISTRY (repeatable)
    #[arg(long, value_name = "[REGISTRY=]URL")]
    pub registry_mirror: Vec<pontoon_config::registries::RegistryMirror>,
    /// Registry to use when an image name doesn't include a registry, as HOST[:PORT][/PATH]
    /// [default: Docker Hub]
    #[arg(long, value_name = "HOST")]
    pub default_registry: Option<String>,
    /// PEM file with certificates to trust when connecting to registries. Accepts CA or server
    /// certificates (repeatable)
    #[arg(long, value_name = "FILE")]
    pub registry_ca: Vec<PathBuf>,
}

/// Options of `init`.
#[derive(Args, Clone)]
#[command(mut_group(Confirm::GROUP, |group| group.requires("force_new_cluster")))]
pub(crate) struct InitOptions {
    /// Address to advertise to other nodes [default: the default route's address]
    #[arg(long, value_name = "ADDR")]
    pub advertise_addr: Option<IpAddr>,
    /// IP range for pods. Each node gets a /24 subnet [default: 10.244.0.0/16, or the next free
    /// range if this server uses it]
    #[arg(long, value_name = "CIDR", value_parser = cluster_range)]
    pub cluster_cidr: Option<String>,
    /// IP range for services [default: 10.96.0.0/16, or the next free range if this server uses it]
    #[arg(long, value_name = "CIDR", value_parser = service_range)]
    pub service_cidr: Option<String>,
    /// Recover the cluster from this manager's data. Use this if the other managers are permanently
    /// lost
    #[arg(long, conflicts_with_all = ["advertise_addr", "cluster_cidr", "service_cidr"])]
    pub force_new_cluster: bool,
    #[command(flatten)]
    pub confirm: Confirm,
}

/// Options of `join`.
#[derive(Args, Clone)]
pub(crate) struct JoinOptions {
    /// Join token, as printed by `pontoon join-token` on a manager; not needed if this node is
    /// already a member
    #[arg(long, group = "secret")]
    pub token: Option<String>,
    /// File with the token, or - for standard input
    #[arg(long, value_name = "FILE", conflicts_with = "token", group = "secret")]
    pub token_file: Option<PathBuf>,
    /// Address of a manager; the default port is 2377
    #[arg(value_name = "HOST[:PORT]", value_parser = manager_address)]
    pub manager: String,
    /// Address to advertise to other nodes [default: the address used to reach the manager]
    #[arg(long, value_name = "ADDR")]
    pub advertise_addr: Option<IpAddr>,
    /// Join even if this node is already in a cluster. Use this to rejoin a former manager after a
    /// restore. The node stays in the old cluster until the join is accepted. Volumes and a copy of
    /// the old state are kept
    #[arg(long, requires = "secret")]
    pub force: bool,
    #[command(flatten)]
    pub trial: TrialOptions,
}

/// The trial of the network that precedes a join.
#[derive(Args, Clone, Copy)]
pub(crate) struct TrialOptions {
    /// Skip the checks for unreachable nodes and for local networks that overlap the cluster's
    /// address ranges
    #[arg(long, env = pontoon_join::trial::SKIP_VARIABLE, hide_env_values = true)]
    pub skip_network_check: bool,
}

/// Options of `doctor`.
#[derive(Args, Clone)]
pub(crate) struct DoctorOptions {
    /// Test the connection to the manager at this address, without joining the cluster. Requires a
    /// token from `pontoon join-token`, as TOKEN@HOST or in --token-file
    #[arg(long, value_name = "[TOKEN@]HOST[:PORT]", value_parser = join_target)]
    pub join: Option<(Option<String>, String)>,
    /// File with the token for --join, or - for standard input
    #[arg(long, value_name = "FILE", requires = "join")]
    pub token_file: Option<PathBuf>,
    #[command(flatten)]
    pub ports: PortOptions,
    /// WireGuard UDP port for --join to test, if cluster traffic is encrypted
    #[arg(long, env = "PONTOON_TUNNEL_PORT", hide_env_values = true, default_value_t = pontoon_model::tunnel::DEFAULT_PORT, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1024..))]
    pub tunnel_port: u16,
}

/// Options of `leave`.
#[derive(Args, Clone)]
pub(crate) struct LeaveOptions {
    /// Leave even if no manager responds. The last manager keeps a copy of the cluster state
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub confirm: Confirm,
}

/// Options of `up`.
#[derive(Args, Clone)]
pub(crate) struct UpOptions {
    #[command(flatten)]
    pub daemon: DaemonOptions,
    /// Join the cluster of this manager instead of creating one
    #[arg(long, value_name = "[TOKEN@]HOST[:PORT]", value_parser = join_target, conflicts_with_all = ["cluster_cidr", "service_cidr"])]
    pub join: Option<(Option<String>, String)>,
    /// File with the token for --join, or - for standard input
    #[arg(long, value_name = "FILE", requires = "join")]
    pub token_file: Option<PathBuf>,
    #[command(flatten)]
    pub trial: TrialOptions,
    /// IP range for pods in a new cluster. Each node gets a /24 subnet [default: 10.244.0.0/16,
    /// or the next free range if this server uses it]
    #[arg(long, value_name = "CIDR", value_parser = cluster_range)]
    pub cluster_cidr: Option<String>,
    /// IP range for services in a new cluster [default: 10.96.0.0/16, or the next free range if
    /// this server uses it]
    #[arg(long, value_name = "CIDR", value_parser = service_range)]
    pub service_cidr: Option<String>,
}
