//! The client side of pipelined AppendEntries: requests are sent without waiting for earlier
//! responses.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{Sink, Stream};
use openraft::errors::{RPCError, Unreachable};
use openraft::raft::{AppendEntriesRequest, StreamAppendResult};
use tokio::time::Sleep;

use super::types::Types;
use super::wire::{Frames, decode, encode};
use crate::runtime::{self, Instant};

/// Most requests in flight; with the size of a request this bounds memory.
pub(super) const MAX_IN_FLIGHT: usize = 32;

/// A peer that sends no response for this long is considered lost.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// A connection on which this many responses are missing is not used again.
const MAX_ABANDONED: usize = 8;

/// The response to one request, or why there is none.
pub(super) type AppendResult = Result<openraft::raft::AppendResult<Types>, RPCError<Types>>;

/// An idle connection between two append sessions.
pub(super) struct IdleConnection {
    frames: Frames,
    /// Number of responses that are still to come, for requests of earlier sessions.
    abandoned: usize,
}

impl IdleConnection {
    pub(super) fn new(frames: Frames) -> IdleConnection {
        IdleConnection { frames, abandoned: 0 }
    }
}

/// Sends a stream of requests, and is the stream of their responses. When it ends or is dropped,
/// the connection is kept for the next session: a slow heartbeat must not cost a new connection.
pub(super) struct AppendSession<'n, S> {
    /// Where the connection goes when the session ends.
    slot: &'n mut Option<IdleConnection>,
    /// The connection; `None` after an error or the end.
    frames: Option<Frames>,
    requests: S,
    /// The stream of requests has ended.
    ended: bool,
    /// Requests without a response.
    in_flight: usize,
    /// Number of leading responses that belong to earlier sessions.
    abandoned: usize,
    /// There may be requests in the send buffer.
    unflushed: bool,
    response_timeout: Pin<Box<Sleep>>,
}

impl<'n, S> AppendSession<'n, S>
where
    S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin,
{
    pub(super) fn new(
        slot: &'n mut Option<IdleConnection>,
        idle: IdleConnection,
        requests: S,
    ) -> AppendSession<'n, S> {
        AppendSession {
            slot,
            frames: Some(idle.frames),
            abandoned: idle.abandoned,
            requests,
            ended: false,
            in_flight: 0,
            unflushed: false,
            response_timeout: Box::pin(runtime::sleep(RESPONSE_TIMEOUT)),
        }
    }

    /// Sends the requests that are ready.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let Some(frames) = self.frames.as_mut() else { return Ok(()) };
        let mut frames = Pin::new(frames);
        while !self.ended && self.in_flight < MAX_IN_FLIGHT {
            match Sink::<Bytes>::poll_ready(frames.as_mut(), cx) {
                Poll::Ready(ready) => ready?,
                Poll::Pending => break,
            }
            match Pin::new(&mut self.requests).poll_next(cx) {
                Poll::Pending => break,
                Poll::Ready(None) => self.ended = true,
                Poll::Ready(Some(request)) => {
                    frames.as_mut().start_send(encode(&request)?)?;
                    if self.in_flight == 0 {
                        runtime::reset(
                            self.response_timeout.as_mut(),
                            Instant::now() + RESPONSE_TIMEOUT,
                        );
                    }
                    self.in_flight += 1;
                    self.unflushed = true;
                }
            }
        }
        if self.unflushed
            && let Poll::Ready(flushed) = Sink::<Bytes>::poll_flush(frames, cx)
        {
            flushed?;
            self.unflushed = false;
        }
        Ok(())
    }

    /// Receives the next response. Fails if the peer is silent for too long.
    fn poll_response(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<BytesMut>> {
        let Some(frames) = self.frames.as_mut() else { return Poll::Pending };
        match Pin::new(frames).poll_next(cx) {
            Poll::Ready(Some(frame)) => Poll::Ready(frame),
            Poll::Ready(None) => Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
            Poll::Pending if self.in_flight > 0 => {
                let timeout = Future::poll(self.response_timeout.as_mut(), cx);
                timeout.map(|()| Err(io::ErrorKind::TimedOut.into()))
            }
            Poll::Pending => Poll::Pending,
        }
    }

    /// Sends what it can, and returns the next response of this session; `None` at the end.
    fn poll_step(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<BytesMut>>> {
        self.poll_send(cx)?;
        if self.ended && self.in_flight == 0 && !self.unflushed {
            self.release();
            return Poll::Ready(Ok(None));
        }
        match self.poll_response(cx) {
            Poll::Pending => Poll::Pending,
            Poll::Ready(Ok(_)) if self.abandoned > 0 => {
                self.abandoned -= 1;
                self.poll_step(cx)
            }
            Poll::Ready(Ok(_)) if self.in_flight == 0 => {
                Poll::Ready(Err(io::Error::other("an unexpected response")))
            }
            Poll::Ready(Ok(frame)) => {
                self.in_flight -= 1;
                runtime::reset(self.response_timeout.as_mut(), Instant::now() + RESPONSE_TIMEOUT);
                Poll::Ready(Ok(Some(frame)))
            }
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
        }
    }
}

impl<S> AppendSession<'_, S> {
    /// Returns the connection for reuse, unless too many responses are missing.
    fn release(&mut self) {
        let abandoned = self.abandoned + self.in_flight;
        if let Some(frames) = self.frames.take()
            && abandoned < MAX_ABANDONED
        {
            *self.slot = Some(IdleConnection { frames, abandoned });
        }
    }
}

impl<S> Drop for AppendSession<'_, S> {
    fn drop(&mut self) {
        self.release();
    }
}

impl<S> Stream for AppendSession<'_, S>
where
    S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin,
{
    type Item = AppendResult;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<AppendResult>> {
        let this = self.get_mut();
        if this.frames.is_none() {
            return Poll::Ready(None);
        }
        let step = match this.poll_step(cx) {
            Poll::Pending => return Poll::Pending,
            Poll::Ready(step) => step,
        };
        let response = match step {
            Ok(None) => return Poll::Ready(None),
            Ok(Some(frame)) => decode::<StreamAppendResult<Types>>(&frame)
                .map(|response| response.map_err(Into::into)),
            Err(error) => Err(error),
        };
        if !matches!(response, Ok(Ok(_))) {
            // After an error it is unknown which responses are still to come, so drop the
            // connection.
            this.frames = None;
        }
        Poll::Ready(Some(response.map_err(|error| Unreachable::new(&error).into())))
    }
}
