//! Reads the messages of a request body.

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::Incoming;

use crate::framing::{PREFIX_BYTES, message_length, only_message, take_message, too_large};
use crate::status::{Code, GrpcStatus};

/// The messages of a client stream.
pub struct ClientMessages {
    body: Incoming,
    /// Received but not returned yet. Nothing more is read while this contains a complete message.
    buffer: BytesMut,
    bytes_max: usize,
}

impl ClientMessages {
    pub(crate) fn new(body: Incoming, bytes_max: usize) -> ClientMessages {
        ClientMessages { body, buffer: BytesMut::new(), bytes_max }
    }

    /// The next message, without its prefix; `None` at the end of the stream. Cancel safe.
    ///
    /// # Errors
    /// If the message is truncated, compressed or too large.
    pub async fn next(&mut self) -> Result<Option<Bytes>, GrpcStatus> {
        loop {
            if let Some(message) = take_message(&mut self.buffer, self.bytes_max)? {
                return Ok(Some(message));
            }
            match next_chunk(&mut self.body).await? {
                Some(chunk) => self.buffer.extend_from_slice(&chunk),
                None if self.buffer.is_empty() => return Ok(None),
                None => return Err(truncated()),
            }
        }
    }
}

/// Reads the only message of a unary request, without its prefix.
pub(crate) async fn read_single(mut body: Incoming, bytes_max: usize) -> Result<Bytes, GrpcStatus> {
    // Most requests arrive in a single chunk, which needs no copy.
    let first = next_chunk(&mut body).await?.unwrap_or_default();
    let mut joined = None;
    while let Some(chunk) = next_chunk(&mut body).await? {
        if chunk.is_empty() {
            continue;
        }
        let joined = joined.get_or_insert_with(|| BytesMut::from(&first[..]));
        joined.extend_from_slice(&chunk);
        // Rejects a message by the length in its prefix, before all of it is received.
        message_length(joined, bytes_max)?;
        if joined.len() > PREFIX_BYTES + bytes_max {
            return Err(too_large(joined.len(), bytes_max));
        }
    }

    let whole = joined.map_or(first, BytesMut::freeze);
    only_message(&whole, bytes_max)?.ok_or_else(truncated)
}

/// The next chunk of the body. Trailers are skipped.
async fn next_chunk(body: &mut Incoming) -> Result<Option<Bytes>, GrpcStatus> {
    while let Some(frame) = body.frame().await {
        let frame = frame
            .map_err(|e| GrpcStatus::new(Code::Unavailable, format!("read the request: {e}")))?;
        if let Ok(data) = frame.into_data() {
            return Ok(Some(data));
        }
    }
    Ok(None)
}

fn truncated() -> GrpcStatus {
    GrpcStatus::new(Code::Internal, "grpc: the request ended within a message")
}
