//! Debian's dockerd in the machine a. It only runs when `tests/probe/record-docker` records its
//! answers, so that the tests don't need it.

use std::fs;
use std::path::{Path, PathBuf};

use crate::world::{CommandOutput, World, wait_until};

/// The directory to which dockerd's packages are unpacked. It is set to record.
const PACKAGES_VARIABLE: &str = "PONTOON_RECORD_DOCKER";

pub(super) fn is_available() -> bool {
    std::env::var_os(PACKAGES_VARIABLE).is_some()
}

/// Whether this test has started dockerd.
pub(super) fn is_used(world: &World) -> bool {
    directory(world).exists()
}

pub(super) fn socket(world: &World) -> PathBuf {
    directory(world).join("docker.sock")
}

/// Starts dockerd, with its data from earlier starts, and waits until it responds.
pub(super) fn start(world: &World) {
    let packages = std::env::var(PACKAGES_VARIABLE).unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/probe/dockerd.sh");
    let directory = directory(world);
    let [script, directory] = [&script, &directory].map(|path| path.to_str().unwrap());
    drop(world.spawn_inside("a", &["unshare", "--mount", "sh", script, &packages, directory]));
    wait_until("dockerd responds", || docker(world, &["version"]).ok.then_some(()));
}

/// Stops dockerd as systemd does.
pub(super) fn stop(world: &World) {
    let pid = fs::read_to_string(directory(world).join("pid")).unwrap();
    let signal = |name| world.run_inside("a", &["sh", "-c", &format!("kill -{name} {pid}")]);
    signal("TERM").expect_ok();
    wait_until("dockerd has exited", || (!signal("0").ok).then_some(()));
}

/// Runs `docker` as a client of dockerd.
pub(super) fn docker(world: &World, args: &[&str]) -> CommandOutput {
    let host = format!("--host=unix://{}", socket(world).display());
    world.docker("a", &[&[host.as_str()], args].concat())
}

fn directory(world: &World) -> PathBuf {
    world.machine_dir("a").join("dockerd")
}
