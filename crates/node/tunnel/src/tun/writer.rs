//! Writes the packets that leave the tunnel. The library hands them over one by one, so a task
//! collects what has arrived since its last turn.

use std::io::{self, ErrorKind, IoSlice};
use std::iter;
use std::sync::Arc;
use std::time::{Duration, Instant};

use gotatun::packet::{Ip, Packet};
use gotatun::tun::IpSend;
use pontoon_network::tun_offloads::HEADER_BYTES;
use tokio::sync::mpsc;
use tun_rs::AsyncDevice;

use super::merge::merge;
use super::segment::Offload;
use crate::batch::{BATCH_PACKETS, await_batch};

/// How often a refused kind of frame is tried again. The cause may have been one odd flow.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct TunWriter(mpsc::Sender<Packet>);

impl TunWriter {
    /// The task ends with the writer. `limit` is the last kind of offload that the kernel has.
    pub(super) fn spawn(device: Arc<AsyncDevice>, limit: Offload) -> Self {
        let (sender, mut queue) = mpsc::channel(BATCH_PACKETS);
        tokio::spawn(async move {
            let (mut batch, mut accepted, mut since) = (Vec::new(), Some(limit), Instant::now());
            while queue.recv_many(&mut batch, BATCH_PACKETS).await > 0 {
                if since.elapsed() > RETRY_INTERVAL {
                    (accepted, since) = (Some(limit), Instant::now());
                }

                write(&device, &batch, &mut accepted).await;
                batch.clear();
                await_batch().await;
            }
        });
        Self(sender)
    }
}

impl IpSend for TunWriter {
    async fn send(&mut self, packet: Packet<Ip>) -> io::Result<()> {
        self.0.send(packet.into_bytes()).await.map_err(|_| ErrorKind::BrokenPipe.into())
    }
}

/// Lowers `limit` if the kernel refuses a kind of frame. Other errors, such as that of a link that
/// is down, only lose packets.
async fn write(device: &AsyncDevice, mut packets: &[Packet], limit: &mut Option<Offload>) {
    while let [first, others @ ..] = packets {
        let Some(merged) = limit.and_then(|limit| merge(packets, limit)) else {
            let frame = [IoSlice::new(&[0; HEADER_BYTES]), IoSlice::new(first)];
            drop(device.send_vectored(&frame).await);
            packets = others;
            continue;
        };

        let parts = iter::once(merged.headers.as_slice()).chain(merged.payloads.iter().copied());
        let frame: Vec<_> = parts.map(IoSlice::new).collect();
        match device.send_vectored(&frame).await {
            Err(error) if error.kind() == ErrorKind::InvalidInput => {
                *limit = merged.offload.previous();
            }
            _ => packets = &packets[merged.payloads.len()..],
        }
    }
}
