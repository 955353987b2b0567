//! Publishes the cluster's records to the other parts of a manager, and whether it has contact with
//! the leader.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use pontoon_backoff::Schedule;
use pontoon_store::{Range, Read, WatchRequest};
use pontoon_tokens::{StoredKeys, TokenKeys};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::ca_rotation::CaBundle;
use super::{CLUSTER_KEY, ClusterRecord, ClusterRecords, NodeRecord, PREFIX};
use crate::admins::Admins;
use crate::gossip_keys::GossipKeys;
use crate::rpc::RpcError;

/// First and longest backoff before a broken watch is reopened.
const BACKOFF: Schedule = Schedule::new(Duration::from_millis(50), Duration::from_secs(5));
/// The pause after the records were published. Each time all nodes are copied, and read by others.
const PAUSE_PER_HUNDRED_NODES: Duration = Duration::from_millis(4);

/// How often a manager checks its contact with the leader.
const CONTACT_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The timeout of that check. It is longer than an election, so that a normal one does not count as
/// lost contact.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(5);

/// The channels on which a manager publishes the cluster's records. `None` in a channel: the record
/// has not been read yet.
pub struct RecordSenders {
    pub node_records: watch::Sender<Arc<Vec<NodeRecord>>>,
    pub gossip_keys: watch::Sender<Option<Arc<GossipKeys>>>,
    pub ca_bundle: watch::Sender<Option<CaBundle>>,
    /// The keys that sign service accounts' tokens.
    pub token_keys: watch::Sender<Option<Arc<TokenKeys>>>,
    /// Gets the administrators' certificates.
    pub admins: Admins,
}

impl ClusterRecords {
    /// Watches the records and publishes them, until `stop` is cancelled. The removal of a node
    /// changes the nodes and the gossip keys in one transaction. The nodes are published first:
    /// otherwise the removed node could still be sent the new keys.
    pub async fn publish_changes(self, senders: RecordSenders, stop: CancellationToken) {
        let mut backoff = BACKOFF.start();
        while !stop.is_cancelled() {
            let opened_at = Instant::now();
            let result = tokio::select! {
                result = self.publish_until_error(&senders) => result,
                () = stop.cancelled() => return,
            };
            if let Err(error) = result {
                tracing::debug!(%error, "failed to watch the cluster's records");
            }
            // A watch that was open for so long has worked.
            if opened_at.elapsed() > BACKOFF.max() {
                backoff.reset();
            }
            tokio::select! {
                () = tokio::time::sleep(backoff.next_delay()) => {}
                () = stop.cancelled() => return,
            }
        }
    }

    /// Keeps `leader_contact` true while the leader responds to this manager, until `stop` is
    /// cancelled. Raft's own state is not enough: a partitioned follower still sees its last
    /// leader.
    pub async fn monitor_leader_contact(
        self,
        leader_contact: watch::Sender<bool>,
        stop: CancellationToken,
    ) {
        let mut interval = tokio::time::interval(CONTACT_CHECK_INTERVAL);
        interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let check = async {
                interval.tick().await;
                // Any linearizable read needs the leader, whatever the key.
                let any_key = Range { count_only: true, ..Range::key(CLUSTER_KEY) };
                let read = self.store.range(any_key, Read::Linearizable);
                matches!(tokio::time::timeout(CONTACT_TIMEOUT, read).await, Ok(Ok(_)))
            };
            let has_contact = tokio::select! {
                has_contact = check => has_contact,
                () = stop.cancelled() => return,
            };
            let changed = leader_contact.send_if_modified(|current| {
                let changed = *current != has_contact;
                *current = has_contact;
                changed
            });
            if changed {
                tracing::info!(has_contact, "contact with the leader has changed");
            }
        }
    }

    /// Publishes the records and their changes until the watch breaks or the store stops.
    async fn publish_until_error(&self, senders: &RecordSenders) -> Result<(), RpcError> {
        let RecordSenders { node_records, gossip_keys, ca_bundle, token_keys, admins } = senders;
        // Watch before reading: a change in between is read again, never lost.
        let mut watch =
            self.store.watch(WatchRequest::prefix(PREFIX)).map_err(|e| RpcError::internal(&e))?;
        loop {
            admins.set_certificates(self.admin_certificates(Read::Local).await?);
            publish_token_keys(token_keys, self.token_keys(Read::Local).await?);
            let cluster = self.get::<ClusterRecord>(CLUSTER_KEY.into(), Read::Local).await?;
            if let Some((cluster, revision)) = &cluster {
                publish_ca_bundle(ca_bundle, cluster.ca_bundle(), *revision);
            }
            let newest_keys = cluster.map(|(cluster, _)| Arc::new(cluster.gossip_keys));
            // The nodes are read after the keys and published before them, so a node that was
            // removed when a key was created is never among the published nodes.
            publish(node_records, Arc::new(self.nodes(Read::Local).await?));
            publish(gossip_keys, newest_keys);

            let hundreds = u32::try_from(node_records.borrow().len() / 100).unwrap_or_default();
            if hundreds > 0 {
                tokio::time::sleep(PAUSE_PER_HUNDRED_NODES * hundreds).await;
            }
            let mut next = watch.next().await;
            // Nodes that join together are read together.
            while let Some(Ok(_)) = next
                && let Some(further) = watch.next().now_or_never()
            {
                next = further;
            }
            match next {
                Some(Ok(_)) => {}
                Some(Err(error)) => return Err(RpcError::internal(&error)),
                None => return Ok(()),
            }
        }
    }
}

/// Publishes the value if it has changed.
fn publish<T: PartialEq>(sender: &watch::Sender<T>, newest: T) {
    sender.send_if_modified(|current| {
        let has_changed = *current != newest;
        *current = newest;
        has_changed
    });
}

/// Publishes the accepted CAs if they have changed.
fn publish_ca_bundle(
    sender: &watch::Sender<Option<CaBundle>>,
    certificates: String,
    revision: u64,
) {
    sender.send_if_modified(|current| {
        let has_changed =
            current.as_ref().is_none_or(|current| *current.certificates != *certificates);
        if has_changed {
            *current = Some(CaBundle { revision, certificates: certificates.into() });
        }
        has_changed
    });
}

/// Publishes the keys that sign tokens if they have changed. Damaged ones are not published.
fn publish_token_keys(sender: &watch::Sender<Option<Arc<TokenKeys>>>, newest: Option<StoredKeys>) {
    if sender.borrow().as_ref().map(|keys| keys.stored()) == newest.as_ref() {
        return;
    }
    match newest.map(TokenKeys::load).transpose() {
        Ok(keys) => drop(sender.send_replace(keys.map(Arc::new))),
        Err(error) => {
            tracing::error!(%error, "failed to read the keys of service accounts' tokens")
        }
    }
}
