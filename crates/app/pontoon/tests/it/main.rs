//! Tests of the whole: the command line, packages, and clusters of real daemons on local machines.
//! The modules `harness`, `world`, `api` and `terminal` have what the others share.

#![expect(clippy::unwrap_used, clippy::panic, reason = "a failed test reports the line")]

mod api;
mod cluster;
mod consul;
mod csi_driver;
mod harness;
mod machines;
mod packages;
mod releases;
mod scripts;
mod ssh_machines;
mod terminal;
mod workload;
mod world;

fn main() -> std::process::ExitCode {
    let mut arguments = std::env::args().skip(1);
    match (arguments.next().as_deref(), arguments.next()) {
        (Some(csi_driver::ARGUMENT), Some(node)) => csi_driver::main(node),
        _ => harness::main(),
    }
}
