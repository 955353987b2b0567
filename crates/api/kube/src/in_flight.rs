//! Limits the requests that each client has in flight, also those to which flow control gives no
//! seat or no longer does: exempt, slow and long-running ones. A request over the limit gets 429.
//!
//! A client is a user at an address. All administrators are the same user, and one of their scripts
//! must not lock out the others.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use pontoon_metrics::maps::Counted;
use pontoon_model::status::Status;

/// The limits of one client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientLimits {
    /// Short requests.
    pub requests: usize,
    /// Watches, followed logs, and requests that connect to a pod.
    pub long_running: usize,
}

impl Default for ClientLimits {
    fn default() -> Self {
        ClientLimits { requests: 600, long_running: 20_000 }
    }
}

/// The two classes of requests, which have separate limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestClass {
    Short,
    LongRunning,
}

/// How many requests of each class a client has in flight.
#[derive(Default)]
struct RequestCounts {
    short: usize,
    long_running: usize,
}

/// A user and the client's address, which requests over the daemon's socket do not have.
type ClientKey = (Arc<str>, Option<IpAddr>);

/// The requests in flight by client. Clients without any are not stored.
pub(crate) struct RequestsInFlight {
    limits: ClientLimits,
    counts: Counted<HashMap<ClientKey, RequestCounts>>,
}

impl RequestsInFlight {
    pub(crate) fn new(limits: ClientLimits) -> Arc<RequestsInFlight> {
        Arc::new(RequestsInFlight { limits, counts: Counted::default() })
    }

    /// Counts a request until the guard is dropped; 429 over the limit.
    pub(crate) fn enter(
        self: &Arc<Self>,
        user: &str,
        address: Option<IpAddr>,
        class: RequestClass,
    ) -> Result<InFlightGuard, Status> {
        let client: ClientKey = (user.into(), address);
        let mut counts = self.counts.lock();
        let entry = counts.entry(client.clone()).or_default();
        let (count, limit) = match class {
            RequestClass::Short => (&mut entry.short, self.limits.requests),
            RequestClass::LongRunning => (&mut entry.long_running, self.limits.long_running),
        };
        if *count >= limit {
            let retry_after_seconds = 1;
            return Err(Status::too_many_requests(
                "too many requests of this client are in flight, please try again later",
                retry_after_seconds,
            ));
        }
        *count += 1;
        Ok(InFlightGuard { in_flight: self.clone(), client, class })
    }

    fn leave(&self, client: &ClientKey, class: RequestClass) {
        let mut counts = self.counts.lock();
        let Some(entry) = counts.get_mut(client) else { return };
        match class {
            RequestClass::Short => entry.short = entry.short.saturating_sub(1),
            RequestClass::LongRunning => {
                entry.long_running = entry.long_running.saturating_sub(1);
            }
        }
        if entry.short == 0 && entry.long_running == 0 {
            counts.remove(client);
        }
    }
}

/// Counts a request as in flight until it is dropped.
pub(crate) struct InFlightGuard {
    in_flight: Arc<RequestsInFlight>,
    client: ClientKey,
    class: RequestClass,
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.in_flight.leave(&self.client, self.class);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_counted_by_client_and_class_until_they_end() {
        let in_flight = RequestsInFlight::new(ClientLimits { requests: 1, long_running: 1 });
        let [script, colleague] = [1, 2].map(|last| Some(IpAddr::from([192, 0, 2, last])));
        let enter = |user, address, class| in_flight.enter(user, address, class);
        let first = enter("admin", script, RequestClass::Short).ok().unwrap();
        let rejected = enter("admin", script, RequestClass::Short).err().unwrap();
        assert_eq!(rejected.code, 429);
        assert_eq!(rejected.details.unwrap().retry_after_seconds, Some(1));
        // Another class, another address, none (the daemon's socket), and another user.
        let counted_apart = [
            enter("admin", script, RequestClass::LongRunning),
            enter("admin", colleague, RequestClass::Short),
            enter("admin", None, RequestClass::Short),
            enter("system:node:a", script, RequestClass::Short),
        ];
        let counted_apart = counted_apart.map(|guard| guard.ok().unwrap());
        drop(first);
        drop(enter("admin", script, RequestClass::Short).ok().unwrap());
        drop(counted_apart);
        assert!(in_flight.counts.lock().is_empty());
    }
}
