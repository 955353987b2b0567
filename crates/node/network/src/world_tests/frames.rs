//! Raw Ethernet frames for tests.
#![expect(unsafe_code, reason = "packet sockets have addresses that only libc knows")]

use crate::Netns;
use rustix::net::{AddressFamily, SocketType, netdevice, socket};
use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::os::fd::AsRawFd;

type Mac = [u8; 6];

/// A UDP datagram in an Ethernet frame.
pub(super) struct Datagram<'a> {
    pub(super) source_mac: Mac,
    pub(super) destination_mac: Mac,
    pub(super) source: SocketAddrV4,
    pub(super) destination: SocketAddrV4,
    pub(super) text: &'a str,
}

impl Datagram<'_> {
    pub(super) fn frame(&self) -> Vec<u8> {
        let length = |header: usize| u16::try_from(header + self.text.len()).unwrap().to_be_bytes();
        let mut ip = [&[0x45, 0][..], &length(28), &[0, 0, 0, 0, 64, 17, 0, 0]].concat();
        ip.extend(self.source.ip().octets());
        ip.extend(self.destination.ip().octets());
        let sum: u32 = ip.chunks(2).map(|pair| u32::from(pair[0]) << 8 | u32::from(pair[1])).sum();
        let checksum = !u16::try_from((sum & 0xffff) + (sum >> 16)).unwrap();
        ip[10..12].copy_from_slice(&checksum.to_be_bytes());
        let ethernet = [&self.destination_mac[..], &self.source_mac, &[8, 0]].concat();
        let ports = [self.source.port(), self.destination.port()].map(u16::to_be_bytes).concat();
        // UDP without a checksum.
        let udp = [&ports[..], &length(8), &[0, 0]].concat();
        [&ethernet[..], &ip, &udp, self.text.as_bytes()].concat()
    }
}

/// Encapsulates the frame in VXLAN.
pub(super) fn vxlan(vni: u32, frame: &[u8]) -> Vec<u8> {
    [&[8, 0, 0, 0][..], &vni.to_be_bytes()[1..], &[0], frame].concat()
}

/// Adds a tag for VLAN 0, which the receiver ignores.
pub(super) fn tagged(frame: &[u8]) -> Vec<u8> {
    [&frame[..12], &[0x81, 0, 0, 0], &frame[12..]].concat()
}

/// An ARP request in an Ethernet frame. The sender's MAC is in both, and can differ.
pub(super) struct ArpRequest {
    /// The source MAC of the frame.
    pub(super) source_mac: Mac,
    /// The MAC that the ARP packet gives for `sender`.
    pub(super) sender_mac: Mac,
    pub(super) sender: Ipv4Addr,
    /// The address that is looked for.
    pub(super) target: Ipv4Addr,
}

impl ArpRequest {
    pub(super) fn frame(&self) -> Vec<u8> {
        const BROADCAST: Mac = [0xff; 6];
        const UNKNOWN: Mac = [0; 6];
        // The type of the frame, and a request for the MAC of an IPv4 address.
        let request = [8, 6, 0, 1, 8, 0, 6, 4, 0, 1];
        let (sender, target) = (self.sender.octets(), self.target.octets());
        let ethernet = [BROADCAST, self.source_mac].concat();
        [&ethernet[..], &request, &self.sender_mac, &sender, &UNKNOWN, &target].concat()
    }
}

/// A link-local frame (LLDP), which bridges do not forward.
pub(super) fn link_local(source_mac: Mac) -> Vec<u8> {
    [&[0x01, 0x80, 0xc2, 0, 0, 0x0e][..], &source_mac, &[0x88, 0xcc], &[0; 46]].concat()
}

/// Makes frames arrive in the order in which they are sent: pins this thread, and those that it
/// starts, to its current CPU. Received frames are queued per CPU.
pub(super) fn keep_order() {
    let mut current_cpu = CpuSet::new();
    current_cpu.set(sched_getcpu());
    sched_setaffinity(None, &current_cpu).unwrap();
}

/// Sends a frame by a pod's device in the cluster's network.
pub(super) fn send(from: &Netns, frame: &[u8]) {
    send_by("eth0", from, frame);
}

/// Sends a frame by this device.
pub(super) fn send_by(device: &str, from: &Netns, frame: &[u8]) {
    let send = || {
        let socket = socket(AddressFamily::PACKET, SocketType::RAW, None).unwrap();
        let index = netdevice::name_to_index(&socket, device).unwrap();
        let device = libc::sockaddr_ll {
            sll_family: libc::AF_PACKET as u16,
            sll_protocol: 0,
            sll_ifindex: i32::try_from(index).unwrap(),
            sll_hatype: 0,
            sll_pkttype: 0,
            sll_halen: 6,
            sll_addr: [0; 8],
        };
        // SAFETY: both pointers are to values that live until the call returns, with their lengths.
        let sent = unsafe {
            libc::sendto(
                socket.as_raw_fd(),
                frame.as_ptr().cast(),
                frame.len(),
                0,
                (&raw const device).cast(),
                size_of::<libc::sockaddr_ll>() as libc::socklen_t,
            )
        };
        assert_eq!(usize::try_from(sent), Ok(frame.len()), "{}", std::io::Error::last_os_error());
    };
    from.run(send).unwrap();
}

/// Sends a frame once with each VNI, as a single packet that the kernel splits as late as it can.
pub(super) fn send_vxlan_batch(socket: &UdpSocket, vnis: &[u32], frame: &[u8]) {
    const UDP_SEGMENT: libc::c_int = 103;
    let datagrams = Vec::from_iter(vnis.iter().map(|vni| vxlan(*vni, frame)));
    let size = libc::c_int::try_from(datagrams[0].len()).unwrap();
    let value = std::ptr::from_ref(&size).cast();
    // SAFETY: the socket is open, and the value is an integer of four bytes.
    let result =
        unsafe { libc::setsockopt(socket.as_raw_fd(), libc::SOL_UDP, UDP_SEGMENT, value, 4) };
    assert_eq!(result, 0);
    socket.send(&datagrams.concat()).unwrap();
}
