//! `exec` and `attach`: the streams of a command, sizes of the terminal, and the result.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use http::{HeaderMap, Response};
use pontoon_http::ByteStream;
use serde_json::Value;

use crate::channel::{ChannelReader, ChannelWriter};
use crate::connection::ClientConnection;
use crate::handshake::{HandshakeError, Subprotocols, negotiate};
use crate::spdy::{SpdyConnection, SpdyStream};
use crate::terminal_size::TerminalSizes;
use crate::websocket::{ChannelEncoding, WebSocketChannels};

// The channels of a WebSocket.
const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const ERROR: u8 = 3;
const RESIZE: u8 = 4;

/// The maximum length of a WebSocket client's message, as in Kubernetes. Programs with the Python
/// client send a whole file in one.
const MAX_MESSAGE_BYTES: usize = 32 << 20;
/// How long a client of SPDY has to open its streams, as with kubelet.
const STREAMS_TIMEOUT: Duration = Duration::from_secs(30);
/// kubectl 1.32 reads from a WebSocket before it has created its streams, and discards what arrives
/// then ("Unknown stream id 1, discarding message"): on a busy machine, four of a thousand short
/// commands had no output. So the first message is delayed.
const FIRST_MESSAGE_DELAY: Duration = Duration::from_millis(30);

/// A version of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CommandProtocol {
    transport: CommandTransport,
    /// Whether the result is sent as a `Status`. The first versions send only errors, as text.
    sends_status: bool,
    /// Whether the client of a terminal sends its sizes.
    has_sizes: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CommandTransport {
    WebSocket(ChannelEncoding),
    Spdy,
}

const fn websocket(encoding: ChannelEncoding, sends_status: bool) -> CommandProtocol {
    let transport = CommandTransport::WebSocket(encoding);
    CommandProtocol { transport, sends_status, has_sizes: true }
}

const fn spdy(sends_status: bool, has_sizes: bool) -> CommandProtocol {
    CommandProtocol { transport: CommandTransport::Spdy, sends_status, has_sizes }
}

const WEBSOCKET: &Subprotocols<CommandProtocol> = &[
    ("v5.channel.k8s.io", websocket(ChannelEncoding::Binary, true)),
    ("v4.channel.k8s.io", websocket(ChannelEncoding::Binary, true)),
    ("v4.base64.channel.k8s.io", websocket(ChannelEncoding::Base64, true)),
    ("channel.k8s.io", websocket(ChannelEncoding::Binary, false)),
    ("base64.channel.k8s.io", websocket(ChannelEncoding::Base64, false)),
    ("", websocket(ChannelEncoding::Binary, false)),
];
/// As in kubelet, without version 5: it only adds that a channel can be closed, as streams can.
const SPDY: &Subprotocols<CommandProtocol> = &[
    ("v4.channel.k8s.io", spdy(true, true)),
    ("v3.channel.k8s.io", spdy(false, true)),
    ("v2.channel.k8s.io", spdy(false, false)),
    ("channel.k8s.io", spdy(false, false)),
    ("", spdy(false, false)),
];

/// An accepted handshake for a command.
#[derive(Debug)]
pub struct CommandHandshake(CommandProtocol);

/// The streams that a request asks for. With a terminal, stderr is part of stdout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestedStreams {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    pub tty: bool,
}

/// The client's side of a command.
pub struct CommandClient {
    /// What the client sends to the command.
    pub stdin: Option<ChannelReader>,
    pub stdout: Option<ChannelWriter>,
    pub stderr: Option<ChannelWriter>,
    /// The sizes of the client's terminal.
    pub sizes: Option<TerminalSizes>,
    pub result: CommandResult,
}

/// Ends a command for its client.
pub struct CommandResult {
    writer: ChannelWriter,
    sends_status: bool,
    connection: ClientConnection,
}

impl CommandHandshake {
    /// Accepts the headers of a request. The response has no body.
    ///
    /// # Errors
    /// When the request is not an upgrade, or one to unsupported protocols.
    pub fn accept(headers: &HeaderMap) -> Result<(Self, Response<()>), HandshakeError> {
        let (protocol, response) = negotiate(headers, WEBSOCKET, SPDY)?;
        Ok((Self(protocol), response))
    }

    /// Opens the requested streams on the upgraded connection.
    ///
    /// # Errors
    /// When the client disconnects before, or does not open its streams.
    pub async fn open(
        self,
        stream: Box<dyn ByteStream>,
        requested: RequestedStreams,
    ) -> io::Result<CommandClient> {
        let Self(protocol) = self;
        let requested =
            RequestedStreams { stderr: requested.stderr && !requested.tty, ..requested };
        match protocol.transport {
            CommandTransport::WebSocket(encoding) => {
                open_channels(stream, encoding, protocol, requested).await
            }
            CommandTransport::Spdy => {
                let opened = open_streams(stream, protocol, requested);
                let timed_out = |_| io::Error::other("the client did not open its streams");
                tokio::time::timeout(STREAMS_TIMEOUT, opened).await.map_err(timed_out)?
            }
        }
    }
}

async fn open_channels(
    stream: Box<dyn ByteStream>,
    encoding: ChannelEncoding,
    protocol: CommandProtocol,
    requested: RequestedStreams,
) -> io::Result<CommandClient> {
    let inputs = [STDIN, RESIZE];
    let mut channels = WebSocketChannels::open(stream, encoding, inputs, MAX_MESSAGE_BYTES).await;
    tokio::time::sleep(FIRST_MESSAGE_DELAY).await;
    let stdin = channels.take_reader(STDIN).filter(|_| requested.stdin);
    let sizes = channels.take_reader(RESIZE).filter(|_| requested.tty).map(TerminalSizes::new);
    let stdout = requested.stdout.then(|| channels.writer(STDOUT));
    let stderr = requested.stderr.then(|| channels.writer(STDERR));
    let writer = channels.writer(ERROR);
    // Clients wait for the first message before they send anything. So it is sent at once, without
    // data. A client that has sent its input without waiting may be gone already.
    drop(stdout.as_ref().or(stderr.as_ref()).unwrap_or(&writer).send(&[]).await);
    let WebSocketChannels { connection, .. } = channels;
    let result = CommandResult { writer, sends_status: protocol.sends_status, connection };
    Ok(CommandClient { stdin, stdout, stderr, sizes, result })
}

async fn open_streams(
    stream: Box<dyn ByteStream>,
    protocol: CommandProtocol,
    requested: RequestedStreams,
) -> io::Result<CommandClient> {
    let mut client = SpdyConnection::open(stream)?;
    let expected = [
        ("error", true),
        ("stdin", requested.stdin),
        ("stdout", requested.stdout),
        ("stderr", requested.stderr),
        ("resize", requested.tty && protocol.has_sizes),
    ];
    let expected: Vec<&str> =
        expected.iter().filter(|(_, is_expected)| *is_expected).map(|(name, _)| *name).collect();
    let mut streams = BTreeMap::new();
    while streams.len() < expected.len() {
        let disconnected = || io::Error::from(io::ErrorKind::UnexpectedEof);
        let stream = client.next_stream().await.ok_or_else(disconnected)?;
        if let Some(name) = expected.iter().find(|name| **name == stream.header("streamtype")) {
            streams.insert(*name, stream);
        }
    }
    let mut take = |name: &str| streams.remove(name);
    let reader = |stream: SpdyStream| stream.reader;
    let writer = |stream: SpdyStream| stream.writer;
    let error = take("error").map(writer).ok_or_else(|| io::Error::other("no error stream"))?;
    Ok(CommandClient {
        stdin: take("stdin").map(reader),
        stdout: take("stdout").map(writer),
        stderr: take("stderr").map(writer),
        sizes: take("resize").map(reader).map(TerminalSizes::new),
        result: CommandResult {
            writer: error,
            sends_status: protocol.sends_status,
            connection: client.connection,
        },
    })
}

impl CommandResult {
    /// Returns when the client has disconnected. Its stdin can still be read to the end, as long as
    /// this is not dropped.
    pub async fn disconnected(&self) {
        self.connection.ended().await;
    }

    /// Sends the result, a Kubernetes `Status`, and waits until the client closes the connection.
    /// All writers must have been closed or dropped.
    pub async fn finish(self, status: &Value) {
        let Self { writer, sends_status, connection } = self;
        if let Some(text) = encode_status(sends_status, status) {
            // The client may have disconnected already.
            drop(writer.send(text.as_bytes()).await);
        }
        writer.close().await;
        connection.finish().await;
    }
}

/// The result in the format of the client's version; `None` if there is nothing to send.
fn encode_status(sends_status: bool, status: &Value) -> Option<String> {
    if sends_status {
        return Some(status.to_string());
    }
    let failed = status["status"] != "Success";
    failed.then(|| status["message"].as_str().unwrap_or_default().to_owned())
}

#[cfg(test)]
mod tests;
