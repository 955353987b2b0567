//! Why a build has failed.

use std::time::Duration;
use std::{fmt, io};

use futures::FutureExt;
use futures::future::BoxFuture;
use pontoon_docker_types::error::{DockerError, ErrorReason};
use pontoon_dockerfile::DockerfileError;
use pontoon_image::ImageError;

pub type BuildResult<T> = Result<T, BuildError>;

/// Why a build has failed, for its user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BuildError {
    pub message: String,
    /// The line of the Dockerfile, if an instruction is the cause.
    pub line: Option<usize>,
    /// The exit code, if a command has failed.
    pub exit_code: Option<i64>,
    /// If a registry is busy or down: the least wait before another attempt.
    pub retry_in: Option<Duration>,
}

impl BuildError {
    pub fn new(message: impl fmt::Display) -> Self {
        Self { message: message.to_string(), line: None, exit_code: None, retry_in: None }
    }

    #[must_use]
    pub(crate) fn at(self, line: usize) -> Self {
        Self { line: Some(line), ..self }
    }
}

impl fmt::Display for BuildError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            Some(line) => write!(f, "Dockerfile, line {line}: {}", self.message),
            None => f.write_str(&self.message),
        }
    }
}

impl std::error::Error for BuildError {}

impl From<DockerfileError> for BuildError {
    fn from(error: DockerfileError) -> Self {
        Self::new(error.message).at(error.line)
    }
}

impl From<io::Error> for BuildError {
    fn from(error: io::Error) -> Self {
        Self::new(error)
    }
}

impl From<ImageError> for BuildError {
    fn from(error: ImageError) -> Self {
        Self::new(error)
    }
}

impl From<DockerError> for BuildError {
    fn from(error: DockerError) -> Self {
        let retry_in = match error.reason {
            Some(ErrorReason::RegistryUnavailable(wait)) => Some(wait),
            _ => None,
        };
        Self { retry_in, ..Self::new(error) }
    }
}

/// Runs file operations on a thread for blocking work, which goes on if the future is dropped.
pub(crate) fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> BuildResult<T> + Send + 'static,
) -> BoxFuture<'static, BuildResult<T>> {
    // Boxed, so that tokio's task code is compiled once for each type of result.
    let work: Box<dyn FnOnce() -> BuildResult<T> + Send> = Box::new(work);
    pontoon_blocking::spawn(work).map(|result| result.map_err(BuildError::new)?).boxed()
}
