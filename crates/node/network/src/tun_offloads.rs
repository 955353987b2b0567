//! The offloads of a tun device for VXLAN, which Linux has since 6.17.
#![expect(unsafe_code, reason = "no library has these requests")]

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

/// The size of `virtio_net_hdr_v1_hash_tunnel`. Earlier kernels skip what they do not know.
pub const HEADER_BYTES: usize = 24;
/// `TUN_F_UDP_TUNNEL_GSO` and `TUN_F_UDP_TUNNEL_GSO_CSUM`
const TUNNELS: libc::c_uint = 0x80 | 0x100;
const PLAIN: libc::c_uint =
    libc::TUN_F_CSUM | libc::TUN_F_TSO4 | libc::TUN_F_TSO6 | libc::TUN_F_USO4 | libc::TUN_F_USO6;

/// Gives the packets of a tun device with offloads a header of [`HEADER_BYTES`], and asks the
/// kernel not to segment those in VXLAN. Returns whether it can do that.
pub fn enable_for_vxlan(device: BorrowedFd<'_>) -> io::Result<bool> {
    let (device, size) = (device.as_raw_fd(), HEADER_BYTES as libc::c_int);
    // SAFETY: the request reads one `int`, which outlives the call.
    if unsafe { libc::ioctl(device, libc::TUNSETVNETHDRSZ, &raw const size) } != 0 {
        return Err(io::Error::last_os_error());
    }

    let offloads = libc::c_ulong::from(PLAIN | TUNNELS);
    // SAFETY: the request takes a number, and touches no memory.
    Ok(unsafe { libc::ioctl(device, libc::TUNSETOFFLOAD, offloads) } == 0)
}
