//! Options of the pod network's packet filter.

use clap::Args;
use pontoon_config::{Ipv4Net, parse_network};

/// Connections that the packet filter allows in addition.
#[derive(Args, Clone, Default)]
pub(crate) struct ForwardingOptions {
    /// External network, such as a VPN's or Docker's, from which this node forwards connections to
    /// pods, services and other networks of the host; repeatable; 0.0.0.0/0 allows all
    #[arg(long, env = "PONTOON_FORWARD_FROM", hide_env_values = true, value_delimiter = ',', value_name = "CIDR", value_parser = parse_network)]
    pub forward_from: Vec<Ipv4Net>,
    /// Allow pods to reach the cloud's metadata service, such as 169.254.169.254, which may expose
    /// this server's credentials, and their probes to use link-local addresses
    #[arg(long, env = "PONTOON_ALLOW_METADATA", hide_env_values = true)]
    pub allow_metadata: bool,
    /// Allow pods to send from any address or MAC, as keepalived or VPN routers in pods need; they
    /// can then pose as other pods
    #[arg(long, env = "PONTOON_ALLOW_SPOOFING", hide_env_values = true)]
    pub allow_spoofing: bool,
    /// Allow pods to send to the overlay's UDP port in this external network; repeatable; it must
    /// not include any node's address
    #[arg(long, env = "PONTOON_ALLOW_VXLAN_TO", hide_env_values = true, value_delimiter = ',', value_name = "CIDR", value_parser = parse_network)]
    pub allow_vxlan_to: Vec<Ipv4Net>,
}
