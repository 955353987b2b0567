//! A client's connection as its requests see it, and the clock of its timeouts.

use std::cell::{Cell, OnceCell, RefCell};
use std::net::{IpAddr, Ipv6Addr};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Waker};

use http::HeaderValue;

use crate::socket::Ending;
use crate::tunnel::Upgrade;
use crate::worker::Worker;

/// The seconds that a new connection has until the end of its first request's head.
const FIRST_REQUEST_SECONDS: u32 = 15;
/// The seconds in which a client must take more of a response, or send the head of another request.
const IDLE_SECONDS: u32 = 75;
/// The seconds after which a draining proxy closes an idle connection. Until then a client learns
/// from its next response that it must connect again, and no request meets the close.
const DRAIN_SECONDS: u32 = 5;
/// The seconds in which a client must follow the request to close its connection.
const CLOSE_SECONDS: u32 = 5;

/// What counts as one client: an address, or with IPv6 its /64.
pub(crate) fn subscriber(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
    }
}

pub(crate) struct Client {
    pub worker: Rc<Worker>,
    /// That of the peer, or the one that it has given by the PROXY protocol.
    pub address: IpAddr,
    /// The same for headers.
    pub address_text: HeaderValue,
    /// The address that it has connected to, and the port of the listener.
    pub local_address: IpAddr,
    pub port: u16,
    pub is_tls: bool,
    pub activity: Rc<Activity>,
    /// What the connection turns into after the current response.
    pub upgrade: RefCell<Option<Box<Upgrade>>>,
}

/// What a connection waits for, and since when.
#[derive(Default)]
pub(crate) struct Activity {
    /// The requests whose responses have not ended.
    requests: Cell<u32>,
    /// Those of them that wait for a backend, and have timeouts of their own.
    waiting: Cell<u32>,
    quiet_seconds: Cell<u32>,
    /// The most such seconds; `None` before the first request.
    limit: Cell<Option<u32>>,
    /// The connection's age, in seconds.
    seconds: Cell<u32>,
    /// The responses that wait for the client, by the period in which it last took a part of them.
    /// A period has [`IDLE_SECONDS`], and the index is its number modulo 2.
    sending: [Cell<u32>; 2],
    /// When the client was asked to close the connection.
    closing_since: Cell<Option<u32>>,
    is_overdue: Cell<bool>,
    must_close: Cell<bool>,
    task: OnceCell<Waker>,
    is_last_request: Cell<bool>,
    pub ending: Arc<Ending>,
}

impl Activity {
    pub(crate) fn begin_request(&self) {
        // With HTTP/2 a client can ignore the request to close.
        let is_late = |since: u32| self.seconds.get() - since > CLOSE_SECONDS;
        self.is_overdue.set(self.closing_since.get().is_some_and(is_late));
        self.requests.set(self.requests.get() + 1);
        self.set_limit(IDLE_SECONDS);
    }

    /// Says that the next request has arrived in full, and that the connection closes after it.
    pub(crate) fn begin_last_request(&self) {
        // The end of an earlier response must not be taken for that of this one.
        self.is_last_request.set(self.requests.get() == 0);
        self.ending.expect_no_more();
    }

    pub(crate) fn end_request(&self) {
        if self.is_last_request.get() {
            self.ending.begin_last_writes();
        }
        self.requests.set(self.requests.get() - 1);
        self.progress();
    }

    /// Counts a request that begins or ends to wait for its backend.
    pub(crate) fn set_waiting(&self, is_waiting: bool) {
        self.waiting.set(if is_waiting { self.waiting.get() + 1 } else { self.waiting.get() - 1 });
    }

    /// Notes whether a response waits for the client from now on. `period` is its last note.
    pub(crate) fn set_sending(&self, period: &mut Option<usize>, is_sending: bool) {
        period.inspect(|old| self.sending[*old].update(|count| count - 1));
        *period = is_sending.then(|| self.period());
        period.inspect(|new| self.sending[*new].update(|count| count + 1));
    }

    /// The responses beyond the first that wait for the client. Each holds its buffers.
    pub(crate) fn backlog(&self) -> usize {
        (self.sending[0].get() + self.sending[1].get()).saturating_sub(1) as usize
    }

    fn period(&self) -> usize {
        (self.seconds.get() / IDLE_SECONDS % 2) as usize
    }

    pub(crate) fn set_limit(&self, seconds: u32) {
        self.limit.set(Some(seconds));
        self.progress();
    }

    pub(crate) fn progress(&self) {
        self.quiet_seconds.set(0);
    }

    /// Higher for a connection whose loss hurts less.
    pub(crate) fn idleness(&self) -> (bool, u32) {
        (self.requests.get() == 0, self.quiet_seconds.get())
    }

    /// Counts a second. Returns whether the connection is overdue.
    pub(crate) fn tick(&self, is_draining: bool) -> bool {
        if self.ending.watch_peer() {
            self.task.get().inspect(|task| task.wake_by_ref());
        }

        let quiet = if self.waiting.get() > 0 { 0 } else { self.quiet_seconds.get() + 1 };
        self.quiet_seconds.set(quiet);
        self.seconds.update(|seconds| seconds + 1);
        // With HTTP/2, other requests may go on beside a response that the client does not take.
        let is_stalled = self.seconds.get().is_multiple_of(IDLE_SECONDS)
            && self.sending[self.period()].get() > 0;
        let limit = self.limit.get().unwrap_or(FIRST_REQUEST_SECONDS);
        // An idle client is told first, so that no request of its meets the end.
        let idle_limit =
            if is_draining { DRAIN_SECONDS } else { limit.saturating_sub(CLOSE_SECONDS) };
        if is_stalled
            || (self.requests.get() == 0 && self.limit.get().is_some() && quiet > idle_limit)
        {
            self.close();
        }
        quiet > limit || self.is_overdue.get()
    }

    /// Closes the connection after the requests that it has.
    pub(crate) fn close(&self) {
        self.closing_since.set(self.closing_since.get().or(Some(self.seconds.get())));
        self.must_close.set(true);
        self.task.get().inspect(|task| task.wake_by_ref());
    }

    /// Whether [`Self::close`] was called since the last call of this. The connection's task asks.
    pub(crate) fn poll_close(&self, context: &Context<'_>) -> bool {
        self.task.get_or_init(|| context.waker().clone());
        self.must_close.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_time_that_a_client_takes_counts() {
        let seconds = |activity: &Activity| (1..1_000).find(|_| activity.tick(false));
        assert_eq!(seconds(&Activity::default()), Some(FIRST_REQUEST_SECONDS + 1));
        let activity = Activity::default();
        activity.begin_request();
        activity.set_waiting(true);
        assert_eq!(seconds(&activity), None);
        activity.set_waiting(false);
        assert_eq!(seconds(&activity), Some(IDLE_SECONDS + 1));
    }

    #[test]
    fn other_requests_do_not_keep_a_stalled_response() {
        for (is_taken, closes) in [(true, false), (false, true)] {
            let (activity, mut period) = (Activity::default(), None);
            activity.begin_request();
            activity.set_sending(&mut period, true);
            let is_overdue = (0..3 * IDLE_SECONDS).any(|_| {
                activity.begin_request();
                activity.end_request();
                if is_taken {
                    activity.set_sending(&mut period, true);
                }
                activity.tick(false)
            });
            assert_eq!((activity.must_close.get(), is_overdue), (closes, closes));
        }
    }
}
