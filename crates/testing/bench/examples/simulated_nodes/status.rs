//! What the nodes count.

use serde::Serialize;

/// The counts of one node, or the sums of all nodes that have power.
#[derive(Clone, Copy, Default, Serialize)]
pub(crate) struct Status {
    pub nodes: usize,
    /// The nodes whose streams are open, and have brought a full list.
    pub connected: usize,
    /// The pods that are assigned now.
    pub pods: usize,
    /// Those of them that a manager has stored as running, and that are not being deleted.
    pub running: usize,
    /// The pods that have arrived so far.
    pub received: usize,
    /// The pods that have gone so far.
    pub deleted: usize,
    /// When the first pod has arrived, in milliseconds since the Unix epoch.
    pub first_pod_ms: Option<i64>,
    pub last_pod_ms: Option<i64>,
    pub stream_bytes: usize,
    pub lost_streams: usize,
    pub failed_reports: usize,
}

impl Status {
    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            nodes: self.nodes + other.nodes,
            connected: self.connected + other.connected,
            pods: self.pods + other.pods,
            running: self.running + other.running,
            received: self.received + other.received,
            deleted: self.deleted + other.deleted,
            first_pod_ms: self.first_pod_ms.into_iter().chain(other.first_pod_ms).min(),
            last_pod_ms: self.last_pod_ms.max(other.last_pod_ms),
            stream_bytes: self.stream_bytes + other.stream_bytes,
            lost_streams: self.lost_streams + other.lost_streams,
            failed_reports: self.failed_reports + other.failed_reports,
        }
    }
}
