//! Test support: requirements of tests, such as root or a program; a user namespace to run a test
//! in; free ports; fuzz targets; a fake gRPC server and a fake filesystem. If a requirement is
//! missing, the test is skipped with a message; in CI it fails, so that CI never passes without
//! having run every test.

pub mod fuzz;
#[cfg(feature = "grpc-health")]
mod grpc_health;
mod ports;
mod silent_disk;

use std::cell::Cell;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::PathBuf;
use std::process::Command;

#[cfg(feature = "grpc-health")]
pub use grpc_health::serve_grpc_health;
pub use ports::free_address;
pub use silent_disk::SilentDisk;

thread_local! {
    /// Why the test of this thread was skipped.
    static SKIP_REASON: Cell<Option<String>> = const { Cell::new(None) };
}

/// The path of a program in the `PATH` or in a directory of root's programs. If it is missing, the
/// test is reported as skipped, or fails in CI.
#[must_use]
pub fn find_program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).chain(["/usr/sbin", "/sbin"].map(PathBuf::from));
    let is_executable = |file: &PathBuf| {
        file.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
    };
    let found = dirs.map(|dir| dir.join(name)).find(is_executable);
    if found.is_none() {
        skip_or_fail(&format!("{name} is not installed; `cargo xtask test` gets it"));
    }
    found
}

/// The small client, which cargo builds into the directory above that of the tests.
///
/// # Panics
/// If it has not been built.
#[must_use]
pub fn client_program() -> PathBuf {
    let test = std::env::current_exe().expect("this binary has a path");
    let mut candidates = test.ancestors().map(|dir| dir.join("pontoon-client"));
    candidates.find(|path| path.is_file()).expect("`cargo xtask test` builds pontoon-client")
}

/// Whether the test runs as root. If not, it is reported as skipped, or fails in CI.
#[must_use]
pub fn is_root() -> bool {
    let is_root = std::fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0);
    if !is_root {
        skip_or_fail("this test needs root");
    }
    is_root
}

/// Reports that a test is skipped because of a missing requirement; the caller returns. In CI it
/// fails instead.
///
/// # Panics
/// If the environment variable `CI` is set.
pub fn skip_or_fail(reason: &str) {
    let is_set = |value: std::ffi::OsString| !value.is_empty() && value != "false";
    assert!(!std::env::var_os("CI").is_some_and(is_set), "{reason}, and CI runs every test");
    // The harness names the thread after the test, and would capture what the macros print. A test
    // does not fail because standard error is closed.
    let line =
        format!("skipped: {}: {reason}\n", std::thread::current().name().unwrap_or("a test"));
    std::io::stderr().write_all(line.as_bytes()).ok();
    SKIP_REASON.set(Some(reason.to_owned()));
}

/// The reason of this thread's last [`skip_or_fail`], for a harness that reports skipped tests.
#[must_use]
pub fn take_skip_reason() -> Option<String> {
    SKIP_REASON.take()
}

/// Runs the test `test` again in a child process, which is root of a new user namespace, as in an
/// unprivileged LXC container. Returns true in the child, which then does the test's work, and
/// false in the parent after the child has passed.
///
/// # Panics
/// If the test fails in the child.
#[must_use]
pub fn in_user_namespace(test: &str) -> bool {
    const CHILD_VARIABLE: &str = "PONTOON_TEST_IN_USER_NAMESPACE";
    if std::env::var_os(CHILD_VARIABLE).is_some() {
        return true;
    }
    let mut child = Command::new("unshare");
    child.args(["--user", "--map-root-user", "--mount"]);
    child.arg(std::env::current_exe().expect("this binary has a path"));
    match child.args(["--exact", test, "--nocapture"]).env(CHILD_VARIABLE, "1").output() {
        Ok(output) => {
            let text = [output.stdout, output.stderr]
                .map(|text| String::from_utf8_lossy(&text).into_owned())
                .concat();
            // The test harness succeeds, too, if no test has this name.
            assert!(output.status.success() && text.contains("1 passed"), "{text}");
        }
        Err(error) => skip_or_fail(&format!("this test needs unshare: {error}")),
    }
    false
}
