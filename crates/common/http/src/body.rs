//! The one type of body that requests and responses have, so that hyper is compiled only once.

use std::io;

use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};

/// An HTTP body: in memory, streamed or proxied.
pub type Body = UnsyncBoxBody<Bytes, io::Error>;

/// A body from memory.
pub fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}
