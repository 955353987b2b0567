//! The shim: one small process per sandbox that holds its namespaces and supervises its containers.
//! It runs the same binary as the daemon.
//!
//! It is single-threaded, with a poll loop and no async runtime, so that it can safely fork the
//! containers' processes.

mod attached;
mod cgroupfs;
mod client;
mod container;
mod device;
mod filesystem;
mod hooks;
mod init;
mod join;
mod launch;
mod limits;
mod log;
mod masks;
mod mounts;
mod output;
mod passwd;
mod pause;
mod program;
mod requests;
mod rootfs;
mod server;
mod setup;
mod spawner;
mod stopped;
mod streams;
mod volumes;

use std::io::Write as _;

pub use mounts::resolve_targets;
pub use rootfs::mount_image;
pub use stopped::StoppedContainer;

/// The `argv[0]` by which `run_if_shim` recognises the spawner process.
pub const NAME: &str = "pontoon-shim";
/// What a shim sends once it listens. Anything else is an error message.
pub(crate) const READY: &str = "ready\n";

/// If this process was started as the shim spawner, forks shims and never returns. Call it first in
/// `main`, before any thread is started.
pub fn run_if_shim() {
    if std::env::args_os().next().is_none_or(|name| name != NAME) {
        return;
    }
    std::process::exit(match spawner::run() {
        Ok(()) => 0,
        Err(error) => {
            log_error(&format!("the shim spawner exits: {error}"));
            1
        }
    });
}

/// Writes a line to the shim's log. On a full disk `eprintln!` would panic, and the containers end
/// with their shim.
fn log_error(message: &str) {
    let _disk_is_full = writeln!(std::io::stderr(), "{message}");
}
