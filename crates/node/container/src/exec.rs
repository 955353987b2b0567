//! The daemon's end of an exec: its streams, its terminal and its exit status.

use std::io;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use serde::{Deserialize, Serialize};
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::error::Result;
use crate::info::ProgramExit;

pub use crate::kernel::has_unread_output;

/// A running exec. Its fields can be moved to separate tasks. Dropping `exit` before the command
/// has exited kills it and its descendants, and so does the daemon's exit. A command with a terminal
/// only gets SIGHUP when the terminal is closed, as over SSH.
#[derive(Debug)]
pub struct ExecSession {
    /// Writes to stdin. Dropping it closes stdin (with a terminal, write 0x04 instead). Present if
    /// the spec asked for it.
    pub stdin: Option<ExecInput>,
    /// Reads stdout, or the terminal.
    pub stdout: Option<ExecOutput>,
    /// Reads stderr; absent with a terminal.
    pub stderr: Option<ExecOutput>,
    /// Resizes the terminal; present with a terminal.
    pub resize: Option<Resizer>,
    /// Waits for the exit status.
    pub exit: ExecExit,
}

/// The streams of a client that is attached to a container. They end with the container's.
#[derive(Debug)]
pub struct AttachedStreams {
    /// Writes to stdin or the terminal, if that was asked for and is open.
    pub stdin: Option<ExecInput>,
    /// Reads what the container writes to stdout, or to its terminal, from now on.
    pub stdout: Option<ExecOutput>,
    /// The same for stderr; absent with a terminal.
    pub stderr: Option<ExecOutput>,
    /// Resizes the terminal; present with a terminal.
    pub resize: Option<Resizer>,
}

/// Whether an attached client can write to a container's stdin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum AttachStdin {
    #[default]
    No,
    /// Yes; others can, too, and it stays open afterwards.
    Shared,
    /// Yes, as the only and last client: stdin is closed with its stream. A terminal is shared.
    Once,
}

/// A terminal's size in characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowSize {
    /// Lines.
    pub rows: u16,
    /// Columns.
    pub columns: u16,
}

/// The exit status of a running command.
#[derive(Debug)]
pub struct ExecExit {
    pub(crate) connection: crate::sandbox::ShimConnection,
    pub(crate) cancellation: Option<crate::sandbox::CancellationGuard>,
}

impl ExecExit {
    /// Waits until the command has exited. The streams may still hold unread output then.
    pub async fn wait(mut self) -> Result<ProgramExit> {
        let exit = self.connection.wait_exit().await;
        if let Some(guard) = self.cancellation.take() {
            guard.disarm();
        }
        exit
    }
}

/// Resizes a terminal.
#[derive(Debug)]
pub struct Resizer(OwnedFd);

impl Resizer {
    pub(crate) fn new(terminal: OwnedFd) -> Self {
        Self(terminal)
    }

    /// Sets the window size; the kernel sends SIGWINCH to the foreground programs.
    pub fn resize(&self, size: WindowSize) -> io::Result<()> {
        let size = rustix::termios::Winsize {
            ws_row: size.rows,
            ws_col: size.columns,
            ws_xpixel: 0,
            ws_ypixel: 0,
        };
        Ok(rustix::termios::tcsetwinsize(&self.0, size)?)
    }
}

/// The reading end of a pipe or terminal, non-blocking.
#[derive(Debug)]
pub struct ExecOutput(AsyncFd<OwnedFd>);

/// The writing end of a pipe or terminal, non-blocking.
#[derive(Debug)]
pub struct ExecInput(AsyncFd<OwnedFd>);

impl ExecOutput {
    pub(crate) fn new(fd: OwnedFd) -> io::Result<Self> {
        crate::kernel::async_fd(fd).map(Self)
    }

    pub(crate) fn duplicate(&self) -> io::Result<OwnedFd> {
        self.0.get_ref().try_clone()
    }
}

impl ExecInput {
    pub(crate) fn new(fd: OwnedFd) -> io::Result<Self> {
        crate::kernel::async_fd(fd).map(Self)
    }
}

impl AsyncRead for ExecOutput {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            let mut guard = ready!(self.0.poll_read_ready(cx))?;
            let unfilled = buf.initialize_unfilled();
            let read = guard.try_io(|fd| Ok(rustix::io::read(fd.get_ref(), &mut *unfilled)?));
            match read {
                Ok(Ok(n)) => {
                    buf.advance(n);
                    return Poll::Ready(Ok(()));
                }
                // A pty master reads EIO once the last process has closed the slave: end of file.
                Ok(Err(e)) if e.raw_os_error() == Some(libc::EIO) => return Poll::Ready(Ok(())),
                Ok(Err(e)) if e.kind() == io::ErrorKind::Interrupted => {}
                Ok(Err(e)) => return Poll::Ready(Err(e)),
                Err(_would_block) => {}
            }
        }
    }
}

impl AsyncWrite for ExecInput {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        loop {
            let mut guard = ready!(self.0.poll_write_ready(cx))?;
            match guard.try_io(|fd| Ok(rustix::io::write(fd.get_ref(), buf)?)) {
                Ok(Err(e)) if e.kind() == io::ErrorKind::Interrupted => {}
                Ok(result) => return Poll::Ready(result),
                Err(_would_block) => {}
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
