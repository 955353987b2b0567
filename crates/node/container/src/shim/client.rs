//! A client connection of the shim: decodes requests, sends responses with descriptors, never
//! blocks.

use std::collections::VecDeque;
use std::io::{self, IoSlice, Read as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;

use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};

use super::exec::ShimExec;
use crate::protocol::{HEADER, MAX_FRAME, ShimRequest, ShimResponse, decode, encode};

/// A client with more unread bytes than this is disconnected.
const MAX_UNSENT: usize = 4 << 20;
/// The maximum number of descriptors in one response.
const MAX_DESCRIPTORS: usize = 4;

/// What a connection is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ShimClientRole {
    /// Requests and responses.
    Requester,
    /// Subscribed to events.
    Subscriber,
}

/// A client connection with its buffers.
#[derive(Debug)]
pub(super) struct ShimClient {
    stream: UnixStream,
    incoming: Vec<u8>,
    /// Frames with the descriptors that accompany them.
    outgoing: VecDeque<(Vec<u8>, Vec<OwnedFd>)>,
    /// The number of bytes in `outgoing`.
    unsent: usize,
    pub(super) role: ShimClientRole,
    /// The exec that it has started, until that exits. It is cancelled when the connection closes.
    pub(super) exec: Option<ShimExec>,
    /// Close the connection once everything is sent.
    pub(super) close_when_sent: bool,
}

impl ShimClient {
    pub(super) fn new(stream: UnixStream) -> io::Result<Self> {
        stream.set_nonblocking(true)?;
        Ok(Self {
            stream,
            incoming: Vec::new(),
            outgoing: VecDeque::new(),
            unsent: 0,
            role: ShimClientRole::Requester,
            exec: None,
            close_when_sent: false,
        })
    }

    pub(super) fn descriptor(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Reads without blocking and returns the complete requests.
    pub(super) fn receive(&mut self) -> io::Result<Vec<ShimRequest>> {
        let mut bytes = [0; 16 << 10];
        loop {
            match self.stream.read(&mut bytes) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(length) => self.incoming.extend_from_slice(&bytes[..length]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
            if self.incoming.len() > MAX_FRAME + HEADER + bytes.len() {
                return Err(io::ErrorKind::InvalidData.into());
            }
        }
        let mut requests = Vec::new();
        while let Some(request) = decode(&mut self.incoming).map_err(io::Error::other)? {
            requests.push(request);
        }
        if self.incoming.is_empty() {
            self.incoming = Vec::new();
        }
        Ok(requests)
    }

    /// Queues a response, and sends as much as the socket accepts without blocking.
    pub(super) fn send(&mut self, response: &ShimResponse, fds: Vec<OwnedFd>) -> io::Result<()> {
        let frame = encode(response).map_err(io::Error::other)?;
        self.unsent += frame.len();
        if self.unsent > MAX_UNSENT {
            return Err(io::ErrorKind::TimedOut.into());
        }
        self.outgoing.push_back((frame, fds));
        self.flush()
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        while let Some((frame, fds)) = self.outgoing.front_mut() {
            let sent = match send_chunk(&self.stream, frame, fds) {
                Ok(sent) => sent,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            // The descriptors went with the first byte.
            fds.clear();
            self.unsent -= sent;
            frame.drain(..sent);
            if frame.is_empty() {
                self.outgoing.pop_front();
            }
        }
        Ok(())
    }
}

fn send_chunk(stream: &UnixStream, bytes: &[u8], fds: &[OwnedFd]) -> io::Result<usize> {
    let borrowed: Vec<BorrowedFd<'_>> = fds.iter().map(AsFd::as_fd).collect();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !borrowed.is_empty() && !control.push(SendAncillaryMessage::ScmRights(&borrowed)) {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    Ok(sendmsg(stream, &[IoSlice::new(bytes)], &mut control, SendFlags::NOSIGNAL)?)
}
