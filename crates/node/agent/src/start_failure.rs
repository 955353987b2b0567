//! Finds the [`StartFailure`] in the errors of the runtime and of the network.

use pontoon_agent_network::PodNetworkError;
use pontoon_agent_state::{NotExecutable, StartFailure};
use pontoon_container::{ContainerError, ProgramFailure, Refusal};

/// Why the program of a container or an exec has not started, if Docker has words for that.
#[must_use]
pub fn of_runtime(error: &ContainerError) -> Option<StartFailure> {
    if let ContainerError::Refused(Refusal::NoSuchUser(user)) = error {
        return Some(StartFailure::NoSuchUser(user.clone()));
    }

    let (program, failure) = error.program_failure()?;
    let program = program.to_owned();
    Some(match failure {
        ProgramFailure::NotFound => StartFailure::ProgramNotFound(program),
        ProgramFailure::NotExecutable(reason) => {
            StartFailure::ProgramNotExecutable(NotExecutable { program, reason })
        }
    })
}

pub(crate) fn of_network(error: &PodNetworkError) -> Option<StartFailure> {
    match error {
        PodNetworkError::PortInUse(conflict) => {
            Some(StartFailure::PortInUse { port: conflict.port, holder: conflict.holder.clone() })
        }
        PodNetworkError::PortNotOpened { address, source, .. } => {
            Some(StartFailure::PortNotOpened { address: *address, reason: source.to_string() })
        }
        _ => None,
    }
}
