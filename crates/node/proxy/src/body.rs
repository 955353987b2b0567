//! The bodies of requests and responses, which stream, with their limits and timeouts.

use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use http::StatusCode;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use pontoon_routes::table::Forwarding;
use tokio::time::{Instant, timeout, timeout_at};

use crate::access_log::Exchange;
use crate::compression::Encoder;
use crate::http2;
use crate::pool::Lease;
use crate::refusal::Refusal;
use crate::stall::Stall;
use crate::usage::OpenRequest;

/// A body up to this size that arrives within this time is read before a backend is chosen. Its
/// request can be sent again, and a slow client keeps no backend waiting meanwhile.
const SMALL_BYTES: u64 = 64 << 10;
const SMALL_TIME: Duration = Duration::from_secs(1);
/// A body of known length must arrive within this time, plus a second for each 500 bytes, and
/// without a pause of this time.
const UPLOAD_TIME: Duration = Duration::from_secs(60);
const UPLOAD_TIME_PER_BYTE: Duration = Duration::from_millis(2);
/// How long the body of a refused request is read, so that a reset does not overtake the response.
const LINGER: Duration = Duration::from_secs(5);

pub(crate) fn seconds(count: u32) -> Duration {
    Duration::from_secs(count.into())
}

type Polled = Poll<Option<io::Result<Frame<Bytes>>>>;

/// A request's body as it arrives.
pub(crate) enum ClientBody {
    Http1(Incoming),
    Http2(http2::Received),
}

impl Body for ClientBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        match self.get_mut() {
            Self::Http1(body) => Pin::new(body).poll_frame(cx).map_err(io::Error::other),
            Self::Http2(body) => body.poll_frame(cx).map_err(io::Error::other),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Http1(body) => body.is_end_stream(),
            Self::Http2(body) => body.stream.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Http1(body) => body.size_hint(),
            Self::Http2(body) => body.left.map(SizeHint::with_exact).unwrap_or_default(),
        }
    }
}

/// How an upload goes, for the request that waits for its response.
pub(crate) struct UploadState {
    /// When the backend last took a part of it; `None` while it waits for the client.
    pub taken_at: Cell<Option<Instant>>,
    pub is_complete: Cell<bool>,
    /// The status for a fault of the client, with the reason.
    pub fault: Cell<Option<(StatusCode, &'static str)>>,
}

/// The part of a request's body that has yet to arrive.
struct Upload {
    incoming: ClientBody,
    state: Rc<UploadState>,
    /// How many more bytes it may have.
    allowed: u64,
    /// The longest pause, and when all must have arrived.
    pause: Duration,
    deadline: Option<Instant>,
    stall: Stall,
}

#[derive(Default)]
pub(crate) struct RequestBody {
    arrived: Bytes,
    upload: Option<Box<Upload>>,
}

impl RequestBody {
    /// Reads a small body, and prepares the others to stream.
    pub(crate) async fn read(
        body: &mut Option<ClientBody>,
        options: &Forwarding,
    ) -> Result<Self, Refusal> {
        let length = body.as_ref().map_or(Some(0), |body| body.size_hint().exact());
        let allowed = options.max_body.unwrap_or(u64::MAX);
        if length.is_some_and(|length| length > allowed) {
            return Err(Refusal::new(StatusCode::PAYLOAD_TOO_LARGE, "the body is too large"));
        }
        let Some(mut incoming) = body.take().filter(|body| !body.is_end_stream()) else {
            return Ok(Self::default());
        };
        let (mut arrived, now) = (BytesMut::new(), Instant::now());
        while length.is_some_and(|length| length <= SMALL_BYTES) {
            let Ok(frame) = timeout_at(now + SMALL_TIME, incoming.frame()).await else { break };
            let frame =
                frame.transpose().map_err(|_| Refusal::bad_request("the body is incomplete"))?;
            let Some(frame) = frame else {
                return Ok(Self { arrived: arrived.freeze(), upload: None });
            };
            arrived.extend_from_slice(frame.data_ref().map_or(&[], |data| &data[..]));
        }
        let state = UploadState {
            taken_at: Cell::new(Some(now)),
            is_complete: Cell::new(false),
            fault: Cell::new(None),
        };
        let upload = Upload {
            incoming,
            state: Rc::new(state),
            allowed,
            // A stream, as of gRPC, may be silent for long.
            pause: if length.is_some() { UPLOAD_TIME } else { seconds(options.send_timeout) },
            deadline: length.map(|_| now + UPLOAD_TIME),
            stall: Stall::default(),
        };
        Ok(Self { arrived: arrived.freeze(), upload: Some(Box::new(upload)) })
    }

    /// A copy, if the whole body is at hand.
    pub(crate) fn try_clone(&self) -> Option<Self> {
        self.upload.is_none().then(|| Self { arrived: self.arrived.clone(), upload: None })
    }

    pub(crate) fn upload_state(&self) -> Option<Rc<UploadState>> {
        self.upload.as_ref().map(|upload| upload.state.clone())
    }
}

/// Reads and drops the body of a refused request.
pub(crate) fn discard(mut body: ClientBody) {
    if !body.is_end_stream() {
        tokio::task::spawn_local(timeout(LINGER, async move {
            while let Some(Ok(_)) = body.frame().await {}
        }));
    }
}

impl Upload {
    fn poll(&mut self, cx: &mut Context<'_>) -> Polled {
        let Poll::Ready(frame) = Pin::new(&mut self.incoming).poll_frame(cx) else {
            self.state.taken_at.set(None);
            let after_pause = || Instant::now() + self.pause;
            let deadline = || self.deadline.map_or_else(after_pause, |end| end.min(after_pause()));
            return match self.stall.is_over(cx, deadline) {
                true => self.fail(StatusCode::REQUEST_TIMEOUT, "the client sends too slowly"),
                false => Poll::Pending,
            };
        };
        self.stall.end();
        self.state.taken_at.set(Some(Instant::now()));
        self.state.is_complete.set(frame.is_none() || self.incoming.is_end_stream());
        let Ok(frame) = frame.transpose() else {
            return self.fail(StatusCode::BAD_REQUEST, "the body is incomplete or malformed");
        };
        let bytes = frame.as_ref().and_then(Frame::data_ref).map_or(0, Bytes::len);
        let Some(allowed) = self.allowed.checked_sub(bytes as u64) else {
            return self.fail(StatusCode::PAYLOAD_TOO_LARGE, "the body is too large");
        };
        let earned = UPLOAD_TIME_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX);
        (self.allowed, self.deadline) =
            (allowed, self.deadline.and_then(|end| end.checked_add(earned)));
        Poll::Ready(frame.map(Ok))
    }

    fn fail(&self, status: StatusCode, reason: &'static str) -> Polled {
        self.state.fault.set(Some((status, reason)));
        Poll::Ready(Some(Err(io::Error::other(reason))))
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        if !self.arrived.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.arrived)))));
        }
        self.upload.as_mut().map_or(Poll::Ready(None), |upload| upload.poll(cx))
    }

    fn is_end_stream(&self) -> bool {
        self.arrived.is_empty()
            && self.upload.as_ref().is_none_or(|rest| rest.incoming.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        let rest = self.upload.as_ref().map_or(Some(0), |rest| rest.incoming.size_hint().exact());
        rest.map(|rest| SizeHint::with_exact(rest.saturating_add(self.arrived.len() as u64)))
            .unwrap_or_default()
    }
}

/// A backend's response body, with the connection that it comes on.
pub(crate) struct Download {
    pub incoming: Incoming,
    pub lease: Lease,
    pub open_request: Option<OpenRequest>,
    pub upload: Option<Rc<UploadState>>,
    pub timeout: Duration,
    /// When all of it must have arrived.
    pub end: Option<Instant>,
    /// Ends a body that would not end by itself.
    pub interruption: Option<LocalBoxFuture<'static, ()>>,
    /// What the next poll returns.
    pub failure: Option<hyper::Error>,
}

impl Download {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Polled {
        if let Some(error) = self.failure.take() {
            return Poll::Ready(Some(Err(io::Error::other(error))));
        }
        let polled = Pin::new(&mut self.incoming).poll_frame(cx);
        if polled.is_ready() || self.lease.stall.is_running() {
            return polled.map_err(io::Error::other);
        }

        self.lease.advance();
        match ready!(Pin::new(&mut self.incoming).poll_frame(cx)).transpose() {
            Ok(frame) => Poll::Ready(frame.map(Ok)),
            // At an error, hyper drops what it has not written. It writes while it waits.
            Err(error) => {
                self.failure = Some(error);
                cx.waker().wake_by_ref();
                Poll::Pending
            }
        }
    }

    /// Ends an event stream when its endpoint drains. The client then connects to another.
    pub(crate) fn end_at_drain(&mut self) {
        self.interruption = Some(Box::pin(self.lease.endpoint.clone().until_draining()));
    }
}

pub(crate) enum Content {
    Own(Bytes),
    Proxied(Download),
}

impl Content {
    /// The number of bytes, if it is known.
    pub(crate) fn length(&self) -> Option<u64> {
        match self {
            Self::Own(bytes) => Some(bytes.len() as u64),
            Self::Proxied(download) => download.incoming.size_hint().exact(),
        }
    }
}

/// A response body. The request is logged when it is dropped.
pub(crate) struct ResponseBody {
    content: Content,
    encoder: Option<Box<Encoder>>,
    exchange: Exchange,
}

impl ResponseBody {
    pub(crate) fn new(
        content: Content,
        encoder: Option<Box<Encoder>>,
        mut exchange: Exchange,
    ) -> Self {
        exchange.set_sending(true);
        Self { content, encoder, exchange }
    }

    fn poll_encoded(&mut self, cx: &mut Context<'_>) -> Polled {
        let Some(mut encoder) = self.encoder.take() else { return self.poll_content(cx) };
        let frame = encoder.poll(|| self.poll_content(cx));
        self.encoder = Some(encoder);
        self.exchange.set_sending(frame.is_ready());
        frame
    }

    fn poll_content(&mut self, cx: &mut Context<'_>) -> Polled {
        let download = match &mut self.content {
            Content::Own(bytes) if bytes.is_empty() => return Poll::Ready(None),
            Content::Own(bytes) => {
                return Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes)))));
            }
            Content::Proxied(download) => download,
        };
        let is_late = |download: &Download| download.end.is_some_and(|end| end <= Instant::now());
        let late = || Poll::Ready(Some(Err(io::Error::other("the route's timeout has passed"))));
        if is_late(download) {
            return late();
        }
        if let Poll::Ready(frame) = download.poll_frame(cx) {
            download.lease.stall.end();
            self.exchange.set_sending(true);
            return Poll::Ready(frame);
        }
        if download.interruption.as_mut().is_some_and(|future| future.poll_unpin(cx).is_ready()) {
            self.content = Content::Own(Bytes::new());
            return Poll::Ready(None);
        }
        self.exchange.set_sending(false);
        let mut deadline = None;
        let next = |deadline: Option<Instant>| {
            let next = deadline.unwrap_or(Instant::now() + download.timeout);
            download.end.map_or(next, |end| end.min(next))
        };
        while download.lease.stall.is_over(cx, || next(deadline)) {
            if is_late(download) {
                return late();
            }
            // A backend that takes more of the request is not silent.
            let taken_at = download.upload.as_ref().and_then(|upload| upload.taken_at.get());
            deadline = taken_at.map(|at| at + download.timeout).filter(|end| *end > Instant::now());
            if deadline.is_none() {
                return Poll::Ready(Some(Err(io::Error::other("the backend stopped sending"))));
            }
            download.lease.stall.end();
        }
        Poll::Pending
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        let frame = ready!(self.poll_encoded(cx));
        match &frame {
            Some(Ok(frame)) => self.exchange.count(frame.data_ref().map_or(0, Bytes::len)),
            Some(Err(error)) => self.exchange.error = error.to_string().into(),
            None => {}
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        if let Some(encoder) = &self.encoder {
            return encoder.has_ended();
        }
        match &self.content {
            Content::Own(bytes) => bytes.is_empty(),
            Content::Proxied(download) => download.incoming.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        let length = self.content.length().filter(|_| self.encoder.is_none());
        length.map(SizeHint::with_exact).unwrap_or_default()
    }
}
