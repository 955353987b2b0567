//! Keeps the annotation with the host's addresses and routes up to date.

use std::time::{Duration, Instant};

use pontoon_agent_network::Networking;
use pontoon_model::names::ANNOTATION_HOST_NETWORKS;
use serde_json::json;

const READ_INTERVAL: Duration = Duration::from_secs(10);
const READ_INTERVAL_MAX: Duration = Duration::from_secs(300);
/// A router can have a million routes. The next read waits this many times as long as one takes.
const REST_FACTOR: u32 = 200;

#[derive(Default)]
pub(super) struct HostNetworksReport {
    /// The result of the last read that succeeded.
    text: Option<String>,
    next_read: Option<Instant>,
}

impl HostNetworksReport {
    /// The annotation's key and value. Reads the kernel's tables first if that is due.
    pub(super) async fn annotation(&mut self, networking: &Networking) -> Option<(String, String)> {
        let start = Instant::now();
        if self.next_read.is_none_or(|due| start >= due) {
            match networking.host_networks().await {
                Ok(networks) => self.text = Some(json!(networks).to_string()),
                Err(error) => tracing::warn!(%error, "cannot list the host's addresses and routes"),
            }
            let rest = (start.elapsed() * REST_FACTOR).clamp(READ_INTERVAL, READ_INTERVAL_MAX);
            self.next_read = Some(start + rest);
        }
        Some((ANNOTATION_HOST_NETWORKS.to_owned(), self.text.clone()?))
    }
}
