//! The client: unary and streaming calls on one HTTP/2 connection.

use std::fmt::Display;
use std::pin::pin;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::stream::unfold;
use http::header::{CONTENT_TYPE, TE, USER_AGENT};
use http::{HeaderMap, Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt, Limited, StreamBody};
use hyper::body::Incoming;
use percent_encoding::percent_decode;
use pontoon_http::client::http2::{self, Http2Settings, Sender};
use pontoon_http::{Body, BoxedStream, full};
use prost::Message;
use tokio::sync::mpsc;

use crate::call::GRPC_CONTENT_TYPE;
use crate::framing::{frame, only_message, take_message};
use crate::status::{Code, GRPC_MESSAGE, GRPC_STATUS};

/// The number of messages that a stream queues for sending.
const SEND_QUEUE: usize = 16;

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GrpcError {
    /// The server has rejected the call, with this gRPC status code.
    #[error("rpc error: code {code}: {message}")]
    Status { code: u32, message: String },
    /// The server has answered with an HTTP error, as one without gRPC does.
    #[error("HTTP status {0}")]
    Http(StatusCode),
    /// The connection failed, or the response is invalid. The call may have been executed.
    #[error("{0}")]
    Transport(String),
}

fn transport_error(reason: impl Display) -> GrpcError {
    GrpcError::Transport(reason.to_string())
}

/// What a client says about itself and its server, and its limits.
#[derive(Clone, Debug)]
pub struct ClientSettings {
    /// The scheme and the authority of all calls, such as `http://10.0.0.1:50051`.
    pub base: String,
    pub user_agent: &'static str,
    /// The maximum size of a response message, in bytes.
    pub response_max: usize,
    pub http2: Http2Settings,
}

/// A connection. Cheap to clone; it is closed when all clones are dropped.
#[derive(Clone, Debug)]
pub struct GrpcClient {
    sender: Sender,
    settings: Arc<ClientSettings>,
}

impl GrpcClient {
    /// A client on this stream.
    ///
    /// # Errors
    /// When the HTTP/2 handshake fails.
    pub async fn new(stream: BoxedStream, settings: ClientSettings) -> Result<Self, GrpcError> {
        let sender = http2::connect(stream, settings.http2).await.map_err(transport_error)?;
        Ok(Self { sender, settings: Arc::new(settings) })
    }

    /// Makes a unary call.
    ///
    /// # Errors
    /// When the server returns an error, or the connection fails.
    pub async fn call<Resp: Message + Default>(
        &self,
        path: &str,
        request: &impl Message,
    ) -> Result<Resp, GrpcError> {
        let body = self.send(path, frame(request)).await?;

        let message = only_message(&body, self.settings.response_max).ok().flatten();
        let message =
            message.ok_or_else(|| transport_error("the response is not a gRPC message"))?;
        Resp::decode(message).map_err(transport_error)
    }

    /// Makes a call with a request that is already framed. Returns the framed messages of the
    /// response, if any.
    ///
    /// # Errors
    /// When the server returns an error, or the connection fails.
    pub async fn send(&self, path: &str, request: Bytes) -> Result<Bytes, GrpcError> {
        let (head, body) = self.open(path, HeaderMap::new(), full(request)).await?.into_parts();
        let body = Limited::new(body, self.settings.response_max);
        let body = body.collect().await.map_err(transport_error)?;

        check_status(body.trailers().unwrap_or(&head.headers))?;
        Ok(body.to_bytes())
    }

    /// Opens a bidirectional stream and sends its first message. A server may send no response
    /// headers before it has received one.
    ///
    /// # Errors
    /// When the server returns an error, or the connection fails.
    pub async fn stream(&self, path: &str, first: &impl Message) -> Result<GrpcStream, GrpcError> {
        self.open_stream(path, HeaderMap::new(), Some(frame(first))).await
    }

    /// Opens a bidirectional stream with metadata, in which the server sends first.
    ///
    /// # Errors
    /// When the server returns an error, or the connection fails.
    pub async fn listen(&self, path: &str, metadata: HeaderMap) -> Result<GrpcStream, GrpcError> {
        self.open_stream(path, metadata, None).await
    }

    async fn open_stream(
        &self,
        path: &str,
        metadata: HeaderMap,
        first: Option<Bytes>,
    ) -> Result<GrpcStream, GrpcError> {
        let (messages, receiver) = mpsc::channel::<Bytes>(SEND_QUEUE);
        first.map(|first| messages.try_send(first)).transpose().map_err(transport_error)?;
        let frames = unfold(receiver, |mut receiver| async {
            let message = receiver.recv().await?;
            Some((Ok(Frame::data(message)), receiver))
        });

        let body = self.open(path, metadata, StreamBody::new(frames).boxed_unsync()).await?;
        let bytes_max = self.settings.response_max;
        Ok(GrpcStream { messages, body: body.into_body(), buffer: BytesMut::new(), bytes_max })
    }

    /// Makes a call in which only the server streams. Go's servers wait for the end of its request.
    ///
    /// # Errors
    /// When the server returns an error, or the connection fails.
    pub async fn subscribe(
        &self,
        path: &str,
        request: &impl Message,
    ) -> Result<GrpcStream, GrpcError> {
        let body = self.open(path, HeaderMap::new(), full(frame(request))).await?.into_body();
        let (messages, _closed) = mpsc::channel::<Bytes>(1);
        let bytes_max = self.settings.response_max;
        Ok(GrpcStream { messages, body, buffer: BytesMut::new(), bytes_max })
    }

    /// Sends a request, and returns the response unless its headers report an error.
    async fn open(
        &self,
        path: &str,
        metadata: HeaderMap,
        body: Body,
    ) -> Result<Response<Incoming>, GrpcError> {
        let mut request = Request::post(format!("{}{path}", self.settings.base))
            .header(CONTENT_TYPE, GRPC_CONTENT_TYPE)
            .header(TE, "trailers")
            .header(USER_AGENT, self.settings.user_agent)
            .body(body)
            .map_err(transport_error)?;
        request.headers_mut().extend(metadata);

        let mut sender = self.sender.clone();
        sender.ready().await.map_err(transport_error)?;
        let response = sender.send_request(request).await.map_err(transport_error)?;

        if !response.status().is_success() {
            return Err(GrpcError::Http(response.status()));
        }
        // A response without messages has no trailers: its status is in the headers.
        if response.headers().contains_key(GRPC_STATUS) {
            check_status(response.headers())?;
        }
        Ok(response)
    }
}

/// Makes one unary call on a stream, and closes the stream.
///
/// # Errors
/// When the server returns an error, or the connection fails.
pub async fn call_once<Resp: Message + Default>(
    stream: BoxedStream,
    settings: ClientSettings,
    path: &str,
    request: &impl Message,
) -> Result<Resp, GrpcError> {
    let (sender, driver) =
        http2::handshake(stream, settings.http2).await.map_err(transport_error)?;
    let client = GrpcClient { sender, settings: Arc::new(settings) };

    let mut call = pin!(client.call(path, request));
    tokio::select! {
        result = &mut call => result,
        // The server may close the connection right after a complete response. If there is none,
        // the reason why the connection ended says more than the error of the call.
        ended = driver => match (call.await, ended) {
            (Err(GrpcError::Transport(_)), Ok(())) => Err(transport_error("the connection ended")),
            (Err(GrpcError::Transport(_)), Err(error)) => Err(transport_error(error)),
            (result, _) => result,
        },
    }
}

/// A bidirectional stream.
#[derive(Debug)]
pub struct GrpcStream {
    messages: mpsc::Sender<Bytes>,
    /// The response body.
    body: Incoming,
    /// The part of the body that is received but not decoded.
    buffer: BytesMut,
    bytes_max: usize,
}

impl GrpcStream {
    /// Sends a message.
    ///
    /// # Errors
    /// When the stream has ended.
    pub async fn send(&self, message: &impl Message) -> Result<(), GrpcError> {
        self.messages.send(frame(message)).await.map_err(transport_error)
    }

    /// Sends messages while another future receives.
    #[must_use]
    pub fn sender(&self) -> mpsc::Sender<Bytes> {
        self.messages.clone()
    }

    /// Receives the next message; `None` if the stream has ended without an error.
    ///
    /// # Errors
    /// When the server returns an error, or the connection fails.
    pub async fn receive<Resp: Message + Default>(&mut self) -> Result<Option<Resp>, GrpcError> {
        loop {
            let message = take_message(&mut self.buffer, self.bytes_max);
            if let Some(message) = message.map_err(|status| transport_error(status.message))? {
                return Resp::decode(message).map(Some).map_err(transport_error);
            }

            let Some(frame) = self.body.frame().await else {
                return Err(transport_error("the stream ended without a gRPC status"));
            };
            match frame.map_err(transport_error)?.into_data() {
                Ok(data) => self.buffer.extend_from_slice(&data),
                Err(frame) => {
                    return check_status(&frame.into_trailers().unwrap_or_default()).map(|()| None);
                }
            }
        }
    }
}

/// Fails unless the headers or trailers have the status OK.
fn check_status(headers: &HeaderMap) -> Result<(), GrpcError> {
    let code = headers.get(GRPC_STATUS);
    let code = code.ok_or_else(|| transport_error("the response has no gRPC status"))?;
    let code = code.to_str().ok().and_then(|code| code.parse().ok());
    let code = code.unwrap_or(Code::Unknown as u32);
    if code == 0 {
        return Ok(());
    }

    let message = headers.get(GRPC_MESSAGE).map_or(&b""[..], http::HeaderValue::as_bytes);
    let message = percent_decode(message).decode_utf8_lossy().into_owned();
    Err(GrpcError::Status { code, message })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt;
    use futures::future::BoxFuture;
    use pontoon_http::server::{ConnectionLimits, Http2Limits};
    use tokio::net::UnixStream;

    use super::*;
    use crate::{GrpcCall, GrpcStatus, HttpResponse, MessageLimits, ServerSettings, serve, unary};

    const MINUTE: Duration = Duration::from_secs(60);
    const SERVER: ServerSettings = ServerSettings {
        connection: ConnectionLimits {
            head_timeout: MINUTE,
            read_buffer: 8192,
            http2: Some(Http2Limits {
                max_streams: 8,
                max_header_bytes: 4096,
                ping_after: MINUTE,
                ping_timeout: MINUTE,
            }),
        },
        messages: MessageLimits { receive_max: 16, send_max: 16 },
        stream_window: 1 << 16,
        connection_window: 1 << 16,
        send_buffer: 1 << 16,
    };

    /// A client of a server with this handler, over a Unix socket.
    async fn client_of(
        handler: impl Fn(GrpcCall) -> BoxFuture<'static, HttpResponse> + Send + 'static,
    ) -> GrpcClient {
        let (near, far) = UnixStream::pair().unwrap();
        tokio::spawn(serve(Box::new(far), SERVER, handler));

        let http2 =
            Http2Settings { stream_window: 1 << 16, connection_window: 1 << 16, keep_alive: None };
        let base = "http://localhost".to_owned();
        let settings = ClientSettings { base, user_agent: "test", response_max: 64, http2 };
        GrpcClient::new(Box::new(near), settings).await.unwrap()
    }

    #[tokio::test]
    async fn a_message_may_follow_headers_with_the_status_ok() {
        async fn echo(call: GrpcCall) -> HttpResponse {
            let mut response = unary(call, |text: String| std::future::ready(Ok(text))).await;
            response.headers_mut().insert(GRPC_STATUS, http::HeaderValue::from_static("0"));
            response
        }
        let client = client_of(|call| echo(call).boxed()).await;

        let text = "a".to_owned();
        assert_eq!(client.call::<String>("/a.B/C", &text).await.unwrap(), text);
    }

    #[tokio::test]
    async fn calls_work_over_a_unix_socket_within_the_limits() {
        let repeat = |text: String| async move {
            match text.is_empty() {
                true => Err(GrpcStatus::new(Code::NotFound, "100 % empty")),
                false => Ok(text.repeat(2)),
            }
        };
        let client = client_of(move |call| unary(call, repeat).boxed()).await;

        let call = async |length| client.call::<String>("/a.B/C", &"a".repeat(length)).await;
        let status = |code, text: &str| Err(GrpcError::Status { code, message: text.to_owned() });
        assert_eq!(call(2).await, Ok("aaaa".to_owned()));
        assert_eq!(call(0).await, status(5, "100 % empty"));
        let too_large = "grpc: trying to send message larger than max (18 vs. 16)";
        assert_eq!(call(8).await, status(8, too_large));
        let too_large = "grpc: received message larger than max (17 vs. 16)";
        assert_eq!(call(15).await, status(8, too_large));
    }
}
