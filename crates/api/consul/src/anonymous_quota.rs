//! Keeps anonymous clients from filling the store, which the whole cluster needs.
//!
//! Records don't say who wrote them, so all of Consul's data counts. Like the store's own quota,
//! this one is checked before a write is proposed, so the writes in flight can exceed it.

use std::time::Duration;

use pontoon_store::{Op, Range, Read, Store, Txn};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::error::ApiError;
use crate::keyspace;
use crate::permission::Authorizer;

/// Anonymous clients can add data until Consul has one part in so many of the store's quota.
const SHARE: u64 = 8;
/// Small writes go on until this share, so that sessions, locks and registrations keep working.
const SMALL_WRITE_SHARE: u64 = 4;
const SMALL_WRITE_BYTES: u64 = 4 << 10;
/// How long a write is refused before Consul's data is measured again.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct AnonymousQuota(Mutex<Usage>);

/// Measuring reads every key, so between measurements, all growth of the store counts as Consul's.
#[derive(Default)]
struct Usage {
    /// The time and the result of the last measurement.
    measured: Option<(Instant, u64)>,
    /// How much the store has grown since.
    growth: u64,
    /// The size of the store at the last write.
    store_bytes: u64,
}

impl AnonymousQuota {
    /// Fails if the client is anonymous, and the transaction adds more than there is room for.
    pub(crate) async fn check(
        &self,
        store: &Store,
        authz: &dyn Authorizer,
        txn: &Txn,
    ) -> Result<(), ApiError> {
        let status = store.status();
        let Some(quota) = status.quota_bytes else { return Ok(()) };
        // The size comes first, since identifying a local user takes a system call.
        if status.keys_bytes < quota / SHARE || !authz.is_anonymous() {
            return Ok(());
        }

        let limit = match growth(store, txn).await? {
            0 => return Ok(()),
            1..=SMALL_WRITE_BYTES => quota / SMALL_WRITE_SHARE,
            _ => quota / SHARE,
        };
        if self.0.lock().await.is_below(store, limit).await? {
            return Ok(());
        }
        Err(ApiError::Failed(format!(
            "database space exceeded: clients without a token can add data until Consul has {} \
             KiB; delete keys, use a token (see `pontoon acl enable --help`), or raise the quota \
             with `pontoon settings set store-quota=SIZE`",
            limit >> 10
        )))
    }
}

impl Usage {
    async fn is_below(&mut self, store: &Store, limit: u64) -> Result<bool, ApiError> {
        let store_bytes = store.status().keys_bytes;
        let earlier = std::mem::replace(&mut self.store_bytes, store_bytes);
        self.growth += store_bytes.saturating_sub(earlier);
        match self.measured {
            Some((_, bytes)) if bytes + self.growth < limit => return Ok(true),
            // A store that has shrunk may have room again.
            Some((time, bytes))
                if bytes >= limit
                    && store_bytes >= earlier
                    && time.elapsed() < MEASURE_INTERVAL =>
            {
                return Ok(false);
            }
            _ => {}
        }

        let all = store.range(Range::prefix(keyspace::ALL), Read::Local).await?;
        let bytes = all.kvs.iter().map(|kv| kv.weight() as u64).sum();
        (self.measured, self.growth) = (Some((Instant::now(), bytes)), 0);
        Ok(bytes < limit)
    }
}

/// How many bytes the writes of a transaction add to the keys that they replace.
async fn growth(store: &Store, txn: &Txn) -> Result<u64, ApiError> {
    let (mut written, mut replaced) = (0, 0);
    for op in &txn.success {
        let Op::Put(put) = op else { continue };
        let old = store.range(Range::key(put.key.clone()), Read::Local).await?;
        written += put.key.len() + put.value.len();
        replaced += old.kvs.first().map_or(0, |kv| kv.key.len() + kv.value.len());
    }
    Ok(written.saturating_sub(replaced) as u64)
}
