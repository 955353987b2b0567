//! The edge of a connection, between its socket and the HTTP library. It mends what nginx accepts
//! and the library would refuse, and writes what the library cannot.
//!
//! Ordinary bytes are looked at where the library reads them, and are not copied. The library still
//! parses and judges all of them, so the edge has no say in where a message ends.

#[cfg(test)]
mod driver;
mod exchanges;
mod frames;
mod requests;

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub(crate) use exchanges::{Exchanges, NextRequest, http1_client};
pub(crate) use frames::Frames;
pub(crate) use requests::{Requests, http1_server};

/// What becomes of the next bytes that have arrived.
pub(crate) enum Step {
    /// So many pass as they are; at least one.
    Pass(usize),
    /// So many are replaced by these.
    Replace(usize, Vec<u8>),
    /// They are held until more arrive. The mender limits how many.
    Wait,
}

/// Follows the protocol of a connection.
pub(crate) trait Mender: Unpin {
    /// Decides on the beginning of `bytes`, which is not empty.
    fn read(&mut self, bytes: &[u8]) -> Step;

    /// Is called before the library writes `bytes`, and with `None` when it has written all that it
    /// had. Adds to `before` what is written first, and returns how many of `bytes` that replaces.
    fn write(&mut self, _bytes: Option<&[u8]>, _before: &mut Vec<u8>) -> usize {
        0
    }
}

pub(crate) struct Edge<S, M> {
    stream: S,
    mender: M,
    /// What has arrived and is not decided, and what is decided and not read.
    held: BytesMut,
    mended: BytesMut,
    /// What is written before more of the library's bytes.
    unwritten: Vec<u8>,
}

impl<S, M: Mender> Edge<S, M> {
    pub(crate) fn new(stream: S, mender: M) -> Self {
        let (held, mended, unwritten) = Default::default();
        Self { stream, mender, held, mended, unwritten }
    }

    /// Returns how many of the bytes pass as they are, and keeps the others.
    fn inspect(&mut self, bytes: &[u8]) -> usize {
        let mut passed = 0;
        while self.held.is_empty() && passed < bytes.len() {
            match self.mender.read(&bytes[passed..]) {
                Step::Pass(count) => passed += count,
                step => {
                    self.held.extend_from_slice(&bytes[passed..]);
                    self.take(step);
                    return passed;
                }
            }
        }
        self.held.extend_from_slice(&bytes[passed..]);
        passed
    }

    /// Takes a step in the held bytes. Returns whether it has moved.
    fn take(&mut self, step: Step) -> bool {
        match step {
            Step::Pass(count) => {
                self.mended.extend_from_slice(&self.held[..count]);
                self.held.advance(count);
            }
            Step::Replace(count, bytes) => {
                self.mended.extend_from_slice(&bytes);
                self.held.advance(count);
            }
            Step::Wait => return false,
        }
        if self.held.is_empty() {
            self.held = BytesMut::new();
        }
        true
    }
}

impl<S: AsyncRead + Unpin, M: Mender> AsyncRead for Edge<S, M> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (this, start) = (self.get_mut(), buffer.filled().len());
        while buffer.remaining() > 0 && buffer.filled().len() == start {
            while !this.held.is_empty() {
                let step = this.mender.read(&this.held);
                if !this.take(step) {
                    break;
                }
            }
            if !this.mended.is_empty() {
                let length = this.mended.len().min(buffer.remaining());
                buffer.put_slice(&this.mended[..length]);
                this.mended.advance(length);
                if this.mended.is_empty() {
                    this.mended = BytesMut::new();
                }
                break;
            }

            ready!(Pin::new(&mut this.stream).poll_read(cx, buffer))?;
            match &buffer.filled()[start..] {
                [] if this.held.is_empty() => break,
                [] => this.mended = std::mem::take(&mut this.held),
                arrived => {
                    let passed = this.inspect(arrived);
                    buffer.set_filled(start + passed);
                }
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin, M> Edge<S, M> {
    fn poll_unwritten(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unwritten.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.unwritten))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.unwritten = self.unwritten.split_off(count),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin, M: Mender> AsyncWrite for Edge<S, M> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let first = slices.first().map_or(&[][..], |first| &**first);
        let replaced = this.mender.write(Some(first), &mut this.unwritten);
        if replaced > 0 {
            return Poll::Ready(Ok(replaced));
        }
        ready!(this.poll_unwritten(cx))?;
        Pin::new(&mut this.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.mender.write(None, &mut this.unwritten);
        ready!(this.poll_unwritten(cx))?;
        Pin::new(&mut this.stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.poll_unwritten(cx))?;
        Pin::new(&mut this.stream).poll_shutdown(cx)
    }
}

/// The first line without its end, and its length with it; `None` if it is incomplete.
fn first_line(bytes: &[u8]) -> Option<(&[u8], usize)> {
    let end = memchr::memchr(b'\n', bytes)?;
    Some((bytes[..end].strip_suffix(b"\r").unwrap_or(&bytes[..end]), end + 1))
}
