//! Counts what the daemon holds, for the leak check. The names follow the code, so they are not a
//! stable interface.

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_cluster::rpc::{RpcError, error_chain};
use pontoon_store::{Range, Read};
use serde::Serialize;

use crate::daemon::Daemon;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Counts {
    tasks: usize,
    /// The entries of long-lived maps, by the maps' types.
    maps: BTreeMap<&'static str, usize>,
    /// By their kind, such as `registry/core/pods` or `pontoon/nodes`. A worker has none.
    store_keys: BTreeMap<String, usize>,
}

pub(crate) async fn show(daemon: &Arc<dyn Daemon>) -> Result<Counts, RpcError> {
    let mut store_keys = BTreeMap::new();
    if let Ok(manager) = daemon.member().await?.manager {
        let all = Range { keys_only: true, ..Range::prefix("") };
        let found = manager.store.range(all, Read::Local).await.map_err(|error| {
            RpcError::unavailable(format!("list the store's keys: {}", error_chain(&error)))
        })?;
        for entry in found.kvs {
            let key = String::from_utf8_lossy(&entry.key);
            let depth = if key.starts_with("/registry/") { 3 } else { 2 };
            let segments = Vec::from_iter(key.trim_start_matches('/').split('/').take(depth));
            *store_keys.entry(segments.join("/")).or_default() += 1;
        }
    }

    let tasks = tokio::runtime::Handle::current().metrics().num_alive_tasks();
    Ok(Counts { tasks, maps: pontoon_metrics::maps::entries_by_type(), store_keys })
}
