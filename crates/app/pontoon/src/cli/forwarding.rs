//! Options of the pod network's packet filter.

use clap::Args;
use pontoon_config::{Ipv4Net, parse_network};

/// Connections that the packet filter allows in addition.
#[derive(Args, Clone, Default)]
pub(crate) struct ForwardingOptions {
    /// Allow connections from this external network, such as a VPN or Docker network. Clients can
    /// then reach pods, services and any other network on this host. Use 0.0.0.0/0 to allow all
    /// (repeatable)
    #[arg(long, env = "PONTOON_FORWARD_FROM", hide_env_values = true, value_delimiter = ',', value_name = "CIDR", value_parser = parse_network)]
    pub forward_from: Vec<Ipv4Net>,
    /// Let pods reach the cloud metadata service (such as 169.254.169.254), which may expose this
    /// server's credentials. Also lets health checks use link-local addresses
    #[arg(long, env = "PONTOON_ALLOW_METADATA", hide_env_values = true)]
    pub allow_metadata: bool,
    /// Allow pods to send from any IP or MAC address, for keepalived or VPN routers. Pods can then
    /// impersonate each other
    #[arg(long, env = "PONTOON_ALLOW_SPOOFING", hide_env_values = true)]
    pub allow_spoofing: bool,
    /// Allow pods to send VXLAN traffic (UDP port 4789 by default) to this external network. The
    /// network must not include any of your nodes (repeatable)
    #[arg(long, env = "PONTOON_ALLOW_VXLAN_TO", hide_env_values = true, value_delimiter = ',', value_name = "CIDR", value_parser = parse_network)]
    pub allow_vxlan_to: Vec<Ipv4Net>,
}
