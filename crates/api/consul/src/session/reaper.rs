//! The leader invalidates expired sessions.

use futures::future::BoxFuture;
use pontoon_store::{EventKind, Range, Read, StoreWatch, WatchRequest};
use uuid::Uuid;

use super::invalidate::invalidate;
use super::record::SessionRecord;
use crate::error::ApiError;
use crate::keyspace;
use crate::leader::retry;
use crate::server::ConsulServer;

impl ConsulServer {
    /// Invalidates expired sessions until it is dropped.
    pub(crate) fn expire_sessions(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            retry("expire sessions", || self.expire_due_sessions()).await;
        })
    }

    /// Invalidates the sessions whose lease has expired, and then each session whose lease expires.
    /// Returns `Ok` when the store stops.
    async fn expire_due_sessions(&self) -> Result<(), ApiError> {
        let store = &self.inner.store;
        // A linearizable read, so that this copy has everything that former leaders wrote.
        let response = store.range(Range::prefix(keyspace::SESSIONS), Read::Linearizable).await?;
        let ttl_keys = WatchRequest::prefix(keyspace::SESSION_TTL).from(response.revision + 1);
        let mut expirations =
            store.watch(ttl_keys).map_err(|error| ApiError::Failed(error.to_string()))?;
        for session in SessionRecord::readable(&response.kvs) {
            // The store has deleted this key if the lease has expired.
            let ttl_key = Range::key(keyspace::session_ttl(session.id)).at(response.revision);
            if session.lease.is_some() && store.range(ttl_key, Read::Local).await?.kvs.is_empty() {
                invalidate(store, session.id).await?;
            }
        }
        while let Some(ids) = next_expired(&mut expirations).await? {
            for id in ids {
                tracing::debug!(session = %id, "a session has expired");
                invalidate(store, id).await?;
            }
        }
        Ok(())
    }
}

/// The next sessions whose TTL key was deleted, because the lease has expired or the session was
/// invalidated; `None` when the store stops.
async fn next_expired(ttl_keys: &mut StoreWatch) -> Result<Option<Vec<Uuid>>, ApiError> {
    let Some(batch) = ttl_keys.next().await else { return Ok(None) };
    let batch = batch.map_err(|error| ApiError::Failed(error.to_string()))?;
    let deleted = batch.events.iter().filter(|event| event.kind == EventKind::Delete);
    Ok(Some(deleted.filter_map(|event| keyspace::session_id(&event.kv.key)).collect()))
}
