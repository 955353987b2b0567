//! Evaluates the match extensions of iptables that firewalls commonly use. All others are unknown.

use super::packet::Packet;
use crate::TransportProtocol;

/// `XT_CONNTRACK_STATE`, the only conntrack match that is evaluated.
const CONNECTION_STATE: u16 = 1;
/// `XT_CONNTRACK_STATE_ALIAS`: the rule was written with `-m state`, which means the same.
const STATE_ALIAS: u16 = 1 << 13;
/// Offset in `xt_conntrack_mtinfo` (revisions 1 to 3) of the flags that say what is matched. The
/// inversions follow, and then the states.
const CONNECTION_FLAGS: usize = 146;

/// Whether an extension matches; `None` if unknown.
pub(super) fn matches(name: &str, revision: u32, info: &[u8], packet: &Packet) -> Option<bool> {
    match name {
        "comment" => Some(true),
        // Simulated packets have no routing header.
        "rt" => Some(false),
        "tcp" => tcp(info, packet),
        "udp" => {
            let inversions = *info.get(8)?;
            Some(apply_inversion(match_ports(info, packet)?, inversions))
        }
        "multiport" if revision == 1 => multiport(info, packet),
        "addrtype" if revision == 1 => address_type(info, packet),
        "state" => Some(packet.ct_state() & ne_u32(info)? != 0),
        "conntrack" if revision > 0 => conntrack(revision, info, packet),
        _ => None,
    }
}

/// Whether source and destination port are in the two port ranges at the beginning of `info`.
fn match_ports(info: &[u8], packet: &Packet) -> Option<[bool; 2]> {
    let at = |offset: usize| ne_u16(info.get(offset..)?);
    let [source, destination] = packet.ports()?;
    Some([(at(0)?..=at(2)?).contains(&source), (at(4)?..=at(6)?).contains(&destination)])
}

/// Whether both ports match. The lowest two bits of `inversions` invert the results for source and
/// destination.
fn apply_inversion([source, destination]: [bool; 2], inversions: u8) -> bool {
    (source != (inversions & 1 != 0)) && (destination != (inversions & 2 != 0))
}

/// `xt_tcp`: two port ranges, an option, a flag mask, the flags to match, and inversions, whose
/// third bit is for the flags.
fn tcp(info: &[u8], packet: &Packet) -> Option<bool> {
    let ports = match_ports(info, packet)?;
    let [option, mask, expected, inversions] = *info.get(8..12)?.first_chunk()?;
    if packet.protocol != TransportProtocol::Tcp {
        return Some(false);
    }
    if option != 0 {
        return None;
    }
    let flags_match = (packet.tcp_flags() & mask == expected) != (inversions & 4 != 0);
    Some(flags_match && apply_inversion(ports, inversions))
}

/// `xt_multiport_v1`: which end (0 source, 1 destination, 2 either), the count, 15 ports, for each
/// whether it begins a range that the next one ends, and whether the result is inverted.
fn multiport(info: &[u8], packet: &Packet) -> Option<bool> {
    const STARTS_RANGE: usize = 32;
    const INVERTED: usize = 47;
    let [end, count] = *info.first_chunk()?;
    let port = |index: usize| ne_u16(info.get(2 + 2 * index..)?);
    let mut is_match = false;
    let mut index = 0;
    while index < usize::from(count.min(15)) {
        let low = port(index)?;
        let is_range = *info.get(STARTS_RANGE + index)? != 0;
        index += usize::from(is_range);
        let range = low..=port(index)?;
        let [source, destination] = packet.ports()?.map(|port| range.contains(&port));
        is_match |= match end {
            0 => source,
            1 => destination,
            _ => source || destination,
        };
        index += 1;
    }
    Some(is_match != (*info.get(INVERTED)? != 0))
}

/// `xt_addrtype_info_v1`: address types of source and destination, and inversion flags.
fn address_type(info: &[u8], packet: &Packet) -> Option<bool> {
    const UNICAST: u16 = 1 << 1;
    const LOCAL: u16 = 1 << 2;
    let (source, destination, flags) =
        (ne_u16(info)?, ne_u16(info.get(2..)?)?, ne_u32(info.get(4..)?)?);
    if flags > 3 {
        return None;
    }
    let is_match = |types: u16, actual: u16, inversion: u32| {
        types == 0 || (types & actual != 0) != (flags & inversion != 0)
    };
    let destination_type = if packet.output.is_none() { LOCAL } else { UNICAST };
    let source_type = if packet.input.is_empty() { LOCAL } else { UNICAST };
    Some(is_match(source, source_type, 1) && is_match(destination, destination_type, 2))
}

/// `xt_conntrack_mtinfo`, of which only the state is evaluated. The bits of
/// `XT_CONNTRACK_STATE_BIT` are the same as those of `ct state`.
fn conntrack(revision: u32, info: &[u8], packet: &Packet) -> Option<bool> {
    let at = |offset: usize| ne_u16(info.get(CONNECTION_FLAGS + offset..)?);
    let (conditions, inversions) = (at(0)? & !STATE_ALIAS, at(2)?);
    if conditions & !CONNECTION_STATE != 0 {
        return None;
    }
    if conditions == 0 {
        return Some(true);
    }
    // The first revision has one byte for the states.
    let states = if revision == 1 { u16::from(*info.get(CONNECTION_FLAGS + 4)?) } else { at(4)? };
    Some((packet.ct_state() & u32::from(states) != 0) != (inversions & CONNECTION_STATE != 0))
}

fn ne_u16(bytes: &[u8]) -> Option<u16> {
    bytes.first_chunk().map(|bytes| u16::from_ne_bytes(*bytes))
}

fn ne_u32(bytes: &[u8]) -> Option<u32> {
    bytes.first_chunk().map(|bytes| u32::from_ne_bytes(*bytes))
}
