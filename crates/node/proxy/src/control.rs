//! The control socket between daemon and proxy. A message is its length in four bytes, which may
//! bring listening sockets along, and JSON.
//!
//! A daemon also meets the proxies of other versions, which it asks only for their listeners, and
//! to end. So [`Hello`], [`Order::Drain`] and [`Order::Exit`] must never change.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

use pontoon_routes::table::TableUpdate;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::UnixStream;

use crate::Listeners;

/// The most bytes in a message.
const BYTES_MAX: u32 = 256 << 20;
/// The most listeners in a message, and so of a proxy.
pub const LISTENERS_MAX: usize = 64;

/// What a proxy says first, with its listeners.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// Identifies the binary that it runs.
    pub binary: String,
    pub is_draining: bool,
}

/// What the daemon says. The proxy confirms each that has no other answer with an empty message.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Order {
    /// Changes the table. The first on a connection is the difference to an empty one.
    Update(TableUpdate),
    /// Replaces the listeners by those that come with it.
    Listen,
    /// Closes the listeners, and exits after the last connection.
    Drain,
    Exit,
    /// Answers with the [`Counts`](crate::Counts) since the last such order.
    Count,
    /// Is confirmed only when all workers run.
    Check,
    /// Answers with the time for which these Services have had no open request.
    IdleTime(Vec<String>),
    /// Answers with the Services for which requests are held, as soon as there are any.
    Awaited,
}

#[derive(Serialize, Deserialize)]
struct Envelope<M> {
    /// Those of the listeners, in their order.
    ports: Vec<u16>,
    message: M,
}

pub(crate) async fn send(
    stream: &mut UnixStream,
    message: &impl Serialize,
    listeners: &Listeners,
) -> io::Result<()> {
    let json =
        serde_json::to_vec(&Envelope { ports: listeners.keys().copied().collect(), message })?;
    let length = u32::try_from(json.len()).ok().filter(|length| *length <= BYTES_MAX);
    let length =
        length.ok_or_else(|| io::Error::other("the route table is too large"))?.to_be_bytes();
    let sockets: Vec<BorrowedFd<'_>> = listeners.values().map(|socket| socket.as_fd()).collect();
    let send_length = || {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(LISTENERS_MAX))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        if !sockets.is_empty() {
            control.push(SendAncillaryMessage::ScmRights(&sockets));
        }
        Ok(sendmsg(&*stream, &[IoSlice::new(&length)], &mut control, SendFlags::NOSIGNAL)?)
    };
    let sent = stream.async_io(Interest::WRITABLE, send_length).await?;
    stream.write_all(&length[sent..]).await?;
    stream.write_all(&json).await
}

pub(crate) async fn receive<M: DeserializeOwned>(
    stream: &mut UnixStream,
) -> io::Result<(M, Listeners)> {
    let (mut length, mut sockets) = ([0; 4], Vec::<OwnedFd>::new());
    let receive_length = || {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(LISTENERS_MAX))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let buffers = &mut [IoSliceMut::new(&mut length)];
        let received = recvmsg(&*stream, buffers, &mut control, RecvFlags::CMSG_CLOEXEC)?;
        for message in control.drain() {
            if let RecvAncillaryMessage::ScmRights(received) = message {
                sockets.extend(received);
            }
        }
        Ok(received.bytes)
    };
    let received = stream.async_io(Interest::READABLE, receive_length).await?;
    stream.read_exact(&mut length[received..]).await?;
    let mut json = Vec::new();
    let length = u32::from_be_bytes(length).min(BYTES_MAX);
    stream.take(length.into()).read_to_end(&mut json).await?;
    let Envelope { ports, message } = serde_json::from_slice(&json)?;
    Ok((message, ports.into_iter().zip(sockets.into_iter().map(Arc::new)).collect()))
}
