//! Finds the options of backups on pods and containers that have no effect, such as a misspelled
//! hook.

use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::Cache;
use pontoon_controllers::volumes::pods_using_claim;
use pontoon_model::docker::{ContainerSettings, annotation, docker_name};
use pontoon_model::names::{
    ANNOTATION_BACKUP, ANNOTATION_BACKUP_HOOK, ANNOTATION_BACKUP_HOOK_CONTAINER,
    ANNOTATION_BACKUP_HOOK_TIMEOUT, ANNOTATION_CONTAINER,
};
use pontoon_model::pod_state::PodExt;

use super::{Protection, VolumeBackups, finding};
use crate::cause::BackupCause;
use crate::finding::State;
use crate::words::cut;

const KNOWN: [&str; 3] =
    [ANNOTATION_BACKUP_HOOK, ANNOTATION_BACKUP_HOOK_CONTAINER, ANNOTATION_BACKUP_HOOK_TIMEOUT];

/// Adds the first mistake of the pods that use a volume, if the volume is backed up.
pub(super) fn with_mistakes(cache: &Cache, mut volume: VolumeBackups) -> VolumeBackups {
    if volume.protection == Protection::Backups {
        let pods = pods_using_claim(cache, &volume.namespace, &volume.claim);
        let why = pods.iter().filter(|pod| !pod.is_finished()).find_map(|pod| mistake(pod));
        volume
            .findings
            .extend(why.map(|it| finding(State::Warning, BackupCause::InvalidOption(it))));
    }
    volume
}

fn mistake(pod: &Pod) -> Option<String> {
    let annotations = pod.metadata.annotations.as_ref()?;
    let docker: Option<ContainerSettings> = annotation(Some(annotations), ANNOTATION_CONTAINER);
    let mut keys = annotations.keys().chain(docker.iter().flat_map(|it| it.labels.keys()));
    let key = keys.find(|it| it.starts_with(ANNOTATION_BACKUP) && !KNOWN.contains(&it.as_str()))?;

    let owner = docker_name(pod.metadata.name.as_deref()?, Some(annotations));
    Some(if key == ANNOTATION_BACKUP {
        format!("{owner} has {key}, which belongs on the volume")
    } else {
        format!("{owner} has the unknown {}; the known ones are {}", cut(key), KNOWN.join(", "))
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
        assert!(of(json!({ANNOTATION_BACKUP: "false"})).ends_with("belongs on the volume"));
        let misspelled = of(json!({ANNOTATION_CONTAINER: labels}));
        assert!(
            misspelled.starts_with("db has the unknown pontoon.io/backup-hok;"),
            "{misspelled}"
        );
    }
}
