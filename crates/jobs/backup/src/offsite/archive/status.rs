//! What any manager can say about a database's archive, and how it asks the leader for a round.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_admin_types::data::backup_status::DatabaseRecovery;
use pontoon_admin_types::databases::{RecoveryStatus, RecoveryWindow};
use pontoon_backup_types::ArchiveRecord;
use pontoon_cache::Cache;
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::backup::archive::Inspection;
use pontoon_data_wire::wal_archive::DatabaseName;
use pontoon_diagnosis::Clock;
use pontoon_diagnosis::backup::{archives, is_restoring, settings};
use pontoon_metrics::series::Output;

use super::archiver::FLUSH_DELAY;
use super::databases::{Placement, database_of, placements};
use super::{POSITIONS_PROTOCOL, REQUEST_KEY};
use crate::offsite::coordinator::BackupCoordinator;

/// How long a status waits for an idle database to confirm that it's still idle.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// A request is repeated, in case the leader has changed.
const REQUESTS_MAX: usize = 6;
const POLLS_PER_REQUEST: usize = 100;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A restart of the database, as in an upgrade, causes failures that end sooner than this.
const FAILURE_AGE_MIN: SignedDuration = SignedDuration::from_secs(60);

/// A database with point-in-time recovery.
struct Archived {
    name: DatabaseName,
    placement: Placement,
    record: ArchiveRecord,
}

impl Archived {
    /// Empty if backups are off.
    fn all(cache: &Cache) -> Vec<Self> {
        if settings(cache).is_none_or(|settings| settings.is_off) {
            return Vec::new();
        }
        let describe = |(name, placement): (DatabaseName, Placement)| Self {
            record: record_of(cache, &name, &placement),
            name,
            placement,
        };
        placements(cache).into_iter().map(describe).collect()
    }

    fn named(cache: &Cache, namespace: &str, stack: &str, service: &str) -> Option<Self> {
        Self::all(cache).into_iter().find(|Self { name, .. }| {
            name.namespace == namespace && name.stack == stack && name.service == service
        })
    }

    /// `idle_until` is a time up to which there was no commit after the last upload.
    fn describe(self, idle_until: Option<Timestamp>) -> DatabaseRecovery {
        let window = |&(from, until): &(Timestamp, Timestamp)| RecoveryWindow { from, until };
        let mut windows = Vec::from_iter(self.record.windows.iter().map(window));
        if let Some((last, until)) = windows.last_mut().zip(idle_until) {
            last.until = last.until.max(until);
        }

        let now = Timestamp::now();
        let findings = archives::findings(&self.record, &Clock::new(now.as_second()));
        // It's too early for an alert, but somebody may be waiting for the first window.
        let first_failure = lasting_failure(&self.record, now).filter(|_| windows.is_empty());
        let problem = match self.placement {
            Placement::Unsupported(why) => Some(format!("The database isn't archived: {why}")),
            _ => findings.first().map(|finding| finding.cause.sentence()).or(first_failure),
        };
        let DatabaseName { namespace, stack, service: name } = self.name;
        DatabaseRecovery { namespace, stack, name, recovery: RecoveryStatus { windows, problem } }
    }
}

fn lasting_failure(record: &ArchiveRecord, now: Timestamp) -> Option<String> {
    let mut failures = record.failure.iter().chain(&record.base_failure);
    let lasting = failures.find(|failure| now.duration_since(failure.since) >= FAILURE_AGE_MIN);
    lasting.map(|failure| failure.message.clone())
}

/// Right after a switch, two volumes have a record. That of the running server counts.
fn record_of(cache: &Cache, name: &DatabaseName, placement: &Placement) -> ArchiveRecord {
    let current = placement.server().map(|server| &server.volume.volume);
    let all = cache.list::<PersistentVolume>(None).filter_map(|volume| {
        Some((volume.metadata.name.as_ref() == current, ArchiveRecord::of(volume)?))
    });
    let own = all.filter(|(_, record)| !record.is_off && database_of(record) == *name);
    let best = own.max_by_key(|(is_current, record)| (*is_current, record.checked));
    best.map(|(_, record)| record).unwrap_or_default()
}

/// The windows as they were at the last upload.
pub(in crate::offsite) fn recorded_windows(cache: &Cache) -> Vec<DatabaseRecovery> {
    Archived::all(cache).into_iter().map(|archived| archived.describe(None)).collect()
}

pub(in crate::offsite) fn write_metrics(cache: &Cache, out: &mut Output<'_>) {
    let all = Archived::all(cache);
    let mut write = |name: &str, help: &str, value: fn(&ArchiveRecord) -> Option<i64>| {
        out.gauges(name, help, |family| {
            for Archived { name, record, .. } in &all {
                let DatabaseName { namespace, stack, service } = name;
                let labels = [
                    ("namespace", namespace.as_str()),
                    ("stack", stack.as_str()),
                    ("name", service.as_str()),
                ];
                value(record).into_iter().for_each(|value| family.add(&labels, value as f64));
            }
        });
    };
    write(
        "pontoon_backup_archive_lag_seconds",
        "Seconds of a database's commits that may not be archived yet.",
        |record| {
            let lag = record.behind_since.map(|since| Timestamp::now().duration_since(since));
            Some(lag.unwrap_or_default().as_secs().max(0))
        },
    );
    write(
        "pontoon_backup_recovery_window_start_timestamp_seconds",
        "When a database's newest recovery window starts.",
        |record| record.windows.last().map(|(from, _)| from.as_second()),
    );
}

impl BackupCoordinator {
    /// A database's recovery windows. `None` if point-in-time recovery or backups are off. This
    /// doesn't use the backup target.
    pub async fn recovery_status(
        &self,
        namespace: &str,
        stack: &str,
        service: &str,
    ) -> Option<RecoveryStatus> {
        let archived = Archived::named(&self.volumes.view.read(), namespace, stack, service)?;
        Some(self.with_idle_time(archived).await.recovery)
    }

    pub(in crate::offsite) async fn recovery_windows(&self) -> Vec<DatabaseRecovery> {
        let all = Archived::all(&self.volumes.view.read());
        let mut probes = Vec::new();
        for archived in all {
            probes.push(self.with_idle_time(archived));
        }
        futures::future::join_all(probes).await
    }

    /// An idle database uploads and records nothing, so only the server knows that its window
    /// reaches the present.
    async fn with_idle_time(&self, archived: Archived) -> DatabaseRecovery {
        let position = archived.record.position.filter(|_| archived.record.behind_since.is_none());
        let mut idle_until = None;
        if let Some((server, position)) = archived.placement.server().zip(position) {
            let request = Inspection::of(server.location.clone());
            let probe =
                tokio::time::timeout(PROBE_TIMEOUT, self.inspect_server(&server.node, &request));
            if let Ok(Ok(Some(state))) = probe.await {
                idle_until = (state.flushed.0 == position).then_some(state.until);
            }
        }
        archived.describe(idle_until)
    }

    /// Has the leader archive all commits up to now, and waits for that. Does nothing if
    /// point-in-time recovery is off, or the server is a standby.
    ///
    /// # Errors
    /// When the database isn't running, the upload fails, or it takes over a minute.
    pub async fn archive_now(
        &self,
        namespace: &str,
        stack: &str,
        service: &str,
    ) -> Result<(), RpcError> {
        let failed =
            |why: &str| RpcError::unavailable(format!("archive the WAL of {service}: {why}"));
        let found = Archived::named(&self.volumes.view.read(), namespace, stack, service);
        let Some(Archived { name, placement, record: before }) = found else { return Ok(()) };
        match &placement {
            _ if is_restoring(&self.volumes.view.read()) => {
                return Err(failed("the cluster is being restored"));
            }
            Placement::Running(_) => {}
            Placement::Stopped => return Err(failed("the database isn't running")),
            Placement::Unsupported(why) => return Err(failed(why)),
        }

        let store = self.volumes.objects.store();
        // A leader of 0.6.0 doesn't wait for the latest commits to be flushed.
        if store.protocol() < POSITIONS_PROTOCOL {
            tokio::time::sleep(FLUSH_DELAY).await;
        }
        let asked = Some(Timestamp::now());
        let request = serde_json::to_vec(&name).expect("plain data becomes JSON");
        let mut first_revision = None;
        for _ in 0..REQUESTS_MAX {
            let written = store.put(REQUEST_KEY, request.clone()).await;
            let revision = written.map_err(|error| RpcError::internal(&error))?;
            let first_revision = *first_revision.get_or_insert(revision);
            for _ in 0..POLLS_PER_REQUEST {
                tokio::time::sleep(POLL_INTERVAL).await;
                let record = record_of(&self.volumes.view.read(), &name, &placement);
                // A restored cluster may have a record with a revision of the original.
                let is_answered = match record.requested_revision {
                    None => store.protocol() < POSITIONS_PROTOCOL && record.checked >= asked,
                    same if same == before.requested_revision => false,
                    Some(revision) => revision >= first_revision,
                };
                if is_answered {
                    return record.failure.map_or(Ok(()), |failure| Err(failed(&failure.message)));
                }
            }
        }
        Err(failed("it took over a minute; see `pontoon backup status`"))
    }
}

#[cfg(test)]
mod tests {
    use pontoon_backup_types::{Failure, FailureKind};

    use super::*;

    #[test]
    fn a_failure_is_only_shown_once_it_has_lasted() {
        let at = |second: i64| Timestamp::from_second(second).unwrap();
        let failure = |second: i64, message: &str| Failure {
            since: at(second),
            at: at(second),
            attempts: 1,
            kind: FailureKind::Other,
            message: message.to_owned(),
        };
        let record = ArchiveRecord {
            failure: Some(failure(30, "wal")),
            base_failure: Some(failure(0, "base")),
            ..ArchiveRecord::default()
        };

        assert_eq!(lasting_failure(&record, at(59)), None);
        assert_eq!(lasting_failure(&record, at(60)).as_deref(), Some("base"));
        assert_eq!(lasting_failure(&record, at(90)).as_deref(), Some("wal"));
    }
}
