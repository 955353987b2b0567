//! The leader deletes expired tokens.

use std::time::Duration;

use futures::future::BoxFuture;
use pontoon_store::{DeleteRange, Range, Read, WatchRequest};
use tokio::time::timeout;
use uuid::Uuid;

use super::record::AclToken;
use super::state::{AclBatch, expiration_key, update_acls};
use crate::error::ApiError;
use crate::keyspace::{ACL_EXPIRATIONS, acl_expiration, parse_acl_expiration};
use crate::leader::retry;
use crate::server::ConsulServer;

/// The maximum time between two checks for expired tokens, since clocks may jump.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The limit on tokens that are deleted in one transaction.
const BATCH_SIZE: u64 = 100;

impl ConsulServer {
    /// Deletes expired tokens until it is dropped.
    pub(crate) fn expire_tokens(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            retry("delete expired tokens", || self.expire_due_tokens()).await;
        })
    }

    /// Deletes tokens as they expire. Returns `Ok` when the store stops.
    async fn expire_due_tokens(&self) -> Result<(), ApiError> {
        let store = &self.inner.store;
        loop {
            let range = Range { limit: BATCH_SIZE, ..Range::prefix(ACL_EXPIRATIONS) };
            let response = store.range(range, Read::Linearizable).await?;
            let expirations = response.kvs.iter().filter_map(|kv| parse_acl_expiration(&kv.key));
            let expirations: Vec<(u64, Uuid)> = expirations.collect();
            let now_ms = u64::try_from(pontoon_clock::expiry_time().as_millisecond()).unwrap_or(0);
            // The keys are sorted by time.
            let expired_count = expirations.partition_point(|(expires_ms, _)| *expires_ms < now_ms);
            if expired_count > 0 {
                self.delete_expired(&expirations[..expired_count]).await?;
                continue;
            }
            // The first token expires next.
            let next_in_ms =
                expirations.first().map(|(expires_ms, _)| expires_ms.saturating_sub(now_ms) + 1);
            let wait = next_in_ms.map_or(CHECK_INTERVAL, Duration::from_millis).min(CHECK_INTERVAL);
            // A new token may expire before that.
            let new_tokens = WatchRequest::prefix(ACL_EXPIRATIONS).from(response.revision + 1);
            let failed = |error: pontoon_store::WatchError| ApiError::Failed(error.to_string());
            let mut watch = store.watch(new_tokens).map_err(failed)?;
            if let Ok(None) = timeout(wait, watch.next()).await {
                return Ok(());
            }
        }
    }

    /// Deletes the tokens with these times in milliseconds and accessor IDs, if they have really
    /// expired.
    async fn delete_expired(&self, expirations: &[(u64, Uuid)]) -> Result<(), ApiError> {
        update_acls(&self.inner.store, |snapshot| async move {
            let mut batch = AclBatch::default();
            for (expires_ms, accessor) in expirations {
                let key = acl_expiration(*expires_ms, *accessor);
                match snapshot.get::<AclToken>(*accessor).await? {
                    Some(token) if token.has_expired() => {
                        tracing::debug!(%accessor, "a token has expired");
                        batch.delete_token(&token);
                    }
                    // The clock was set back.
                    Some(token) if expiration_key(&token).as_ref() == Some(&key) => continue,
                    _ => {}
                }
                // Also if it does not belong to a token: it would be found again at once, forever.
                batch.op(DeleteRange::key(key));
            }
            Ok((batch, ()))
        })
        .await?;
        Ok(())
    }
}
