//! What a node needs from the host's firewall beside the traffic of pods: open ports for sites, and
//! a way out for builds.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use pontoon_network::{Allowance, Certainty, MissingRule, NetworkError, NodeDevices};

use crate::config::NetworkConfig;
use crate::network::NodeNetwork;
use crate::pod_network::PodNetwork;

/// The device of the default bridge network, which builds use. A Docker engine on the same host
/// would take `docker0` over.
pub const DEFAULT_BRIDGE: &str = "pn-docker0";
/// The ports of sites.
pub const SITE_PORTS: [u16; 2] = [80, 443];
/// Ends each message about traffic that the firewall drops. A single command covers all kinds of
/// traffic, so that the user doesn't meet them one by one.
pub const FIREWALL_ADVICE: &str =
    "to add all the rules that Pontoon needs, run: pontoon firewall allow";

/// The network by which a build step reaches the outside.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BuildNetwork {
    /// The default bridge network, as with Docker.
    Bridge,
    /// The pod network, because the host's firewall only allows that one.
    Pods,
    /// The firewall blocks both. The message says where, and what to do.
    Blocked(String),
}

impl NetworkConfig {
    /// The node's devices. Without a `gateway`, the first address of the cluster's range is used.
    #[must_use]
    pub fn devices(&self, gateway: Option<Ipv4Addr>) -> NodeDevices {
        let first = || self.cluster_cidr.hosts().next().unwrap_or(self.node_address);
        NodeDevices {
            bridge: self.bridge.clone(),
            gateway: gateway.unwrap_or_else(first),
            overlay: self.vxlan.clone(),
            tunnel: self.tunnel.clone(),
            builds: DEFAULT_BRIDGE.to_owned(),
        }
    }
}

/// Lists the kinds of traffic that these rules would allow, and the chains that drop them.
#[must_use]
pub fn describe_missing<'a>(
    devices: &NodeDevices,
    missing: impl IntoIterator<Item = &'a MissingRule>,
) -> Option<String> {
    let mut kinds = Vec::new();
    let mut chains = BTreeSet::new();
    for MissingRule { rule, dropped_by, .. } in missing {
        let kind = devices.describe(&rule.allowance);
        if !kinds.contains(&kind) {
            kinds.push(kind);
        }
        chains.insert(format!("table {} {}, chain {dropped_by}", rule.family, rule.table));
    }
    let chains = Vec::from_iter(chains).join("; ");
    (!kinds.is_empty()).then(|| format!("{} ({chains})", kinds.join(", ")))
}

impl NodeNetwork {
    /// Chooses the network for a build step. If the rules can't be read, that is the usual one.
    pub(crate) async fn build_network(&self) -> BuildNetwork {
        let from = |device: &str| Allowance::ForwardFrom { device: device.to_owned() };
        let of_builds = from(DEFAULT_BRIDGE);
        let wanted = vec![of_builds.clone(), from(&self.config().bridge)];
        let mut missing = self.missing_rules(wanted).await.unwrap_or_default();
        missing.retain(|one| one.certainty >= Certainty::Probable && !one.is_automatic);

        let (builds, pods): (Vec<_>, Vec<_>) =
            missing.into_iter().partition(|one| one.rule.allowance == of_builds);
        if builds.is_empty() {
            return BuildNetwork::Bridge;
        }
        if pods.is_empty() && self.gateway().is_some() {
            return BuildNetwork::Pods;
        }
        self.describe_drops(&builds).map_or(BuildNetwork::Bridge, BuildNetwork::Blocked)
    }

    /// Says which of these ports the firewall closes to visitors.
    pub(crate) async fn closed_site_ports(
        &self,
        ports: &[u16],
    ) -> Result<Option<String>, NetworkError> {
        if ports.is_empty() {
            return Ok(None);
        }
        let wanted = ports.iter().map(|port| Allowance::Public { port: *port }).collect();
        Ok(self.describe_drops(&self.missing_rules(wanted).await?))
    }

    /// Says why the DNS queries of pods may not arrive, if the firewall can be the reason.
    pub(crate) async fn explain_lost_queries(&self) -> Option<String> {
        let wanted = vec![Allowance::Input { device: self.config().bridge.clone() }];
        let missing = self.missing_rules(wanted).await.ok()?;
        let what = describe_missing(&self.config().devices(self.gateway()), &missing)?;
        Some(format!("the host's firewall can drop {what}; {FIREWALL_ADVICE}"))
    }

    async fn missing_rules(
        &self,
        wanted: Vec<Allowance>,
    ) -> Result<Vec<MissingRule>, NetworkError> {
        let devices = self.config().devices(self.gateway());
        self.firewall.firewall.missing_rules(self.kernel(), devices, wanted).await
    }

    /// Describes the drops that are certain.
    fn describe_drops(&self, missing: &[MissingRule]) -> Option<String> {
        let certain = missing.iter().filter(|one| one.certainty == Certainty::Certain);
        let what = describe_missing(&self.config().devices(self.gateway()), certain)?;
        Some(format!("the host's firewall drops {what}; {FIREWALL_ADVICE}"))
    }
}
