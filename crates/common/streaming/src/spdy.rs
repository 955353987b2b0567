//! SPDY/3.1 as the clients of Kubernetes use it: the client opens streams, and the server only
//! answers. It comes over a connection of its own, or in the messages of a WebSocket.
//!
//! As in kubelet and `kubectl`, streams have no flow control of their own: neither side announces
//! windows or waits for them. TCP limits what is sent.

pub(crate) mod frame;
mod headers;
mod streams;
#[cfg(test)]
pub(crate) mod test_client;

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::SplitSink;
use futures::{SinkExt, StreamExt};
use pontoon_http::ByteStream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader, WriteHalf};
use tokio::sync::mpsc;
use tokio_tungstenite::tungstenite::{Error as WsError, Message};
use tokio_util::io::StreamReader;
use tokio_util::sync::CancellationToken;

use crate::BLOCK_BYTES;
use crate::channel::{ChannelReader, ChannelSink, ChannelWriter};
use crate::connection::{Activity, ClientConnection};
use crate::port_forward::MAX_MESSAGE_BYTES;
use crate::websocket::{WebSocket, io_error, server_socket};
use frame::{ControlFrame, FrameHead, HEAD_BYTES, SpdyFrameError};
use headers::{HeaderDecoder, HeaderEncoder, HeaderList};
pub(crate) use streams::OpenStream;
use streams::OpenStreams;

/// The maximum length of a control frame, except for its head.
const MAX_CONTROL_BYTES: usize = 16 * 1024;
/// How many blocks of a stream are buffered. A client can have thousands of streams.
const BLOCKS_BUFFERED: usize = 2;
/// How many frames to the client are buffered.
const FRAMES_BUFFERED: usize = 8;

// The reasons of a RST_STREAM.
const PROTOCOL_ERROR: u32 = 1;
const REFUSED_STREAM: u32 = 3;

/// A stream that the client has opened.
pub(crate) struct SpdyStream {
    pub(crate) id: u32,
    headers: HeaderList,
    pub(crate) reader: ChannelReader,
    pub(crate) writer: ChannelWriter,
}

impl SpdyStream {
    /// The value of a header, whose name is in lower case; empty if it is absent.
    pub(crate) fn header(&self, name: &str) -> &str {
        let found = self.headers.iter().find(|(key, _)| key == name);
        found.map_or("", |(_, value)| value)
    }
}

/// A client's connection, with the streams that it opens.
pub(crate) struct SpdyConnection {
    pub(crate) connection: ClientConnection,
    opened: mpsc::Receiver<SpdyStream>,
}

impl SpdyConnection {
    /// Serves SPDY on a connection of its own.
    pub(crate) fn open(stream: Box<dyn ByteStream>) -> io::Result<Self> {
        let (reader, writer) = tokio::io::split(stream);
        let reader = BufReader::with_capacity(BLOCK_BYTES, reader);
        Self::serve(Box::new(reader), FrameSink::Stream(writer))
    }

    /// Serves SPDY in a WebSocket, whose handshake was done. Its messages are parts of one stream
    /// of bytes.
    pub(crate) async fn open_in_websocket(stream: Box<dyn ByteStream>) -> io::Result<Self> {
        let (sink, messages) = server_socket(stream, MAX_MESSAGE_BYTES).await.split();
        let chunks = messages.filter_map(|message| std::future::ready(chunk(message)));
        Self::serve(Box::new(StreamReader::new(chunks)), FrameSink::Messages(sink))
    }

    fn serve(reader: Box<dyn AsyncRead + Send + Unpin>, sink: FrameSink) -> io::Result<Self> {
        let (frames, queue) = mpsc::channel(FRAMES_BUFFERED);
        let (sender, opened) = mpsc::channel(1);
        // Nothing is sent at the end: when its streams have ended, the client disconnects.
        let (ending, activity) = (CancellationToken::new(), Activity::begin());
        let receiver = FrameReceiver::new(reader, frames, sender, activity.clone())?;
        let write = write(sink, queue, activity.clone());
        let connection = ClientConnection::spawn(ending, activity, receiver.run(), write);
        Ok(Self { connection, opened })
    }

    /// The next stream that the client opens; `None` once it has disconnected.
    pub(crate) async fn next_stream(&mut self) -> Option<SpdyStream> {
        self.opened.recv().await
    }
}

/// The bytes in a message of a WebSocket that carries SPDY. Other messages, such as pings, have
/// none.
fn chunk(message: Result<Message, WsError>) -> Option<io::Result<Bytes>> {
    match message {
        Ok(Message::Binary(bytes)) => Some(Ok(bytes)),
        Ok(_) => None,
        Err(error) => Some(Err(io_error(error))),
    }
}

/// Where frames are sent.
enum FrameSink {
    Stream(WriteHalf<Box<dyn ByteStream>>),
    Messages(SplitSink<WebSocket, Message>),
}

impl FrameSink {
    async fn send(&mut self, frame: Vec<u8>) -> io::Result<()> {
        match self {
            Self::Stream(stream) => {
                stream.write_all(&frame).await?;
                stream.flush().await
            }
            Self::Messages(sink) => sink.send(Message::binary(frame)).await.map_err(io_error),
        }
    }
}

/// Sends the frames in the queue.
async fn write(
    mut sink: FrameSink,
    mut queue: mpsc::Receiver<Vec<u8>>,
    activity: Activity,
) -> io::Result<()> {
    while let Some(frame) = queue.recv().await {
        sink.send(frame).await?;
        activity.record();
    }
    Ok(())
}

/// Receives the client's frames.
struct FrameReceiver {
    reader: Box<dyn AsyncRead + Send + Unpin>,
    decoder: HeaderDecoder,
    encoder: HeaderEncoder,
    /// The frames to send.
    frames: mpsc::Sender<Vec<u8>>,
    streams: Arc<OpenStreams>,
    opened: mpsc::Sender<SpdyStream>,
    /// The id of the newest stream. A client's ids are odd and increase.
    last_stream: u32,
    activity: Activity,
}

impl FrameReceiver {
    fn new(
        reader: Box<dyn AsyncRead + Send + Unpin>,
        frames: mpsc::Sender<Vec<u8>>,
        opened: mpsc::Sender<SpdyStream>,
        activity: Activity,
    ) -> io::Result<Self> {
        Ok(Self {
            reader,
            decoder: HeaderDecoder::new(),
            encoder: HeaderEncoder::new().map_err(io::Error::other)?,
            frames,
            streams: Arc::default(),
            opened,
            last_stream: 0,
            activity,
        })
    }

    /// Receives frames until the client disconnects.
    async fn run(mut self) -> io::Result<()> {
        let mut head = [0; HEAD_BYTES];
        loop {
            match self.reader.read_exact(&mut head).await {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
                result => result?,
            };
            self.activity.record();
            match FrameHead::decode(head).map_err(io::Error::other)? {
                FrameHead::Data { stream, is_last, length } => {
                    self.receive_data(stream, length).await?;
                    if is_last {
                        self.streams.end_input(stream);
                    }
                }
                FrameHead::Control { kind, flags, length } => {
                    if length > MAX_CONTROL_BYTES {
                        return Err(io::Error::other(SpdyFrameError::TooLong));
                    }
                    let mut payload = vec![0; length];
                    self.reader.read_exact(&mut payload).await?;
                    let frame = ControlFrame::decode(kind, flags, &payload, &mut self.decoder);
                    if let Some(frame) = frame.map_err(io::Error::other)? {
                        self.handle(frame).await?;
                    }
                }
            }
        }
    }

    /// Hands data to the reader of its stream. While that is busy and its buffer full, nothing else
    /// is read from the connection.
    async fn receive_data(&mut self, stream: u32, mut length: usize) -> io::Result<()> {
        while length > 0 {
            let mut block = vec![0; length.min(BLOCK_BYTES)];
            self.reader.read_exact(&mut block).await?;
            length -= block.len();
            if let Some(input) = self.streams.input(stream)
                && input.send(block.into()).await.is_err()
            {
                // Its reader was dropped.
                self.streams.end_input(stream);
            }
        }
        Ok(())
    }

    async fn handle(&mut self, frame: ControlFrame) -> io::Result<()> {
        match frame {
            ControlFrame::SynStream { stream, is_last, headers } => {
                self.open_stream(stream, is_last, headers).await
            }
            ControlFrame::RstStream { stream, .. } => {
                self.streams.reset(stream);
                Ok(())
            }
            // The ids of a client's pings are odd.
            ControlFrame::Ping(id) if id % 2 == 1 => {
                // If the client has disconnected, more of its input may follow the ping.
                drop(self.reply(&ControlFrame::Ping(id)).await);
                Ok(())
            }
            // The server sends no pings and opens no streams.
            ControlFrame::Ping(_)
            | ControlFrame::SynReply { .. }
            | ControlFrame::Headers { .. } => Ok(()),
        }
    }

    async fn open_stream(
        &mut self,
        stream: u32,
        is_last: bool,
        headers: HeaderList,
    ) -> io::Result<()> {
        if stream.is_multiple_of(2) || stream <= self.last_stream {
            return self.reply(&ControlFrame::RstStream { stream, status: PROTOCOL_ERROR }).await;
        }
        self.last_stream = stream;
        let (sender, receiver) = mpsc::channel(BLOCKS_BUFFERED);
        let Some(open) = self.streams.open(stream, sender) else {
            return self.reply(&ControlFrame::RstStream { stream, status: REFUSED_STREAM }).await;
        };
        if is_last {
            self.streams.end_input(stream);
        }
        // First of all, since the client discards what it receives before.
        let reply = ControlFrame::SynReply { stream, is_last: false, headers: HeaderList::new() };
        self.reply(&reply).await?;
        let reader = ChannelReader::new(receiver, Some(open.clone()));
        let writer = ChannelWriter(ChannelSink::Spdy { frames: self.frames.clone(), stream: open });
        // If nobody takes streams any more, it is dropped.
        drop(self.opened.send(SpdyStream { id: stream, headers, reader, writer }).await);
        Ok(())
    }

    async fn reply(&mut self, frame: &ControlFrame) -> io::Result<()> {
        let frame = frame.encode(&mut self.encoder).map_err(io::Error::other)?;
        let disconnected = |_| io::Error::from(io::ErrorKind::BrokenPipe);
        self.frames.send(frame).await.map_err(disconnected)
    }
}

#[cfg(test)]
mod tests;
