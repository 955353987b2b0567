//! The commands that work from any computer. The server's binary has them too, and [`program`] is
//! the small client for Linux, macOS and Windows.

pub mod cli;
pub mod client;
pub mod command;
pub mod completion;
pub mod output;
pub mod program;
pub mod service_manager;
pub mod terminal;
