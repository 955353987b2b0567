//! What it takes to send a request again after its connection has failed.
//!
//! That is rare, so with HTTP/1 the maps of headers are not cloned for it. The connection copies
//! the bytes of the head, and hyper reads them back when they are needed.

use std::cell::Cell;
use std::convert::Infallible;
use std::future::pending;
use std::io::Cursor;

use futures::FutureExt;
use http::request::Parts;
use http::{Method, Request, Response, Version};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;

use crate::body::RequestBody;
use crate::limits::BUFFER_BYTES;
use crate::pool::Lease;

/// The part of a request that its connection does not keep.
pub(crate) enum Spare {
    Body(RequestBody),
    Whole(Box<Request<RequestBody>>),
}

impl Spare {
    /// `None` if the request must not be sent twice, or its body is not at hand.
    pub(crate) fn of(request: &Request<RequestBody>) -> Option<Self> {
        if !request.method().is_idempotent() || request.method() == Method::TRACE {
            return None;
        }

        match request.version() {
            Version::HTTP_2 => copy(request).map(Box::new).map(Self::Whole),
            _ => request.body().try_clone().map(Self::Body),
        }
    }

    /// The request that was sent on this connection.
    pub(crate) fn into_request(self, lease: &Lease) -> Option<Request<RequestBody>> {
        match self {
            Self::Body(body) => Some(Request::from_parts(read_back(lease.take_head()?)?, body)),
            Self::Whole(request) => Some(*request),
        }
    }
}

/// A copy of a request, if its whole body is at hand.
pub(crate) fn copy(request: &Request<RequestBody>) -> Option<Request<RequestBody>> {
    let mut copy = Request::new(request.body().try_clone()?);
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.headers_mut() = request.headers().clone();
    // They have the case of the headers' names.
    *copy.extensions_mut() = request.extensions().clone();
    Some(copy)
}

/// Has hyper parse a head that it has written.
fn read_back(head: Vec<u8>) -> Option<Parts> {
    // With the proxy's own headers, it may be beyond the limits for clients.
    let mut builder = http1::Builder::new();
    builder.max_headers(memchr::memchr_iter(b'\n', &head).count());
    builder.max_buf_size(BUFFER_BYTES + head.len()).preserve_header_case(true);

    let parsed = Cell::new(None);
    let service = service_fn(|request: Request<Incoming>| {
        parsed.set(Some(request.into_parts().0));
        pending::<Result<Response<String>, Infallible>>()
    });
    let stream = TokioIo::new(tokio::io::join(Cursor::new(head), Vec::new()));
    // All bytes are at hand, so one poll reaches the service.
    drop(builder.serve_connection(stream, service).now_or_never());
    parsed.take()
}
