//! The console of Windows, which acts like a Unix terminal in its virtual-terminal modes.

use winapi_util::HandleRef;
use winapi_util::console::{mode, screen_buffer_info, set_mode};

// The flags of `SetConsoleMode` for input.
const ENABLE_PROCESSED_INPUT: u32 = 0x1;
const ENABLE_LINE_INPUT: u32 = 0x2;
const ENABLE_ECHO_INPUT: u32 = 0x4;
const ENABLE_VIRTUAL_TERMINAL_INPUT: u32 = 0x200;
// And those for output.
const ENABLE_PROCESSED_OUTPUT: u32 = 0x1;
const ENABLE_VIRTUAL_TERMINAL_PROCESSING: u32 = 0x4;
const DISABLE_NEWLINE_AUTO_RETURN: u32 = 0x8;

/// The console in raw mode until this is dropped.
pub struct RawMode {
    input: u32,
    /// `None` if standard output is not a console.
    output: Option<u32>,
}

impl RawMode {
    /// Switches the console to raw mode; `None` if standard input is not a console.
    #[must_use]
    pub fn enter() -> Option<Self> {
        let (input, output) = (mode(HandleRef::stdin()).ok()?, mode(HandleRef::stdout()).ok());
        let cooked = ENABLE_PROCESSED_INPUT | ENABLE_LINE_INPUT | ENABLE_ECHO_INPUT;
        set_mode(HandleRef::stdin(), (input & !cooked) | ENABLE_VIRTUAL_TERMINAL_INPUT).ok()?;

        if let Some(output) = output {
            let raw = ENABLE_PROCESSED_OUTPUT
                | ENABLE_VIRTUAL_TERMINAL_PROCESSING
                | DISABLE_NEWLINE_AUTO_RETURN;
            // An old console refuses this, and shows escape sequences as text.
            set_mode(HandleRef::stdout(), output | raw).ok();
        }
        Some(Self { input, output })
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // These fail if the console was closed, which does not matter.
        set_mode(HandleRef::stdin(), self.input).ok();
        if let Some(output) = self.output {
            set_mode(HandleRef::stdout(), output).ok();
        }
    }
}

/// Columns and rows of the console's window.
#[must_use]
pub fn size() -> Option<(u16, u16)> {
    let of_stderr = |_| screen_buffer_info(HandleRef::stderr());
    let window = screen_buffer_info(HandleRef::stdout()).or_else(of_stderr).ok()?.window_rect();
    let span = |first: i16, last: i16| u16::try_from(last - first + 1).ok();
    span(window.left, window.right).zip(span(window.top, window.bottom))
}

/// Returns at Ctrl-C, which no longer ends the process.
pub async fn interrupted() {
    if tokio::signal::ctrl_c().await.is_err() {
        std::future::pending::<()>().await;
    }
}
