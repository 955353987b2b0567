//! The frames of both protocols: a length of four bytes, and a message.

use std::io::{self, ErrorKind};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{SinkExt, StreamExt};
use pontoon_http::BoxedStream;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use tokio_util::codec::{Framed, LengthDelimitedCodec};

const MESSAGE_BYTES_MAX: usize = 8 << 20;
const SEND_TIMEOUT: Duration = Duration::from_mins(10);

pub(crate) type Frames = Framed<BoxedStream, LengthDelimitedCodec>;

#[must_use]
pub fn framed(stream: BoxedStream) -> Frames {
    LengthDelimitedCodec::builder().max_frame_length(MESSAGE_BYTES_MAX).new_framed(stream)
}

/// Encodes a message of a build.
///
/// # Errors
/// If it is too large.
pub fn encode(message: &impl Serialize) -> io::Result<Bytes> {
    bounded(postcard::to_vec(message).map_err(io::Error::other)?)
}

/// Decodes a message of a build.
///
/// # Errors
/// If it is malformed.
pub fn decode<T: DeserializeOwned>(frame: &[u8]) -> io::Result<T> {
    postcard::from_bytes(frame)
        .map_err(|_| io::Error::new(ErrorKind::InvalidData, "a message cannot be decoded"))
}

pub(crate) fn encode_json(message: &impl Serialize) -> io::Result<Bytes> {
    bounded(serde_json::to_vec(message)?)
}

/// A message of a build begins with the small number of its variant instead.
pub(crate) fn is_json(frame: &[u8]) -> bool {
    frame.starts_with(b"{")
}

fn bounded(message: Vec<u8>) -> io::Result<Bytes> {
    if message.len() > MESSAGE_BYTES_MAX {
        return Err(io::Error::new(ErrorKind::InvalidInput, "a message is larger than 8 MiB"));
    }
    Ok(message.into())
}

/// A client's end of a stream.
pub(crate) struct Connection {
    frames: Frames,
    /// Set once the other end has not taken a message in time.
    is_stuck: bool,
}

impl Connection {
    pub(crate) fn new(stream: BoxedStream) -> Self {
        Self { frames: framed(stream), is_stuck: false }
    }

    /// Returns whether the other end still listens.
    pub(crate) async fn send(&mut self, frame: Bytes) -> bool {
        if self.is_stuck {
            return false;
        }
        let sent = timeout(SEND_TIMEOUT, self.frames.feed(frame)).await;
        self.is_stuck = sent.is_err();
        matches!(sent, Ok(Ok(())))
    }

    /// Returns whether the other end still listens.
    pub(crate) async fn flush(&mut self) -> bool {
        let flushed = timeout(SEND_TIMEOUT, SinkExt::<Bytes>::flush(&mut self.frames)).await;
        self.is_stuck = flushed.is_err();
        matches!(flushed, Ok(Ok(())))
    }

    /// `None` if the connection has ended.
    pub(crate) async fn receive(&mut self) -> Option<BytesMut> {
        if self.is_stuck {
            return None;
        }
        // If the other end has closed the connection, its last message says why.
        drop(timeout(SEND_TIMEOUT, SinkExt::<Bytes>::flush(&mut self.frames)).await.ok()?);
        self.frames.next().await?.ok()
    }
}
