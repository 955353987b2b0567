//! Elements of sets and maps. Keys are concatenations of four-byte fields, as in the kernel's
//! registers.

use super::table::TransportProtocol;
use crate::mac;
use pontoon_ip_family::{IpFamily, last_bits, octets};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// The size of a register. In a concatenated key a MAC takes two, an IPv6 address four, and all
/// other fields one.
const FIELD: usize = 4;

/// A field of a key or value, with the number of its `nft` data type, which only `nft list` uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ElementField {
    Integer = 4,
    /// Of the table's family.
    Address = 7,
    Ipv6Address = 8,
    Mac = 9,
    Protocol = 12,
    Port = 13,
    Mark = 19,
    Interface = 20,
}

impl ElementField {
    /// The fields as a table of this family has them.
    pub(super) fn in_family(fields: &[Self], family: IpFamily) -> Vec<Self> {
        let is_ipv6 = |field: Self| field == Self::Address && family == IpFamily::V6;
        fields
            .iter()
            .map(|field| if is_ipv6(*field) { Self::Ipv6Address } else { *field })
            .collect()
    }
}

/// The type number of a concatenation: six bits per field.
pub(super) fn type_number(fields: &[ElementField]) -> u32 {
    fields.iter().fold(0, |number, field| number << 6 | *field as u32)
}

/// The size of a concatenated key in bytes.
pub(super) fn type_length(fields: &[ElementField]) -> u32 {
    let registers = |field: &ElementField| match field {
        ElementField::Ipv6Address => 4,
        ElementField::Mac => 2,
        _ => 1,
    };
    (fields.iter().map(registers).sum::<usize>() * FIELD) as u32
}

/// The data of an element.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Data {
    /// Nothing: the element of a set.
    Member,
    /// The value of a map's element.
    Value(Vec<u8>),
    /// The verdict of a verdict map's element: `goto` this chain.
    Goto(String),
}

fn port_field(port: u16) -> [u8; FIELD] {
    let [high, low] = port.to_be_bytes();
    [high, low, 0, 0]
}

fn protocol_field(protocol: TransportProtocol) -> [u8; FIELD] {
    [protocol.number(), 0, 0, 0]
}

/// address . protocol . port
pub(super) fn destination(
    address: impl Into<IpAddr>,
    protocol: TransportProtocol,
    port: u16,
) -> Vec<u8> {
    [octets(address), protocol_port(protocol, port)].concat()
}

/// protocol . port
pub(super) fn protocol_port(protocol: TransportProtocol, port: u16) -> Vec<u8> {
    [protocol_field(protocol), port_field(port)].concat()
}

/// address . port
pub(super) fn target(target: SocketAddr) -> Vec<u8> {
    [&octets(target.ip())[..], &port_field(target.port())].concat()
}

/// source . destination
pub(super) fn address_pair(source: IpAddr, destination: IpAddr) -> Vec<u8> {
    [octets(source), octets(destination)].concat()
}

/// interface . MAC . address of a pod
pub(super) fn sender(interface: u32, address: IpAddr) -> Vec<u8> {
    [neighbour(interface, mac::of(last_bits(address))), octets(address)].concat()
}

/// interface . MAC
pub(super) fn neighbour(interface: u32, mac: [u8; 6]) -> Vec<u8> {
    [&interface.to_ne_bytes()[..], &mac, &[0, 0]].concat()
}

/// UDP port . VNI
pub(super) fn vxlan_network(port: u16, vni: u32) -> Vec<u8> {
    [port_field(port), vni.to_be_bytes()].concat()
}

/// VNI . address
pub(super) fn vxlan_sender(vni: u32, address: Ipv4Addr) -> Vec<u8> {
    [vni.to_be_bytes(), address.octets()].concat()
}

/// A number from `numgen`, which is in host byte order.
pub(super) fn numgen_key(position: u32) -> Vec<u8> {
    position.to_ne_bytes().to_vec()
}

#[cfg(test)]
mod tests {
    use super::{ElementField, destination, numgen_key, sender, target, type_length, type_number};
    use crate::nft::TransportProtocol;
    use std::net::{Ipv4Addr, SocketAddrV4};

    #[test]
    fn keys_are_padded_to_registers() {
        let ip = Ipv4Addr::new(10, 96, 0, 1);
        assert_eq!(
            destination(ip, TransportProtocol::Tcp, 443),
            [10, 96, 0, 1, 6, 0, 0, 0, 1, 187, 0, 0]
        );
        assert_eq!(target(SocketAddrV4::new(ip, 80).into()), [10, 96, 0, 1, 0, 80, 0, 0]);
        assert_eq!(numgen_key(1), 1_u32.to_ne_bytes());
        let pod = [10, 244, 1, 2];
        assert_eq!(
            sender(7, pod.into()),
            [&7_u32.to_ne_bytes()[..], &[0x0a, 0x58], &pod, &[0, 0], &pod].concat()
        );
    }

    #[test]
    fn type_numbers_and_lengths_match_nft() {
        let key = [ElementField::Address, ElementField::Protocol, ElementField::Port];
        assert_eq!(type_number(&key), 7 << 12 | 12 << 6 | 13);
        assert_eq!(type_length(&key), 12);
        assert_eq!(
            type_length(&[ElementField::Interface, ElementField::Mac, ElementField::Address]),
            16
        );
    }
}
