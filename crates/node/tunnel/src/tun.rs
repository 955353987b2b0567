//! A tun device as the inner side of `gotatun`.

use std::io;
use std::sync::Arc;

use gotatun::packet::{Ip, Packet, PacketBufPool};
use gotatun::tun::{IpRecv, IpSend, MtuWatcher};
use tun_rs::AsyncDevice;

/// Packets are padded to a multiple of 16 bytes, but not beyond this size. Without padding, none
/// outgrows the device's MTU, whatever that is.
const PADDING_LIMIT: u16 = 0;

#[derive(Clone)]
pub(crate) struct Tun(pub(crate) Arc<AsyncDevice>);

impl IpSend for Tun {
    async fn send(&mut self, packet: Packet<Ip>) -> io::Result<()> {
        // An error would end the device. The kernel refuses packets while the link is down.
        drop(self.0.send(&packet.into_bytes()).await);
        Ok(())
    }
}

impl IpRecv for Tun {
    async fn recv<'a>(
        &'a mut self,
        pool: &mut PacketBufPool,
    ) -> io::Result<impl Iterator<Item = Packet<Ip>> + Send + 'a> {
        let mut packet = pool.get();
        let length = self.0.recv(&mut packet).await?;
        packet.truncate(length);
        Ok(packet.try_into_ip().into_iter())
    }

    fn mtu(&self) -> MtuWatcher {
        MtuWatcher::new(PADDING_LIMIT)
    }
}
