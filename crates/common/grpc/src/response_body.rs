//! The body of a response: messages, then trailers with the status.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::stream::BoxStream;
use http::{HeaderMap, HeaderValue};
use http_body::{Body, Frame, SizeHint};

use crate::status::{GRPC_STATUS, GrpcStatus};

/// The body of a response.
pub struct GrpcResponseBody(BodyState);

/// What remains to be sent.
enum BodyState {
    /// One framed message, then trailers with status OK.
    Message(Bytes),
    /// Trailers with status OK.
    OkTrailers,
    /// The whole body of a plain HTTP response, without trailers.
    Plain(Bytes),
    /// Framed messages as they become available, then trailers.
    Stream(BoxStream<'static, Result<Bytes, GrpcStatus>>),
    /// Nothing.
    Done,
}

impl GrpcResponseBody {
    pub(crate) fn message(frame: Bytes) -> GrpcResponseBody {
        GrpcResponseBody(BodyState::Message(frame))
    }

    pub(crate) fn stream(
        messages: BoxStream<'static, Result<Bytes, GrpcStatus>>,
    ) -> GrpcResponseBody {
        GrpcResponseBody(BodyState::Stream(messages))
    }

    /// The body of a plain HTTP response, not of gRPC.
    #[must_use]
    pub fn plain(body: Bytes) -> GrpcResponseBody {
        GrpcResponseBody(BodyState::Plain(body))
    }

    /// For a response whose headers contain the status.
    pub(crate) fn empty() -> GrpcResponseBody {
        GrpcResponseBody(BodyState::Done)
    }
}

impl Body for GrpcResponseBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let state = &mut self.get_mut().0;
        let last_frame = match state {
            BodyState::Stream(messages) => {
                let Poll::Ready(message) = messages.as_mut().poll_next(context) else {
                    return Poll::Pending;
                };
                match message {
                    Some(Ok(message)) => return Poll::Ready(Some(Ok(Frame::data(message)))),
                    Some(Err(status)) => Frame::trailers(status.headers()),
                    None => Frame::trailers(ok_trailers()),
                }
            }
            BodyState::Message(message) => {
                let message = std::mem::take(message);
                *state = BodyState::OkTrailers;
                return Poll::Ready(Some(Ok(Frame::data(message))));
            }
            BodyState::Plain(body) => Frame::data(std::mem::take(body)),
            BodyState::OkTrailers => Frame::trailers(ok_trailers()),
            BodyState::Done => return Poll::Ready(None),
        };
        *state = BodyState::Done;
        Poll::Ready(Some(Ok(last_frame)))
    }

    fn is_end_stream(&self) -> bool {
        matches!(self.0, BodyState::Done)
    }

    fn size_hint(&self) -> SizeHint {
        match &self.0 {
            BodyState::Plain(body) => SizeHint::with_exact(body.len() as u64),
            _ => SizeHint::default(),
        }
    }
}

fn ok_trailers() -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(GRPC_STATUS, HeaderValue::from_static("0"));
    trailers
}
