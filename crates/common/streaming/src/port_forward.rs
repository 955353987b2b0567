//! `port-forward`: connections of the client to ports of a pod. Each has a channel for its data and
//! one for errors.

use std::io;
use std::sync::Arc;

use futures::future::{BoxFuture, FutureExt};
use http::{HeaderMap, Response};
use pontoon_http::ByteStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::task::JoinSet;

use crate::BLOCK_BYTES;
use crate::channel::{ChannelReader, ChannelWriter};
use crate::handshake::{HandshakeError, Subprotocols, negotiate};
use crate::spdy::{SpdyConnection, SpdyStream};
use crate::websocket::{ChannelEncoding, WebSocketChannels};

/// The maximum number of ports that a request can name.
pub(crate) const MAX_PORTS: usize = 32;
/// The maximum length of a WebSocket client's message. The Python client sends up to 1 MiB of data.
pub(crate) const MAX_MESSAGE_BYTES: usize = 2 << 20;
/// The header with the type of a stream: `data` or `error`.
const TYPE: &str = "streamtype";

/// Connects to the ports of a pod.
pub trait ConnectPort: Send + Sync + 'static {
    fn connect(&self, port: u16) -> BoxFuture<'_, io::Result<Box<dyn ByteStream>>>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ForwardTransport {
    /// Two channels for each port that the request names: one connection to each.
    Channels(ChannelEncoding),
    /// The same, but an empty message says that the pod has closed its half of the connection. The
    /// client can go on sending, which no protocol of Kubernetes allows.
    ChannelsWithHalves,
    /// Two streams for each connection. They name the port.
    Spdy,
    SpdyInWebSocket,
}

/// What the end of a pod's data does to its connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PodEnd {
    Closes,
    IsAnnounced,
}

const WEBSOCKET: &Subprotocols<ForwardTransport> = &[
    ("SPDY/3.1+portforward.k8s.io", ForwardTransport::SpdyInWebSocket),
    ("v1.portforward.pontoon.io", ForwardTransport::ChannelsWithHalves),
    ("v4.channel.k8s.io", ForwardTransport::Channels(ChannelEncoding::Binary)),
    ("v4.base64.channel.k8s.io", ForwardTransport::Channels(ChannelEncoding::Base64)),
    ("", ForwardTransport::Channels(ChannelEncoding::Binary)),
];
const SPDY: &Subprotocols<ForwardTransport> =
    &[("portforward.k8s.io", ForwardTransport::Spdy), ("", ForwardTransport::Spdy)];

/// An accepted handshake for forwarded ports.
#[derive(Debug)]
pub struct ForwardHandshake {
    transport: ForwardTransport,
    ports: Vec<u16>,
}

impl ForwardHandshake {
    /// Accepts the headers of a request that names these ports. The response has no body.
    ///
    /// # Errors
    /// When the request is not an upgrade, or one to unsupported protocols; when it names
    /// too many ports, or none although its protocol needs that.
    pub fn accept(
        headers: &HeaderMap,
        ports: Vec<u16>,
    ) -> Result<(Self, Response<()>), HandshakeError> {
        let (transport, response) = negotiate(headers, WEBSOCKET, SPDY)?;
        let is_spdy =
            matches!(transport, ForwardTransport::Spdy | ForwardTransport::SpdyInWebSocket);
        match ports.len() {
            0 if !is_spdy => Err(HandshakeError::NoPorts),
            0..=MAX_PORTS => Ok((Self { transport, ports }, response)),
            _ => Err(HandshakeError::TooManyPorts),
        }
    }

    /// Forwards the client's connections until it disconnects.
    ///
    /// # Errors
    /// When the client does not follow the protocol.
    pub async fn serve(
        self,
        stream: Box<dyn ByteStream>,
        pod: Arc<dyn ConnectPort>,
    ) -> io::Result<()> {
        let client = match self.transport {
            ForwardTransport::Channels(encoding) => {
                return forward_channels(stream, encoding, PodEnd::Closes, &self.ports, pod).await;
            }
            ForwardTransport::ChannelsWithHalves => {
                let (encoding, end) = (ChannelEncoding::Binary, PodEnd::IsAnnounced);
                return forward_channels(stream, encoding, end, &self.ports, pod).await;
            }
            ForwardTransport::Spdy => SpdyConnection::open(stream)?,
            ForwardTransport::SpdyInWebSocket => SpdyConnection::open_in_websocket(stream).await?,
        };
        forward_streams(client, pod).await
    }
}

async fn forward_channels(
    stream: Box<dyn ByteStream>,
    encoding: ChannelEncoding,
    end: PodEnd,
    ports: &[u16],
    pod: Arc<dyn ConnectPort>,
) -> io::Result<()> {
    // The channels of the first port are 0 for data and 1 for errors, those of the second 2 and 3.
    let data_channels = || (0_u8..).step_by(2).take(ports.len());
    let mut client =
        WebSocketChannels::open(stream, encoding, data_channels(), MAX_MESSAGE_BYTES).await;
    let mut connections = JoinSet::new();
    for (channel, port) in data_channels().zip(ports) {
        let Some(from_client) = client.take_reader(channel) else { continue };
        let (to_client, errors) = (client.writer(channel), client.writer(channel + 1));
        // Each channel begins with its port.
        for writer in [&to_client, &errors] {
            writer.send(&port.to_le_bytes()).await?;
        }
        let connection = ForwardedConnection { port: *port, from_client, to_client, errors };
        connections.spawn(connection.run(pod.clone(), end).boxed());
    }
    // As with kubelet, the first connection that ends is the end of all: a channel cannot be closed
    // alone.
    tokio::select! {
        _ = connections.join_next() => {}
        () = client.connection.ended() => {}
    }
    connections.shutdown().await;
    client.connection.finish().await;
    Ok(())
}

async fn forward_streams(mut client: SpdyConnection, pod: Arc<dyn ConnectPort>) -> io::Result<()> {
    let mut unpaired = Vec::new();
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            stream = client.next_stream() => {
                let Some(stream) = stream else { return Ok(()) };
                if let Some(connection) = pair(&mut unpaired, stream)? {
                    connections.spawn(connection.run(pod.clone(), PodEnd::Closes).boxed());
                }
            }
            Some(_) = connections.join_next() => {}
        }
    }
}

/// Pairs a stream with the other one of its connection, if that is open already.
fn pair(
    unpaired: &mut Vec<SpdyStream>,
    stream: SpdyStream,
) -> io::Result<Option<ForwardedConnection>> {
    let port = stream.header("port").parse::<u16>().ok().filter(|port| *port != 0);
    let (Some(port), "data" | "error") = (port, stream.header(TYPE)) else {
        return Err(io::Error::other("the client opened a stream without a valid port and type"));
    };
    let is_other = |other: &SpdyStream| {
        request_id(other) == request_id(&stream) && other.header(TYPE) != stream.header(TYPE)
    };
    let Some(index) = unpaired.iter().position(is_other) else {
        unpaired.push(stream);
        return Ok(None);
    };
    let other = unpaired.swap_remove(index);
    let (data, errors) =
        if stream.header(TYPE) == "data" { (stream, other) } else { (other, stream) };
    Ok(Some(ForwardedConnection {
        port,
        from_client: data.reader,
        to_client: data.writer,
        errors: errors.writer,
    }))
}

/// Identifies the connection of a stream. Clients before Kubernetes 1.2 do not name it, but open
/// the stream for data right after that for errors.
fn request_id(stream: &SpdyStream) -> String {
    match (stream.header("requestid"), stream.header(TYPE)) {
        ("", "data") => stream.id.saturating_sub(2).to_string(),
        ("", _) => stream.id.to_string(),
        (id, _) => id.to_owned(),
    }
}

/// A connection of the client to a port.
struct ForwardedConnection {
    port: u16,
    from_client: ChannelReader,
    to_client: ChannelWriter,
    errors: ChannelWriter,
}

impl ForwardedConnection {
    async fn run(self, pod: Arc<dyn ConnectPort>, end: PodEnd) {
        let Self { port, from_client, to_client, errors } = self;
        match pod.connect(port).await {
            Ok(stream) => copy(stream, from_client, &to_client, end).await,
            Err(error) => {
                let message = format!("error forwarding port {port}: {error}");
                // The client may have disconnected already.
                drop(errors.send(message.as_bytes()).await);
            }
        }
        to_client.close().await;
        errors.close().await;
    }
}

/// Copies data in both directions until the connection ends, or the client gives up.
async fn copy(
    stream: Box<dyn ByteStream>,
    mut from_client: ChannelReader,
    to_client: &ChannelWriter,
    end: PodEnd,
) {
    let client_done = Notify::new();
    let (mut reader, mut writer) = tokio::io::split(stream);
    let to_pod = async {
        while let Some(data) = from_client.next().await {
            if writer.write_all(&data).await.is_err() {
                break;
            }
        }
        // Data that nobody takes would block the client's other connections.
        drop(from_client);
        // The pod may still have something to send, unless it has closed the connection.
        drop(writer.shutdown().await);
        client_done.notify_one();
        std::future::pending::<()>().await;
    };
    let from_pod = async {
        let mut buffer = vec![0; BLOCK_BYTES];
        // A read error ends the connection.
        while let Ok(length) = reader.read(&mut buffer).await {
            let is_closed = length == 0 && end == PodEnd::Closes;
            if is_closed || to_client.send(&buffer[..length]).await.is_err() {
                break;
            }
            if length == 0 {
                return client_done.notified().await;
            }
        }
    };
    tokio::select! {
        () = from_pod => {}
        () = to_pod => {}
        () = to_client.abandoned() => {}
    }
}

#[cfg(test)]
mod tests;
