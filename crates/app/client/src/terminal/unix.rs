//! The terminal on Linux and macOS.

use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::signal::unix::{SignalKind, signal};

/// Standard input in raw mode until this is dropped.
pub struct RawMode {
    original: Termios,
}

impl RawMode {
    /// Switches standard input to raw mode; `None` if it is not a terminal.
    #[must_use]
    pub fn enter() -> Option<Self> {
        let stdin = std::io::stdin();
        let original = tcgetattr(&stdin).ok()?;
        let mut raw = original.clone();
        raw.make_raw();
        tcsetattr(&stdin, OptionalActions::Now, &raw).ok()?;
        Some(Self { original })
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // This fails if the terminal was closed, which does not matter.
        tcsetattr(std::io::stdin(), OptionalActions::Now, &self.original).ok();
    }
}

/// Columns and rows of the terminal on standard output, or else of the one on standard input.
#[must_use]
pub fn size() -> Option<(u16, u16)> {
    let size = tcgetwinsize(std::io::stdout()).or_else(|_| tcgetwinsize(std::io::stdin())).ok()?;
    Some((size.ws_col, size.ws_row))
}

/// Returns at Ctrl-C or SIGTERM, which no longer end the process. SIGHUP is left to `nohup`.
pub async fn interrupted() {
    let wait_for = async |kind| match signal(kind) {
        Ok(mut signals) => signals.recv().await,
        Err(_) => std::future::pending().await,
    };
    tokio::select! {
        _ = wait_for(SignalKind::interrupt()) => {}
        _ = wait_for(SignalKind::terminate()) => {}
    }
}
