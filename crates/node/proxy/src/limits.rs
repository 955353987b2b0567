//! The limits that the connections to clients and to backends share.

/// The most bytes in the head of a request or response, and with HTTP/1 the most headers.
pub(crate) const HEAD_BYTES_MAX: usize = 64 << 10;
pub(crate) const HEADERS_MAX: usize = 500;
/// The most bytes of a body that a connection or stream holds in each direction.
pub(crate) const BUFFER_BYTES: usize = 128 << 10;
