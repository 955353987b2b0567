//! Channels in a WebSocket: each message names its channel.

use std::collections::BTreeMap;
use std::io;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt, StreamExt};
use pontoon_http::ByteStream;
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message, Utf8Bytes};
use tokio_util::sync::CancellationToken;

use crate::channel::{ChannelReader, ChannelSink, ChannelWriter};
use crate::connection::{Activity, ClientConnection};
use crate::shared_stream::SharedStream;

/// In `v5.channel.k8s.io`, the client closes a channel by a message on this one, with the number of
/// that channel.
const CLOSE: u8 = 255;
/// How many messages of a channel, and how many to the client, are buffered.
const MESSAGES_BUFFERED: usize = 1;

pub(crate) type WebSocket = WebSocketStream<Box<dyn ByteStream>>;

/// How a message carries its channel and data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChannelEncoding {
    /// The channel in a byte, then the data.
    Binary,
    /// Text: the channel as a character, which for the first ten is their digit, then the data in
    /// base64.
    Base64,
}

impl ChannelEncoding {
    pub(crate) fn encode(self, channel: u8, data: &[u8]) -> Message {
        match self {
            Self::Binary => Message::binary([&[channel], data].concat()),
            Self::Base64 => {
                let channel = char::from(channel.saturating_add(b'0'));
                Message::text(format!("{channel}{}", STANDARD.encode(data)))
            }
        }
    }

    /// The channel and data of a message; `None` if it is invalid. As in Kubernetes, its type does
    /// not matter: the Python client sends strings as text, whatever the encoding.
    fn decode(self, message: Message) -> Option<(u8, Bytes)> {
        if !message.is_binary() && !message.is_text() {
            return None;
        }
        let message = message.into_data();
        let (channel, data) = (*message.first()?, message.slice(1..));
        match self {
            Self::Binary => Some((channel, data)),
            Self::Base64 => Some((channel.checked_sub(b'0')?, STANDARD.decode(data).ok()?.into())),
        }
    }
}

/// The channels of a WebSocket.
pub(crate) struct WebSocketChannels {
    pub(crate) connection: ClientConnection,
    encoding: ChannelEncoding,
    messages: mpsc::Sender<Message>,
    readers: BTreeMap<u8, ChannelReader>,
}

impl WebSocketChannels {
    /// Serves a WebSocket after its handshake. The client can send data on the channels in
    /// `inputs`; what it sends on others is discarded.
    pub(crate) async fn open(
        stream: Box<dyn ByteStream>,
        encoding: ChannelEncoding,
        inputs: impl IntoIterator<Item = u8>,
        max_message_bytes: usize,
    ) -> Self {
        let (sink, stream) = split_socket(stream, max_message_bytes).await;
        let (messages, queue) = mpsc::channel(MESSAGES_BUFFERED);
        let (mut senders, mut readers) = (BTreeMap::new(), BTreeMap::new());
        for channel in inputs {
            let (sender, receiver) = mpsc::channel(MESSAGES_BUFFERED);
            senders.insert(channel, sender);
            readers.insert(channel, ChannelReader::new(receiver, None));
        }
        let (ending, activity) = (CancellationToken::new(), Activity::begin());
        let read = read(stream, encoding, senders, activity.clone());
        let write = write(sink, queue, ending.clone(), activity.clone());
        let connection = ClientConnection::spawn(ending, activity, read, write);
        Self { connection, encoding, messages, readers }
    }

    /// Takes the reader of a channel, if it is one of the inputs.
    pub(crate) fn take_reader(&mut self, channel: u8) -> Option<ChannelReader> {
        self.readers.remove(&channel)
    }

    pub(crate) fn writer(&self, channel: u8) -> ChannelWriter {
        let (messages, encoding) = (self.messages.clone(), self.encoding);
        ChannelWriter(ChannelSink::WebSocket { messages, encoding, channel })
    }
}

/// The server's end of a WebSocket whose handshake was done. A client that sends a longer message
/// than `max_message_bytes` is disconnected.
pub(crate) async fn server_socket(
    stream: Box<dyn ByteStream>,
    max_message_bytes: usize,
) -> WebSocket {
    let config = WebSocketConfig::default()
        .max_message_size(Some(max_message_bytes))
        .max_frame_size(Some(max_message_bytes));
    WebSocketStream::from_raw_socket(stream, Role::Server, Some(config)).await
}

/// The sending half of a WebSocket, with its connection.
pub(crate) struct MessageSink {
    sink: SplitSink<WebSocket, Message>,
    connection: SharedStream,
}

/// The halves of a [`server_socket`].
pub(crate) async fn split_socket(
    stream: Box<dyn ByteStream>,
    max_message_bytes: usize,
) -> (MessageSink, SplitStream<WebSocket>) {
    let connection = SharedStream::new(stream);
    let socket = server_socket(Box::new(connection.clone()), max_message_bytes).await;
    let (sink, stream) = socket.split();
    (MessageSink { sink, connection }, stream)
}

/// Hands the client's messages to the readers of their channels until it disconnects.
async fn read(
    mut stream: SplitStream<WebSocket>,
    encoding: ChannelEncoding,
    mut inputs: BTreeMap<u8, mpsc::Sender<Bytes>>,
    activity: Activity,
) -> io::Result<()> {
    while let Some(message) = stream.next().await {
        let message = message.map_err(io_error)?;
        activity.record();
        match encoding.decode(message) {
            Some((CLOSE, data)) => {
                if let [channel] = *data {
                    inputs.remove(&channel);
                }
            }
            Some((channel, data)) => {
                if let Some(input) = inputs.get(&channel)
                    && input.send(data).await.is_err()
                {
                    // Its reader was dropped.
                    inputs.remove(&channel);
                }
            }
            // A ping, which is answered by itself, or an invalid message.
            None => {}
        }
    }
    Ok(())
}

/// Sends the messages in the queue, and closes the WebSocket after the last one.
pub(crate) async fn write(
    MessageSink { mut sink, mut connection }: MessageSink,
    mut queue: mpsc::Receiver<Message>,
    ending: CancellationToken,
    activity: Activity,
) -> io::Result<()> {
    loop {
        tokio::select! {
            biased;
            message = queue.recv() => match message {
                Some(message) => send_message(&mut sink, message, &activity).await?,
                None => break,
            },
            // Everything was taken from the queue.
            () = ending.cancelled() => break,
        }
    }
    let end = CloseFrame { code: CloseCode::Normal, reason: Utf8Bytes::default() };
    send_message(&mut sink, Message::Close(Some(end)), &activity).await?;
    // Ansible's `k8s_cp` only reads while its socket is readable. Without the end of the stream, it
    // never gets to the messages that its TLS library has buffered.
    connection.shutdown().await
}

async fn send_message(
    sink: &mut SplitSink<WebSocket, Message>,
    message: Message,
    activity: &Activity,
) -> io::Result<()> {
    sink.send(message).await.map_err(io_error)?;
    activity.record();
    Ok(())
}

pub(crate) fn io_error(error: Error) -> io::Error {
    match error {
        Error::Io(error) => error,
        error => io::Error::other(error),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tokio::io::AsyncReadExt;

    use super::*;

    #[test]
    fn messages_have_the_encodings_of_kubernetes() {
        let (binary, text) = (ChannelEncoding::Binary, ChannelEncoding::Base64);
        assert_eq!(binary.encode(1, b"hi"), Message::binary(&b"\x01hi"[..]));
        assert_eq!(text.encode(1, b"hi"), Message::text("1aGk="));
        let received = text.decode(Message::text("0aGk="));
        assert_eq!(received, Some((0, Bytes::from_static(b"hi"))));
        for invalid in ["", "ä", "0!", "/aGk="] {
            assert_eq!(text.decode(Message::text(invalid)), None, "{invalid}");
        }
        let received = binary.decode(Message::text("\0hi"));
        assert_eq!(received, Some((0, Bytes::from_static(b"hi"))), "as the Python client sends it");
        assert_eq!(binary.decode(Message::binary("")), None);
        assert_eq!(binary.decode(Message::Ping(Bytes::from_static(b"\0hi"))), None);
    }

    #[tokio::test]
    async fn the_stream_ends_without_waiting_for_the_client() {
        let (ours, mut theirs) = tokio::io::duplex(1024);
        let channels =
            WebSocketChannels::open(Box::new(ours), ChannelEncoding::Binary, [], 100).await;
        let _finishing = tokio::spawn(channels.connection.finish());
        let mut received = Vec::new();
        theirs.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, b"\x88\x02\x03\xe8", "a Close frame with the code 1000");
    }

    proptest! {
        #[test]
        fn decoding_undoes_encoding(
            channel in 0..70_u8,
            data in prop::collection::vec(any::<u8>(), 0..100),
        ) {
            for encoding in [ChannelEncoding::Binary, ChannelEncoding::Base64] {
                let decoded = encoding.decode(encoding.encode(channel, &data));
                prop_assert_eq!(decoded, Some((channel, data.clone().into())));
            }
        }

        #[test]
        fn decoding_never_panics(
            text in "[0-9a-zA-Zä=+/]{0,12}",
            bytes in prop::collection::vec(any::<u8>(), 0..12),
        ) {
            for encoding in [ChannelEncoding::Binary, ChannelEncoding::Base64] {
                drop(encoding.decode(Message::text(text.clone())));
                drop(encoding.decode(Message::binary(bytes.clone())));
            }
        }
    }
}
