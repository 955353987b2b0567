//! Streaming responses: newline-delimited JSON that ends when the reader disconnects. A stream
//! without data for a few seconds counts as dead, so the sender must send keepalives.

use std::io::BufRead;
use std::task::{Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use http::Response;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use pontoon_http::Body;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use super::RpcError;

/// How often the sender of a stream sends a keepalive.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// The `Accept` header of a reader that understands lines with many compressed events.
pub const ACCEPT_COMPRESSED: &str = "application/jsonl;compressed=deflate";
/// A stream without data for this long is dead.
const SILENCE_MAX: Duration = Duration::from_secs(6);
/// A frame with this many bytes is sent, even if more values are ready.
const FRAME_BYTES: usize = 16 << 10;
/// The longest line. An object has at most 1.5 MB; its JSON with the API's metadata is somewhat
/// larger.
pub const LINE_BYTES_MAX: usize = 8 << 20;

/// Streams the values as a response until `stopped` completes.
pub fn stream_response<T: Serialize + Send + 'static>(
    values: mpsc::Receiver<T>,
    stopped: impl Future<Output = ()> + Send + 'static,
) -> Response<Body> {
    let encode = |value: &T, out: &mut Vec<u8>| {
        serde_json::to_writer(out, value).expect("plain data becomes JSON");
    };
    stream_encoded(values, encode, stopped)
}

/// [`stream_response`] with a function that appends the JSON of a value, without line breaks.
pub fn stream_encoded<T: Send + 'static>(
    mut values: mpsc::Receiver<T>,
    encode: fn(&T, &mut Vec<u8>),
    stopped: impl Future<Output = ()> + Send + 'static,
) -> Response<Body> {
    // Values that are ready together share a frame.
    let frames = futures::stream::poll_fn(move |cx| {
        let mut next = ready!(values.poll_recv(cx));
        let mut bytes = Vec::new();
        while let Some(value) = next {
            encode(&value, &mut bytes);
            bytes.push(b'\n');
            next = if bytes.len() < FRAME_BYTES { values.try_recv().ok() } else { None };
        }
        let frame = (!bytes.is_empty()).then(|| Ok(Frame::data(Bytes::from(bytes))));
        Poll::Ready(frame)
    });
    Response::new(BodyExt::boxed_unsync(StreamBody::new(frames.take_until(Box::pin(stopped)))))
}

/// The value in a line; `None` if it is unknown, as events of a newer manager may be.
///
/// # Errors
/// When the line is not valid JSON.
pub fn decode_line<T: DeserializeOwned>(line: &[u8]) -> Result<Option<T>, RpcError> {
    match serde_json::from_slice(line) {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.is_data() => {
            tracing::debug!(%error, "skipped an unknown event from a manager");
            Ok(None)
        }
        Err(error) => Err(RpcError::unavailable(format!(
            "a manager sent a line that cannot be read: {error}"
        ))),
    }
}

/// Reads a stream of JSON lines.
pub struct JsonLines {
    body: Incoming,
    /// What was received after the last complete line.
    buffer: BytesMut,
}

impl JsonLines {
    pub fn new(body: Incoming) -> JsonLines {
        JsonLines { body, buffer: BytesMut::new() }
    }

    /// The next value, or `None` when the stream has ended or is dead.
    ///
    /// # Errors
    /// When a line is too long or not valid JSON.
    pub async fn next<T: DeserializeOwned>(&mut self) -> Result<Option<T>, RpcError> {
        while let Some(line) = self.next_line().await? {
            if let Some(value) = decode_line(&line)? {
                return Ok(Some(value));
            }
        }
        Ok(None)
    }

    /// The next line with its newline, or `None` when the stream has ended or is dead.
    ///
    /// # Errors
    /// When the line is too long.
    pub async fn next_line(&mut self) -> Result<Option<BytesMut>, RpcError> {
        // How many bytes of the buffer are known to contain no newline.
        let mut searched = 0;
        loop {
            // Unlike `position`, this compares many bytes at once. It cannot fail in memory.
            searched += (&self.buffer[searched..]).skip_until(b'\n').unwrap_or_default();
            if self.buffer[..searched].ends_with(b"\n") {
                return Ok(Some(self.buffer.split_to(searched)));
            }
            if searched > LINE_BYTES_MAX {
                return Err(RpcError::unavailable("a manager sent a line that is too long"));
            }
            let frame = tokio::time::timeout(SILENCE_MAX, self.body.frame()).await;
            let Ok(Some(Ok(frame))) = frame else { return Ok(None) };
            self.buffer.extend_from_slice(frame.data_ref().map_or(&[][..], |data| data));
        }
    }
}

#[cfg(test)]
mod tests {
    use http::Method;
    use serde_json::json;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::identity::NodeRole;
    use crate::identity::ca::CertificateAuthority;
    use crate::known_nodes::ManagerAddress;
    use crate::rpc::client::ManagerClient;
    use crate::testing::{credentials, serve};
    use crate::tls::Tls;

    /// The events that this version knows.
    #[derive(serde::Deserialize)]
    #[serde(rename_all = "lowercase")]
    enum KnownEvent {
        Ping,
    }

    #[tokio::test]
    async fn unknown_events_of_newer_managers_are_skipped() {
        let ca = CertificateAuthority::create("c").unwrap();
        let stop = CancellationToken::new();
        let send_events = |_| async {
            let (sender, values) = mpsc::channel(4);
            for value in [json!({ "unknown": { "field": 1 } }), json!("ping")] {
                sender.send(value).await.unwrap();
            }
            stream_response(values, std::future::pending())
        };
        let address = serve(&ca, NodeRole::Manager, stop.clone(), send_events).await;
        let manager =
            ManagerAddress { name: "n".to_owned(), node_id: 1, address, gossip_port: 7946 };
        let tls = Tls::new(credentials(&ca, &ca, NodeRole::Worker)).unwrap();
        let client = ManagerClient::new(tls, vec![manager]);
        let response =
            client.send_checked(Method::GET, "/v1/assignments", Bytes::new()).await.unwrap();
        let first_known = JsonLines::new(response.into_body()).next::<KnownEvent>().await;
        assert!(matches!(first_known, Ok(Some(KnownEvent::Ping))));
        stop.cancel();
    }
}
