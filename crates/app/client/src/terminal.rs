//! The user's terminal: its raw mode, which is restored on exit, its size, and Ctrl-C.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
pub use unix::{RawMode, interrupted, size};
#[cfg(windows)]
pub use windows::{RawMode, interrupted, size};
