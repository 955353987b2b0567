//! The store's series for Prometheus.

use pontoon_metrics::series::Output;

use crate::metrics::{FAILED_PROPOSALS, FSYNCS, LEADER_CHANGES, PROPOSALS};
use crate::store::Store;

impl Store {
    /// Writes the metrics `pontoon_raft_*` and `pontoon_store_*`.
    pub fn write_metrics(&self, out: &mut Output<'_>) {
        let status = self.status();
        let leadership = status.leadership;
        let refuses_writes = status.writes_refused || status.failed.is_some();
        for (name, help, value) in [
            ("raft_has_leader", "Whether it knows a leader.", leadership.leader.is_some().into()),
            ("raft_is_leader", "Whether it is the leader.", leadership.is_me.into()),
            ("raft_term", "The current term.", leadership.term),
            ("raft_last_index", "The last entry of its log.", status.last_index),
            ("raft_applied_index", "The last entry that it has applied.", status.applied_index),
            ("raft_snapshot_index", "The last entry of its snapshot.", status.snapshot_index),
            ("raft_log_bytes", "The size of its log.", status.log_bytes),
            ("store_revision", "The newest revision.", status.revision),
            ("store_keys", "The keys that exist.", status.keys),
            ("store_keys_bytes", "The size of keys and values.", status.keys_bytes),
            ("store_refuses_writes", "Whether it cannot write its log.", refuses_writes.into()),
        ] {
            out.gauge(&format!("pontoon_{name}"), help, value);
        }
        if let Some(bytes) = status.quota_bytes {
            out.gauge("pontoon_store_quota_bytes", "The quota on keys and values.", bytes);
        }
        let help = "The times that it has learned of a leader.";
        out.counter("pontoon_raft_leader_changes_total", help, LEADER_CHANGES.get());
        let help = "Writes through this manager, until they were committed and applied.";
        out.histogram("pontoon_raft_proposal_duration_seconds", help, &PROPOSALS.get());
        let help = "Writes through this manager that were refused, timed out or were given up.";
        out.counter("pontoon_raft_proposals_failed_total", help, FAILED_PROPOSALS.get());
        out.histogram("pontoon_raft_fsync_duration_seconds", "Syncs of the log.", &FSYNCS.get());
    }
}
