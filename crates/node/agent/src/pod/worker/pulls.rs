//! Pulls the images of a pod's containers and image volumes. Those of volumes are pulled before the
//! sandbox is created, and stay the same until the pod is deleted, as in Kubernetes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ImageVolumeSource, Pod};
use pontoon_agent_state::pod_spec::{find_container, is_docker_container, is_task, spec};
use pontoon_agent_state::{EventCause, image_access};
use pontoon_image::Keychain;
use pontoon_mounts::{PodDirs, PodVolumes};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::PodEvent;
use super::event_recorder::{EventRecorder, PodEventType};
use super::run_files::kept;
use crate::images::{EnsuredImage, ImageUnavailable, ImageUser, LocalImage, PullPolicy};
use crate::pod::kept_files::{KeptFiles, keeps_files};
use crate::pod::pull_secrets::pull_secrets;
use crate::pod::state::{ImageState, KUBELET_BACKOFF, PodState, SandboxState, after};
use crate::shared::WorkerContext;

/// The beginning of the keys of volumes in [`PodState::images`]. Container names have no slash.
const VOLUMES: &str = "volumes/";

fn image_key(volume: &str) -> String {
    format!("{VOLUMES}{volume}")
}

pub(crate) type PullResult = Result<Box<EnsuredImage>, ImageUnavailable>;

/// The pulls of one pod. Dropping it aborts them.
pub(super) struct ImagePuller {
    shared: Arc<WorkerContext>,
    recorder: EventRecorder,
    pod_events: mpsc::UnboundedSender<PodEvent>,
    tasks: JoinSet<()>,
}

impl ImagePuller {
    pub(super) fn new(
        shared: Arc<WorkerContext>,
        recorder: EventRecorder,
        pod_events: mpsc::UnboundedSender<PodEvent>,
    ) -> Self {
        Self { shared, recorder, pod_events, tasks: JoinSet::new() }
    }

    /// Aborts the pulls, and does not wait for their tasks.
    pub(super) fn abort(&mut self) {
        self.tasks = JoinSet::new();
    }

    /// Pulls a container's image in the background; `PodEvent::Pulled` has the result.
    pub(super) fn pull(&mut self, pod: &Pod, state: &mut PodState, name: &str) {
        let Some(container) = find_container(pod, name) else { return };
        let image = container.image.clone().unwrap_or_default();
        if let Some(image) = self.earlier_image(pod, name, &image) {
            // The container keeps the image with which it was created, even if the image's name
            // refers to another image now.
            let ensured = EnsuredImage { image, fetched: false, stale: None };
            return self.pulled(pod, state, name, Duration::ZERO, Ok(Box::new(ensured)));
        }
        let policy = match PullPolicy::parse(container.image_pull_policy.as_deref()) {
            PullPolicy::Always if is_task(pod) => PullPolicy::AlwaysTry,
            policy => policy,
        };
        state.container_mut(name).image = ImageState::Pulling;
        let container = name.to_owned();
        let finished = |took, result| PodEvent::Pulled { container, took, result };
        self.spawn(pod, Some(name), &image, policy, finished);
    }

    /// The image of a container that keeps its files from earlier runs.
    fn earlier_image(&self, pod: &Pod, container: &str, image: &str) -> Option<LocalImage> {
        if !keeps_files(pod, container) {
            return kept(&self.shared, pod, container)?.image();
        }
        let config = &self.shared.config;
        let dirs = PodDirs::new(&config.data_dir, &config.run_dir, pod.metadata.uid.as_ref()?);
        KeptFiles::new(&dirs, container).image(image)
    }

    /// Handles the result of a pull.
    pub(super) fn pulled(
        &self,
        pod: &Pod,
        state: &mut PodState,
        name: &str,
        took: Duration,
        result: PullResult,
    ) {
        let Some(container) = find_container(pod, name) else { return };
        let image = container.image.clone().unwrap_or_default();
        match result {
            Ok(ensured) => {
                let message = if ensured.fetched {
                    format!("Successfully pulled image \"{image}\" in {}ms", took.as_millis())
                } else {
                    format!("Container image \"{image}\" already present on machine")
                };
                self.record_pulled(pod, Some(name), &image, &ensured, message);
                let container_state = state.container_mut(name);
                container_state.image = ImageState::Ready;
                container_state.image_id = ensured.image.id.clone();
                state.images.insert(name.to_owned(), ensured.image);
            }
            Err(error) => self.pull_failed(pod, state, name, &image, error),
        }
    }

    fn pull_failed(
        &self,
        pod: &Pod,
        state: &mut PodState,
        name: &str,
        image: &str,
        error: ImageUnavailable,
    ) {
        let now = self.shared.now();
        let container_state = state.container_mut(name);
        let pause = KUBELET_BACKOFF.delay(container_state.image_failures);
        container_state.image_failures = container_state.image_failures.saturating_add(1);
        container_state.image = ImageState::Failed {
            failed_at: now,
            retry_at: after(now, pause),
            reason: error.reason,
            message: error.message.clone(),
        };
        // The other reasons are `ErrImageNeverPull` and `InvalidImageName`: nothing was pulled.
        let message = match error.reason {
            "ErrImagePull" => format!("Failed to pull image \"{image}\": {}", error.message),
            _ => error.message,
        };
        self.recorder.warn(pod, Some(name), "Failed", message);
        self.recorder.warn(pod, Some(name), "Failed", format!("Error: {}", error.reason));
        if error.reason == "ErrImagePull" {
            let message = format!("Back-off pulling image \"{image}\"");
            self.recorder.normal(pod, Some(name), "BackOff", message);
        }
    }

    /// Pulls the images that volumes lack, in the background. Returns whether there are any.
    pub(super) fn pull_volume_images(&mut self, pod: &Pod, state: &PodState) -> bool {
        let volumes = spec(pod).volumes.iter().flatten();
        let missing: Vec<(&str, &ImageVolumeSource)> = volumes
            .filter_map(|volume| Some((volume.name.as_str(), volume.image.as_ref()?)))
            .filter(|(volume, _)| !state.images.contains_key(&image_key(volume)))
            .collect();
        // Drop the tasks of pulls that have ended.
        while self.tasks.try_join_next().is_some() {}
        if self.tasks.is_empty() {
            for (volume, source) in &missing {
                let reference = source.reference.as_deref().unwrap_or_default();
                let (volume, image) = ((*volume).to_owned(), reference.to_owned());
                let policy = PullPolicy::parse(source.pull_policy.as_deref());
                let finished = |_, result| PodEvent::VolumePulled { volume, image, result };
                self.spawn(pod, None, reference, policy, finished);
            }
        }
        !missing.is_empty()
    }

    /// Handles the result of a pull.
    pub(super) fn volume_pulled(
        &self,
        pod: &Pod,
        state: &mut PodState,
        volume: &str,
        image: &str,
        result: PullResult,
    ) {
        let next_attempt = match result {
            Ok(ensured) => {
                let message = match ensured.fetched {
                    true => format!("Successfully pulled image \"{image}\""),
                    false => format!("Image \"{image}\" already present on machine"),
                };
                self.record_pulled(pod, None, image, &ensured, message);
                state.images.insert(image_key(volume), ensured.image);
                Timestamp::MIN
            }
            Err(error) => {
                let why = error.message;
                let message = format!("Failed to pull image \"{image}\" of volume {volume}: {why}");
                self.recorder.warn(pod, None, "Failed", message);
                state.delay_sandbox(self.shared.now())
            }
        };
        if let SandboxState::Failed { retry_at } = &mut state.sandbox {
            *retry_at = next_attempt;
        }
    }

    /// Pulls an image if necessary, and sends the worker the event that `finished` returns.
    fn spawn(
        &mut self,
        pod: &Pod,
        container: Option<&str>,
        image: &str,
        policy: PullPolicy,
        finished: impl FnOnce(Duration, PullResult) -> PodEvent + Send + 'static,
    ) {
        if !self.shared.images.is_present(image, policy) && policy != PullPolicy::Never {
            self.recorder.normal(pod, container, "Pulling", format!("Pulling image \"{image}\""));
        }
        let namespace = pod.metadata.namespace.clone();
        let proven = self.proven_images(pod, container);
        let user = ImageUser { keychain: self.keychain(pod), namespace, proven };
        let image = image.to_owned();
        let (images, pod_events) = (self.shared.images.clone(), self.pod_events.clone());
        // Drop the tasks of pulls that have ended.
        while self.tasks.try_join_next().is_some() {}
        let pulling = async move {
            let started_at = tokio::time::Instant::now();
            let result = images.ensure(&image, policy, &user).await.map(Box::new);
            // The pod worker may have ended already.
            drop(pod_events.send(finished(started_at.elapsed(), result)));
        };
        self.tasks.spawn(pulling.boxed());
    }

    fn record_pulled(
        &self,
        pod: &Pod,
        container: Option<&str>,
        image: &str,
        ensured: &EnsuredImage,
        message: String,
    ) {
        let cause = ensured.fetched.then(|| EventCause::ImagePulled(image.to_owned()));
        self.recorder.record(pod, container, (PodEventType::Normal, "Pulled"), message, cause);
        if let Some(why) = &ensured.stale {
            let message = format!(
                "Using the local image \"{image}\", because a newer one was not pulled: {why}"
            );
            self.recorder.warn(pod, container, "PullFailed", message);
        }
    }

    /// See [`ImageUser::proven`].
    fn proven_images(&self, pod: &Pod, container: Option<&str>) -> Option<Vec<String>> {
        // Only root can use `docker run`, but others can add an ephemeral container to its pod.
        let is_own = spec(pod).containers.iter().any(|it| Some(it.name.as_str()) == container);
        if is_docker_container(pod) && is_own {
            return None;
        }
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        image_access::proven_images(&self.shared.assignments.borrow(), namespace)
    }

    /// The pod's credentials for registries.
    fn keychain(&self, pod: &Pod) -> Keychain {
        let (keychain, problems) = pull_secrets(pod, &self.shared.assignments.borrow());
        if !problems.is_empty() {
            let message = format!(
                "Unable to retrieve some image pull secrets ({}); attempting to pull the image may not succeed.",
                problems.join("; ")
            );
            self.recorder.warn(pod, None, "FailedToRetrieveImagePullSecret", message);
        }
        keychain
    }
}

/// Mounts the images of all volumes in the mount namespace of process `pid`.
pub(super) async fn mount_volume_images(
    volumes: &mut PodVolumes,
    state: &mut PodState,
    pid: u32,
) -> io::Result<()> {
    let images = &state.images;
    let layers = |volume: &str| Some(images.get(&image_key(volume))?.layers.clone());
    let mounted = volumes.mount_images(pid, &layers).await;
    if mounted.is_err() {
        // The layers may have been removed meanwhile: ensure that the images are present.
        state.images.retain(|key, _| !key.starts_with(VOLUMES));
    }
    mounted
}
