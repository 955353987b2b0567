//! Holds the requests for a backend that sleeps, or whose only endpoint is being replaced.

use std::collections::HashMap;
use std::time::Duration;

use http::StatusCode;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::refusal::Refusal;
use crate::usage::service_of;

/// The longest wait of a request.
const HOLD_TIME: Duration = Duration::from_secs(60);
/// The most requests that wait for one backend, and for all.
const PER_BACKEND_MAX: u32 = 1_024;
const TOTAL_MAX: u32 = 4_096;
/// The time between two released requests. All at once would overflow the server's backlog.
const RELEASE_INTERVAL: Duration = Duration::from_millis(2);

#[derive(Default)]
pub(crate) struct HeldRequests {
    /// The number of waiting requests, by backend.
    counts: Mutex<HashMap<String, u32>>,
    admitted: Notify,
}

/// Counts a request until it is dropped.
struct Ticket<'h> {
    held: &'h HeldRequests,
    backend: &'h str,
    /// The number of requests that were waiting before.
    position: u32,
}

impl HeldRequests {
    fn admit<'h>(&'h self, backend: &'h str) -> Option<Ticket<'h>> {
        let mut counts = self.counts.lock();
        let position = counts.get(backend).copied().unwrap_or(0);
        if position >= PER_BACKEND_MAX || counts.values().sum::<u32>() >= TOTAL_MAX {
            return None;
        }

        counts.insert(backend.to_owned(), position + 1);
        self.admitted.notify_waiters();
        Some(Ticket { held: self, backend, position })
    }

    /// The Services for which requests wait, as soon as there are any.
    pub(crate) async fn awaited_services(&self) -> Vec<String> {
        loop {
            let admitted = self.admitted.notified();
            let services: Vec<String> =
                self.counts.lock().keys().map(|backend| service_of(backend).to_owned()).collect();
            if !services.is_empty() {
                return services;
            }
            admitted.await;
        }
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.counts.lock().is_empty()
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let mut counts = self.held.counts.lock();
        match counts.get_mut(self.backend) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.remove(self.backend)),
        }
    }
}

/// Returns when the backend has an endpoint, or expects none any more.
pub(crate) async fn wait_for_endpoint(
    held: &HeldRequests,
    name: &str,
    table_changed: &Notify,
    is_held: impl Fn() -> bool,
) -> Result<(), Refusal> {
    let unavailable = |reason| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, reason);
    let Some(ticket) = held.admit(name) else {
        return Err(unavailable("too many requests wait for the backend's next endpoint"));
    };

    let released = async {
        while is_held() {
            table_changed.notified().await;
        }
    };
    timeout(HOLD_TIME, released)
        .await
        .map_err(|_| unavailable("the backend's next endpoint was not ready in time"))?;

    sleep(RELEASE_INTERVAL * ticket.position).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn held_requests_are_limited_for_each_backend_and_in_total() {
        let held = HeldRequests::default();
        let tickets = ["a", "b", "c", "d", "e"]
            .map(|backend| (0..2_000).filter_map(|_| held.admit(backend)).collect::<Vec<_>>());
        assert_eq!(tickets.each_ref().map(Vec::len), [1_024, 1_024, 1_024, 1_024, 0]);

        drop(tickets);
        assert!(held.is_empty());
    }
}
