//! Ports for servers that cannot be given port 0.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};

/// Below the ephemeral ports, which the socket of any other test can take at any time.
const FIRST: u16 = 20_000;
const COUNT: u16 = 10_000;

/// A loopback address whose port is free for TCP and UDP, and which no other test of this process
/// gets.
///
/// # Panics
/// If no port is free.
#[must_use]
pub fn free_address() -> SocketAddr {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    // Processes that run at the same time start in different places.
    let start = u16::try_from(std::process::id() % 100).expect("it is below 100") * (COUNT / 100);
    let next = |_| FIRST + start.wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed)) % COUNT;
    let mut addresses = (0..COUNT).map(next).map(|port| (Ipv4Addr::LOCALHOST, port).into());
    addresses.find(is_free).expect("a port is free")
}

fn is_free(address: &SocketAddr) -> bool {
    UdpSocket::bind(address).is_ok() && TcpListener::bind(address).is_ok()
}
