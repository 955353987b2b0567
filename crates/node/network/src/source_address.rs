//! Chooses the source address of a connection.
#![expect(unsafe_code, reason = "no library offers this socket option")]

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::{AsFd, AsRawFd};

/// The mark of the connections that get [`DUMMY_SOURCE`].
pub(crate) const DUMMY_MARK: u32 = 0x2381;
/// The address that RFC 7600 reserves for a sender without an IPv4 address.
pub(crate) const DUMMY_SOURCE: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);

/// Binds a TCP socket to an address, and leaves the choice of its port to `connect`. Otherwise all
/// connections from the address would need different ports, whatever their destinations.
///
/// # Errors
/// When the host lacks the address.
pub fn bind_source(socket: &impl AsFd, address: Ipv4Addr) -> io::Result<()> {
    set_option(socket, libc::IPPROTO_IP, libc::IP_BIND_ADDRESS_NO_PORT, 1)?;
    Ok(rustix::net::bind(socket, &SocketAddrV4::new(address, 0))?)
}

/// Makes a container of this node see 192.0.0.8 as the socket's address instead of its gateway,
/// which many programs trust. A table of services does the translation.
///
/// # Errors
/// Without `CAP_NET_ADMIN`.
pub fn use_dummy_source(socket: &impl AsFd) -> io::Result<()> {
    set_option(socket, libc::SOL_SOCKET, libc::SO_MARK, DUMMY_MARK)
}

fn set_option(
    socket: &impl AsFd,
    level: libc::c_int,
    name: libc::c_int,
    value: u32,
) -> io::Result<()> {
    let fd = socket.as_fd().as_raw_fd();
    let size = size_of_val(&value) as libc::socklen_t;
    // SAFETY: the socket is open, and the value has the size of an `int` and outlives the call.
    match unsafe { libc::setsockopt(fd, level, name, (&raw const value).cast(), size) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
