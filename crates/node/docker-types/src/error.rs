//! Errors, with the status codes and messages that Docker's clients match.

use std::time::Duration;

use futures::future::BoxFuture;
use http::StatusCode;
use pontoon_image::ImageError;
use pontoon_model::status::Status;

/// The result of a request.
pub type DockerResult<T> = Result<T, DockerError>;
/// A future of the host: it is boxed because the traits are used as trait objects.
pub type HostFuture<'a, T> = BoxFuture<'a, Result<T, DockerError>>;

/// An error of the Engine API: `{"message": …}` with this status.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct DockerError {
    pub status: StatusCode,
    pub message: String,
    /// Not sent to clients, or to other nodes.
    pub reason: Option<ErrorReason>,
    /// The part of a service that is invalid. Not sent either.
    pub part: Option<Box<ServicePart>>,
}

/// A part of a service. A Compose file has a source location for each.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub enum ServicePart {
    Image,
    StopSignal,
    GracePeriod,
    Environment,
    Healthcheck,
    Hostname,
    ExtraHosts,
    Dns,
    Resources,
    Placement,
    RestartPolicy,
    Secrets,
    Configs,
    Logging,
    Networks,
    Ports,
    Mode,
    UpdateConfig,
    RollbackConfig,
    Labels,
    /// By its path in the container.
    Mount(String),
    /// By its published number.
    Port(u16),
    /// By its hostname.
    Route(String),
    Label(String),
    ContainerLabel(String),
}

/// Says which part of a service an error is about.
pub(crate) trait InPart {
    /// An error that already names a part keeps it, since that one is more precise.
    fn in_part(self, part: ServicePart) -> Self;
}

impl<T> InPart for DockerResult<T> {
    fn in_part(self, part: ServicePart) -> Self {
        self.map_err(|mut error| {
            error.part.get_or_insert_with(|| Box::new(part));
            error
        })
    }
}

/// Tells apart the errors that their callers handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorReason {
    /// A network cannot be removed, because a container that is not a task uses it.
    NetworkHasContainer,
    /// Another container has published the port.
    PortAllocated,
    /// A registry is busy or down. A pull may succeed later, but not before this time is over.
    RegistryUnavailable(Duration),
    VolumeNameTooShort,
}

impl DockerError {
    /// An error with this status.
    pub fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into(), reason: None, part: None }
    }

    /// The same error with this reason.
    #[must_use]
    pub fn because(self, reason: ErrorReason) -> Self {
        Self { reason: Some(reason), ..self }
    }

    /// 400: the request is invalid, or its precondition does not hold.
    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    /// 404. `docker inspect` tries the next type of object, and `docker run` pulls a missing image.
    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }

    /// 409: the name is taken, or the object is in use.
    pub fn conflict(message: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, message)
    }

    /// 501: this cluster does not have the feature. The message says what to use instead.
    pub fn unsupported(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_IMPLEMENTED, message)
    }

    /// 503: not a manager, or no quorum.
    pub fn unavailable(message: impl std::fmt::Display) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, message.to_string())
    }

    /// 500.
    pub fn internal(message: impl std::fmt::Display) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, message.to_string())
    }
}

/// A 400 whose message begins like those of Swarm's managers, as clients expect.
pub fn invalid(why: impl std::fmt::Display) -> DockerError {
    DockerError::bad_request(format!("rpc error: code = InvalidArgument desc = {why}"))
}

impl From<ImageError> for DockerError {
    fn from(error: ImageError) -> Self {
        let status = match &error {
            ImageError::NotFound(name) => {
                return Self::not_found(format!("No such image: {name}"));
            }
            ImageError::Registry { retry_seconds: Some(seconds), .. } => {
                let wait = Duration::from_secs(u64::from(*seconds));
                return Self::internal(&error).because(ErrorReason::RegistryUnavailable(wait));
            }
            ImageError::NotInRegistry { .. }
            | ImageError::NoCopy(_)
            | ImageError::NotBuiltIn(_)
            | ImageError::BlobNotFound(_) => StatusCode::NOT_FOUND,
            ImageError::Denied { .. } => StatusCode::FORBIDDEN,
            ImageError::Reference(_)
            | ImageError::Digest(_)
            | ImageError::DigestMismatch { .. }
            | ImageError::TooLarge { .. }
            | ImageError::TooManyLayers(_)
            | ImageError::Malformed { .. }
            | ImageError::Archive(_)
            | ImageError::Unpack { .. }
            | ImageError::NoPlatform { .. }
            | ImageError::NoArchive(_) => StatusCode::BAD_REQUEST,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, error.to_string())
    }
}

/// The errors of the cluster's objects. Docker has no 422: invalid objects are bad requests.
impl From<Status> for DockerError {
    fn from(status: Status) -> Self {
        let code = match StatusCode::from_u16(status.code) {
            Ok(StatusCode::UNPROCESSABLE_ENTITY) => StatusCode::BAD_REQUEST,
            Ok(code) => code,
            Err(_) => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(code, status.message)
    }
}
