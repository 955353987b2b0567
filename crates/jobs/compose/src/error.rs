//! Errors with messages for the user.

use std::fmt::Display;

/// How many refused mounts end the search for more.
const REFUSED_MOUNTS_MAX: usize = 20;

/// The result of loading or deploying a project.
pub(crate) type ComposeResult<T> = Result<T, ComposeError>;

/// Why a file is invalid, or a deployment has failed. The message says where, and what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ComposeError {
    message: String,
    kind: ErrorKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ErrorKind {
    Other,
    Mount,
}

/// A message of Docker's API without its prefix `rpc error: code = … desc = `.
#[must_use]
pub fn plain_message(message: &str) -> &str {
    let rest = message.strip_prefix("rpc error: code = ");
    rest.and_then(|rest| rest.split_once(" desc = ")).map_or(message, |(_, text)| text)
}

impl ComposeError {
    pub(crate) fn new(message: impl Display) -> Self {
        Self { message: message.to_string(), kind: ErrorKind::Other }
    }

    /// Marks the refusal of a mount, after which the others are still checked.
    pub(crate) fn about_mount(self) -> Self {
        Self { kind: ErrorKind::Mount, ..self }
    }
}

/// Collects results. It goes on after a refused mount, so that one attempt reports all of those.
pub(crate) fn collect_all<T>(
    results: impl Iterator<Item = ComposeResult<T>>,
) -> ComposeResult<Vec<T>> {
    let (mut values, mut refusals) = (Vec::new(), Vec::new());
    for result in results {
        match result {
            Ok(value) => values.push(value),
            Err(error) if error.kind == ErrorKind::Mount => {
                refusals.extend(error.message.lines().map(str::to_owned));
            }
            Err(error) => return Err(error),
        }
        if refusals.len() >= REFUSED_MOUNTS_MAX {
            break;
        }
    }

    match refusals.is_empty() {
        true => Ok(values),
        false => Err(ComposeError::new(refusals.join("\n")).about_mount()),
    }
}
