//! The metrics at `/metrics`, in Prometheus' text format. They have etcd's names where the meaning
//! is the same.

use pontoon_metrics::{process, series};

use crate::maintenance::VERSION;
use crate::server::{EtcdServer, WATCHERS_MAX};

impl EtcdServer {
    /// The current values of all metrics.
    pub(crate) async fn metrics(&self) -> String {
        let store = &self.inner.store;
        let status = store.status();
        let leadership = status.leadership;
        let watchers = (WATCHERS_MAX - self.inner.watcher_permits.available_permits()) as u64;
        let mut gauges = vec![
            (
                "etcd_server_has_leader",
                "Whether a leader is known.",
                leadership.leader.is_some().into(),
            ),
            ("etcd_server_is_leader", "Whether this member leads.", leadership.is_me.into()),
            (
                "etcd_server_is_learner",
                "Whether this member has no vote.",
                self.is_learner().into(),
            ),
            ("etcd_mvcc_db_total_size_in_use_in_bytes", "Keys and values.", status.keys_bytes),
            ("etcd_debugging_mvcc_keys_total", "The keys that exist.", status.keys),
            ("etcd_debugging_mvcc_current_revision", "The newest revision.", status.revision),
            ("etcd_debugging_mvcc_compact_revision", "The oldest one.", status.compact_revision),
            ("etcd_debugging_mvcc_watcher_total", "The watchers of this API.", watchers),
        ];
        // Values that cannot be determined are omitted rather than reported as 0.
        if let Ok(bytes) = store.disk_bytes().await {
            gauges.push(("etcd_mvcc_db_total_size_in_bytes", "The store's files.", bytes));
        }
        if let Some(bytes) = status.quota_bytes {
            gauges.push((
                "etcd_server_quota_backend_bytes",
                "The quota on keys and values.",
                bytes,
            ));
        }
        if let Some(bytes) = process::resident_bytes() {
            gauges.push(("process_resident_memory_bytes", "The daemon's resident memory.", bytes));
        }
        series::text(move |out| {
            gauges.iter().for_each(|(name, help, value)| out.gauge(name, help, *value));
            out.gauges("etcd_server_version", "The version of the API.", |family| {
                family.add(&[("server_version", VERSION)], 1);
            });
        })
    }
}
