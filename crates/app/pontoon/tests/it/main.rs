//! Tests of the whole: the command line, packages, and clusters of real daemons on local machines.
//! The modules `harness`, `world`, `api` and `terminal` have what the others share.

// These tests are too slow for CI, or need extra setup:
//
//     # Simulate the store with fault injection.
//     PONTOON_SIM_SEEDS=1000 cargo xtask test -p store simulation::tests::seeds -- --nocapture
//
//     # Simulate deploys, moves and restores, and kill a process at each step.
//     PONTOON_SIM_SEEDS=1000 cargo xtask test -p simulation seeds -- --nocapture
//
//     # Run the property tests with a different seed.
//     PROPTEST_RNG_SEED=$RANDOM cargo xtask test
//
//     # Fuzz the Kubernetes API with random definitions, objects, patches and CEL.
//     PONTOON_FUZZ_SEEDS=0..1000 cargo xtask test -p kube tests::fuzz
//
//     # Run random sequences of deploys, and compare each result with its plan.
//     PONTOON_DEPLOY_SEEDS=1..20 cargo xtask test -p pontoon --test it sequences
//
//     # Inject random network failures. Pontoon must fix or report each one.
//     PONTOON_PATH_SEEDS=0..40 cargo xtask test -p pontoon --test it a_drawn_fault
//
//     # Test a mixed-version cluster, and upgrade it while pods have open connections.
//     PONTOON_PREVIOUS=BINARY cargo xtask test -p pontoon --test it released
//
//     # Inject failures for an hour in three clusters: with store clients, with databases and Jobs, and with a slow server.
//     # CI runs this for 20 s, and until each fault has occurred.
//     PONTOON_NEMESIS_SECONDS=3600 cargo xtask test -p pontoon --test it nemesis
//
//     # Test restores, deploys and disasters of PostgreSQL with a standby.
//     PONTOON_STANDBY_SLOW=1 cargo xtask test -p pontoon --test it standby
//
//     # Inject random faults into PostgreSQL with a standby, and print the times without writes. Takes about 40 minutes.
//     # Its power cuts discard unflushed data, but don't tear writes or restart the kernel.
//     PONTOON_STANDBY_FAULTS=100 cargo xtask test -p pontoon --test it standby::endurance
//
//     # Saturate the CPUs, which must cause no failover.
//     PONTOON_STANDBY_BUSY_MINUTES=20 cargo xtask test -p pontoon --test it standby::endurance
//
//     # Partition a node until its pod lease expires. Takes about ten minutes.
//     PONTOON_LONG_PARTITION=1 cargo xtask test -p pontoon --test it a_partition_starts_no_ordinal_twice
//
//     # Deploy continuously for two hours, and check that memory levels off after the first.
//     bench/soak BINARY
//
//     # Run the demo with a binary from `cargo install`.
//     crates/app/pontoon/tests/cargo-install
//
// The examples are tested with real servers. A script (`crates/app/pontoon/tests/images/make`)
// builds stub images from Debian packages and tags them with the public image names. An example can
// only use what the public image provides. If the stub is missing something, add it to the script.
// The database stubs have the process layout, users, volumes and stop signals of the official
// images, with our own entrypoint scripts.
//
// To test compatibility with published client libraries, run `cargo xtask test libraries`. Each
// `clients` directory, such as the Docker one (`crates/api/docker/clients`), has a small package
// per library that mirrors the library's own tests. Its `run` script starts a server, or you can
// use `run ADDRESS` to test against another server, such as real Docker.
//
// These packages need `protoc` and live in a separate workspace
// (`crates/app/pontoon/tests/clients`). The test operator
// (`crates/app/pontoon/tests/operators/gadgets`) is built there too, because the `kube` crate would
// otherwise change the features of production dependencies.
//
// Some tests compare Pontoon with recorded output from other tools:
//
// - The probe (`crates/app/pontoon/tests/probe`) prints what a program sees inside a container. Its
//   directory has recordings from dockerd and the kubelet, and a list of known differences. The
//   dockerd recording also captures events and host files across a sequence of commands. If you
//   change the probe, its options or that sequence, rerun `record-docker` and `record-kubelet`,
//   which start those tools in a local machine.
// - The Compose projects have recordings from Docker Compose on dockerd, through crashes, failing
//   health checks and reboots. `record-docker` updates them too.
// - The CRD recorder (`crates/core/crd/tests/record.py`) captures how kube-apiserver handles custom
//   resources.
// - The build recorder (`crates/app/pontoon/tests/builds/compare.py`) captures the images that
//   BuildKit produces from generated Dockerfiles.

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
