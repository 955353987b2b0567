//! Raw streams on upgraded connections, and the frames that multiplex stdout and stderr on them.

use std::io;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures::{FutureExt, Stream, TryStreamExt};
use http::header::{CONNECTION, CONTENT_TYPE, UPGRADE};
use http::{HeaderValue, Response, StatusCode, Version};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use hyper_util::rt::TokioIo;
use pontoon_http::Body;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio_util::io::{ReaderStream, StreamReader};

use crate::call::{ApiVersion, DockerCall};
use crate::respond;

/// How long a client may take to accept its upgraded connection.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long input is discarded after the end of the output.
const LINGER_TIMEOUT: Duration = Duration::from_secs(60);
/// The buffer of a raw stream in the body of a response.
const PIPE_BYTES: usize = 64 << 10;
/// The length of a frame's header: its kind, three zeros, and the length of its data.
const HEADER_BYTES: usize = 8;
/// The first version in which the content type distinguishes frames from raw data.
const MULTIPLEXED_TYPE_SINCE: ApiVersion = ApiVersion(1, 42);

const RAW_STREAM: HeaderValue = HeaderValue::from_static("application/vnd.docker.raw-stream");
const MULTIPLEXED_STREAM: HeaderValue =
    HeaderValue::from_static("application/vnd.docker.multiplexed-stream");

/// What a frame's data is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameKind {
    Stdout = 1,
    Stderr = 2,
    /// An error message. The client prints it and fails.
    SystemError = 3,
}

/// The streams of a container, as a client receives them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamFormat {
    /// The bytes of a terminal.
    Raw,
    /// Frames, see [`frame`].
    Multiplexed,
}

impl StreamFormat {
    /// The format for a container with or without a terminal.
    pub fn of_terminal(has_terminal: bool) -> Self {
        if has_terminal { Self::Raw } else { Self::Multiplexed }
    }

    /// The content type, which older clients expect to be always the same.
    fn content_type(self, version: ApiVersion) -> HeaderValue {
        match self {
            Self::Multiplexed if version >= MULTIPLEXED_TYPE_SINCE => MULTIPLEXED_STREAM,
            _ => RAW_STREAM,
        }
    }

    /// Encodes output in this format. In the raw format, errors are plain text.
    pub fn encode(self, kind: FrameKind, data: &[u8]) -> Bytes {
        match self {
            Self::Raw => Bytes::copy_from_slice(data),
            Self::Multiplexed => frame(kind, data),
        }
    }
}

/// Encodes data as a frame, or as several frames if it is longer than one can be.
pub fn frame(kind: FrameKind, data: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(HEADER_BYTES + data.len());
    let most = usize::try_from(u32::MAX).unwrap_or(usize::MAX);
    for chunk in data.chunks(most) {
        bytes.put_slice(&[kind as u8, 0, 0, 0]);
        bytes.put_u32(u32::try_from(chunk.len()).unwrap_or(u32::MAX));
        bytes.put_slice(chunk);
    }
    bytes.freeze()
}

/// A response that streams output, such as a log, in this format.
pub fn output(
    call: &DockerCall,
    format: StreamFormat,
    bytes: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
) -> Response<Body> {
    let mut response = Response::new(StreamBody::new(bytes.map_ok(Frame::data)).boxed_unsync());
    response.headers_mut().insert(CONTENT_TYPE, format.content_type(call.version));
    response
}

/// A client's connection after it became a raw stream. Dropping both parts closes it.
pub struct RawConnection {
    /// What the client sends. It ends when the client closes its side; output may still follow.
    pub input: Box<dyn AsyncRead + Send + Unpin>,
    pub output: RawOutput,
}

/// The output to a client.
pub struct RawOutput {
    writer: Box<dyn AsyncWrite + Send + Unpin>,
    format: StreamFormat,
}

impl RawOutput {
    pub fn new(writer: impl AsyncWrite + Send + Unpin + 'static, format: StreamFormat) -> Self {
        Self { writer: Box::new(writer), format }
    }

    /// Sends data, and waits until the client has room for it.
    pub async fn send(&mut self, kind: FrameKind, data: &[u8]) -> io::Result<()> {
        let bytes = self.format.encode(kind, data);
        self.send_encoded(&bytes).await
    }

    /// Sends what [`StreamFormat::encode`] has returned.
    pub async fn send_encoded(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.writer.write_all(bytes).await?;
        self.writer.flush().await
    }

    /// Ends the output, and discards `input` until the client has closed the connection. To close
    /// it with unread input would reset it, and lose output that is still on its way.
    pub async fn finish(mut self, mut input: impl AsyncRead + Unpin) {
        if self.writer.shutdown().await.is_ok() {
            let mut sink = tokio::io::sink();
            drop(
                tokio::time::timeout(LINGER_TIMEOUT, tokio::io::copy(&mut input, &mut sink)).await,
            );
        }
    }
}

/// Makes the client's connection a raw stream, and runs `serve` with it. Call it last: whatever
/// fails before is an ordinary response.
///
/// Clients ask for an upgrade to `tcp`. For others, such as `curl`, the input is the request's body
/// and the output the response's body.
pub fn hijack<F>(
    call: &mut DockerCall,
    format: StreamFormat,
    serve: impl FnOnce(RawConnection) -> F + Send + 'static,
) -> Response<Body>
where
    F: Future<Output = ()> + Send + 'static,
{
    let content_type = format.content_type(call.version);
    let Some(upgrade) = call.upgrade.take().filter(|_| call.headers.contains_key(UPGRADE)) else {
        return stream_in_bodies(call, format, serve);
    };
    let serving = async move {
        let upgraded = match tokio::time::timeout(UPGRADE_TIMEOUT, upgrade).await {
            Ok(Ok(upgraded)) => upgraded,
            Ok(Err(error)) => return tracing::debug!(%error, "cannot upgrade a Docker client"),
            Err(_) => return tracing::debug!("a Docker client did not accept its upgrade in time"),
        };
        let (input, writer) = tokio::io::split(TokioIo::new(upgraded));
        let output = RawOutput::new(writer, format);
        serve(RawConnection { input: Box::new(input), output }).await;
    };
    tokio::spawn(serving.boxed());
    let mut response = respond::empty(StatusCode::SWITCHING_PROTOCOLS);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, content_type);
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("tcp"));
    response
}

/// The stream for a client that has not asked for an upgrade.
fn stream_in_bodies<F>(
    call: &mut DockerCall,
    format: StreamFormat,
    serve: impl FnOnce(RawConnection) -> F + Send + 'static,
) -> Response<Body>
where
    F: Future<Output = ()> + Send + 'static,
{
    let input: Box<dyn AsyncRead + Send + Unpin> = match call.body.take() {
        Some(body) => Box::new(StreamReader::new(body.into_data_stream())),
        None => Box::new(tokio::io::empty()),
    };
    let (writer, reader) = tokio::io::duplex(PIPE_BYTES);
    let output = RawOutput::new(writer, format);
    let serving = async move { serve(RawConnection { input, output }).await };
    tokio::spawn(serving.boxed());
    let frames = ReaderStream::with_capacity(reader, PIPE_BYTES).map_ok(Frame::data);
    let mut response = Response::new(StreamBody::new(frames).boxed_unsync());
    // HTTP/1.0 has no chunked encoding, which old clients would take for output. The body ends with
    // the connection.
    *response.version_mut() = Version::HTTP_10;
    response.headers_mut().insert(CONTENT_TYPE, RAW_STREAM);
    response
}
