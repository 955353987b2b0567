//! Finds the options of backups on pods and containers that have no effect, such as a misspelled
//! hook.

use k8s_openapi::api::core::v1::Pod;
use pontoon_backup_types::hooks::DumpOptions;
use pontoon_cache::Cache;
use pontoon_controllers::volumes::binds::{BindRecord, pods_saving};
use pontoon_controllers::volumes::pods_using_claim;
use pontoon_model::docker::{ContainerSettings, annotation, docker_name};
use pontoon_model::names::{self, ANNOTATION_BACKUP, ANNOTATION_BACKUP_HOOK, ANNOTATION_CONTAINER};
use pontoon_model::pod_state::PodExt;

use super::{Protection, VolumeBackups, finding};
use crate::cause::BackupCause;
use crate::finding::State;
use crate::words::cut;

const KNOWN: &[&str] = &[
    ANNOTATION_BACKUP_HOOK,
    names::ANNOTATION_BACKUP_HOOK_CONTAINER,
    names::ANNOTATION_BACKUP_HOOK_TIMEOUT,
    names::ANNOTATION_BACKUP_DUMP,
    names::ANNOTATION_BACKUP_DUMP_VOLUME,
    names::ANNOTATION_BACKUP_LOAD,
    names::ANNOTATION_BACKUP_VERIFY,
    names::ANNOTATION_BACKUP_VERIFY_TIMEOUT,
    names::ANNOTATION_BACKUP_PATHS,
    names::ANNOTATION_BACKUP_EXCLUDE,
];

/// Adds the first mistake of the pods that use a volume, if the volume is backed up.
pub(super) fn with_mistakes(cache: &Cache, mut volume: VolumeBackups) -> VolumeBackups {
    if volume.protection == Protection::Backups {
        let pods = match BindRecord::named(cache, &volume.claim) {
            Some(record) => pods_saving(cache, &record.volume),
            None => pods_using_claim(cache, &volume.namespace, &volume.claim),
        };
        let why = pods.iter().filter(|pod| !pod.is_finished()).find_map(|pod| mistake(pod));
        volume
            .findings
            .extend(why.map(|it| finding(State::Warning, BackupCause::InvalidOption(it))));
    }
    volume
}

fn mistake(pod: &Pod) -> Option<String> {
    let annotations = pod.metadata.annotations.as_ref()?;
    let owner = docker_name(pod.metadata.name.as_deref()?, Some(annotations));
    if let Err(why) = DumpOptions::of(pod) {
        return Some(format!("{owner} is backed up without a dump: {why}"));
    }

    let docker: Option<ContainerSettings> = annotation(Some(annotations), ANNOTATION_CONTAINER);
    let mut keys = annotations.keys().chain(docker.iter().flat_map(|it| it.labels.keys()));
    let key = keys.find(|it| it.starts_with(ANNOTATION_BACKUP) && !KNOWN.contains(&it.as_str()))?;

    Some(if key == ANNOTATION_BACKUP {
        format!("{owner} has {key}, which only works on volumes; set it on the volume instead")
    } else {
        format!(
            "{owner} has the unknown option {}; valid options are {}",
            cut(key),
            KNOWN.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn an_option_without_effect_is_a_mistake() {
        let of = |annotations: Value| {
            let pod = json!({"metadata": {"name": "db", "annotations": annotations}});
            mistake(&serde_json::from_value(pod).unwrap()).unwrap_or_default()
        };
        let labels = json!({"labels": {"pontoon.io/backup-hok": "dump"}}).to_string();

        assert_eq!(of(json!({ANNOTATION_BACKUP_HOOK: "dump", "example.com/backup": ""})), "");
        assert!(of(json!({ANNOTATION_BACKUP: "false"})).ends_with("on the volume instead"));
        assert!(of(json!({names::ANNOTATION_BACKUP_DUMP: "pg"})).contains("without a dump"));
        let misspelled = of(json!({ANNOTATION_CONTAINER: labels}));
        assert!(
            misspelled.starts_with("db has the unknown option pontoon.io/backup-hok;"),
            "{misspelled}"
        );
    }
}
