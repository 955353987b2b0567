//! Reads the packets that enter the tunnel, and splits those that the kernel has not segmented.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use gotatun::packet::{Ip, Packet, PacketBufPool};
use gotatun::tun::{IpRecv, MtuWatcher};
use pontoon_network::tun_offloads::HEADER_BYTES;
use tun_rs::AsyncDevice;

use super::split::split;

/// Packets are padded to a multiple of 16 bytes, but not beyond this size. Without padding, none
/// outgrows the device's MTU, whatever that is.
const PADDING_LIMIT: u16 = 0;
/// The kernel's limit of 64 KiB for a packet may not include the outer headers.
const FRAME_BYTES: usize = HEADER_BYTES + (65 << 10);
/// With this many packets, the library's other tasks get their turn.
const BATCH_PACKETS: usize = 40;

pub(crate) struct TunReader {
    device: Arc<AsyncDevice>,
    buffer: Vec<u8>,
    packets: Vec<Packet>,
}

impl TunReader {
    pub(super) fn new(device: Arc<AsyncDevice>) -> Self {
        Self { device, buffer: vec![0; FRAME_BYTES], packets: Vec::new() }
    }
}

impl IpRecv for TunReader {
    async fn recv<'a>(
        &'a mut self,
        _: &mut PacketBufPool,
    ) -> io::Result<impl Iterator<Item = Packet<Ip>> + Send + 'a> {
        let Self { device, buffer, packets } = self;
        while packets.len() < BATCH_PACKETS {
            let read = match packets.is_empty() {
                true => device.recv(buffer).await,
                false => device.try_recv(buffer),
            };
            let length = match read {
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                read => read?,
            };

            // A frame that cannot be split is lost. An error would end the device.
            split(&mut buffer[..length], packets);
        }
        Ok(packets.drain(..).filter_map(|packet| packet.try_into_ip().ok()))
    }

    fn mtu(&self) -> MtuWatcher {
        MtuWatcher::new(PADDING_LIMIT)
    }
}
