//! Hooks: commands such as `pg_dump` that run in a container before its volumes are saved.
//!
//! A hook is an annotation of a pod, or a label of one of Docker's containers. Whoever can set
//! these can already run any program in the pod. That is not so for the annotations of a claim.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Pod};
use pontoon_agent::{Agent, ContainerKey, UsedVolumes};
use pontoon_container::ExecSpec;
use pontoon_model::backups::FailureKind;
use pontoon_model::docker::{ContainerSettings, annotation};
use pontoon_model::names::{
    ANNOTATION_BACKUP_HOOK, ANNOTATION_BACKUP_HOOK_CONTAINER, ANNOTATION_BACKUP_HOOK_TIMEOUT,
    ANNOTATION_CONTAINER, ANNOTATION_DOCKER_NAME,
};
use pontoon_model::settings::seconds;
use pontoon_model::volumes::claim_name;
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::offsite::requests::JobError;

/// How long a hook may take, by default and at most, in seconds.
const TIMEOUT_SECONDS: u64 = 600;
const TIMEOUT_SECONDS_MAX: u64 = 6 * 3_600;
/// How much of the end of a failed hook's output is reported.
const OUTPUT_BYTES_MAX: usize = 500;
/// How long output is awaited after the exit. A program that the hook has left behind may hold the
/// pipes open forever.
const OUTPUT_WAIT: Duration = Duration::from_secs(1);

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
        let annotations = pod.metadata.annotations.as_ref();
        let docker: Option<ContainerSettings> = annotation(annotations, ANNOTATION_CONTAINER);
        let option = |name: &str| {
            let label = || docker.as_ref()?.labels.get(name);
            annotations.and_then(|all| all.get(name)).or_else(label).cloned()
        };
        let Some(command) = option(ANNOTATION_BACKUP_HOOK) else { return Ok(None) };
        let owner = option(ANNOTATION_DOCKER_NAME).or_else(|| pod.metadata.name.clone());
        let owner = owner.unwrap_or_default();
        let invalid = |why: String| failure(&owner, &format!("is invalid: {why}"));

        let timeout =
            option(ANNOTATION_BACKUP_HOOK_TIMEOUT).map_or(Some(TIMEOUT_SECONDS), |text| {
                u64::try_from(seconds(&text)?)
                    .ok()
                    .filter(|it| (1..=TIMEOUT_SECONDS_MAX).contains(it))
            });
        let timeout = timeout.map(Duration::from_secs).ok_or_else(|| {
            invalid(format!("{ANNOTATION_BACKUP_HOOK_TIMEOUT} is not a time from 1s to 6h"))
        })?;
        let container = container(pod, option(ANNOTATION_BACKUP_HOOK_CONTAINER), volumes);
        let container = container.ok_or_else(|| {
            invalid(format!("{ANNOTATION_BACKUP_HOOK_CONTAINER} names no container of the pod"))
        })?;

        // Anything but a JSON array is for the shell, also `[ -f x ] && …`.
        let argv = serde_json::from_str(&command);
        let argv = argv.unwrap_or_else(|_| vec!["/bin/sh".to_owned(), "-c".to_owned(), command]);
        let container =
            ContainerKey { pod: pod.metadata.uid.clone().unwrap_or_default(), container };
        Ok(Some(Self { owner, container, argv, timeout }))
    }

    /// Runs the command, and kills it at the time limit. Does nothing if the container is not
    /// running: its files are at rest then, and may be needed most.
    pub(super) async fn run(&self, agent: &Agent) -> Result<(), JobError> {
        let containers = agent.containers();
        if !containers.is_running(&self.container) || containers.is_frozen(&self.container) {
            return Ok(());
        }

        let (mut output, mut errors) = (Vec::new(), Vec::new());
        let running = async {
            let spec = ExecSpec { argv: self.argv.clone(), ..ExecSpec::default() };
            let session = containers.exec_in(&self.container, spec).await;
            let session = session.map_err(|error| error.to_string())?;
            let (stdout, stderr) = (session.stdout, session.stderr);
            let reading =
                async { tokio::join!(tail(stdout, &mut output), tail(stderr, &mut errors)) };
            let (mut reading, mut exit) = (Box::pin(reading), Box::pin(session.exit.wait()));

            let exit = tokio::select! {
                _ = &mut reading => exit.await,
                ended = &mut exit => {
                    drop(tokio::time::timeout(OUTPUT_WAIT, reading).await);
                    ended
                }
            };
            exit.map(|exit| exit.code).map_err(|error| error.to_string())
        };

        let what = match tokio::time::timeout(self.timeout, running).await {
            Ok(Ok(0)) => return Ok(()),
            Ok(Ok(code)) => format!("exited with code {code}"),
            Ok(Err(error)) => format!("cannot run: {error}"),
            Err(_) => format!("did not end within {} s", self.timeout.as_secs()),
        };
        let text = String::from_utf8_lossy(if errors.is_empty() { &output } else { &errors });
        let words: Vec<&str> = text.split_whitespace().collect();
        let colon = if words.is_empty() { "" } else { ": " };
        Err(failure(&self.owner, &format!("{what}{colon}{}", words.join(" "))))
    }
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

/// Reads a stream to its end, and keeps the last bytes.
async fn tail(stream: Option<impl AsyncRead + Unpin>, kept: &mut Vec<u8>) {
    let Some(mut stream) = stream else { return };
    let mut buffer = vec![0; 16 << 10];
    while let Ok(count @ 1..) = stream.read(&mut buffer).await {
        kept.extend_from_slice(&buffer[..count]);
        kept.drain(..kept.len().saturating_sub(OUTPUT_BYTES_MAX));
    }
}

#[cfg(test)]
mod tests {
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

    #[tokio::test]
    async fn only_the_end_of_the_output_is_kept() {
        let (output, mut kept) = ([vec![b'a'; 100_000], b"end".to_vec()].concat(), Vec::new());
        tail(Some(&output[..]), &mut kept).await;
        assert_eq!((kept.len(), kept.ends_with(b"end")), (OUTPUT_BYTES_MAX, true));
    }
}
