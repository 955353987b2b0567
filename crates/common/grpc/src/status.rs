//! The status of a call: a code and a message.

use std::borrow::Cow;

use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

/// The gRPC status codes that servers return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    Unknown = 2,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    Unauthenticated = 16,
}

/// Go's names of gRPC status codes, each at the position of its number.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// The name of any status code, as in Go's messages.
#[must_use]
pub fn code_name(code: u32) -> String {
    let name = usize::try_from(code).ok().and_then(|code| CODES.get(code).copied());
    name.map_or_else(|| format!("Code({code})"), str::to_owned)
}

/// The status of a failed call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrpcStatus {
    pub code: Code,
    pub message: Cow<'static, str>,
}

impl GrpcStatus {
    pub fn new(code: Code, message: impl Into<Cow<'static, str>>) -> GrpcStatus {
        GrpcStatus { code, message: message.into() }
    }

    /// The status as HTTP/2 trailers, or as headers of a response without messages.
    pub(crate) fn headers(&self) -> HeaderMap {
        let mut headers = HeaderMap::with_capacity(2);
        headers.insert(GRPC_STATUS, HeaderValue::from(self.code as u16));
        let message = utf8_percent_encode(&self.message, RESERVED).to_string();
        let message = HeaderValue::try_from(message);
        headers.insert(GRPC_MESSAGE, message.expect("the escaped text is ASCII"));
        headers
    }
}

/// The header or trailer with the code.
pub const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
pub(crate) const GRPC_MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
/// The ASCII characters that are percent-encoded in a message.
const RESERVED: &AsciiSet = &CONTROLS.add(b'%');

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_percent_encoded() {
        let headers = GrpcStatus::new(Code::Internal, "50 % of \"é\"\n").headers();
        assert_eq!(headers["grpc-status"], "13");
        assert_eq!(headers["grpc-message"], "50 %25 of \"%C3%A9\"%0A");
    }
}
