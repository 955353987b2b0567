//! The agent's configuration.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_network::NetworkConfig;
use pontoon_container::json_log::LogAttributes;
use pontoon_drbd::ReplicaConfig;
use pontoon_mounts::{HostResolver, volumes_dir};
use pontoon_plugins::KubeletDir;

use crate::volume::tokens::TokenSource;

/// A run of one of Docker's containers, as far as the attributes in its log depend on it.
#[derive(Debug)]
pub struct LoggedRun<'a> {
    pub pod: &'a Pod,
    /// The number of restarts before this run.
    pub restarts: u32,
    /// The node's ID in Docker; empty without a cluster.
    pub node_id: &'a str,
    pub image_id: &'a str,
    pub env: &'a [(String, String)],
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
    /// Persistent data: pod records, logs and disk volumes are in `pods/`.
    pub data_dir: PathBuf,
    /// Runtime data, preferably on a tmpfs: Secrets and ConfigMaps of pods are in `pods/`.
    pub run_dir: PathBuf,
    /// What plugins know as `/var/lib/kubelet`.
    pub kubelet_dir: KubeletDir,
    /// Whether the node belongs to a cluster. See [`Self::without_cluster`].
    pub in_cluster: bool,
    /// The settings of the node's networking.
    pub network: NetworkConfig,
    /// Pontoon's version, for `containerRuntimeVersion` in the node's status.
    pub version: String,
    /// The version of Kubernetes' API, for `kubeletVersion` in the node's status.
    pub kubernetes_version: String,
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
    /// Whether the host ports of Docker's tasks are also published on IPv6.
    pub ipv6_ports: bool,
    /// The longest round trip to another node.
    pub max_round_trip: std::time::Duration,
    /// Whether containers get the AppArmor profile.
    pub apparmor: bool,
    /// For how long the node keeps reporting pressure after a resource was low.
    pub pressure_transition_period: std::time::Duration,
    /// Whether pods are evicted when memory is low.
    pub evicts_for_memory: bool,
}

impl AgentConfig {
    /// Where this node serves Docker's API.
    #[must_use]
    pub fn docker_socket(&self) -> PathBuf {
        self.run_dir.join("docker.sock")
    }

    /// The default configuration.
    pub fn new(
        node_name: impl Into<String>,
        node_address: Ipv4Addr,
        data_dir: impl Into<PathBuf>,
        run_dir: impl Into<PathBuf>,
    ) -> Self {
        let (node_name, data_dir, run_dir): (String, PathBuf, PathBuf) =
            (node_name.into(), data_dir.into(), run_dir.into());
        let mut network = NetworkConfig::new(&node_name, node_address, &data_dir, &run_dir);
        network.cluster_tcp_ports.push(pontoon_drbd::PORTS.start..=pontoon_drbd::PORTS.end - 1);
        Self {
            node_name,
            node_address,
            public_address: None,
            kubelet_dir: KubeletDir::in_data_dir(&data_dir),
            data_dir,
            run_dir,
            in_cluster: true,
            network,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            kubernetes_version: pontoon_model::version::kubernetes_version(env!(
                "CARGO_PKG_VERSION"
            )),
            resolver: None,
            tokens: None,
            log_attributes: |_| LogAttributes::new(),
            api_port: 10_250,
            max_pods: 110,
            pod_pids_limit: Some(4096),
            ipv6_ports: false,
            max_round_trip: std::time::Duration::ZERO,
            apparmor: false,
            pressure_transition_period: std::time::Duration::ZERO,
            evicts_for_memory: true,
        }
    }

    /// What the copies of replicated volumes need of this.
    pub(crate) fn replicas(&self) -> ReplicaConfig {
        ReplicaConfig {
            node: self.node_name.clone(),
            address: self.node_address,
            volumes_dir: volumes_dir(&self.data_dir),
            run_dir: self.run_dir.clone(),
            table: format!("{}-replication", self.network.table),
            max_round_trip: self.max_round_trip,
        }
    }

    /// The configuration of a node that runs only local pods.
    #[must_use]
    pub fn without_cluster(self) -> Self {
        Self { in_cluster: false, network: self.network.without_cluster(), ..self }
    }
}
