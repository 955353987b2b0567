//! The manager's side: the nodes' counters in the store, and the cluster's hold on deletions. Every
//! write is durable on a quorum when it returns.

use k8s_openapi::api::core::v1::Namespace;
use pontoon_apiserver::Objects;
use pontoon_cluster::records::{NodeRecord, decode, encode};
use pontoon_cluster::rpc::RpcError;
use pontoon_distribution::records::ImageRecords;
use pontoon_model::names::{ANNOTATION_DELETIONS_HELD, NAMESPACE_SYSTEM};
use pontoon_store::{Compare, DeleteRange, Put, Range, Read, Txn};
use serde::{Deserialize, Serialize};

use crate::counter::{Rewind, StoredCounter};
use crate::hold::Hold;

/// The path of [`Request`]s on the manager port.
pub const PATH: &str = "/v1/disk-counter";
const PREFIX: &str = "/pontoon/disk-counters/";

/// A node's request. Each is safe to repeat.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Request {
    Read,
    Advance(StoredCounter),
    Report(Rewind),
}

/// The state after a request.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Response {
    pub(crate) counter: StoredCounter,
    pub(crate) is_held: bool,
}

/// Deletes a node's counter.
#[must_use]
pub fn key_of_node(node: &str) -> DeleteRange {
    DeleteRange::key(key(node))
}

fn key(node: &str) -> String {
    format!("{PREFIX}{node}")
}

/// Access to the counters and the hold.
pub struct RewindRecords(Objects);

impl RewindRecords {
    #[must_use]
    pub fn new(objects: &Objects) -> Self {
        // Neither a broken webhook nor a full store may prevent a hold.
        Self(objects.without_plugins().with_reserve())
    }

    /// Handles the request of an authenticated node.
    ///
    /// # Errors
    /// When the store is unavailable, or another write was faster. The node retries.
    pub async fn handle(&self, node: &NodeRecord, request: Request) -> Result<Response, RpcError> {
        let (mut counter, revision) = self.counter(node).await?;
        let system = self.system().await?;
        let mut hold = Hold::of(&system);
        match request {
            Request::Advance(next) if counter.precedes(&next) => {
                let txn = Txn::new()
                    .when(Compare::unchanged(key(&node.name), revision))
                    .then(Put::new(key(&node.name), encode(&next)));
                if self.0.store().txn(txn).await.map_err(|e| RpcError::internal(&e))?.succeeded {
                    counter = next;
                }
            }
            Request::Report(rewind) => {
                tracing::warn!(node = node.name, ?rewind, "a node has detected a restored disk");
                hold = Some(hold.unwrap_or_default().with(&node.name, rewind));
                self.write_hold(system, hold.as_ref()).await?;
            }
            Request::Read | Request::Advance(_) => {}
        }
        Ok(Response { counter, is_held: hold.is_some() })
    }

    /// Ends the hold, and returns whether there was one.
    ///
    /// # Errors
    /// When the store is unavailable, or a node reports a restore at the same moment.
    pub async fn resume_deletions(&self) -> Result<bool, RpcError> {
        let system = self.system().await?;
        let Some(hold) = Hold::of(&system) else { return Ok(false) };
        self.write_hold(system, None).await?;
        tracing::info!(?hold, "a user has resumed deletions");
        Ok(true)
    }

    /// A node's counter in the current epoch, and the revision of its key.
    async fn counter(&self, node: &NodeRecord) -> Result<(StoredCounter, u64), RpcError> {
        let store = self.0.store();
        // With a local read, a manager that lags would look like a restored store.
        let found = store.range(Range::key(key(&node.name)), Read::Linearizable).await;
        let found = found.map_err(|e| RpcError::internal(&e))?;
        let entry = found.kvs.first();
        let epoch = ImageRecords(store.clone()).restored().await?;

        let counter = entry.map(|entry| decode::<StoredCounter>(&entry.value)).transpose()?;
        let counter = counter
            .filter(|counter| counter.node_id == node.node_id && counter.epoch == epoch)
            .unwrap_or(StoredCounter { node_id: node.node_id, epoch, value: 0, time: None });
        Ok((counter, entry.map_or(0, |entry| entry.mod_revision)))
    }

    async fn system(&self) -> Result<Namespace, RpcError> {
        let system = self.0.get_as(None, NAMESPACE_SYSTEM).await;
        system.map_err(|status| RpcError::unavailable(status.message))
    }

    async fn write_hold(&self, mut system: Namespace, hold: Option<&Hold>) -> Result<(), RpcError> {
        if Hold::of(&system).as_ref() == hold {
            return Ok(());
        }
        let annotations = system.metadata.annotations.get_or_insert_default();
        match hold.map(|hold| serde_json::to_string(hold).expect("plain data becomes JSON")) {
            Some(text) => annotations.insert(ANNOTATION_DELETIONS_HELD.to_owned(), text),
            None => annotations.remove(ANNOTATION_DELETIONS_HELD),
        };
        self.0.update_as(&system).await?;
        Ok(())
    }
}
