//! Hooks: commands such as `pg_dump` that run in a container before its volumes are saved.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Pod};
use pontoon_agent::{Agent, ContainerKey, UsedVolumes};
use pontoon_backup_types::FailureKind;
use pontoon_backup_types::hooks::{option, timeout};
use pontoon_container::ExecSpec;
use pontoon_local_databases::hook_command::{argv_with, checks_pipes, finish_within};
use pontoon_model::names::{
    ANNOTATION_BACKUP_HOOK, ANNOTATION_BACKUP_HOOK_CONTAINER, ANNOTATION_DOCKER_NAME,
};
use pontoon_model::volumes::claim_name;

use pontoon_data_wire::backup::requests::JobError;

/// How long a hook may take by default.
const TIMEOUT: Duration = Duration::from_mins(10);
const PIPE_ADVICE: &str =
    r#" (a pipe fails if any command in it fails, unless the hook is ["sh", "-c", "SCRIPT"])"#;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Hook {
    /// The name by which users know the pod.
    pub owner: String,
    container: ContainerKey,
    argv: Vec<String>,
    timeout: Duration,
}

impl Hook {
    /// The hook of a pod that uses these volumes, if it has one.
    pub(super) fn of(pod: &Pod, volumes: &UsedVolumes) -> Result<Option<Self>, JobError> {
        let Some(command) = option(pod, ANNOTATION_BACKUP_HOOK) else { return Ok(None) };
        let owner = owner_of(pod);
        let invalid = |why: String| failure(&owner, &format!("is invalid: {why}"));

        let timeout = timeout(pod).map_err(invalid)?.unwrap_or(TIMEOUT);
        let container = container(pod, option(pod, ANNOTATION_BACKUP_HOOK_CONTAINER), volumes);
        let container = container.ok_or_else(|| {
            invalid(format!(
                "{ANNOTATION_BACKUP_HOOK_CONTAINER} doesn't match any container in the pod"
            ))
        })?;

        let argv = argv_with("-c", &command);
        let container =
            ContainerKey { pod: pod.metadata.uid.clone().unwrap_or_default(), container };
        Ok(Some(Self { owner, container, argv, timeout }))
    }

    /// Runs the command, and kills it at the time limit. Does nothing if the container is not
    /// running: its files are at rest then, and may be needed most.
    pub(super) async fn run(&self, agent: &Agent) -> Result<(), JobError> {
        if !runs(agent, &self.container) {
            return Ok(());
        }

        let spec = ExecSpec { argv: self.argv.clone(), ..ExecSpec::default() };
        let advice = if checks_pipes(&self.argv) { PIPE_ADVICE } else { "" };
        let result = match agent.containers().exec_in(&self.container, spec).await {
            Ok(session) => {
                finish_within(session, self.timeout).await.map_err(|failed| failed.what + advice)
            }
            Err(error) => Err(format!("cannot run: {error}")),
        };
        result.map_err(|what| failure(&self.owner, &what))
    }
}

/// The name by which users know a pod.
pub(super) fn owner_of(pod: &Pod) -> String {
    option(pod, ANNOTATION_DOCKER_NAME).or_else(|| pod.metadata.name.clone()).unwrap_or_default()
}

/// Whether a container can run a command.
pub(super) fn runs(agent: &Agent, container: &ContainerKey) -> bool {
    let containers = agent.containers();
    containers.is_running(container) && !containers.is_frozen(container)
}

fn failure(owner: &str, what: &str) -> JobError {
    JobError::new(FailureKind::Hook, format!("the hook of {owner} {what}"))
}

/// The container with this name. Without a name, the first that mounts one of the claims, or else
/// the first of all.
fn container(pod: &Pod, name: Option<String>, volumes: &UsedVolumes) -> Option<String> {
    let spec = pod.spec.as_ref()?;
    if let Some(name) = name {
        let mut all = spec.containers.iter().chain(spec.init_containers.iter().flatten());
        return all.any(|container| container.name == name).then_some(name);
    }

    let pod_name = pod.metadata.name.as_deref().unwrap_or_default();
    let is_saved = |name: &str| {
        let volume = spec.volumes.iter().flatten().find(|volume| volume.name == name);
        let claim = volume.and_then(|volume| claim_name(pod_name, volume));
        claim.is_some_and(|claim| volumes.claims.iter().any(|(_, saved)| *saved == claim))
    };
    let mounts_one = |container: &&Container| {
        container.volume_mounts.iter().flatten().any(|mount| is_saved(&mount.name))
    };
    Some(spec.containers.iter().find(mounts_one).or(spec.containers.first())?.name.clone())
}

#[cfg(test)]
mod tests {
    use pontoon_model::names::{ANNOTATION_BACKUP_HOOK_TIMEOUT, ANNOTATION_CONTAINER};
    use serde_json::{Value, json};

    use super::*;

    fn hook(annotations: Value) -> Result<Option<(String, Vec<String>, u64)>, JobError> {
        let mount = json!({"name": "data", "mountPath": "/data"});
        let pod = json!({
            "metadata": {"name": "db-0", "namespace": "n", "uid": "u", "annotations": annotations},
            "spec": {
                "containers": [{"name": "proxy"}, {"name": "db", "volumeMounts": [mount]}],
                "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "rows"}}],
            },
        });
        let claims = vec![("n".to_owned(), "rows".to_owned())];
        let volumes = UsedVolumes { directories: Vec::new(), claims };
        let hook = Hook::of(&serde_json::from_value(pod).unwrap(), &volumes)?;
        Ok(hook.map(|hook| (hook.container.container, hook.argv, hook.timeout.as_secs())))
    }

    #[test]
    fn a_hook_runs_in_the_container_that_has_the_volume() {
        let expect = |container: &str, argv: &[&str], timeout: u64| {
            let argv: Vec<String> = argv.iter().map(|word| (*word).to_owned()).collect();
            Ok(Some((container.to_owned(), argv, timeout)))
        };
        let labels = json!({"labels": {ANNOTATION_BACKUP_HOOK: "[ -f x ]"}}).to_string();
        let stated = json!({
            ANNOTATION_BACKUP_HOOK: r#"["dump", "-f"]"#,
            ANNOTATION_BACKUP_HOOK_CONTAINER: "proxy",
            ANNOTATION_BACKUP_HOOK_TIMEOUT: "1h",
        });

        assert_eq!(hook(json!({})), Ok(None));
        assert_eq!(hook(stated), expect("proxy", &["dump", "-f"], 3_600));
        assert_eq!(
            hook(json!({ANNOTATION_CONTAINER: labels})),
            expect("db", &["/bin/sh", "-c", "[ -f x ]"], 600)
        );
    }

    #[test]
    fn a_hook_with_a_wrong_option_fails_the_backup() {
        for (option, value) in [
            (ANNOTATION_BACKUP_HOOK_CONTAINER, "other"),
            (ANNOTATION_BACKUP_HOOK_TIMEOUT, "0"),
            (ANNOTATION_BACKUP_HOOK_TIMEOUT, "7h"),
        ] {
            let error = hook(json!({ANNOTATION_BACKUP_HOOK: "dump", option: value})).unwrap_err();
            assert_eq!(error.kind, FailureKind::Hook);
            assert!(error.message.contains(option), "{}", error.message);
        }
    }
}
