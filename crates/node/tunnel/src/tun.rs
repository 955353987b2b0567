//! A tun device with offloads as the inner side of `gotatun`. Each read or write carries a *frame*:
//! a header and up to 64 KiB of a flow, which pass the kernel's routes and filters as one packet.

mod headers;
#[cfg(test)]
mod kernel_tests;
mod merge;
mod reader;
mod segment;
mod split;
#[cfg(test)]
mod tests;
mod writer;

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;

use pontoon_network::tun_offloads;
pub(crate) use reader::TunReader;
use segment::Offload;
use tun_rs::{AsyncDevice, DeviceBuilder, SyncDevice};
pub(crate) use writer::TunWriter;

const QUEUED_PACKETS: u32 = 2_000;

pub(crate) struct Tun {
    device: SyncDevice,
    /// The last kind of offload that the kernel has.
    limit: Offload,
}

impl Tun {
    /// Creates the link, which needs privileges.
    pub(crate) fn open(link: &str) -> io::Result<Self> {
        let builder = DeviceBuilder::new().name(link).tx_queue_len(QUEUED_PACKETS).offload(true);
        let device = builder.build_sync()?;

        let limit = match tun_offloads::enable_for_vxlan(device.as_fd())? {
            true => Offload::TcpInVxlan,
            false => Offload::for_kernel(&rustix::system::uname().release().to_string_lossy()),
        };
        Ok(Self { device, limit })
    }

    /// Hands the device to the calling thread's runtime.
    pub(crate) fn split(self) -> io::Result<(TunWriter, TunReader)> {
        let device = Arc::new(AsyncDevice::new(self.device)?);
        Ok((TunWriter::spawn(Arc::clone(&device), self.limit), TunReader::new(device)))
    }
}
