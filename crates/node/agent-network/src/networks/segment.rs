//! The segment of one network on this node. Remembers what was written to the kernel, and writes
//! only what has changed.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use ipnet::Ipv4Net;
use pontoon_discovery::networks::JoinedNetwork;
use pontoon_model::networks::NetworkAttachment;
use pontoon_network::{NetworkError, ServiceTable};
use tokio::time::Instant;

use super::driver::{SegmentDriver, SegmentSpec};
use super::segment_services::SegmentServices;
use crate::config::NetworkConfig;

/// The settings of a segment, which do not change while a network exists.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct SegmentSettings {
    vni: u32,
    subnet: Ipv4Net,
    gateway: Ipv4Addr,
    mtu: u32,
}

impl SegmentSettings {
    /// The settings of the network to which this attachment belongs. `node_mtu` is the largest MTU
    /// that the node's underlay allows.
    pub(super) fn of(attachment: &NetworkAttachment, node_mtu: u32) -> Self {
        Self {
            vni: attachment.vni,
            subnet: attachment.subnet,
            gateway: attachment.gateway,
            mtu: attachment.mtu.map_or(node_mtu, |mtu| mtu.min(node_mtu)),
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
    /// When the last pod left the network.
    pub(super) unused_since: Option<Instant>,
}

impl NetworkSegment {
    /// Whether the kernel has everything, as far as this daemon knows.
    pub(super) fn is_written(&self) -> bool {
        self.settings.is_some() && self.members.is_some() && self.table.is_some()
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
        if self.settings == Some(settings) && !must_check {
            return Ok(());
        }
        (self.settings, self.members, self.table) = (None, None, None);
        let spec = SegmentSpec {
            vni: settings.vni,
            subnet: settings.subnet,
            gateway: settings.gateway,
            mtu: settings.mtu,
            local: config.node_address,
            port: config.vxlan_port,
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
        nodes: &BTreeMap<String, Ipv4Addr>,
    ) -> Result<(), NetworkError> {
        let Some(settings) = self.settings else { return Ok(()) };
        let remote = |(address, node): (Ipv4Addr, &str)| Some((address, *nodes.get(node)?));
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
