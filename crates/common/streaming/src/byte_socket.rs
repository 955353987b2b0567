//! A byte stream inside a WebSocket, for protocols that must pass a CDN or a tunnel. Those forward
//! WebSockets, but no other upgrade. Message boundaries have no meaning.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt, StreamExt};
use http::header::{
    CONNECTION, InvalidHeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::{HeaderMap, HeaderValue, Response};
use pontoon_http::BoxedStream;
use tokio::io::{AsyncReadExt, DuplexStream};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::client::generate_key;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_util::io::StreamReader;

use crate::BLOCK_BYTES;
use crate::handshake::{HandshakeError, accept_websocket, has_word};

/// CDNs close a WebSocket that is silent for about a minute, as during a long build step.
const PING_INTERVAL: Duration = Duration::from_secs(20);
/// How long the peer has to read the last bytes after the stream was dropped.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
const MESSAGE_BYTES_MAX: usize = 1 << 20;
const MESSAGES_BUFFERED: usize = 2;

type Socket = WebSocketStream<BoxedStream>;

/// The client's half of the handshake.
pub struct ByteSocketOffer {
    key: String,
}

impl ByteSocketOffer {
    /// Adds the headers that ask for a WebSocket with this protocol to a `GET` request.
    ///
    /// # Errors
    /// If the protocol's name can't be in a header.
    pub fn new(headers: &mut HeaderMap, protocol: &str) -> Result<Self, InvalidHeaderValue> {
        let key = generate_key();
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
        headers.insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
        headers.insert(SEC_WEBSOCKET_KEY, key.parse()?);
        headers.insert(SEC_WEBSOCKET_PROTOCOL, subprotocol(protocol).parse()?);
        Ok(Self { key })
    }

    /// Whether these response headers accept the offer.
    #[must_use]
    pub fn is_accepted(&self, headers: &HeaderMap) -> bool {
        let expected = derive_accept_key(self.key.as_bytes());
        headers.get(SEC_WEBSOCKET_ACCEPT).is_some_and(|value| *value == *expected)
    }

    /// Returns the stream inside the upgraded connection.
    pub async fn open(self, upgraded: BoxedStream) -> BoxedStream {
        open(upgraded, Role::Client).await
    }
}

/// The server's half of the handshake.
pub struct ByteSocketHandshake(());

impl ByteSocketHandshake {
    /// Accepts a request for a WebSocket with this protocol, and returns the response to it.
    ///
    /// # Errors
    /// If the request asks for something else.
    pub fn accept(
        headers: &HeaderMap,
        protocol: &str,
    ) -> Result<(Self, Response<()>), HandshakeError> {
        if !has_word(headers, &CONNECTION, "upgrade") || !has_word(headers, &UPGRADE, "websocket") {
            return Err(HandshakeError::NoUpgrade("a WebSocket"));
        }
        let mut response = accept_websocket(headers)?;
        let name = subprotocol(protocol);
        let is_offered = has_word(headers, &SEC_WEBSOCKET_PROTOCOL, &name);
        let value = HeaderValue::from_str(&name).ok().filter(|_| is_offered);
        let value = value.ok_or(HandshakeError::Subprotocol(name))?;
        response.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, value);
        Ok((Self(()), response))
    }

    /// Returns the stream inside the upgraded connection.
    pub async fn open(self, upgraded: BoxedStream) -> BoxedStream {
        open(upgraded, Role::Server).await
    }
}

/// Unlike the name of an upgrade, the name of a subprotocol can't contain a slash.
fn subprotocol(protocol: &str) -> String {
    protocol.replace('/', ".")
}

/// Starts the task that moves the bytes. A WebSocket can't be half closed, so shutting down the
/// stream ends both directions.
async fn open(upgraded: BoxedStream, role: Role) -> BoxedStream {
    let config = WebSocketConfig::default()
        .max_message_size(Some(MESSAGE_BYTES_MAX))
        .max_frame_size(Some(MESSAGE_BYTES_MAX));
    let (sink, messages) = Socket::from_raw_socket(upgraded, role, Some(config)).await.split();
    let (writer, written) = tokio::io::duplex(2 * BLOCK_BYTES);
    let (received, mut queue) = mpsc::channel(MESSAGES_BUFFERED);

    tokio::spawn(async move {
        let sending = async {
            // After a failure, the peer's last messages may still say why it has closed.
            send(sink, written).await.ok();
            std::future::pending::<()>().await;
        };
        let abandoned = async {
            received.closed().await;
            sleep(CLOSE_TIMEOUT).await;
        };
        tokio::select! {
            () = receive(messages, &received) => {}
            () = sending => {}
            () = abandoned => {}
        }
    });

    let blocks = futures::stream::poll_fn(move |context| queue.poll_recv(context));
    Box::new(tokio::io::join(StreamReader::new(blocks.map(Ok::<Bytes, io::Error>)), writer))
}

async fn send(
    mut sink: SplitSink<Socket, Message>,
    mut written: DuplexStream,
) -> Result<(), Error> {
    let mut block = BytesMut::new();
    loop {
        block.reserve(BLOCK_BYTES);
        let read = timeout(PING_INTERVAL, written.read_buf(&mut block)).await;
        match read {
            Ok(Ok(1..)) => sink.send(Message::Binary(block.split().freeze())).await?,
            Ok(_) => return sink.close().await,
            Err(_) => sink.send(Message::Ping(Bytes::new())).await?,
        }
    }
}

async fn receive(mut messages: SplitStream<Socket>, received: &mpsc::Sender<Bytes>) {
    while let Some(Ok(message)) = messages.next().await {
        // Keep reading after the stream was dropped: closing with unread data resets the
        // connection, and the peer would lose the last bytes.
        if let Message::Binary(block) = message {
            received.send(block).await.ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    const PROTOCOL: &str = "example/1";

    #[tokio::test]
    async fn all_bytes_arrive_even_if_the_writer_is_dropped_at_once() {
        let mut headers = HeaderMap::new();
        let offer = ByteSocketOffer::new(&mut headers, PROTOCOL).unwrap();
        let (handshake, response) = ByteSocketHandshake::accept(&headers, PROTOCOL).unwrap();
        assert_eq!(response.headers()[SEC_WEBSOCKET_PROTOCOL], "example.1");
        assert!(offer.is_accepted(response.headers()) && !offer.is_accepted(&headers));

        let (near, far) = tokio::io::duplex(4096);
        let mut client = offer.open(Box::new(near)).await;
        let mut server = handshake.open(Box::new(far)).await;
        let sent = Vec::from_iter((0..=250_u8).cycle().take(5 * BLOCK_BYTES + 1));
        let mut echo = vec![0; sent.len()];
        tokio::spawn(async move {
            server.read_exact(&mut echo).await.unwrap();
            server.write_all(&echo).await.unwrap();
        });

        client.write_all(&sent).await.unwrap();
        let mut received = Vec::new();
        client.read_to_end(&mut received).await.unwrap();
        assert!(received == sent);
    }

    #[test]
    fn another_protocol_is_refused() {
        let mut headers = HeaderMap::new();
        assert!(ByteSocketHandshake::accept(&headers, PROTOCOL).is_err());
        ByteSocketOffer::new(&mut headers, "example/2").unwrap();
        let error = ByteSocketHandshake::accept(&headers, PROTOCOL).err().unwrap();
        assert_eq!(error, HandshakeError::Subprotocol("example.1".to_owned()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_stream_sends_pings_and_a_dropped_one_lets_go_of_a_stuck_peer() {
        let (near, far) = tokio::io::duplex(64);
        let mut stream = open(Box::new(near), Role::Server).await;
        let mut peer = Socket::from_raw_socket(Box::new(far), Role::Client, None).await;
        assert!(peer.next().await.unwrap().unwrap().is_ping());

        stream.write_all(&[0; 1000]).await.unwrap();
        drop(stream);
        sleep(2 * CLOSE_TIMEOUT).await;
        assert!(peer.get_mut().write_all(b"x").await.is_err());
    }
}
