//! A client's connection with HTTP/2. It uses `h2` directly, since hyper's server cannot send
//! interim responses.

use std::cell::RefCell;
use std::error::Error;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::SystemTime;

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::header::{CONTENT_LENGTH, DATE};
use http::{HeaderValue, Request, Response};
use hyper::body::{Body, Frame};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::spawn_local;

use crate::body::ClientBody;
use crate::client::Client;
use crate::edge::{Edge, Frames};
use crate::limits::{BUFFER_BYTES, HEAD_BYTES_MAX};
use crate::{hop_by_hop, request};

/// The most concurrent requests on a connection.
const STREAMS_MAX: u32 = 128;
/// The most bytes of bodies that a client may send ahead, on a connection and on each stream.
const WINDOW_BYTES: u32 = 1 << 20;

/// Serves a connection until it ends.
pub(crate) async fn serve(
    client: Rc<Client>,
    stream: impl AsyncRead + AsyncWrite + Unpin,
) -> io::Result<()> {
    let mut builder = h2::server::Builder::new();
    builder.max_concurrent_streams(STREAMS_MAX).max_send_buffer_size(BUFFER_BYTES);
    builder.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
    builder.max_header_list_size(HEAD_BYTES_MAX as u32);
    let (frames, targets) = Frames::new();
    let handshake = builder.handshake(Edge::new(stream, frames));
    let mut connection = handshake.await.map_err(io::Error::other)?;

    let serving = poll_fn(|cx| {
        if client.activity.poll_close(cx) {
            connection.graceful_shutdown();
        }
        while let Some((mut request, mut respond)) = ready!(connection.poll_accept(cx)?) {
            match targets.put_back(request.uri_mut()) {
                Some(()) => drop(spawn_local(answer(client.clone(), request, respond))),
                None => respond.send_reset(Reason::PROTOCOL_ERROR),
            }
        }
        Poll::Ready(Ok::<_, h2::Error>(()))
    });
    serving.await.map_err(io::Error::other)
}

/// Answers a request, unless the client cancels it.
async fn answer(
    client: Rc<Client>,
    request: Request<RecvStream>,
    respond: SendResponse<Bytes>,
) -> Result<(), h2::Error> {
    let left = request.headers().get(CONTENT_LENGTH).and_then(|it| it.to_str().ok()?.parse().ok());
    let request = request.map(|stream| ClientBody::Http2(Received { stream, left }));
    let respond = RefCell::new(respond);
    let send_interim = |response| drop(respond.borrow_mut().send_informational(response));
    let Ok(response) = tokio::select! {
        biased;
        response = request::handle(client, request, Some(&send_interim)) => response,
        _ = poll_fn(|cx| respond.borrow_mut().poll_reset(cx)) => return Ok(()),
    };

    let (mut head, body) = response.into_parts();
    // Filters may have added some.
    hop_by_hop::remove_hop_by_hop(&mut head.headers, |_| false);
    head.headers.entry(DATE).or_insert_with(|| {
        HeaderValue::try_from(httpdate::fmt_http_date(SystemTime::now()))
            .expect("a date is a header's value")
    });
    let is_empty = body.is_end_stream();
    if let Some(length) = body.size_hint().exact().filter(|_| !is_empty) {
        head.headers.entry(CONTENT_LENGTH).or_insert_with(|| length.into());
    }
    let stream = respond.borrow_mut().send_response(Response::from_parts(head, ()), is_empty)?;
    if is_empty { Ok(()) } else { send_body(body, stream).await }
}

/// Sends a body as fast as the client takes it.
async fn send_body(
    body: impl Body<Data = Bytes, Error = io::Error>,
    mut stream: SendStream<Bytes>,
) -> Result<(), h2::Error> {
    let mut body = pin!(body);
    loop {
        let next = poll_fn(|cx| match stream.poll_reset(cx) {
            Poll::Ready(reset) => Poll::Ready(Err(reset.map_or_else(|error| error, Into::into))),
            Poll::Pending => body.as_mut().poll_frame(cx).map(Ok::<_, h2::Error>),
        });
        let data = match next.await?.map(|frame| frame.map(Frame::into_data)) {
            None => return stream.send_data(Bytes::new(), true),
            Some(Ok(Ok(data))) => data,
            Some(Ok(Err(frame))) => {
                return stream.send_trailers(frame.into_trailers().unwrap_or_default());
            }
            Some(Err(error)) => {
                stream.send_reset(reason_of(&error));
                return Ok(());
            }
        };

        // Only data at hand claims a part of the window, which all streams share.
        if !data.is_empty() {
            stream.reserve_capacity(1);
            while stream.capacity() == 0 {
                poll_fn(|cx| stream.poll_capacity(cx)).await.ok_or(Reason::CANCEL)??;
            }
        }
        let is_last = body.is_end_stream();
        stream.send_data(data, is_last)?;
        if is_last {
            return Ok(());
        }
    }
}

/// The reason that a backend with HTTP/2 has given for a failure, which gRPC's clients act on.
fn reason_of(error: &io::Error) -> Reason {
    let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
    let reason = causes.find_map(|cause| cause.downcast_ref::<h2::Error>()?.reason());
    reason.unwrap_or(Reason::INTERNAL_ERROR)
}

/// The body of a request.
pub(crate) struct Received {
    pub stream: RecvStream,
    /// The bytes that have yet to come, if the client has told. `h2` holds the client to it.
    pub left: Option<u64>,
}

impl Received {
    pub(crate) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let Some(data) = ready!(self.stream.poll_data(cx)?) else {
            let trailers = ready!(self.stream.poll_trailers(cx)?);
            return Poll::Ready(trailers.map(|trailers| Ok(Frame::trailers(trailers))));
        };
        drop(self.stream.flow_control().release_capacity(data.len()));
        self.left = self.left.map(|left| left.saturating_sub(data.len() as u64));
        Poll::Ready(Some(Ok(Frame::data(data))))
    }
}
