//! Why a call has failed, and what follows from that for the volume.

use pontoon_grpc::client::GrpcError;

const CANCELLED: u32 = 1;
const INVALID_ARGUMENT: u32 = 3;
const DEADLINE_EXCEEDED: u32 = 4;
const NOT_FOUND: u32 = 5;
const RESOURCE_EXHAUSTED: u32 = 8;
const ABORTED: u32 = 10;
const OUT_OF_RANGE: u32 = 11;
const UNAVAILABLE: u32 = 14;

/// How many characters of a driver's message are kept.
const MESSAGE_MAX: usize = 1000;

/// A failed call. Its text is for events.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{method} failed: {message}")]
pub struct CsiError {
    method: &'static str,
    /// The gRPC status; `None` if the driver has not answered.
    code: Option<u32>,
    message: String,
}

impl CsiError {
    pub(crate) fn new(method: &'static str, error: GrpcError) -> Self {
        let (code, message) = match error {
            GrpcError::Status { code, message } => {
                let name = pontoon_grpc::code_name(code);
                (Some(code), format!("rpc error: code = {name} desc = {message:.MESSAGE_MAX$}"))
            }
            error => (None, error.to_string()),
        };
        Self { method, code, message }
    }

    /// Whether the driver has certainly stopped working on the call. Otherwise the call may still
    /// succeed, and must be undone like one that has.
    #[must_use]
    pub fn is_final(&self) -> bool {
        !matches!(
            self.code,
            None | Some(CANCELLED | DEADLINE_EXCEEDED | RESOURCE_EXHAUSTED | ABORTED | UNAVAILABLE)
        )
    }

    /// Whether the driver does not know the volume.
    #[must_use]
    pub fn is_not_found(&self) -> bool {
        self.code == Some(NOT_FOUND)
    }

    /// Whether an expansion to the same size would fail again.
    #[must_use]
    pub fn is_infeasible(&self) -> bool {
        matches!(self.code, Some(INVALID_ARGUMENT | NOT_FOUND | OUT_OF_RANGE))
    }
}
