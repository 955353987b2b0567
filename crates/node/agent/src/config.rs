//! The agent's configuration.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ipnet::Ipv4Net;
use pontoon_container::json_log::LogAttributes;
use pontoon_discovery::dns::OtherDomain;

use crate::logs::LoggedRun;
use crate::volume::nfs::HostResolver;
use crate::volume::tokens::TokenSource;

/// The file with the end of the node's lease on pods that must not run on two nodes, in the agent's
/// runtime directory. See [`pontoon_container::lease`].
#[must_use]
pub fn lease_file(run_dir: &Path) -> PathBuf {
    run_dir.join("pod-lease")
}

/// The agent's settings that do not come from the cluster's objects.
#[derive(Clone, Debug)]
pub struct AgentConfig {
    /// The node's name.
    pub node_name: String,
    /// The address by which other nodes reach this one.
    pub node_address: Ipv4Addr,
    /// The address by which clients outside of the cluster reach it, if that is another one.
    pub public_address: Option<Ipv4Addr>,
    /// The only address at which the node accepts VXLAN packets; `None` for all.
    pub listen_address: Option<Ipv4Addr>,
    /// Persistent data: pod records, logs and disk volumes are in `pods/`.
    pub data_dir: PathBuf,
    /// Runtime data, preferably on a tmpfs: Secrets and ConfigMaps of pods are in `pods/`.
    pub run_dir: PathBuf,
    /// Whether the node belongs to a cluster. See [`Self::without_cluster`].
    pub in_cluster: bool,
    /// The cluster's domain.
    pub cluster_domain: String,
    /// The address range of all pods.
    pub cluster_cidr: Ipv4Net,
    /// The address range of all Services.
    pub service_cidr: Ipv4Net,
    /// The bridge's interface name, 1 to 15 bytes.
    pub bridge: String,
    /// The VXLAN device's interface name, 1 to 15 bytes.
    pub vxlan: String,
    /// VXLAN network identifier.
    pub vxlan_id: u32,
    /// VXLAN UDP port.
    pub vxlan_port: u16,
    /// The name of the main nftables table, and the prefix of the other tables' names.
    pub table: String,
    /// Pontoon's version, for `containerRuntimeVersion` in the node's status.
    pub version: String,
    /// The version of Kubernetes' API, for `kubeletVersion` in the node's status.
    pub kubernetes_version: String,
    /// The node's resolver configuration, for names outside of the cluster.
    pub resolv_conf: PathBuf,
    /// The file in which systemd-resolved lists its upstream servers, which pods need instead of
    /// its stub resolver.
    pub upstream_resolv_conf: PathBuf,
    /// Another domain that the node's DNS server answers.
    pub other_domain: Option<Arc<dyn OtherDomain>>,
    /// Looks up the servers of NFS volumes.
    pub resolver: Option<Arc<dyn HostResolver>>,
    /// Issues the tokens of service accounts in the pods' volumes.
    pub tokens: Option<Arc<dyn TokenSource>>,
    /// Chooses the attributes in the log of one of Docker's containers.
    pub log_attributes: fn(&LoggedRun<'_>) -> LogAttributes,
    /// The port of the node API, for the node's status.
    pub api_port: u16,
    /// The maximum number of pods, for the node's status.
    pub max_pods: u32,
    /// The maximum number of processes and threads in a pod; `None` disables the limit.
    pub pod_pids_limit: Option<u64>,
    /// Networks outside of the cluster from which the node forwards connections to pods and
    /// Services.
    pub forward_from: Vec<Ipv4Net>,
    /// Whether pods may connect to the cloud's metadata service, and their probes and hooks to that
    /// and to link-local addresses.
    pub allow_metadata: bool,
    /// Whether pods may send from any address or MAC.
    pub allow_spoofing: bool,
    /// Whether containers can write to the volumes of ConfigMaps, Secrets, the downward API and
    /// projected sources. They get copies then, which are not updated.
    pub writable_config_volumes: bool,
    /// Whether the host ports of Docker's tasks are also published on IPv6.
    pub ipv6_ports: bool,
    /// Whether containers get the AppArmor profile.
    pub apparmor: bool,
    /// For how long the node keeps reporting pressure after a resource was low.
    pub pressure_transition_period: std::time::Duration,
    /// Whether pods are evicted when memory is low, and when inodes are.
    pub evicts_for_memory: bool,
    pub evicts_for_inodes: bool,
}

impl AgentConfig {
    /// The default configuration: the cluster's ranges, interface names, ports and system files.
    pub fn new(
        node_name: impl Into<String>,
        node_address: Ipv4Addr,
        data_dir: impl Into<PathBuf>,
        run_dir: impl Into<PathBuf>,
    ) -> Self {
        let range = |text: &str| text.parse().expect("the default ranges are valid");
        Self {
            node_name: node_name.into(),
            node_address,
            public_address: None,
            listen_address: None,
            data_dir: data_dir.into(),
            run_dir: run_dir.into(),
            in_cluster: true,
            cluster_domain: pontoon_model::names::CLUSTER_DOMAIN.to_owned(),
            cluster_cidr: range(pontoon_model::names::CLUSTER_CIDR),
            service_cidr: range(pontoon_model::names::SERVICE_CIDR),
            bridge: "pontoon0".to_owned(),
            vxlan: "pontoon-vx".to_owned(),
            vxlan_id: 1,
            vxlan_port: 4789,
            table: "pontoon".to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            kubernetes_version: pontoon_model::version::kubernetes_version(env!(
                "CARGO_PKG_VERSION"
            )),
            resolv_conf: PathBuf::from("/etc/resolv.conf"),
            upstream_resolv_conf: PathBuf::from("/run/systemd/resolve/resolv.conf"),
            other_domain: None,
            resolver: None,
            tokens: None,
            log_attributes: |_| LogAttributes::new(),
            api_port: 10_250,
            max_pods: 110,
            pod_pids_limit: Some(4096),
            forward_from: Vec::new(),
            allow_metadata: false,
            allow_spoofing: false,
            writable_config_volumes: false,
            ipv6_ports: false,
            apparmor: false,
            pressure_transition_period: std::time::Duration::ZERO,
            evicts_for_memory: true,
            evicts_for_inodes: true,
        }
    }

    /// The configuration of a node that runs only local pods. No address is a pod's or a Service's.
    #[must_use]
    pub fn without_cluster(self) -> Self {
        let nothing = Ipv4Net::from(Ipv4Addr::UNSPECIFIED);
        Self { in_cluster: false, cluster_cidr: nothing, service_cidr: nothing, ..self }
    }
}
