//! Limits how many reports about pods a manager writes at the same time. When thousands of pods
//! start, their reports would take nearly all of its CPU time from the bindings of the remaining
//! pods, and from the answers to the nodes' pings.

use std::time::Duration;

use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Most reports about pods in progress; a larger request runs alone. If a commit takes 10 ms, that
/// allows over 10,000 a second.
const IN_FLIGHT_MAX: u32 = 128;
/// After this time a request proceeds anyway. A node sends one request at a time, so its heartbeat
/// waits, too, and after half a minute the node could count as silent.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Admits requests with reports about pods in order of arrival.
pub struct ReportLimiter(Semaphore);

/// Whether a [`super::WireReport`] is about a pod.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ReportKind {
    pod_status: Option<IgnoredAny>,
    pod_gone: Option<IgnoredAny>,
}

impl Default for ReportLimiter {
    fn default() -> Self {
        Self(Semaphore::new(IN_FLIGHT_MAX as usize))
    }
}

impl ReportLimiter {
    /// Waits until the reports in the body of a request may be applied; not at all if none of them
    /// is about a pod. Decode them afterwards: that multiplies their size. The turn ends when the
    /// result is dropped.
    pub async fn turn(&self, body: &[u8]) -> Option<SemaphorePermit<'_>> {
        let reports: Vec<ReportKind> = serde_json::from_slice(body).ok()?;
        let pods = reports.into_iter().filter_map(|report| report.pod_status.or(report.pod_gone));
        let pods = pods.take(IN_FLIGHT_MAX as usize).count();
        let pods = u32::try_from(pods).ok().filter(|pods| *pods > 0)?;
        tokio::time::timeout(WAIT_MAX, self.0.acquire_many(pods)).await.ok()?.ok()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::report::WireReport;

    /// A request with both kinds of reports about pods.
    fn pods(count: u32) -> Vec<u8> {
        let report = |number: u32| {
            let (namespace, name, uid, status) = Default::default();
            match number % 2 {
                0 => WireReport::PodStatus { namespace, name, uid, status },
                _ => WireReport::PodGone { namespace, name, uid },
            }
        };
        serde_json::to_vec(&(0..count).map(report).collect::<Vec<_>>()).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn pods_wait_for_a_large_request_and_heartbeats_do_not() {
        let limiter = ReportLimiter::default();
        let large = limiter.turn(&pods(2 * IN_FLIGHT_MAX)).now_or_never().unwrap();
        assert!(limiter.turn(&pods(1)).now_or_never().is_none());
        let (status, labels, annotations, csi) = Default::default();
        let heartbeat = [WireReport::NodeStatus { status, labels, annotations, csi }];
        let heartbeat = serde_json::to_vec(&heartbeat).unwrap();
        assert!(limiter.turn(&heartbeat).now_or_never().is_some());
        assert!(limiter.turn(&pods(1)).await.is_none(), "it proceeds without a turn");
        drop(large);
        let _first = limiter.turn(&pods(IN_FLIGHT_MAX - 1)).now_or_never().unwrap();
        assert!(limiter.turn(&pods(2)).now_or_never().is_none());
        assert!(limiter.turn(&pods(1)).now_or_never().is_some());
    }
}
