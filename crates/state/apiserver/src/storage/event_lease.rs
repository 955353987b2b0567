//! Events expire after an hour: they are written with a lease of the store. Events of the same
//! minute share one.

use std::time::{Duration, Instant};

use pontoon_store::{Allowance, Store, WriteError};
use tokio::sync::Mutex;

/// The minimum lifetime of an event, in seconds.
const TTL_SECONDS: i64 = 3600;
/// How long a lease is used for new events.
const SHARING_PERIOD: Duration = Duration::from_secs(60);

/// The lease for new events.
#[derive(Debug, Default)]
pub(crate) struct EventLease {
    /// The lease's id, and when it was granted.
    current: Mutex<Option<(i64, Instant)>>,
}

impl EventLease {
    /// The id of a lease that lives long enough for a new event.
    pub(crate) async fn get(&self, store: &Store) -> Result<i64, WriteError> {
        let mut current = self.current.lock().await;
        if let Some((id, since)) = *current
            && since.elapsed() < SHARING_PERIOD
        {
            return Ok(id);
        }
        let ttl = TTL_SECONDS + i64::try_from(SHARING_PERIOD.as_secs()).unwrap_or(0);
        let random_id = None;
        let lease = store.with_allowance(Allowance::Reserve).lease_grant(ttl, random_id).await?;
        *current = Some((lease.id, Instant::now()));
        Ok(lease.id)
    }

    /// Forgets a lease that was revoked; the next event gets another one.
    pub(crate) async fn forget(&self) {
        *self.current.lock().await = None;
    }
}
