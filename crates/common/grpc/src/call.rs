//! A call as a server's handler gets it, and the responses to it.

use std::ops::Deref;

use bytes::Bytes;
use futures::FutureExt;
use futures::stream::BoxStream;
use http::{HeaderValue, Request, Response, header};
use hyper::body::Incoming;
use tokio_util::task::AbortOnDropHandle;

use crate::framing::{decode, frame};
use crate::messages::{ClientMessages, read_single};
use crate::response_body::GrpcResponseBody;
use crate::status::{Code, GrpcStatus};

pub(crate) const GRPC_CONTENT_TYPE: HeaderValue = HeaderValue::from_static("application/grpc");

/// A response, to gRPC or to plain HTTP.
pub type HttpResponse = Response<GrpcResponseBody>;

/// The maximum sizes of a server's messages, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct MessageLimits {
    /// Of each message of a request.
    pub receive_max: usize,
    /// Of the response to a unary call.
    pub send_max: usize,
}

impl MessageLimits {
    /// Checks the size of a response message.
    ///
    /// # Errors
    /// grpc-go's error, if the message is too large.
    pub fn check_response_size(self, bytes: usize) -> Result<(), GrpcStatus> {
        let max = self.send_max;
        if bytes <= max {
            return Ok(());
        }
        let message = format!("grpc: trying to send message larger than max ({bytes} vs. {max})");
        Err(GrpcStatus::new(Code::ResourceExhausted, message))
    }
}

/// A request whose body has not been read yet. It is boxed, because it is moved several times.
pub struct GrpcCall(Box<CallParts>);

struct CallParts {
    request: Request<Incoming>,
    limits: MessageLimits,
}

impl GrpcCall {
    /// For a server that also serves other requests on its connections.
    #[must_use]
    pub fn new(request: Request<Incoming>, limits: MessageLimits) -> GrpcCall {
        GrpcCall(Box::new(CallParts { request, limits }))
    }

    /// Whether the request is gRPC and not plain HTTP, by its HTTP version and content type.
    #[must_use]
    pub fn is_grpc(&self) -> bool {
        let content_type = self.headers().get(header::CONTENT_TYPE);
        self.version() == http::Version::HTTP_2
            && content_type
                .is_some_and(|value| value.as_bytes().starts_with(GRPC_CONTENT_TYPE.as_bytes()))
    }

    /// The messages of a call in which the client streams.
    #[must_use]
    pub fn into_messages(self) -> ClientMessages {
        let bytes_max = self.0.limits.receive_max;
        ClientMessages::new(self.into_body(), bytes_max)
    }

    fn into_body(self) -> Incoming {
        self.0.request.into_body()
    }
}

impl Deref for GrpcCall {
    type Target = Request<Incoming>;

    fn deref(&self) -> &Request<Incoming> {
        &self.0.request
    }
}

/// Serves a unary call: one request message, one response message.
///
/// The future of the handler is boxed, so that the future of the whole call stays small: allocators
/// are several times slower for allocations of more than about a kilobyte.
pub async fn unary<Req, Resp, F>(call: GrpcCall, serve: impl FnOnce(Req) -> F) -> HttpResponse
where
    Req: prost::Message + Default,
    Resp: prost::Message,
    F: Future<Output = Result<Resp, GrpcStatus>>,
{
    let limits = call.0.limits;
    match read_single(call.into_body(), limits.receive_max).await.and_then(decode) {
        Ok(request) => unary_response(Box::pin(serve(request)).await, limits),
        Err(status) => error_response(&status),
    }
}

/// Like [`unary`], but serves large requests in a task of their own, so that they do not block the
/// other calls of the connection.
pub async fn unary_spawn_large<Req, Resp, F>(
    call: GrpcCall,
    is_large: impl FnOnce(&Req) -> bool,
    serve: impl FnOnce(Req) -> F,
) -> HttpResponse
where
    Req: prost::Message + Default,
    Resp: prost::Message + 'static,
    F: Future<Output = Result<Resp, GrpcStatus>> + Send + 'static,
{
    let limits = call.0.limits;
    let request: Req =
        match read_single(call.into_body(), limits.receive_max).await.and_then(decode) {
            Ok(request) => request,
            Err(status) => return error_response(&status),
        };

    let is_large = is_large(&request);
    let result = Box::pin(serve(request));
    if !is_large {
        return unary_response(result.await, limits);
    }

    let responding = async move { unary_response(result.await, limits) };
    match AbortOnDropHandle::new(tokio::spawn(responding.boxed())).await {
        Ok(response) => response,
        Err(error) => error_response(&GrpcStatus::new(Code::Internal, error.to_string())),
    }
}

fn unary_response<Resp: prost::Message>(
    result: Result<Resp, GrpcStatus>,
    limits: MessageLimits,
) -> HttpResponse {
    match result {
        Ok(message) => message_response(&message, limits),
        Err(status) => error_response(&status),
    }
}

/// A response with one message, or an error if the message is too large: it is encoded as a whole
/// before anything is sent.
fn message_response(message: &impl prost::Message, limits: MessageLimits) -> HttpResponse {
    match limits.check_response_size(message.encoded_len()) {
        Ok(()) => grpc_response(GrpcResponseBody::message(frame(message))),
        Err(status) => error_response(&status),
    }
}

/// A streaming response. The messages are already framed.
#[must_use]
pub fn stream_response(messages: BoxStream<'static, Result<Bytes, GrpcStatus>>) -> HttpResponse {
    grpc_response(GrpcResponseBody::stream(messages))
}

/// A response without messages, only with the status of an error.
#[must_use]
pub fn error_response(status: &GrpcStatus) -> HttpResponse {
    let mut response = grpc_response(GrpcResponseBody::empty());
    response.headers_mut().extend(status.headers());
    response
}

fn grpc_response(body: GrpcResponseBody) -> HttpResponse {
    let mut response = Response::new(body);
    response.headers_mut().insert(header::CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::GRPC_STATUS;

    #[derive(prost::Message)]
    struct Values {
        #[prost(bytes = "bytes", repeated, tag = "1")]
        values: Vec<Bytes>,
    }

    #[test]
    fn too_large_responses_become_errors() {
        let limits = MessageLimits { receive_max: 0, send_max: 256 << 20 };
        let value = Bytes::from(vec![1; 1 << 20]);
        let response_of_mebibytes = |mebibytes: usize| {
            message_response(&Values { values: vec![value.clone(); mebibytes] }, limits)
        };
        assert!(!response_of_mebibytes(2).headers().contains_key(GRPC_STATUS));
        // 256 values of 1 MiB exceed the maximum by their encoding alone. 5000 MiB also exceed the
        // four-byte length in the prefix.
        for mebibytes in [256, 5000] {
            let response = response_of_mebibytes(mebibytes);
            let resource_exhausted = "8";
            assert_eq!(response.headers()[GRPC_STATUS], resource_exhausted);
        }
    }
}
