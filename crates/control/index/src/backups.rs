//! What rows have of backups. The row of the ConfigMap with their settings has the schedule
//! and the problems of the cluster's own backups. The row of each claim has those of its volume.

use jiff::Timestamp;
use pontoon_backup_types::JOB_CLUSTER;
use pontoon_cache::{Cache, CacheChange, Key};
use pontoon_diagnosis::Sight;
use pontoon_diagnosis::backup::{self, Protection, VolumeBackups};
use pontoon_diagnosis::words::cut;
use pontoon_model::names::{
    BACKUP_PATHS_PREFIX, BACKUP_SETTINGS_NAME, BACKUP_STATUS_NAME, NAMESPACE_SYSTEM,
    RESTORE_STATUS_NAME,
};
use pontoon_model::resource::{CONFIG_MAPS, NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES};
use serde::Serialize;

use crate::fields::Fields;
use crate::outdated::Outdated;
use crate::row::{List, id_of};
use crate::tables::Tables;

/// The backups of a volume.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct BackupFields {
    protection: Protection,
    /// The time and the ID of the last one.
    #[serde(skip_serializing_if = "Option::is_none")]
    at: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    snapshot: Option<String>,
}

impl BackupFields {
    pub fn of(volume: &VolumeBackups) -> Self {
        Self {
            protection: volume.protection,
            at: volume.record.succeeded.map(Timestamp::as_second),
            snapshot: volume.record.snapshot.as_deref().map(cut),
        }
    }
}

/// The backups of the cluster.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ScheduleFields {
    target: String,
    is_off: bool,
    /// The time of the last backup of the cluster's state.
    #[serde(skip_serializing_if = "Option::is_none")]
    at: Option<i64>,
}

impl ScheduleFields {
    pub fn of(cache: &Cache) -> Option<Box<Self>> {
        let settings = backup::settings(cache)?;
        let last = backup::jobs(cache).get(JOB_CLUSTER).and_then(|record| record.succeeded);
        let (target, at) = (cut(&settings.target), last.map(Timestamp::as_second));
        Some(Box::new(Self { target, is_off: settings.is_off, at }))
    }
}

/// The line about backups in the sums of the cluster.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct BackupSummary {
    #[serde(skip_serializing_if = "Option::is_none")]
    schedule: Option<Box<ScheduleFields>>,
    /// The sentence about volumes that have neither copies nor backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    note: Option<String>,
}

impl BackupSummary {
    /// `None` if there is nothing to say, or the user may not list all that it is read from.
    pub fn of(tables: &Tables, sight: Sight) -> Option<Self> {
        let sources = [CONFIG_MAPS, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES];
        if !sources.into_iter().all(|resource| sight.has(resource)) {
            return None;
        }

        let mut settings = tables.rows(List::Configs, &id_of(&settings_key()));
        let schedule = settings.find_map(|row| match &row.fields {
            Fields::Config { backups, .. } => backups.clone(),
            _ => None,
        });
        let unprotected = tables.rows(List::Volumes, "").filter(|row| match &row.fields {
            Fields::Volume(volume) => {
                volume.backup.as_ref().is_some_and(|it| it.protection == Protection::Unprotected)
            }
            _ => false,
        });
        let note = backup::unprotected(unprotected.count()).map(|finding| finding.cause.sentence());
        (schedule.is_some() || note.is_some()).then_some(Self { schedule, note })
    }
}

pub fn settings_key() -> Key {
    Key::new(CONFIG_MAPS, Some(NAMESPACE_SYSTEM), BACKUP_SETTINGS_NAME)
}

/// Marks the rows whose backups a change concerns.
pub(crate) fn mark_dependents(change: &CacheChange, cache: &Cache, outdated: &mut Outdated) {
    let key = &change.key;
    let is_system = key.is(CONFIG_MAPS) && key.namespace() == NAMESPACE_SYSTEM;
    if is_system && key.name == BACKUP_SETTINGS_NAME {
        let claims = cache.entries(PERSISTENT_VOLUME_CLAIMS, None);
        outdated.mark(List::Volumes, claims.map(|(key, _)| key.clone()));
    }

    let is_status = is_system && [BACKUP_STATUS_NAME, RESTORE_STATUS_NAME].contains(&&*key.name);
    let has_paths = is_system && key.name.starts_with(BACKUP_PATHS_PREFIX);
    let is_new_or_gone = key.is(NODES) && change.old.is_some() != change.new.is_some();
    if (is_status || has_paths || is_new_or_gone) && cache.entry(&settings_key()).is_some() {
        outdated.mark(List::Configs, [settings_key()]);
    }
}
