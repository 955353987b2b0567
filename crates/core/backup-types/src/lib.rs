//! The settings of backups off the cluster, and what managers record about them.
//!
//! Each thing that is saved has a [`JobRecord`]. That of a volume is an annotation of its
//! PersistentVolume, and the others are the entries of one ConfigMap. What is due follows from the
//! settings, these records and the time, so a new leader goes on where the last one stopped.

mod archives;
pub mod hooks;
pub mod moment;
mod restores;

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolume, PersistentVolumeClaim};
use pontoon_model::names::{ANNOTATION_BACKUP, ANNOTATION_BACKUP_DUMP, ANNOTATION_BACKUP_HOOK};
use pontoon_model::object::Object;
use serde::{Deserialize, Serialize};

pub use self::archives::ArchiveRecord;
pub use self::restores::{ProofDepth, RestoreRecord, VerifyScope};

/// The entry of the settings in their ConfigMap.
pub const SETTINGS_KEY: &str = "settings.json";

/// The entries of the ConfigMap with the status. Those of nodes have their names after the prefix.
pub const JOB_CLUSTER: &str = "cluster";
pub const JOB_IMAGES: &str = "images";
pub const JOB_PRUNE: &str = "prune";
pub const JOB_CHECK: &str = "check";
pub const JOB_VERIFY: &str = "verify";
pub const JOB_NODE_PREFIX: &str = "node.";

/// The shortest and the longest time between two backups, in seconds.
pub const EVERY_SECONDS: (i64, i64) = (60, 365 * 86_400);
/// The default time between two test restores of a volume.
pub const VERIFY_SECONDS: i64 = 7 * 86_400;
/// How long an application may be paused, by default and at most.
const PAUSE_SECONDS: i64 = 10;
const PAUSE_SECONDS_MAX: i64 = 600;
/// The least time for which a backup may be late before that is a problem.
const GRACE_SECONDS_MIN: i64 = 600;

/// When backups are taken, and how long they are kept. The way to the target is in a Secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupSettings {
    /// The target, for people to read.
    pub target: String,
    pub every_seconds: i64,
    /// The start of one round of backups. The others start at multiples of the interval from it.
    pub start: Timestamp,
    /// When these settings were made. That starts a round, too.
    pub since: Timestamp,
    pub keep: Retention,
    /// The time between two test restores of a volume. Zero: there are none.
    #[serde(default = "default_verify_seconds")]
    pub verify_seconds: i64,
    /// No backups are taken, but the existing ones can be listed and restored.
    #[serde(default)]
    pub is_off: bool,
    /// `None` if nodes get the password and the keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub isolation: Option<Isolation>,
    /// The node that has the target on the same file system as its own data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub same_disk_node: Option<String>,
}

/// A target at which each node reaches only its own backups, and what nodes have seen before.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Isolation {
    pub is_password_exposed: bool,
    /// Nodes have had the password and keys to the server, and so may have read the master key.
    pub is_master_key_exposed: bool,
    /// The ID of the access key, if nodes have had that key.
    pub exposed_key: Option<String>,
}

fn default_verify_seconds() -> i64 {
    VERIFY_SECONDS
}

/// Which backups are kept: the newest ones, and the last one of each of the newest hours, days,
/// weeks and months that have a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Retention {
    pub last: u32,
    pub hourly: u32,
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
    /// For how many days the backups of a deleted volume or node stay after its last one.
    pub deleted_days: u32,
}

impl Default for Retention {
    fn default() -> Self {
        Self { last: 5, hourly: 24, daily: 14, weekly: 8, monthly: 12, deleted_days: 30 }
    }
}

impl BackupSettings {
    /// Reads the settings from their ConfigMap.
    ///
    /// # Errors
    /// When somebody has edited them into something invalid.
    pub fn read(config_map: &Object) -> Result<Self, String> {
        let text = entries(config_map).remove(SETTINGS_KEY).unwrap_or_default();
        let settings: Self = serde_json::from_str(&text).map_err(|error| error.to_string())?;

        let (least, most) = EVERY_SECONDS;
        if !(least..=most).contains(&settings.every_seconds) {
            return Err(format!("everySeconds is not between {least} and {most}"));
        }
        Ok(settings)
    }

    /// Whether these backups survive the loss of a volume's disk. `node` is `None` for a volume on
    /// external storage.
    #[must_use]
    pub fn is_second_copy(&self, node: Option<&str>) -> bool {
        !self.is_off && node.is_none_or(|node| self.same_disk_node.as_deref() != Some(node))
    }

    /// What root on a node can do to the backups of others, and what ends that.
    #[must_use]
    pub fn exposure(&self) -> Vec<String> {
        let reach = "Root on any node with data can read and delete all backups, with the CA's key";
        let sentence = match (&self.isolation, self.target.starts_with('/')) {
            (Some(isolation), _) => return isolation.exposure(),
            (None, true) => format!(
                "{reach}. To end that, run `pontoon backup setup` with an empty directory and a new password, and unmount the share on the workers."
            ),
            (None, false) => format!(
                "{reach}. To end that, run `pontoon backup setup` with an empty prefix, new keys to the bucket and a new password, and revoke the former keys."
            ),
        };
        vec![sentence]
    }

    /// The start of the round that is current at `now`.
    #[must_use]
    pub fn round(&self, now: Timestamp) -> Timestamp {
        let scheduled = self.scheduled_round(now);
        if self.since <= now { scheduled.max(self.since) } else { scheduled }
    }

    /// The start of the first round after `now`.
    #[must_use]
    pub fn next_round(&self, now: Timestamp) -> Timestamp {
        let every = SignedDuration::from_secs(self.every_seconds);
        self.scheduled_round(now).checked_add(every).unwrap_or(now)
    }

    fn scheduled_round(&self, now: Timestamp) -> Timestamp {
        let past = (now.as_second() - self.start.as_second()).rem_euclid(self.every_seconds.max(1));
        Timestamp::from_second(now.as_second() - past).unwrap_or(now)
    }

    /// How old the newest backup of something may become before it is overdue.
    #[must_use]
    pub fn overdue_seconds(&self) -> i64 {
        self.every_seconds + (self.every_seconds / 2).max(GRACE_SECONDS_MIN)
    }
}

impl Isolation {
    fn exposure(&self) -> Vec<String> {
        let key = self.exposed_key.iter().map(|id| {
            format!("Nodes have had the access key {id}. Run `pontoon backup setup` with a new key, and revoke this one.")
        });
        let password = match self.is_master_key_exposed {
            true => {
                "Nodes have had the password that this target began with, and may have opened it. Run `pontoon backup setup` with a new password and an empty prefix or directory."
            }
            false => "Nodes have had the password. Change it with `pontoon backup password`.",
        };
        let is_exposed = self.is_password_exposed || self.is_master_key_exposed;
        key.chain(is_exposed.then(|| password.to_owned())).collect()
    }
}

/// How a job that is repeated has fared.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JobRecord {
    /// When it last succeeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub succeeded: Option<Timestamp>,
    /// The snapshot that it made then. `None` if there was nothing to save.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<String>,
    /// The size of what it saved, or of the repository after a prune or a check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// Present if the last attempt failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<Failure>,
    /// Why a volume cannot be saved at present, although nothing has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub skipped: Option<String>,
}

/// The failed attempts since the last success.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Failure {
    /// The times of the first and of the last attempt.
    pub since: Timestamp,
    pub at: Timestamp,
    pub attempts: u32,
    pub kind: FailureKind,
    pub message: String,
}

/// Where the cause of a [`Failure`] lies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum FailureKind {
    /// The target is down, slow or full, or refuses the credentials or the password.
    Target,
    /// Files of the repository are missing or corrupt.
    Damaged,
    /// The node does not respond, or cannot read the data.
    Node,
    Hook,
    /// The data changes too fast for the pause that is allowed.
    Pause,
    #[serde(other)]
    Other,
}

impl JobRecord {
    /// The record in an annotation of a volume. It is empty if there is none.
    #[must_use]
    pub fn of_volume(volume: &PersistentVolume, annotation: &str) -> Self {
        let text = volume.metadata.annotations.as_ref().and_then(|all| all.get(annotation));
        text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    /// The records in the ConfigMap with the status, by their jobs.
    #[must_use]
    pub fn all_in(config_map: &Object) -> BTreeMap<String, Self> {
        let read = |(job, text): (String, String)| Some((job, serde_json::from_str(&text).ok()?));
        entries(config_map).into_iter().filter_map(read).collect()
    }
}

/// The entries of a ConfigMap.
fn entries(config_map: &Object) -> BTreeMap<String, String> {
    config_map.typed::<ConfigMap>().ok().and_then(|typed| typed.data).unwrap_or_default()
}

/// What a claim says about the backups of its volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimOptions {
    pub is_opted_out: bool,
    /// How long the application may be paused. Zero: not at all.
    pub pause_seconds: i64,
    pub verify: VerifyScope,
    /// What is wrong with the annotations. A mistake stops no backup: the defaults apply.
    pub mistake: Option<String>,
}

impl ClaimOptions {
    /// Reads a claim's annotations. The claim of a pod's `ephemeral` volume has to opt in.
    #[must_use]
    pub fn of(claim: &PersistentVolumeClaim) -> Self {
        let annotation = |name: &str| claim.metadata.annotations.as_ref()?.get(name);
        let mut owners = claim.metadata.owner_references.iter().flatten();
        let is_ephemeral =
            owners.any(|owner| owner.kind == "Pod" && owner.controller == Some(true));
        let mut options = Self {
            is_opted_out: false,
            pause_seconds: PAUSE_SECONDS,
            verify: VerifyScope::default(),
            mistake: None,
        };

        match annotation(ANNOTATION_BACKUP).map(|text| text.trim()) {
            None => options.is_opted_out = is_ephemeral,
            Some("true") => {}
            Some("false") => options.is_opted_out = true,
            Some(text) => text.split(',').for_each(|option| options.set(option.trim())),
        }

        // Otherwise the right to annotate a claim would be the right to run commands in its pods.
        let commands = [ANNOTATION_BACKUP_HOOK, ANNOTATION_BACKUP_DUMP];
        if let Some(name) = commands.into_iter().find(|name| annotation(name).is_some()) {
            options.mistake = Some(format!(
                "{name} does not run from a volume; put it on the pod or the service"
            ));
        }
        options
    }

    fn set(&mut self, option: &str) {
        match (option, option.strip_prefix("pause=").and_then(pontoon_units::parse_seconds)) {
            ("verify=false", _) => self.verify = VerifyScope::Nothing,
            ("verify=files", _) => self.verify = VerifyScope::Files,
            ("verify=true", _) => self.verify = VerifyScope::Application,
            (_, Some(pause @ 0..=PAUSE_SECONDS_MAX)) => self.pause_seconds = pause,
            _ => {
                self.mistake = Some(format!(
                    "{ANNOTATION_BACKUP} must be true, false, or options with commas between them: a pause of up to 10m, such as pause=30s, and verify=files or verify=false"
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rounds_start_with_the_settings_and_then_by_the_schedule() {
        let at = |second: i64| Timestamp::from_second(second).unwrap();
        let settings = BackupSettings {
            target: "/mnt/backups".to_owned(),
            every_seconds: 100,
            start: at(5_030),
            since: at(1_000),
            keep: Retention::default(),
            verify_seconds: 0,
            is_off: false,
            isolation: None,
            same_disk_node: None,
        };

        // At 500, the clock has been set back.
        let cases = [(1_000, 1_000, 1_030), (1_030, 1_030, 1_130), (500, 430, 530)];
        for (now, round, next) in cases {
            assert_eq!(settings.round(at(now)), at(round));
            assert_eq!(settings.next_round(at(now)), at(next));
        }
    }

    #[test]
    fn options_can_be_combined() {
        let metadata = json!({"annotations": {ANNOTATION_BACKUP: "pause=1m, verify=files"}});
        let found =
            ClaimOptions::of(&serde_json::from_value(json!({"metadata": metadata})).unwrap());
        assert_eq!(
            (found.pause_seconds, found.verify, found.mistake),
            (60, VerifyScope::Files, None)
        );
    }

    #[test]
    fn a_mistake_in_a_claim_does_not_opt_out() {
        let pod =
            json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u", "controller": true});
        for (metadata, expected) in [
            (json!({}), (false, 10, false)),
            (json!({"annotations": {ANNOTATION_BACKUP: "false"}}), (true, 10, false)),
            (json!({"annotations": {ANNOTATION_BACKUP: "pause=1m"}}), (false, 60, false)),
            (json!({"annotations": {ANNOTATION_BACKUP: "pause=0"}}), (false, 0, false)),
            (json!({"annotations": {ANNOTATION_BACKUP: "pause=1h"}}), (false, 10, true)),
            (json!({"annotations": {ANNOTATION_BACKUP: "flase"}}), (false, 10, true)),
            (json!({"annotations": {ANNOTATION_BACKUP_HOOK: "id"}}), (false, 10, true)),
            (json!({"ownerReferences": [pod]}), (true, 10, false)),
        ] {
            let claim: PersistentVolumeClaim =
                serde_json::from_value(json!({"metadata": metadata})).unwrap();
            let ClaimOptions { is_opted_out, pause_seconds, mistake, .. } =
                ClaimOptions::of(&claim);
            assert_eq!((is_opted_out, pause_seconds, mistake.is_some()), expected, "{metadata}");
        }
    }
}
