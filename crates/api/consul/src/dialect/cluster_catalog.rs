//! The cluster's own nodes and services in Consul's catalog. They are derived from the store alone,
//! so that all managers return the same, and never anything older than a client has seen.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::select_all;
use pontoon_backoff::{Backoff, Schedule};
use pontoon_cluster::records::{NODES_PREFIX, node_key};
use pontoon_model::resource::{ENDPOINT_SLICES, NODES, SERVICES};
use pontoon_store::{ReadError, Store, StoreWatch, WatchRequest};
use tokio::sync::{Mutex, watch};
use tokio_util::sync::CancellationToken;

use super::endpoints::{Instances, ServiceInfo, SliceEndpoints};
use super::nodes::{CatalogedNode, NodeHealth};
use super::parsed_records::ParsedRecords;
use crate::cluster::{ClusterCatalog, ClusterNode};

/// The backoff after a failure. It doubles up to the maximum.
const BACKOFF: Schedule = Schedule::new(Duration::from_millis(50), Duration::from_secs(5));
/// How often a read is tried if the store is compacted during it.
const ATTEMPTS: usize = 10;

/// Caches the cluster's own nodes and services.
///
/// Reads the manager's copy of the store and not its view of Kubernetes objects, which does not
/// know revisions. Records are only parsed again after a change.
pub(super) struct ClusterCatalogCache {
    store: Store,
    cluster: String,
    state: Mutex<CatalogCacheState>,
    changes: watch::Sender<u64>,
}

struct CatalogCacheState {
    /// The revision of the store that this reflects.
    revision: u64,
    /// From the nodes' records.
    records: ParsedRecords<CatalogedNode>,
    /// From the Node objects.
    health: ParsedRecords<NodeHealth>,
    services: ParsedRecords<ServiceInfo>,
    /// From the EndpointSlices.
    slices: ParsedRecords<SliceEndpoints>,
    /// The endpoints of the Services, derived from `services` and `slices`.
    instances: Instances,
    catalog: Arc<ClusterCatalog>,
}

impl ClusterCatalogCache {
    pub(super) fn new(store: Store, cluster: String) -> Arc<ClusterCatalogCache> {
        let (changes, _) = watch::channel(0);
        let [records, health, services, slices] = prefixes();
        let state = CatalogCacheState {
            revision: 0,
            records: ParsedRecords::new(records, CatalogedNode::read),
            health: ParsedRecords::new(health, NodeHealth::read),
            services: ParsedRecords::new(services, ServiceInfo::read),
            slices: ParsedRecords::new(slices, SliceEndpoints::read),
            instances: Instances::default(),
            catalog: Arc::default(),
        };
        Arc::new(ClusterCatalogCache { store, cluster, state: Mutex::new(state), changes })
    }

    /// The revision at which the catalog last changed.
    pub(super) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Returns the catalog at this revision or later. The store must have reached it. Only changed
    /// records are read again.
    ///
    /// # Errors
    /// When the store cannot be read: an older catalog would break the guarantee.
    pub(super) async fn catalog(&self, revision: u64) -> Result<Arc<ClusterCatalog>, ReadError> {
        let mut state = self.state.lock().await;
        let mut attempts = ATTEMPTS;
        while state.revision < revision && attempts > 0 {
            attempts -= 1;
            match self.read(&mut state).await {
                // The store was compacted during the read.
                Err(ReadError::Compacted { .. }) if attempts > 0 => {}
                result => result?,
            }
        }
        Ok(Arc::clone(&state.catalog))
    }

    /// Updates the cache to the current revision of the store.
    async fn read(&self, state: &mut CatalogCacheState) -> Result<(), ReadError> {
        let now = self.store.revision();
        state.records.update(&self.store, now).await?;
        state.health.update(&self.store, now).await?;
        state.services.update(&self.store, now).await?;
        state.slices.update(&self.store, now).await?;
        state.revision = now;
        let changed_nodes = state.take_changed_nodes();
        let mut catalog = ClusterCatalog::clone(&state.catalog);
        catalog.index = now;
        let names = &state.instances.service_names;
        let mut has_changed =
            !catalog.service_names.ptr_eq(names) && catalog.service_names != *names;
        catalog.service_names = names.clone();
        for name in changed_nodes {
            has_changed |= catalog.set(&name, state.node(&self.cluster, &name));
        }
        // Most writes to these records do not change the catalog.
        if has_changed {
            state.catalog = Arc::new(catalog);
            self.changes.send_replace(now);
        }
        Ok(())
    }

    /// Updates the cache after changes of the store, which notifies subscribers, until `stop` is
    /// cancelled.
    pub(super) async fn follow(self: Arc<Self>, stop: CancellationToken) {
        let mut backoff = BACKOFF.start();
        loop {
            if let Err(error) = self.follow_watches(&mut backoff).await {
                tracing::debug!(%error, "cannot follow the cluster's own services");
            }
            tokio::select! {
                () = tokio::time::sleep(backoff.next_delay()) => {}
                () = stop.cancelled() => return,
            }
        }
    }

    /// Returns when the store stops. Fails when a watch is closed because of too many changes.
    async fn follow_watches(
        &self,
        backoff: &mut Backoff,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        let begin = |prefix: String| self.store.watch(WatchRequest::prefix(prefix));
        let mut watches: Vec<StoreWatch> =
            prefixes().into_iter().map(begin).collect::<Result<_, _>>()?;
        loop {
            // Reads earlier changes. The watches report those during the read.
            self.catalog(self.store.revision()).await?;
            backoff.reset();
            let next = watches.iter_mut().map(|watch| watch.next().boxed());
            let (batch, ..) = select_all(next).await;
            let Some(batch) = batch.transpose()? else { return Ok(()) };
            drop(batch);
            // Drains the watches, so that the next read includes all changes so far.
            for watch in &mut watches {
                while let Some(Some(batch)) = watch.next().now_or_never() {
                    drop(batch?);
                }
            }
        }
    }
}

impl CatalogCacheState {
    /// The names of the nodes of which anything has changed since the last call.
    fn take_changed_nodes(&mut self) -> BTreeSet<String> {
        let mut names = self.instances.update(&mut self.services, &mut self.slices);
        let keys = self.records.take_changes().into_keys();
        let keys = keys.chain(self.health.take_changes().into_keys());
        names.extend(keys.filter_map(|key| {
            let (_, name) = std::str::from_utf8(&key).ok()?.rsplit_once('/')?;
            Some(name.to_owned())
        }));
        names
    }

    /// A node with its services and checks.
    fn node(&self, cluster: &str, name: &str) -> Option<ClusterNode> {
        let recorded = self.records.get(&node_key(name))?;
        // The health of a node is unknown until it reports for the first time.
        let health = self.health.get(&NODES.key(None, name).into())?;
        let (mut services, mut checks) = self.instances.on_node(name);
        services.extend(crate::cluster::services(recorded.server()));
        checks.insert(Arc::new(health.check.clone()));
        Some(ClusterNode { node: recorded.node(cluster, &health.meta), services, checks })
    }
}

/// The prefixes of the nodes' records, Node objects, Services and EndpointSlices.
fn prefixes() -> [String; 4] {
    [
        NODES_PREFIX.to_owned(),
        NODES.prefix(None),
        SERVICES.prefix(None),
        ENDPOINT_SLICES.prefix(None),
    ]
}

#[cfg(test)]
mod tests {
    use pontoon_cluster::identity::NodeRole;
    use pontoon_cluster::records::encode;
    use pontoon_cluster::testing;
    use pontoon_store::{Put, StoreConfig, Txn};
    use serde_json::json;

    use super::super::META_ANNOTATION;
    use super::*;

    /// Writes a Node object, as each heartbeat does.
    async fn heartbeat(store: &Store, name: &str, ready: &str) {
        let condition = json!({ "type": "Ready", "status": ready });
        let annotations = json!({ META_ANNOTATION.key: "{\"rack\":\"r1\"}" });
        let object = json!({
            "apiVersion": "v1", "kind": "Node",
            "metadata": { "name": name, "annotations": annotations },
            "status": { "conditions": [condition] },
        });
        store.put(NODES.key(None, name), object.to_string()).await.unwrap();
    }

    #[tokio::test]
    async fn the_cache_follows_the_store() {
        let dir = tempfile::tempdir().unwrap();
        let store = testing::store(StoreConfig::new(dir.path(), 1)).await;
        let cache = ClusterCatalogCache::new(store.clone(), "c".to_owned());
        let following = tokio::spawn(Arc::clone(&cache).follow(CancellationToken::new()));
        let mut changes = cache.changes();

        let record = testing::node_record("a", NodeRole::Manager);
        store.txn(Txn::new().then(Put::new(node_key("a"), encode(&record)))).await.unwrap();
        heartbeat(&store, "a", "True").await;
        let catalog = cache.catalog(store.revision()).await.unwrap();
        assert_eq!(catalog.nodes().next().unwrap().node.name, "a");
        assert_eq!(catalog.nodes().next().unwrap().node.meta["rack"], "r1");
        // Neither heartbeats nor other keys change the catalog, and the store may be compacted.
        heartbeat(&store, "a", "True").await;
        store.put("/elsewhere", "").await.unwrap();
        store.compact(store.revision()).await.unwrap();
        let same = cache.catalog(store.revision()).await.unwrap();
        assert!(Arc::ptr_eq(&catalog, &same));

        changes.mark_unchanged();
        heartbeat(&store, "a", "Unknown").await;
        let revision = store.revision();
        changes.wait_for(|changed| *changed >= revision).await.unwrap();
        let dead = cache.catalog(revision).await.unwrap();
        let check = |catalog: &ClusterCatalog| {
            catalog.nodes().next().unwrap().checks.into_iter().next().cloned()
        };
        let (before, after) = (check(&catalog).unwrap(), check(&dead).unwrap());
        assert_ne!(after.status, before.status);
        assert_eq!(
            after.modify_index, before.modify_index,
            "a Node object does not say when it failed"
        );
        // A Service has its name before it has endpoints.
        let (key, meta) =
            (SERVICES.key(Some("shop"), "web"), json!({"namespace": "shop", "name": "web"}));
        let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": meta});
        store.put(key.clone(), service.to_string()).await.unwrap();
        assert!(cache.catalog(store.revision()).await.unwrap().has_service("Web-Shop"));
        store.delete(key).await.unwrap();
        assert!(!cache.catalog(store.revision()).await.unwrap().has_service("web-shop"));
        // A removed node.
        store.delete(node_key("a")).await.unwrap();
        assert!(cache.catalog(store.revision()).await.unwrap().nodes().next().is_none());
        following.abort();
    }
}
