//! Docker's exit codes and messages for programs that have not started. Its clients derive their
//! own exit codes from these messages.

use pontoon_agent::{AccessError, start_failure};
use pontoon_agent_state::{NotExecutable, StartFailure};
use pontoon_docker_types::error::DockerError;

use super::record::DockerRun;

/// The exit codes of a shell for programs that cannot be executed, and Docker's for other failures.
const NOT_FOUND: i64 = 127;
const NOT_EXECUTABLE: i64 = 126;
const START_FAILED: i64 = 128;

/// The exit code of a container that could not start.
pub(super) fn exit_code(failure: Option<&StartFailure>) -> i64 {
    match failure {
        Some(StartFailure::ProgramNotExecutable(_)) => NOT_EXECUTABLE,
        Some(StartFailure::ProgramNotFound(_)) => NOT_FOUND,
        _ => START_FAILED,
    }
}

/// The error for the client that has started a run which has failed.
pub(super) fn start_error(id: &str, name: &str, run: &DockerRun) -> DockerError {
    if let Some(why) = run.failure.as_ref().and_then(program_error) {
        return DockerError::bad_request(format!(
            "failed to create shim task: OCI runtime create failed: runc create failed: {why}"
        ));
    }

    match &run.failure {
        Some(StartFailure::PortInUse { port, holder }) => {
            let why =
                format!("Bind for 0.0.0.0:{port} failed: port is already allocated by {holder}");
            endpoint_error(id, name, &why)
        }
        Some(StartFailure::PortNotOpened { address, reason }) => {
            endpoint_error(id, name, &format!("Bind for {address} failed: {reason}"))
        }
        Some(StartFailure::NoSuchUser(user)) => DockerError::internal(format!(
            "unable to find user {user}: no matching entries in passwd file"
        )),
        _ => DockerError::internal(&run.error),
    }
}

/// The error for a port that cannot be published.
pub(super) fn endpoint_error(id: &str, name: &str, why: &str) -> DockerError {
    DockerError::internal(format!(
        "driver failed programming external connectivity on endpoint {name} ({id}): {why}"
    ))
}

/// The exit code and the message for an exec that could not start.
pub fn exec_failure(error: &AccessError) -> (i64, String) {
    let failure = match error {
        AccessError::Runtime(error) => start_failure::of_runtime(error),
        _ => None,
    };
    let (code, why) = match failure.as_ref().and_then(program_error) {
        Some(why) => (exit_code(failure.as_ref()), why),
        None => (NOT_EXECUTABLE, error.to_string()),
    };
    (code, format!("OCI runtime exec failed: exec failed: {why}"))
}

/// The message for a program that could not be executed; `None` for other failures.
fn program_error(failure: &StartFailure) -> Option<String> {
    let (program, reason) = match failure {
        StartFailure::ProgramNotExecutable(NotExecutable { program, reason }) => {
            (program, reason.clone())
        }
        StartFailure::ProgramNotFound(program) if program.contains('/') => {
            (program, format!("stat {program}: no such file or directory"))
        }
        StartFailure::ProgramNotFound(program) => {
            (program, "executable file not found in $PATH".to_owned())
        }
        _ => return None,
    };
    Some(format!("unable to start container process: exec: {program:?}: {reason}: unknown"))
}
