//! Errors of sandboxes and containers. Their texts are shown to users in events.

use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The result of this crate's operations.
pub type Result<T, E = ContainerError> = std::result::Result<T, E>;

/// Why an operation on a sandbox or a container failed.
#[derive(Debug, thiserror::Error)]
pub enum ContainerError {
    /// The id is empty, too long, or has characters that are not safe in a file name.
    #[error("invalid id {0:?}: use 1 to 128 of a-z A-Z 0-9 _ . - and no leading dot")]
    InvalidId(String),
    /// The sandbox already exists: it runs, or is dead and `recover` has not cleaned it up yet.
    #[error("sandbox {0} already exists")]
    SandboxExists(String),
    /// A file operation of the daemon failed.
    #[error("cannot {action} {path}: {source}", path = path.display())]
    File { action: &'static str, path: PathBuf, source: io::Error },
    /// The shim process did not start.
    #[error("the shim of sandbox {sandbox} did not start: {reason}")]
    ShimStart { sandbox: String, reason: String },
    /// The shim is dead, or did not respond in time. Its containers are dead or about to be killed.
    #[error("the shim of sandbox {sandbox} does not respond: {source}")]
    ShimGone { sandbox: String, source: io::Error },
    /// The shim sent an unexpected response, for example because it runs another version.
    #[error("the shim of sandbox {0} sent an unexpected response")]
    Protocol(String),
    /// The shim is older than those of the previous release.
    #[error("the pod was started by a version of Pontoon that is no longer supported: recreate it")]
    OutdatedShim,
    /// The shim refused the request, or failed to carry it out.
    #[error(transparent)]
    Refused(#[from] Refusal),
}

/// The shim's own errors, which it sends to the daemon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// The sandbox has no container with this id.
    #[error("no container {0} in this sandbox")]
    NoContainer(String),
    /// The container already exists.
    #[error("container {0} already exists")]
    ContainerExists(String),
    /// The container's state does not allow the operation, which `wanted` names by its participle,
    /// such as `started`.
    #[error("container {id} is {state}, so it cannot be {wanted}")]
    WrongState { id: String, state: String, wanted: String },
    /// The specification is invalid, or asks for something that is not allowed.
    #[error("invalid container specification: {0}")]
    InvalidSpec(String),
    /// The user or group is not in the root filesystem's `/etc/passwd` or `/etc/group`.
    #[error("no user or group {0:?} in the image")]
    NoSuchUser(String),
    /// The root filesystem could not be assembled.
    #[error("cannot prepare the root filesystem: {0}")]
    Rootfs(String),
    /// A cgroup could not be created or limited.
    #[error("cannot set up the cgroup: {0}")]
    Cgroup(String),
    /// The container's first process could not be set up.
    #[error("cannot create the container: {0}")]
    Create(String),
    /// The program of the container or the exec could not be executed; the container is stopped.
    #[error("cannot run {program:?}: {reason}")]
    Program { program: String, reason: String },
    /// A system call failed.
    #[error("cannot {action}: {reason}")]
    System { action: String, reason: String },
}

/// Why a program could not be executed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProgramFailure {
    /// The program itself is missing.
    NotFound,
    /// Any other cause, such as its format, its permissions, or a missing interpreter or working
    /// directory. The text has system errors as Go writes them, because Docker's clients search it.
    NotExecutable(String),
}

impl ContainerError {
    /// The program that could not be executed, and why; `None` for other errors.
    ///
    /// A shim sends the reason as the C library's text for the error, and adds the cause unless
    /// the program itself is missing. Shims outlive an upgrade of the daemon, so the text is part
    /// of the protocol. This is the only place that reads it.
    #[must_use]
    pub fn program_failure(&self) -> Option<(&str, ProgramFailure)> {
        let Self::Refused(Refusal::Program { program, reason }) = self else { return None };
        let is_missing = *reason == io::Error::from_raw_os_error(libc::ENOENT).to_string();
        let failure = match is_missing {
            true => ProgramFailure::NotFound,
            false => ProgramFailure::NotExecutable(with_go_error(reason)),
        };
        Some((program, failure))
    }
}

/// Replaces a text such as `Permission denied (os error 13)` with `permission denied`.
fn with_go_error(reason: &str) -> String {
    const NUMBER_PREFIX: &str = " (os error ";
    let replace = || {
        let (number, _) = reason.split_once(NUMBER_PREFIX)?.1.split_once(')')?;
        let text = io::Error::from_raw_os_error(number.parse().ok()?).to_string();
        let (description, _) = text.split_once(NUMBER_PREFIX)?;
        Some(reason.replacen(&text, &description.to_lowercase(), 1))
    };
    replace().unwrap_or_else(|| reason.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reasons_of_shims_are_told_apart() {
        let text = |number| io::Error::from_raw_os_error(number).to_string();
        let not_executable = |why: &str| ProgramFailure::NotExecutable(why.to_owned());
        for (reason, expected) in [
            (text(libc::ENOENT), ProgramFailure::NotFound),
            (text(libc::EACCES), not_executable("permission denied")),
            (text(libc::ENOEXEC), not_executable("exec format error")),
            (
                format!("cannot enter /Srv: {}", text(libc::ENOENT)),
                not_executable("cannot enter /Srv: no such file or directory"),
            ),
            (
                format!("{}: it has CRLF", text(libc::ENOENT)),
                not_executable("no such file or directory: it has CRLF"),
            ),
            ("it died".to_owned(), not_executable("it died")),
        ] {
            let error =
                ContainerError::from(Refusal::Program { program: "app".to_owned(), reason });
            assert_eq!(error.program_failure(), Some(("app", expected)), "{error}");
        }

        let other = ContainerError::from(Refusal::Create(text(libc::EACCES)));
        assert_eq!(other.program_failure(), None);
    }
}
