//! Image volumes: the files of an image, mounted read-only in the sandbox. Their images are pulled
//! before that is created, and stay the same until the pod is deleted, as in Kubernetes.

use std::io;

use futures::FutureExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ImageVolumeSource;
use pontoon_agent_state::EventCause;
use pontoon_agent_state::pod_spec::spec;

use super::{PodEvent, PodEventType, PodWorker};
use crate::images::{EnsuredImage, ImageUnavailable, PullPolicy};
use crate::pod::state::SandboxState;

/// The beginning of the keys of volumes in [`PodState::images`](crate::pod::state::PodState). Names
/// of containers have no slash.
const VOLUMES: &str = "volumes/";

fn image_key(volume: &str) -> String {
    format!("{VOLUMES}{volume}")
}

impl PodWorker {
    /// Pulls the images that volumes lack, in the background. Returns whether there are any.
    pub(super) fn pull_volume_images(&mut self) -> bool {
        let pod = self.pod.clone();
        let volumes = spec(&pod).volumes.iter().flatten();
        let missing: Vec<(&str, &ImageVolumeSource)> = volumes
            .filter_map(|volume| Some((volume.name.as_str(), volume.image.as_ref()?)))
            .filter(|(volume, _)| !self.state.images.contains_key(&image_key(volume)))
            .collect();
        // Drop the tasks of pulls that have ended.
        while self.pulls.try_join_next().is_some() {}
        if self.pulls.is_empty() {
            for (volume, source) in &missing {
                self.pull_volume_image(volume, source);
            }
        }
        !missing.is_empty()
    }

    /// Pulls an image if necessary; `PodEvent::VolumePulled` has the result.
    fn pull_volume_image(&mut self, volume: &str, source: &ImageVolumeSource) {
        let volume = volume.to_owned();
        let image = source.reference.clone().unwrap_or_default();
        let policy = PullPolicy::parse(source.pull_policy.as_deref());
        if !self.shared.images.is_present(&image, policy) && policy != PullPolicy::Never {
            let message = format!("Pulling image \"{image}\"");
            self.record_event(PodEventType::Normal, "Pulling", message);
        }
        let keychain = self.keychain();
        let (images, pod_events) = (self.shared.images.clone(), self.pod_events.clone());
        let pulling = async move {
            let result = images.ensure(&image, policy, &keychain).await.map(Box::new);
            // The pod worker may have ended already.
            drop(pod_events.send(PodEvent::VolumePulled { volume, image, result }));
        };
        self.pulls.spawn(pulling.boxed());
    }

    /// Handles the result of a pull.
    pub(super) fn volume_pulled(
        &mut self,
        volume: &str,
        image: &str,
        result: Result<Box<EnsuredImage>, ImageUnavailable>,
    ) {
        let next_attempt = match result {
            Ok(ensured) => {
                let message = match ensured.fetched {
                    true => format!("Successfully pulled image \"{image}\""),
                    false => format!("Image \"{image}\" already present on machine"),
                };
                let cause = ensured.fetched.then(|| EventCause::ImagePulled(image.to_owned()));
                self.record(None, (PodEventType::Normal, "Pulled"), message, cause);
                if let Some(why) = &ensured.stale {
                    let message = format!(
                        "Using the local image \"{image}\", because a newer one was not pulled: {why}"
                    );
                    self.record_event(PodEventType::Warning, "PullFailed", message);
                }
                self.state.images.insert(image_key(volume), ensured.image);
                Timestamp::MIN
            }
            Err(error) => {
                let why = error.message;
                let message = format!("Failed to pull image \"{image}\" of volume {volume}: {why}");
                self.record_event(PodEventType::Warning, "Failed", message);
                self.delay_sandbox()
            }
        };
        if let SandboxState::Failed { retry_at } = &mut self.state.sandbox {
            *retry_at = next_attempt;
        }
    }

    /// Mounts the images of all volumes in the mount namespace of process `pid`.
    pub(super) async fn mount_volume_images(&mut self, pid: u32) -> io::Result<()> {
        let images = &self.state.images;
        let layers = |volume: &str| Some(images.get(&image_key(volume))?.layers.clone());
        let mounted = self.volumes.mount_images(pid, &layers).await;
        if mounted.is_err() {
            // The layers may have been removed meanwhile: ensure that the images are present.
            self.state.images.retain(|key, _| !key.starts_with(VOLUMES));
        }
        mounted
    }
}
