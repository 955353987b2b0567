//! Why a task can't take its next step, and how its report says so.

use std::io;

use pontoon_model::postgres_pair::ServerProblem;
use pontoon_postgres_driver::{Error as DriverError, Problem};
use thiserror::Error;

/// The longest message in a report, in characters. The log has all of it.
const MESSAGE_MAX: usize = 400;

#[derive(Debug, Error)]
pub(crate) enum StepError {
    #[error(transparent)]
    Driver(#[from] DriverError),
    #[error("cannot write the node's note about the standby: {0}")]
    Note(#[source] io::Error),
    #[error("cannot open or close the database's port: {0}")]
    Gate(#[source] io::Error),
    #[error("cannot ask the managers for the database's current primary: {0}")]
    Managers(#[source] io::Error),
    #[error("waiting for the newest state of the database from the managers")]
    Outdated,
    #[error(
        "the Secret {0} with the replication password is missing; remove the standby and add it again"
    )]
    NoPassword(String),
    #[error("cannot copy the database to this node: {0}")]
    Copy(#[source] io::Error),
    #[error("a copy needs {needed_bytes} bytes, but only {free_bytes} are free")]
    NoSpace { needed_bytes: u64, free_bytes: u64 },
}

impl StepError {
    /// Whether only a person can fix it. Other failures usually end with the next attempt.
    pub(crate) fn is_lasting(&self) -> bool {
        matches!(self, Self::Driver(DriverError::Obstacles(_)) | Self::NoSpace { .. })
    }

    pub(crate) fn to_problem(&self) -> ServerProblem {
        let message = shorten(&self.to_string());
        match *self {
            Self::Driver(DriverError::Obstacles(_)) => ServerProblem::Unsuitable { message },
            Self::NoSpace { needed_bytes, free_bytes } => {
                ServerProblem::NoSpace { needed_bytes, free_bytes }
            }
            _ => ServerProblem::StepFailed { message },
        }
    }
}

/// A problem of a running server, for its report.
pub(crate) fn to_warning(problem: Problem) -> ServerProblem {
    match problem {
        Problem::Weak { name, value, scope } => ServerProblem::WeakSetting { name, value, scope },
        Problem::UnloggedTables => ServerProblem::UnloggedTables,
        Problem::LogicalSlots => ServerProblem::LogicalSlots,
        other => ServerProblem::IgnoredSetting { message: shorten(&other.to_string()) },
    }
}

fn shorten(message: &str) -> String {
    message.chars().take(MESSAGE_MAX).collect()
}
