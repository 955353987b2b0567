//! The shim: one small process per sandbox that holds its namespaces and supervises its containers.
//! It runs the same binary as the daemon.
//!
//! It is single-threaded, with a poll loop and no async runtime, so that it can safely fork the
//! containers' processes.

// The shim unshares a pod's namespaces itself, and overlay mounts live in its private mount
// namespace. Engines that pin namespaces with bind mounts leak them after a crash. Here the kernel
// removes everything when the last process exits, except for cgroups, files and interface names,
// which the next start removes. The price is that a dead shim takes its pod with it.

mod attached;
mod cgroupfs;
mod client;
mod container;
mod device;
mod exec;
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
mod process_tree;
mod program;
mod requests;
mod rootfs;
mod server;
mod setup;
mod spawner;
mod stopped;
mod streams;
mod supervisor;
mod volumes;
pub(crate) mod wrapper;

use std::io::Write as _;

use crate::pause_timer;

pub use mounts::resolve_targets;
pub use rootfs::mount_image;
pub use stopped::StoppedContainer;

/// The `argv[0]` by which `run_if_shim` recognises the spawner process.
pub const NAME: &str = "pontoon-shim";
/// What a shim sends once it listens. Anything else is an error message.
pub(crate) const READY: &str = "ready\n";

/// If this process was started as the shim spawner, a pause timer or an exec wrapper, does that job
/// and never returns. Call it first in `main`, before any thread is started.
pub fn run_if_shim() {
    let (role, result) = match std::env::args_os().next() {
        Some(name) if name == NAME => ("shim spawner", spawner::run()),
        Some(name) if name == pause_timer::NAME => ("timer of a pause", pause_timer::run()),
        Some(name) if name == wrapper::PATH => ("exec wrapper", wrapper::run()),
        _ => return,
    };
    std::process::exit(match result {
        Ok(()) => 0,
        Err(error) => {
            log_error(&format!("the {role} exits: {error}"));
            1
        }
    });
}

/// Writes a line to the shim's log. On a full disk `eprintln!` would panic, and the containers end
/// with their shim.
fn log_error(message: &str) {
    let _disk_is_full = writeln!(std::io::stderr(), "{message}");
}
