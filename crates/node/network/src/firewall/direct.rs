//! Evaluates the host's firewall for direct routes. Probes try only one port, and a rule that the
//! owner wrote for strangers on the outer link may drop another.

use std::net::Ipv4Addr;
use std::sync::Arc;

use pontoon_ip_family::IpFamily;

use super::packet::{ANY_PORT, Packet};
use super::{Firewall, RequiredTraffic, device_indexes};
use crate::{Result, TransportProtocol, network};

impl Firewall {
    /// Whether no rule can drop packets between this node's pods and those of `needs.peer`, on
    /// `needs.underlay` or on the overlay. Direct routes would bypass a rule for the overlay.
    pub async fn forwards_all_ports(&self, needs: RequiredTraffic) -> Result<bool> {
        let inner = Arc::clone(&self.0);
        network::blocking("check the host's firewall", move || {
            for packet in inner.netns.run_inside(|| packets(&needs))?? {
                if !inner.admits(packet)? {
                    return Ok(false);
                }
            }
            Ok(true)
        })
        .await
    }
}

fn packets(needs: &RequiredTraffic) -> Result<Vec<Packet>> {
    let Some((_, peer_pod)) = needs.peer else { return Ok(Vec::new()) };
    let local = (&needs.bridge, Ipv4Addr::from_bits(needs.gateway.to_bits() + 1));
    let links = needs.underlay.iter().chain([&needs.overlay]);
    let ways = links.flat_map(|link| [(local, (link, peer_pod)), ((link, peer_pod), local)]);

    let (indexes, mut packets) = (device_indexes(needs)?, Vec::new());
    for ((input, source), (output, destination)) in ways {
        packets.extend([TransportProtocol::Tcp, TransportProtocol::Udp].map(|protocol| Packet {
            family: IpFamily::V4,
            input: input.clone(),
            output: Some(output.clone()),
            indexes: indexes.clone(),
            source,
            destination,
            protocol,
            source_port: ANY_PORT,
            destination_port: ANY_PORT,
            is_reply: false,
        }));
    }
    Ok(packets)
}
