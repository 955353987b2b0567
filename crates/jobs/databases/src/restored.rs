//! A cluster that was restored on new servers has lost the nodes of its pairs. The restore has ended
//! each pair, and the leader then takes its standby out of the stack.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_backoff::Schedule;
use pontoon_model::postgres_pair::PostgresPair;
use pontoon_model::stack::StackName;
use pontoon_volumes::restore::awaited::AwaitedVolume;
use tokio::time::sleep;

use crate::DatabaseHost;
use crate::operation::{DatabaseOperation, StandbyChange};

/// Who the stack's history names.
const USER: &str = "system:cluster-restore";
/// How often the volumes that await their data are looked at.
const INTERVAL: Duration = Duration::from_secs(1);
const BACKOFF: Schedule = Schedule::new(Duration::from_secs(5), Duration::from_secs(600));

impl DatabaseHost {
    /// Returns when no such pair is left. Only a restore makes one, and that starts a new manager.
    pub async fn remove_restored_standbys(&self) {
        let mut backoff = BACKOFF.start();
        loop {
            let pairs = self.restored_pairs();
            if pairs.is_empty() {
                return;
            }

            let mut has_tried = false;
            for pair in pairs.iter().filter(|pair| self.has_data(pair)) {
                has_tried = true;
                if let Err(error) = Box::pin(self.perform(removal(pair), Arc::new(drop))).await {
                    tracing::warn!(
                        stack = pair.spec.stack,
                        database = pair.spec.database,
                        error = error.message,
                        "cannot remove the standby of a restored database; retrying"
                    );
                }
            }
            sleep(if has_tried { backoff.next_delay() } else { INTERVAL }).await;
        }
    }

    fn restored_pairs(&self) -> Vec<Arc<PostgresPair>> {
        let cache = self.stacks.view.read();
        cache.list::<PostgresPair>(None).filter(|pair| pair.status.is_restored).cloned().collect()
    }

    /// The deployment would wait for the database, and fail, while its volume awaits the data.
    fn has_data(&self, pair: &PostgresPair) -> bool {
        let cache = self.stacks.view.read();
        let is_of_pair = |awaited: &AwaitedVolume| {
            let volume = cache.get::<PersistentVolume>(None, &awaited.volume);
            volume.is_some_and(|it| pair.seats().iter().any(|seat| pair.names_volume(seat, it)))
        };
        !AwaitedVolume::all(&cache).values().any(is_of_pair)
    }
}

fn removal(pair: &PostgresPair) -> DatabaseOperation {
    let namespace = pair.metadata.namespace.as_deref().unwrap_or_default();
    let stack = StackName::new(namespace, &pair.spec.stack);
    DatabaseOperation::of_system(USER, &stack, &pair.spec.database, StandbyChange::Remove)
}
