//! The settings of the node's networking.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;

use ipnet::Ipv4Net;
use pontoon_agent_state::Assignments;
use pontoon_discovery::dns::OtherDomain;
use pontoon_network::TransportProtocol;

/// The settings of the node's networking that do not come from the cluster's objects.
#[derive(Clone, Debug)]
pub struct NetworkConfig {
    /// The node's name.
    pub node_name: String,
    /// The address by which other nodes reach this one.
    pub node_address: Ipv4Addr,
    /// The address that the node advertises, if that is of IPv6. The former is then in the tunnel.
    pub advertised_ipv6: Option<Ipv6Addr>,
    /// Persistent data, such as the proxy's.
    pub data_dir: PathBuf,
    /// Runtime data, preferably on a tmpfs.
    pub run_dir: PathBuf,
    /// Whether the node belongs to a cluster. See [`Self::without_cluster`].
    pub in_cluster: bool,
    /// Whether it's a member of a cluster, even one that can't run just now.
    pub has_membership: bool,
    /// The only address at which the node accepts VXLAN packets; `None` for all.
    pub listen_address: Option<Ipv4Addr>,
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
    /// The tunnel's interface name, 1 to 15 bytes, and its UDP port.
    pub tunnel: String,
    pub tunnel_port: u16,
    /// The TCP ports at which nodes connect to each other.
    pub cluster_tcp_ports: Vec<RangeInclusive<u16>>,
    /// The ports of the daemon's APIs, which containers may use despite the host's firewall.
    pub daemon_ports: Vec<(TransportProtocol, u16)>,
    /// The name of the main nftables table, and the prefix of the other tables' names.
    pub table: String,
    /// The node's resolver configuration, for names outside of the cluster.
    pub resolv_conf: PathBuf,
    /// The file in which systemd-resolved lists its upstream servers, which pods need instead of
    /// its stub resolver.
    pub upstream_resolv_conf: PathBuf,
    /// Another domain that the node's DNS server answers.
    pub other_domain: Option<Arc<dyn OtherDomain>>,
    /// Networks outside of the cluster from which the node forwards connections to pods and
    /// Services.
    pub forward_from: Vec<Ipv4Net>,
    /// Whether pods may connect to the cloud's metadata service, and their probes and hooks to that
    /// and to link-local addresses.
    pub allow_metadata: bool,
    /// Whether pods may send from any address or MAC.
    pub allow_spoofing: bool,
    /// Networks without nodes, to which pods may send on the overlay's UDP port.
    pub allow_vxlan_to: Vec<Ipv4Net>,
}

impl NetworkConfig {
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
            advertised_ipv6: None,
            data_dir: data_dir.into(),
            run_dir: run_dir.into(),
            in_cluster: true,
            has_membership: false,
            listen_address: None,
            cluster_domain: pontoon_model::names::CLUSTER_DOMAIN.to_owned(),
            cluster_cidr: range(pontoon_model::names::CLUSTER_CIDR),
            service_cidr: range(pontoon_model::names::SERVICE_CIDR),
            bridge: "pontoon0".to_owned(),
            vxlan: "pontoon-vx".to_owned(),
            vxlan_id: 1,
            vxlan_port: 4789,
            tunnel: "pontoon-wg".to_owned(),
            tunnel_port: pontoon_model::tunnel::DEFAULT_PORT,
            cluster_tcp_ports: Vec::new(),
            daemon_ports: Vec::new(),
            table: "pontoon".to_owned(),
            resolv_conf: PathBuf::from("/etc/resolv.conf"),
            upstream_resolv_conf: PathBuf::from("/run/systemd/resolve/resolv.conf"),
            other_domain: None,
            forward_from: Vec::new(),
            allow_metadata: false,
            allow_spoofing: false,
            allow_vxlan_to: Vec::new(),
        }
    }

    /// This node's end of an overlay inside the tunnel or outside. It has none inside until the
    /// managers have its key.
    pub(crate) fn underlay(
        &self,
        assignments: &Assignments,
        is_encrypted: bool,
    ) -> Option<Ipv4Addr> {
        match is_encrypted {
            true => assignments.underlay(&self.node_name, is_encrypted),
            false => Some(self.node_address),
        }
    }

    /// The configuration of a node that runs only local pods. No address is a pod's or a Service's.
    #[must_use]
    pub fn without_cluster(self) -> Self {
        let nothing = Ipv4Net::from(Ipv4Addr::UNSPECIFIED);
        Self { in_cluster: false, cluster_cidr: nothing, service_cidr: nothing, ..self }
    }
}
