//! The task that restores the bridge networks when another program changes them, and reports what
//! keeps them from working. It rests while there are none.

use std::sync::Arc;
use std::time::Duration;

use pontoon_agent_state::{ProblemKind, Problems};
use pontoon_network::{FirewallWatch, NetworkWatch};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::NodeBridges;
use crate::pod_network::PodNetworkError;

/// The interval of checks without a notification.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The shortest interval between two checks: some notifications are about this node's own changes.
const MIN_INTERVAL: Duration = Duration::from_millis(500);
/// The delay before a failed check is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(2);

impl NodeBridges {
    pub(crate) async fn run(self: Arc<Self>, problems: Arc<Problems>, shutdown: CancellationToken) {
        shutdown.run_until_cancelled_owned(self.keep(&problems)).await;
    }

    async fn keep(&self, problems: &Problems) {
        let (mut wanted, mut network_up) = (self.wanted.subscribe(), self.network.up());
        loop {
            let devices: Vec<String> = {
                let bridges = wanted.borrow_and_update();
                bridges.iter().flatten().map(|bridge| bridge.device.clone()).collect()
            };
            if devices.is_empty() {
                let problem = self.write(false).await.err();
                let problem = problem
                    .map(|error| format!("cannot remove the bridge networks, retrying: {error}"));
                let has_failed = problem.is_some();
                problems.set(ProblemKind::Bridges, problem);
                tokio::select! {
                    _ = wanted.changed() => {}
                    () = sleep(RETRY_DELAY), if has_failed => {}
                }
                continue;
            }
            let own = NetworkWatch::new(&self.table, devices).ok();
            let firewall = FirewallWatch::new(&self.network.config().table).ok();
            let checked = self.check().await;
            let interval = if checked.is_ok() { CHECK_INTERVAL } else { RETRY_DELAY };
            let problem = checked.unwrap_or_else(|error| {
                Some(format!("cannot set up the bridge networks of containers, retrying: {error}"))
            });
            problems.set(ProblemKind::Bridges, problem);
            sleep(MIN_INTERVAL).await;
            tokio::select! {
                _ = wanted.changed() => {}
                _ = network_up.changed() => {}
                Some(Ok(())) = async { Some(own.as_ref()?.changed().await) } => {}
                Some(Ok(())) = async { Some(firewall.as_ref()?.changed().await) } => {}
                () = sleep(interval) => {}
            }
        }
    }

    /// Compares everything with the kernel. Returns what the user has to change, if anything.
    async fn check(&self) -> Result<Option<String>, PodNetworkError> {
        let failures = self.write(true).await?;
        let failures = failures.iter().map(|(name, why)| format!("bridge {name}: {why}"));
        let devices = self.written.lock().await.devices.clone();
        let blocked = self.firewall.open(self.network.kernel(), &devices).await?;
        let all: Vec<String> = failures.chain(blocked).collect();
        Ok((!all.is_empty()).then(|| all.join("; ")))
    }
}
