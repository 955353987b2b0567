//! The segment of one network on this node. Remembers what was written to the kernel, and writes
//! only what has changed.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use ipnet::Ipv4Net;
use pontoon_agent_state::Assignments;
use pontoon_discovery::networks::JoinedNetwork;
use pontoon_model::networks::NetworkAttachment;
use pontoon_network::{NetworkError, PeerPaths, ServiceTable, wireguard};
use pontoon_paths::Choices;
use tokio::time::Instant;

use super::driver::{SegmentDriver, SegmentSpec};
use super::segment_services::SegmentServices;
use crate::config::NetworkConfig;
use crate::cures::segment_paths;

/// The settings of a segment.
#[derive(Debug, PartialEq)]
pub(super) struct SegmentSettings {
    vni: u32,
    subnet: Ipv4Net,
    gateway: Ipv4Addr,
    mtu: u32,
    is_encrypted: bool,
    /// See [`NetworkConfig::underlay`].
    local: Option<Ipv4Addr>,
    paths: PeerPaths,
}

impl SegmentSettings {
    /// The settings of the network to which this attachment belongs. `plain_mtu` is the largest MTU
    /// outside of the tunnel.
    pub(super) fn of(
        attachment: &NetworkAttachment,
        config: &NetworkConfig,
        assignments: &Assignments,
        choices: &Choices,
        plain_mtu: u32,
    ) -> Self {
        let is_encrypted = attachment.encrypted || assignments.is_encrypted();
        let node_mtu = if is_encrypted { wireguard::overlay_mtu(plain_mtu) } else { plain_mtu };
        let mtu = attachment.mtu.map_or(node_mtu, |mtu| mtu.min(node_mtu));
        Self {
            vni: attachment.vni,
            subnet: attachment.subnet,
            gateway: attachment.gateway,
            mtu,
            is_encrypted,
            local: config.underlay(assignments, is_encrypted),
            paths: segment_paths(assignments, choices, is_encrypted, mtu),
        }
    }
}

/// The addresses of the members on other nodes, each with that of its node.
pub(super) type RemoteMembers = BTreeMap<Ipv4Addr, Ipv4Addr>;

/// The segment of a network, with what this daemon last wrote to the kernel. `None` means unknown,
/// as after an error.
#[derive(Default)]
pub(super) struct NetworkSegment {
    settings: Option<SegmentSettings>,
    members: Option<RemoteMembers>,
    services: SegmentServices,
    table: Option<Arc<ServiceTable>>,
    /// The MTU that the pods were last given.
    pods_mtu: Option<u32>,
    /// When the last pod left the network.
    pub(super) unused_since: Option<Instant>,
}

impl NetworkSegment {
    /// Whether the kernel has everything, as far as this daemon knows.
    pub(super) fn is_written(&self) -> bool {
        self.settings.is_some() && self.members.is_some() && self.table.is_some()
    }

    /// The addresses in the tunnel to which the segment sends.
    pub(super) fn tunnel_partners(&self) -> impl Iterator<Item = Ipv4Addr> {
        let is_encrypted = self.settings.as_ref().is_some_and(|settings| settings.is_encrypted);
        let members = self.members.as_ref().filter(|_| is_encrypted && self.unused_since.is_none());
        members.into_iter().flat_map(RemoteMembers::values).copied()
    }

    /// Whether the MTU has changed since the last call.
    pub(super) fn has_new_mtu(&mut self) -> bool {
        self.settings.as_ref().is_some_and(|new| self.pods_mtu.replace(new.mtu) != Some(new.mtu))
    }

    /// Creates or repairs the segment if the settings have changed, or if `must_check` is set
    /// because another program may have changed it. Its members and Services must be written again
    /// then.
    pub(super) async fn ensure(
        &mut self,
        driver: &dyn SegmentDriver,
        id: &str,
        config: &NetworkConfig,
        settings: SegmentSettings,
        must_check: bool,
    ) -> Result<(), NetworkError> {
        if self.settings.as_ref() == Some(&settings) && !must_check {
            return Ok(());
        }
        (self.settings, self.members, self.table) = (None, None, None);
        let spec = SegmentSpec {
            vni: settings.vni,
            subnet: settings.subnet,
            gateway: settings.gateway,
            mtu: settings.mtu,
            local: settings.local.unwrap_or(config.node_address),
            port: config.vxlan_port,
            paths: settings.paths.clone(),
        };
        driver.ensure(id, spec).await?;
        self.settings = Some(settings);
        Ok(())
    }

    /// Writes the members and Services that have changed.
    pub(super) async fn write(
        &mut self,
        driver: &dyn SegmentDriver,
        id: &str,
        network: &JoinedNetwork,
        (assignments, this_node): (&Assignments, &str),
    ) -> Result<(), NetworkError> {
        let Some(settings) = &self.settings else { return Ok(()) };
        let remote = |(address, node): (Ipv4Addr, &str)| {
            let is_reachable = settings.local.is_some() && node != this_node;
            let underlay = assignments.underlay(node, settings.is_encrypted);
            Some((address, underlay.filter(|_| is_reachable)?))
        };
        let members: RemoteMembers = network.members().filter_map(remote).collect();
        if self.members.as_ref() != Some(&members) {
            self.members = None;
            driver.set_members(id, members.clone()).await?;
            self.members = Some(members);
        }
        self.services.update(network.services());
        let table = self.services.table(settings.subnet);
        if self.table.as_deref() != Some(&table) {
            self.table = None;
            let table = Arc::new(table);
            driver.sync_services(id, table.clone()).await?;
            self.table = Some(table);
        }
        Ok(())
    }
}
