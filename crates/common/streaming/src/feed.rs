//! WebSockets in which only the server sends: logs and watches.

use std::io;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{Stream, StreamExt};
use http::header::SEC_WEBSOCKET_PROTOCOL;
use http::{HeaderMap, HeaderValue, Response};
use pontoon_http::ByteStream;
use tokio::sync::mpsc;
use tokio_tungstenite::tungstenite::{Message, Utf8Bytes};
use tokio_util::sync::CancellationToken;

use crate::connection::{Activity, ClientConnection};
use crate::handshake::{HandshakeError, Subprotocols, accept_websocket, negotiate};
use crate::websocket::{io_error, split_socket, write};

/// The maximum length of a client's message. None is expected.
const MAX_MESSAGE_BYTES: usize = 64 * 1024;

/// How chunks become messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FeedEncoding {
    Binary,
    Base64,
    Text,
}

const LOG_PROTOCOLS: &Subprotocols<FeedEncoding> = &[
    ("binary.k8s.io", FeedEncoding::Binary),
    ("base64.binary.k8s.io", FeedEncoding::Base64),
    ("", FeedEncoding::Binary),
];

/// An accepted handshake for a log or a watch.
#[derive(Debug)]
pub struct FeedHandshake(FeedEncoding);

impl FeedHandshake {
    /// Accepts the headers of a request for a log. The response has no body.
    ///
    /// # Errors
    /// When the request is not for a WebSocket, or only for unsupported protocols.
    pub fn for_log(headers: &HeaderMap) -> Result<(Self, Response<()>), HandshakeError> {
        let (encoding, response) = negotiate(headers, LOG_PROTOCOLS, &[])?;
        Ok((Self(encoding), response))
    }

    /// Accepts the headers of a WebSocket for a watch, whose events are text. As in Kubernetes, any
    /// subprotocol is confirmed and has no effect: browsers must offer one besides their token.
    ///
    /// # Errors
    /// When the handshake is incomplete.
    pub fn for_watch(headers: &HeaderMap) -> Result<(Self, Response<()>), HandshakeError> {
        let mut response = accept_websocket(headers)?;
        let offered = headers.get(SEC_WEBSOCKET_PROTOCOL).and_then(|list| list.to_str().ok());
        let first =
            offered.and_then(|list| list.split(',').map(str::trim).find(|name| !name.is_empty()));
        if let Some(name) = first.and_then(|name| HeaderValue::from_str(name).ok()) {
            response.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, name);
        }
        Ok((Self(FeedEncoding::Text), response))
    }

    /// Sends each chunk as a message on the upgraded connection.
    ///
    /// # Errors
    /// When the chunks cannot be read to their end.
    pub async fn send(
        self,
        stream: Box<dyn ByteStream>,
        chunks: impl Stream<Item = io::Result<Bytes>> + Send,
    ) -> io::Result<()> {
        let (sink, client) = split_socket(stream, MAX_MESSAGE_BYTES).await;
        let (messages, queue) = mpsc::channel(1);
        let (ending, activity) = (CancellationToken::new(), Activity::begin());
        // The client's messages, such as pings, only show that it is there.
        let recorded = activity.clone();
        let read = async move {
            let mut client = client;
            while let Some(message) = client.next().await {
                message.map_err(io_error)?;
                recorded.record();
            }
            Ok::<(), io::Error>(())
        };
        let write = write(sink, queue, ending.clone(), activity.clone());
        let connection = ClientConnection::spawn(ending, activity, read, write);
        let sent = async {
            let mut chunks = std::pin::pin!(chunks);
            while let Some(chunk) = chunks.next().await {
                let message = match self.0 {
                    FeedEncoding::Binary => Message::Binary(chunk?),
                    FeedEncoding::Base64 => Message::text(STANDARD.encode(chunk?)),
                    FeedEncoding::Text => {
                        Message::Text(Utf8Bytes::try_from(chunk?).map_err(io::Error::other)?)
                    }
                };
                if messages.send(message).await.is_err() {
                    break;
                }
            }
            Ok::<(), io::Error>(())
        };
        tokio::select! {
            // After an error the connection is closed without the message that ends it normally.
            sent = sent => sent?,
            () = connection.ended() => return Ok(()),
        }
        connection.finish().await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use http::header::{CONNECTION, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_VERSION, UPGRADE};
    use tokio_tungstenite::WebSocketStream;
    use tokio_tungstenite::tungstenite::protocol::Role;

    use super::*;

    fn accept(offered: Option<&'static str>) -> Option<FeedEncoding> {
        let required = [
            (CONNECTION, "Upgrade"),
            (UPGRADE, "websocket"),
            (SEC_WEBSOCKET_VERSION, "13"),
            (SEC_WEBSOCKET_KEY, "x"),
        ];
        let offered = offered.map(|offered| (SEC_WEBSOCKET_PROTOCOL, offered));
        let headers = required.into_iter().chain(offered);
        let headers = headers.map(|(name, value)| (name, HeaderValue::from_static(value)));
        FeedHandshake::for_log(&headers.collect()).ok().map(|(handshake, _)| handshake.0)
    }

    #[test]
    fn binary_messages_are_preferred() {
        assert_eq!(accept(Some("x, base64.binary.k8s.io")), Some(FeedEncoding::Base64));
        let both = accept(Some("base64.binary.k8s.io, binary.k8s.io"));
        assert_eq!(both, Some(FeedEncoding::Binary));
        assert_eq!(accept(Some("v5.channel.k8s.io")), None);
        assert_eq!(accept(None), Some(FeedEncoding::Binary));
    }

    #[tokio::test]
    async fn each_chunk_is_a_message() {
        let (ours, theirs) = tokio::io::duplex(1024);
        let chunks = ["one\n", "two\n"].map(|chunk| Ok(Bytes::from_static(chunk.as_bytes())));
        let chunks = futures::stream::iter(chunks);
        let sent = tokio::spawn(FeedHandshake(FeedEncoding::Base64).send(Box::new(theirs), chunks));
        let mut client = WebSocketStream::from_raw_socket(ours, Role::Client, None).await;
        for expected in ["b25lCg==", "dHdvCg=="] {
            assert_eq!(client.next().await.unwrap().unwrap(), Message::text(expected));
        }
        assert!(client.next().await.unwrap().unwrap().is_close());
        assert!(client.next().await.is_none());
        sent.await.unwrap().unwrap();
    }
}
