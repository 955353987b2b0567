//! Memory quotas for the bodies of requests and responses. They are held for as long as slow
//! clients take to send and read them, so the clients of each node share a limit.

use std::collections::HashMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::Response;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::error::ApiError;

/// The size of a quota.
const QUOTA_BYTES: usize = 256 << 20;
/// Smaller bodies are not counted. Larger responses are sent in parts of this size, whose memory is
/// released one by one.
pub(crate) const CHUNK_BYTES: usize = 16 << 10;

/// The timeout for sending or reading a small body. For larger ones, the transfer time at
/// [`MIN_BYTES_PER_SECOND`] is added.
const MIN_TIMEOUT: Duration = Duration::from_secs(60);
/// The minimum transfer rate. Slower clients are disconnected.
const MIN_BYTES_PER_SECOND: usize = 256 << 10;

/// The timeout for sending or reading a body of this size.
pub(crate) fn transfer_timeout(bytes: usize) -> Duration {
    MIN_TIMEOUT + Duration::from_secs((bytes / MIN_BYTES_PER_SECOND) as u64)
}

/// A reservation of memory, released on drop: one permit for each byte.
type MemoryReservation = OwnedSemaphorePermit;

/// Quotas by node.
#[derive(Default)]
pub(crate) struct MemoryQuotas(Mutex<HashMap<String, Arc<MemoryQuota>>>);

impl MemoryQuotas {
    /// The quota of a node's clients.
    pub(crate) fn of(&self, node: &str) -> Arc<MemoryQuota> {
        let mut quotas = self.0.lock();
        if let Some(quota) = quotas.get(node) {
            return Arc::clone(quota);
        }
        let quota = Arc::new(MemoryQuota {
            available: Arc::new(Semaphore::new(QUOTA_BYTES)),
            responses: Mutex::default(),
        });
        quotas.insert(node.to_owned(), Arc::clone(&quota));
        quota
    }
}

/// The quota of the clients of one node.
pub(crate) struct MemoryQuota {
    available: Arc<Semaphore>,
    /// Reservations by address and length of the response's body: one that many clients share is
    /// counted once.
    responses: Mutex<HashMap<(usize, usize), Weak<MemoryReservation>>>,
}

impl MemoryQuota {
    /// Reserves memory.
    fn reserve(&self, bytes: usize) -> Result<MemoryReservation, ApiError> {
        let needed = u32::try_from(bytes.min(QUOTA_BYTES)).expect("that is less than 4 GiB");
        Arc::clone(&self.available).try_acquire_many_owned(needed).map_err(|_| {
            let message =
                "requests and responses of this node's clients use too much memory; try again";
            ApiError::Busy(message.to_owned())
        })
    }

    /// Grows the reservation of a body that is being received, and has `received_bytes` by now.
    /// None is the reservation of a small body.
    pub(crate) fn reserve_request(
        &self,
        reservation: &mut Option<MemoryReservation>,
        received_bytes: usize,
    ) -> Result<(), ApiError> {
        let reserved_bytes = reservation.as_ref().map_or(0, MemoryReservation::num_permits);
        if received_bytes <= CHUNK_BYTES || received_bytes <= reserved_bytes {
            return Ok(());
        }
        let more = self.reserve(received_bytes - reserved_bytes)?;
        match reservation {
            Some(reservation) => reservation.merge(more),
            None => *reservation = Some(more),
        }
        Ok(())
    }

    /// Reserves memory for a response until the client has read it.
    pub(crate) fn reserve_response(
        &self,
        response: Response<Bytes>,
    ) -> Result<Response<ConsulResponseBody>, ApiError> {
        let (head, body) = response.into_parts();
        if body.len() <= CHUNK_BYTES {
            return Ok(Response::from_parts(head, ConsulResponseBody::from(body)));
        }
        let mut responses = self.responses.lock();
        let key = (body.as_ptr().addr(), body.len());
        let reservation = match responses.get(&key).and_then(Weak::upgrade) {
            Some(reservation) => reservation,
            None => {
                let reservation = Arc::new(self.reserve(body.len())?);
                responses.retain(|_, reservation| reservation.strong_count() > 0);
                responses.insert(key, Arc::downgrade(&reservation));
                reservation
            }
        };
        let transfer = Some(Transfer { reservation, started: Instant::now(), sent_bytes: 0 });
        Ok(Response::from_parts(head, ConsulResponseBody { unsent: body, transfer }))
    }
}

/// The body of a response.
#[derive(Debug)]
pub struct ConsulResponseBody {
    unsent: Bytes,
    /// `None` for a small body, which is sent at once.
    transfer: Option<Transfer>,
}

/// The transfer of a large body, which is sent in chunks.
#[derive(Debug)]
struct Transfer {
    reservation: Arc<MemoryReservation>,
    started: Instant,
    sent_bytes: usize,
}

/// A part of a response. The reservation lasts until the last part was sent, since all share its
/// memory.
struct Chunk {
    bytes: Bytes,
    _reservation: Arc<MemoryReservation>,
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl From<Bytes> for ConsulResponseBody {
    /// A body without a reservation.
    fn from(body: Bytes) -> ConsulResponseBody {
        ConsulResponseBody { unsent: body, transfer: None }
    }
}

impl http_body::Body for ConsulResponseBody {
    type Data = Bytes;
    /// Returned when the client reads too slowly.
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        let this = self.get_mut();
        if this.unsent.is_empty() {
            return Poll::Ready(None);
        }
        let Some(transfer) = &mut this.transfer else {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut this.unsent)))));
        };
        if transfer.started.elapsed() > transfer_timeout(transfer.sent_bytes) {
            return Poll::Ready(Some(Err(io::ErrorKind::TimedOut.into())));
        }
        let bytes = this.unsent.split_to(CHUNK_BYTES.min(this.unsent.len()));
        transfer.sent_bytes += bytes.len();
        let chunk = Chunk { bytes, _reservation: Arc::clone(&transfer.reservation) };
        Poll::Ready(Some(Ok(Frame::data(Bytes::from_owner(chunk)))))
    }

    fn is_end_stream(&self) -> bool {
        self.unsent.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.unsent.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;

    #[tokio::test]
    async fn unread_responses_use_up_the_quota() {
        let quotas = MemoryQuotas::default();
        let response = || Response::new(Bytes::from(vec![7; QUOTA_BYTES / 2 + CHUNK_BYTES]));
        let reserve = |node| quotas.of(node).reserve_response(response());
        let first = reserve("a").expect("the quota suffices");
        assert!(matches!(reserve("a"), Err(ApiError::Busy(_))));
        assert!(reserve("b").is_ok(), "another node's clients");
        let read = first.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(read, response().into_body());
        assert!(reserve("a").is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn slow_readers_are_disconnected() {
        let quotas = MemoryQuotas::default();
        let response = Response::new(Bytes::from(vec![7; 4 * CHUNK_BYTES]));
        let mut body = quotas.of("a").reserve_response(response).unwrap().into_body();
        let first = body.frame().await.unwrap().unwrap();
        tokio::time::advance(MIN_TIMEOUT / 2).await;
        assert!(body.frame().await.unwrap().is_ok(), "in time");
        tokio::time::advance(MIN_TIMEOUT).await;
        assert!(body.frame().await.unwrap().is_err(), "after the timeout");
        drop(body);
        assert!(
            quotas.of("a").available.available_permits() < QUOTA_BYTES,
            "the first chunk is still in use"
        );
        drop(first);
        assert_eq!(quotas.of("a").available.available_permits(), QUOTA_BYTES);
    }

    #[test]
    fn a_shared_response_is_counted_once() {
        let quotas = MemoryQuotas::default();
        let response = Response::new(Bytes::from(vec![7; QUOTA_BYTES / 2]));
        let many: Vec<_> =
            (0..10).map(|_| quotas.of("a").reserve_response(response.clone()).unwrap()).collect();
        assert_eq!(quotas.of("a").available.available_permits(), QUOTA_BYTES / 2);
        drop(many);
        assert_eq!(quotas.of("a").available.available_permits(), QUOTA_BYTES);
    }

    #[test]
    fn request_bodies_reserve_memory_as_they_arrive() {
        let quotas = MemoryQuotas::default();
        let quota = quotas.of("a");
        let mut small = None;
        quota.reserve_request(&mut small, CHUNK_BYTES).unwrap();
        assert!(small.is_none(), "small bodies are not counted");
        // Two bodies arrive in four parts each, and fill half of the quota each.
        let mut bodies = [None, None];
        for part in 1..=4 {
            for body in &mut bodies {
                quota.reserve_request(body, part * QUOTA_BYTES / 8).unwrap();
            }
        }
        assert_eq!(quota.available.available_permits(), 0);
        let third = quota.reserve_request(&mut None, CHUNK_BYTES + 1);
        assert!(matches!(third, Err(ApiError::Busy(_))));
        drop(bodies);
        assert_eq!(quota.available.available_permits(), QUOTA_BYTES);
    }
}
