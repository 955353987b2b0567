//! Point-in-time recovery: the leader archives the WAL and base backups of PostgreSQL databases.
//!
//! This loop finds the databases in the view, and gives each its own task. A task learns where to
//! continue from the snapshots at the target, so a new leader needs nothing from the old one.

mod archiver;
mod databases;
mod jobs;
mod rules;
mod starts;
pub(super) mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::FutureExt;
use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_backup_types::{ArchiveRecord, BackupSettings};
use pontoon_data_wire::wal_archive::DatabaseName;
use pontoon_diagnosis::backup::is_restoring;
use pontoon_store::{StoreWatch, WatchRequest};
use pontoon_supervisor::PeriodicJob;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use self::archiver::{Archiver, Round};
use self::databases::{Placement, container_on, database_of, describe_unsupported, placements};
use self::starts::ServerStarts;
use super::coordinator::BackupCoordinator;
use super::schedule::with_settings;

/// Losing a server loses the commits of this time, plus those of one upload.
const ROUND_INTERVAL: Duration = Duration::from_secs(20);
/// Any manager writes a database's name to this key, to have it archived now.
const REQUEST_KEY: &str = "/pontoon/archive-request";
/// From this protocol version on, every leader numbers chains and records the requests it answers.
const POSITIONS_PROTOCOL: u32 = 11;
/// A task merges the rounds that have queued up during a long upload.
const ROUNDS_QUEUED: usize = 4;

/// Archives to the current target. If backups are off, it only drops the slots that are left.
pub async fn run(coordinator: &BackupCoordinator) {
    with_settings(coordinator, &|settings| {
        Archives { coordinator, settings, tasks: BTreeMap::new() }.run().boxed()
    })
    .await;
}

struct Archives<'a> {
    coordinator: &'a BackupCoordinator,
    settings: BackupSettings,
    tasks: BTreeMap<DatabaseName, Task>,
}

struct Task {
    rounds: mpsc::Sender<Round>,
    handle: AbortOnDropHandle<()>,
}

impl Archives<'_> {
    /// Returns if the watch fails.
    async fn run(mut self) {
        let store = self.coordinator.volumes.objects.store();
        let Ok(mut requests) = store.watch(WatchRequest::key(REQUEST_KEY)) else { return };
        let coordinator = self.coordinator;
        let mut starts = ServerStarts::new(&coordinator.volumes.view, !self.settings.is_off);
        let mut job = PeriodicJob::register("wal-archive");
        let mut interval = tokio::time::interval(ROUND_INTERVAL);
        interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        // The tasks hold its senders until they have done the pass that a test has requested.
        let mut pass: Option<mpsc::Receiver<()>> = None;
        let mut has_work = true;

        loop {
            let is_awaited = pass.is_some();
            let passed = async { pass.as_mut()?.recv().await };
            let mut waiter = None;
            tokio::select! {
                _ = interval.tick(), if has_work => {}
                () = job.requested() => {
                    let (sender, receiver) = mpsc::channel(1);
                    (waiter, pass) = (Some(sender), Some(receiver));
                }
                _ = passed, if is_awaited => {
                    pass = None;
                    job.mark_idle();
                    continue;
                }
                requested = next_request(&mut requests) => {
                    let Some(names) = requested else { return };
                    self.start_rounds_of(&names, true);
                    continue;
                }
                names = starts.next() => {
                    self.start_rounds_of(&names, false);
                    continue;
                }
            }

            let Some(placements) = self.placements() else { continue };
            self.tasks.retain(|name, _| placements.contains_key(name));
            self.start_rounds(&placements, false, waiter.as_ref());
            self.coordinator.record_unsupported(describe_unsupported(&placements)).await;
            has_work = self.settle_records(&placements).await || !self.settings.is_off;
        }
    }

    /// `None` while the cluster is being restored. Its databases aren't complete yet.
    fn placements(&self) -> Option<BTreeMap<DatabaseName, Placement>> {
        let cache = self.coordinator.volumes.view.read();
        let wanted = || if self.settings.is_off { BTreeMap::new() } else { placements(&cache) };
        (!is_restoring(&cache)).then(wanted)
    }

    fn start_rounds_of(&mut self, names: &BTreeSet<DatabaseName>, is_forced: bool) {
        let mut placements = self.placements().unwrap_or_default();
        placements.retain(|name, _| names.contains(name));
        self.start_rounds(&placements, is_forced, None);
    }

    fn start_rounds(
        &mut self,
        placements: &BTreeMap<DatabaseName, Placement>,
        is_forced: bool,
        waiter: Option<&mpsc::Sender<()>>,
    ) {
        // A task only ends if it panics.
        self.tasks.retain(|_, task| !task.handle.is_finished());
        for (name, placement) in placements {
            let Placement::Running(server) = placement else { continue };
            let task = self.tasks.entry(name.clone()).or_insert_with(|| {
                let (rounds, receiver) = mpsc::channel(ROUNDS_QUEUED);
                let archiver = Archiver::new(self.coordinator.clone(), name.clone());
                let handle = AbortOnDropHandle::new(tokio::spawn(archiver.run(receiver).boxed()));
                Task { rounds, handle }
            });
            let round = Round { server: server.clone(), is_forced, waiter: waiter.cloned() };
            task.rounds.try_send(round).ok();
        }
    }

    /// Takes care of the volumes that have a record, but no round. Returns whether there are any.
    async fn settle_records(&self, placements: &BTreeMap<DatabaseName, Placement>) -> bool {
        let mut recorded = Vec::new();
        for volume in self.coordinator.volumes.view.read().list::<PersistentVolume>(None) {
            recorded.extend(volume.metadata.name.clone().zip(ArchiveRecord::of(volume)));
        }
        let is_archived = |volume: &str| {
            let mut servers = placements.values().filter_map(Placement::server);
            servers.any(|it| it.volume.volume == volume || it.peer_volume() == Some(volume))
        };
        recorded.retain(|(volume, _)| !is_archived(volume));

        for (volume, record) in &recorded {
            let settled = match placements.get(&database_of(record)) {
                // A stopped database has no commits to fall behind on.
                Some(Placement::Stopped) => {
                    let no_window_since =
                        record.no_window_since.filter(|_| record.windows.is_empty());
                    let record = ArchiveRecord { no_window_since, ..record.clone() };
                    Some(ArchiveRecord { behind_since: None, failure: None, ..record })
                }
                _ if self.release(volume).await => None,
                _ => Some(ArchiveRecord { is_off: true, ..record.clone() }),
            };
            if settled.as_ref() != Some(record) {
                self.coordinator.write_archive_record(volume, settled.as_ref()).await;
            }
        }
        !recorded.is_empty()
    }

    /// Drops the slot in a volume. That has to wait until a server runs on it.
    async fn release(&self, volume: &str) -> bool {
        let found = container_on(&self.coordinator.volumes.view.read(), volume);
        let Some((node, container)) = found else { return false };
        let result = self.coordinator.release_slot(&node, &container).await;
        match &result {
            Ok(()) => tracing::info!(database = container.title, "stopped archiving WAL"),
            Err(error) => tracing::debug!(volume, error = error.message, "cannot drop a slot"),
        }
        result.is_ok()
    }
}

/// `None` if the watch has ended.
async fn next_request(watch: &mut StoreWatch) -> Option<BTreeSet<DatabaseName>> {
    let batch = watch.next().await?.ok()?;
    let names = batch.events.iter().map(|event| serde_json::from_slice(&event.kv.value));
    Some(names.filter_map(Result::ok).collect())
}
