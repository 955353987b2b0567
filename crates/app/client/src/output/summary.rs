//! The short output of a deploy on a terminal. Details appear only in the progress line, and
//! warnings are held until the end. Like standard error itself, the state belongs to the process.

use std::collections::VecDeque;
use std::io::{self, IsTerminal};

use parking_lot::Mutex;

/// How much of a failed step's log is shown.
const LOG_BYTES_MAX: usize = 16 << 10;
/// Further warnings are printed at once.
const WARNINGS_MAX: usize = 200;

/// The warnings so far, or `None` if everything is printed.
static WARNINGS: Mutex<Option<Vec<String>>> = Mutex::new(None);

/// Shortens the rest of the command's output, unless a program may be reading it.
pub fn start() {
    let is_dumb = std::env::var("TERM").is_ok_and(|name| name == "dumb");
    if io::stderr().is_terminal() && !is_dumb {
        WARNINGS.lock().get_or_insert_default();
    }
}

#[must_use]
pub fn is_active() -> bool {
    WARNINGS.lock().is_some()
}

/// Managers send their messages as text, and mark warnings with this prefix.
pub(super) fn is_warning(message: &str) -> bool {
    message.starts_with("warning: ") || message.starts_with("Warning: ")
}

/// Returns whether the message will be printed later.
pub(super) fn hold(message: &str) -> bool {
    match &mut *WARNINGS.lock() {
        Some(held) if is_warning(message) && held.len() < WARNINGS_MAX => {
            if !held.iter().any(|other| other == message) {
                held.push(message.to_owned());
            }
            true
        }
        _ => false,
    }
}

/// Prints the held warnings: before a question, and when the command ends.
pub fn print_warnings() {
    let held = WARNINGS.lock().as_mut().map(std::mem::take).unwrap_or_default();
    for warning in held {
        super::write_note(&warning);
    }
}

/// The end of a log that is printed only if its step fails.
#[derive(Default)]
pub struct HiddenLog {
    bytes: VecDeque<u8>,
    is_cut: bool,
}

impl HiddenLog {
    pub fn push(&mut self, bytes: &[u8]) {
        self.bytes.extend(bytes);
        let excess = self.bytes.len().saturating_sub(LOG_BYTES_MAX);
        self.bytes.drain(..excess);
        self.is_cut |= excess > 0;
    }

    #[must_use]
    pub fn into_text(mut self) -> String {
        let text = String::from_utf8_lossy(self.bytes.make_contiguous());
        let notice = if self.is_cut { "(add --verbose to see the whole log)\n…" } else { "" };
        format!("{notice}{}", text.trim_end())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_log_keeps_its_end() {
        let mut log = HiddenLog::default();
        log.push("ü".repeat(LOG_BYTES_MAX).as_bytes());
        log.push(b"\nthe cause\n");

        let text = log.into_text();
        assert!(text.starts_with("(add --verbose") && text.ends_with("ü\nthe cause"));
        assert!(text.len() < LOG_BYTES_MAX + 100);
    }
}
