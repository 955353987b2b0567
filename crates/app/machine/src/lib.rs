//! Machines, comparable to those of docker-machine. Local ones have their own PID, network, mount,
//! IPC and UTS namespaces, a bridge connects them, and their CPUs, memory and disk can be limited.
//! Powering one off kills all its processes at once. Others are servers that are reached by ssh.
//!
//! This crate knows nothing about clusters: a local machine runs one command, its daemon, under its
//! own init process.

// This crate uses no cluster code and can run any binary as its daemon, so cluster logic can't leak
// into the simulated server. Likewise, `image` knows nothing about containers and `container`
// nothing about images, so each can be tested alone.

mod cgroup;
mod disk;
mod enter;
mod ext4;
mod init;
mod lock;
mod machine;
mod machines;
mod process;
mod record;
mod relay;
mod shim;
mod size;
mod ssh;
pub mod ssh_machine;

pub use disk::with_data_dir;
pub use machine::{DaemonBinary, Machine, MachineState};
pub use machines::{MACHINE_VARIABLE, MachineError, Machines};
pub use record::has_local_machines;
pub use size::MachineSize;
pub use ssh::{SshDestination, scp};
pub use ssh_machine::SshMachine;

/// If this process was started as a part of a machine (its shim, its init, a command in it, or
/// the relay of a socket), does that work and exits. Returns otherwise. Call this first in `main`,
/// before any thread is started. `hide_tokens` overwrites the tokens in this process's arguments:
/// the command may have some.
pub fn run_if_machine(hide_tokens: impl FnOnce()) {
    let mut args = std::env::args_os().skip(1);
    let Some(subcommand) = args.next() else { return };
    let code = match subcommand.to_str() {
        Some(shim::SUBCOMMAND) => shim::main(args),
        Some(init::SUBCOMMAND) => init::main(args),
        Some(relay::SUBCOMMAND) => relay::main(args),
        Some(relay::DIAL_SUBCOMMAND) => relay::dial_main(args),
        Some(enter::SUBCOMMAND) => {
            let args: Vec<_> = args.collect();
            hide_tokens();
            enter::main(args.into_iter())
        }
        _ => return,
    };
    std::process::exit(code)
}
