//! Watches the port of a task that is ready, without connecting to it.
//!
//! A task's readiness probe connects every second, which wakes the app and would be most of the
//! work of an idle node. After a success, the node instead asks the kernel every second whether the
//! port still has its listener. Only the probe can fail a task: it runs as soon as the kernel's
//! response leaves any doubt, and twice a minute to check the route to the port.

use std::net::{SocketAddr, SocketAddrV4};
use std::path::PathBuf;
use std::time::Duration;

use jiff::Timestamp;
use pontoon_network::{ListenerLookup, Netns};
use tokio::time::sleep;

use super::action::{ProbeAction, ProbeTarget};
use super::timing::Timing;

/// The period of the probe that `pontoon.ready-port` stands for.
const PERIOD: Duration = Duration::from_secs(1);
/// The most periods between two connections.
const PERIODS_MAX: u32 = 30;

/// Replaces the pauses of one readiness probe.
pub(super) struct ReadyPort {
    netns: PathBuf,
    address: SocketAddrV4,
    lookup: Lookup,
}

enum Lookup {
    Untried,
    Open(ListenerLookup),
    /// The kernel lacks `tcp_diag`, or the connections are redirected to another address.
    Unavailable,
}

impl ReadyPort {
    /// `None` unless the probe connects to the pod itself every second.
    pub(super) fn of(action: &ProbeAction, timing: Timing, target: &ProbeTarget) -> Option<Self> {
        let ProbeAction::Tcp(SocketAddr::V4(address)) = *action else { return None };
        (timing.period == PERIOD && target.addresses.pod == *address.ip()).then(|| Self {
            netns: target.sandbox.netns(),
            address,
            lookup: Lookup::Untried,
        })
    }

    /// Waits until the probe has to run again, after it has succeeded.
    pub(super) async fn wait(&mut self) {
        if matches!(self.lookup, Lookup::Untried) {
            let (netns, address) = (self.netns.clone(), self.address);
            let open = move || ListenerLookup::open(&Netns::open(&netns)?, address);
            self.lookup = match pontoon_blocking::spawn(open).await {
                Ok(Ok(lookup)) => Lookup::Open(lookup),
                _ => Lookup::Unavailable,
            };
        }
        match &mut self.lookup {
            Lookup::Open(lookup) => wait_while(|| lookup.is_idle()).await,
            _ => sleep(PERIOD).await,
        }
    }
}

/// Checks at each full second, so that the daemon wakes up once for all tasks.
async fn wait_while(mut is_idle: impl FnMut() -> bool) {
    for _ in 0..PERIODS_MAX {
        let elapsed = Timestamp::now().subsec_nanosecond().unsigned_abs();
        sleep(PERIOD - Duration::from_nanos(elapsed.into())).await;
        if !is_idle() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_probe_runs_at_the_first_doubt_and_regularly_without_any() {
        for (doubt_at, expected) in [(1, 1), (7, 7), (u32::MAX, PERIODS_MAX)] {
            let mut checks = 0;
            wait_while(|| {
                checks += 1;
                checks != doubt_at
            })
            .await;
            assert_eq!(checks, expected);
        }
    }
}
