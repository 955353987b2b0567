//! Forgets the WAL snapshots that newer ones have replaced.
//!
//! A node decides what is in its snapshots. If the leader believed that each extends the last, a
//! compromised node could have the history removed by uploading an empty snapshot.

use std::time::Duration;

use jiff::Timestamp;
use pontoon_data_wire::backup::requests::JobError;
use pontoon_data_wire::backup::staging::cache_in;
use pontoon_data_wire::wal_archive::WAL_PATH;
use tokio::time::Instant;

use super::Archiver;
use crate::offsite::archive::jobs::Destination;
use crate::offsite::archive::rules::{Run, closed_runs, newest_chain, untidy_runs};

const TIDY_INTERVAL: Duration = Duration::from_mins(5);
/// The most snapshots of a run that are compared at once, because the next round has to wait.
const COMPARED_MAX: usize = 60;

impl Archiver {
    pub(super) async fn tidy_if_due(&mut self) {
        let is_due = self.last_tidy.elapsed() >= TIDY_INTERVAL;
        let Some(listing) = self.listing.as_ref().filter(|_| is_due) else { return };
        let destination = listing.destination.clone();
        let runs = untidy_runs(&listing.snapshots, &destination.writer, Timestamp::now());
        self.last_tidy = Instant::now();

        for run in runs {
            if let Err(error) = Box::pin(self.tidy(&destination, &run)).await {
                let error = error.message;
                tracing::warn!(database = %self.name, error, "cannot forget replaced WAL snapshots");
                self.listing = None;
                return;
            }
        }
        self.record_closed_runs(&destination).await;
    }

    /// Adds the final snapshot of each run to the inventory, so that a prune notices its loss.
    async fn record_closed_runs(&mut self, destination: &Destination) {
        let closed = closed_runs(self.snapshots(), &destination.writer, Timestamp::now());
        let nested = destination.nested_name();
        for id in closed.difference(&self.recorded) {
            self.coordinator.record_snapshot(&destination.root, id, nested).await;
        }
        self.recorded = closed;
    }

    async fn tidy(&mut self, destination: &Destination, run: &Run) -> Result<(), JobError> {
        let compared = &run.snapshots[..run.settled.min(COMPARED_MAX)];
        // Each round adds an index file, so there are thousands before the next prune.
        let client = destination.client().cache(cache_in(&self.coordinator.data_dir));
        let intact = client.count_extensions(compared, WAL_PATH).await?;
        let mut forgotten = compared[..intact.saturating_sub(1)].to_vec();

        // One false response of the target must not cost a snapshot, so this waits for a second.
        if let Some(snapshot) = compared.get(intact)
            && !self.suspects.insert(snapshot.clone())
        {
            tracing::warn!(database = %self.name, snapshot, "a WAL snapshot lacks earlier data");
            let newest = newest_chain(self.snapshots(), &destination.writer);
            let is_current = newest == Some(run.chain.as_str());
            self.is_chain_broken |= is_current;
            // Otherwise restores and the retention would prefer them to the last intact one.
            if intact > 0 {
                forgotten.extend_from_slice(&run.snapshots[intact..]);
            }
        }

        if !forgotten.is_empty() {
            destination.client().forget(&forgotten).await?;
        }
        self.suspects.retain(|id| !forgotten.contains(id));
        if let Some(listing) = &mut self.listing {
            listing.snapshots.retain(|saved| !forgotten.contains(&saved.snapshot.id));
        }
        Ok(())
    }
}
