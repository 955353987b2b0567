//! A TCP socket whose first bytes can be read ahead. It is registered with the runtime only when it
//! has to wait, and sends the last bytes of a connection in one segment with the FIN.

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use rustix::buffer::spare_capacity;
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendAncillaryBuffer, SendFlags, Shutdown};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// Most requests and TLS hellos come in one read of this size.
const READ_BYTES: usize = 4096;

/// What a socket is told about the end of its connection.
#[derive(Default)]
pub(crate) struct Ending {
    has_read_all: AtomicBool,
    is_flushing: AtomicBool,
}

impl Ending {
    /// Says that a read could only tell that the peer has left. A socket is not registered for
    /// that alone, until [`Self::watch_peer`] is called.
    pub(crate) fn expect_no_more(&self) {
        self.has_read_all.store(true, Ordering::Relaxed);
    }

    /// Returns whether the socket's task must be woken, so that it reads again.
    pub(crate) fn watch_peer(&self) -> bool {
        self.has_read_all.swap(false, Ordering::Relaxed)
    }

    /// Says that the shutdown follows the next writes without a pause.
    pub(crate) fn begin_last_writes(&self) {
        self.is_flushing.store(true, Ordering::Relaxed);
    }
}

pub(crate) struct Socket {
    /// What the next reads return.
    pub prefix: Vec<u8>,
    state: State,
    /// Whether the last write had to wait.
    is_full: bool,
    ending: Option<Arc<Ending>>,
}

enum State {
    Accepted(std::net::TcpStream),
    Registered(TcpStream),
    /// The registration has failed.
    Closed,
}

impl State {
    fn register(&mut self) -> io::Result<&mut TcpStream> {
        if matches!(self, Self::Accepted(_))
            && let Self::Accepted(stream) = std::mem::replace(self, Self::Closed)
        {
            *self = Self::Registered(TcpStream::from_std(stream)?);
        }

        match self {
            Self::Registered(stream) => Ok(stream),
            _ => Err(io::ErrorKind::NotConnected.into()),
        }
    }

    fn descriptor(&self) -> Result<BorrowedFd<'_>, Errno> {
        match self {
            Self::Accepted(stream) => Ok(stream.as_fd()),
            Self::Registered(stream) => Ok(stream.as_fd()),
            Self::Closed => Err(Errno::NOTCONN),
        }
    }
}

impl Socket {
    /// A client's socket, which must not block.
    pub(crate) fn accepted(stream: std::net::TcpStream, ending: Arc<Ending>) -> Self {
        Self {
            prefix: Vec::new(),
            state: State::Accepted(stream),
            is_full: false,
            ending: Some(ending),
        }
    }

    pub(crate) fn connected(stream: TcpStream) -> Self {
        Self { prefix: Vec::new(), state: State::Registered(stream), is_full: false, ending: None }
    }

    /// Reads more into the prefix.
    pub(crate) async fn read_ahead(&mut self) -> io::Result<()> {
        match self.extend_prefix().await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// Whether the stream begins with these bytes. Reads no further than it must to tell.
    pub(crate) async fn starts_with(&mut self, bytes: &[u8]) -> io::Result<bool> {
        while self.prefix.len() < bytes.len() && bytes.starts_with(&self.prefix) {
            self.read_ahead().await?;
        }
        Ok(self.prefix.starts_with(bytes))
    }

    async fn extend_prefix(&mut self) -> io::Result<usize> {
        if let State::Accepted(stream) = &self.state {
            self.prefix.reserve(READ_BYTES);
            match rustix::net::recv(stream, spare_capacity(&mut self.prefix), RecvFlags::empty()) {
                // A silent client costs no buffer.
                Err(Errno::AGAIN) => self.prefix.shrink_to_fit(),
                result => return Ok(result?.0),
            }
        }

        let stream = self.state.register()?;
        stream.readable().await?;
        self.prefix.reserve(READ_BYTES);
        stream.read_buf(&mut self.prefix).await
    }

    fn is_told(&self, flag: impl Fn(&Ending) -> &AtomicBool) -> bool {
        self.ending.as_ref().is_some_and(|ending| flag(ending).load(Ordering::Relaxed))
    }

    fn send(&self, slices: &[IoSlice<'_>]) -> Result<usize, Errno> {
        let (socket, mut flags) = (self.state.descriptor()?, SendFlags::NOSIGNAL);
        flags.set(SendFlags::MORE, self.is_told(|ending| &ending.is_flushing));

        match slices {
            [only] => rustix::net::send(socket, only, flags),
            _ => rustix::net::sendmsg(socket, slices, &mut SendAncillaryBuffer::default(), flags),
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.prefix.is_empty() {
            let length = self.prefix.len().min(buffer.remaining());
            buffer.put_slice(&self.prefix[..length]);
            self.prefix = self.prefix[length..].to_vec();
            return Poll::Ready(Ok(()));
        }

        if matches!(self.state, State::Accepted(_)) && self.is_told(|ending| &ending.has_read_all) {
            return Poll::Pending;
        }
        Pin::new(self.state.register()?).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if !self.is_full {
            match self.send(slices) {
                Err(Errno::AGAIN) => {}
                result => return Poll::Ready(Ok(result?)),
            }
        }

        let written = Pin::new(self.state.register()?).poll_write_vectored(cx, slices);
        self.is_full = written.is_pending();
        written
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        match rustix::net::shutdown(self.state.descriptor()?, Shutdown::Write) {
            Err(Errno::NOTCONN) => Poll::Ready(Ok(())),
            result => Poll::Ready(Ok(result?)),
        }
    }
}
