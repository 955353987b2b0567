//! Stages a volume, and publishes it for a pod.

use std::sync::Arc;
use std::time::Duration;

use pontoon_csi::Capabilities;
use pontoon_csi::messages::{PublishRequest, StageRequest, Texts};
use tokio::time::Instant;
use tracing::{info, warn};

use super::super::drivers::Driver;
use super::super::records::Record;
use super::super::requests::{TOKENS, capability, check_lifecycle, group_to_set, volume_context};
use super::super::state::{Attempts, Progress, Publication, PublicationKey, Setback, Wish};
use super::super::volume::{Attachment, CsiVolume, DriverSettings};
use super::{VolumeTask, failed, path_for};
use crate::ownership::set_group;

/// How often a driver with `requiresRepublish` is called. Kubelet does so about as often.
const REPUBLISH_INTERVAL: Duration = Duration::from_secs(60);

/// Kubelet's message.
const IN_USE: &str =
    "volume uses the ReadWriteOncePod access mode and is already in use by another pod";

/// What both calls need.
struct Call<'a> {
    volume: &'a CsiVolume,
    settings: DriverSettings,
    driver: Driver,
    capabilities: Capabilities,
    /// `None` if the volume needs none.
    attachment: Option<Attachment>,
}

impl Call<'_> {
    fn publish_context(&self) -> Texts {
        self.attachment.as_ref().map(|it| it.publish_context.clone()).unwrap_or_default()
    }
}

impl VolumeTask {
    /// Makes one attempt, and tells the pod what has come of it.
    pub(super) async fn publish(&self, key: &PublicationKey) {
        let found = self.with(|state| state.publications.get(key).cloned());
        let Some(Publication { wish: Wish::Published(volume), progress, .. }) = found else {
            return;
        };
        let result = self.try_publish(key, &volume, progress).await;

        let now = Instant::now();
        let news = self.if_wanted(key, |publication| match result {
            Ok(()) => {
                publication.progress = Progress::Done;
                publication.attempts = Attempts::again_at(now + REPUBLISH_INTERVAL);
                Some(Ok(()))
            }
            Err(setback) => publication.attempts.note(setback, now).map(Err),
        });
        match (news.flatten(), progress) {
            (None, _) | (Some(Ok(())), Progress::Done) => {}
            (Some(Err(problem)), Progress::Done) => {
                let message =
                    format!("cannot publish the volume {:?} again: {problem}", volume.name);
                self.cluster.record(&volume.pod, true, "FailedMount", message);
            }
            (Some(news), _) => {
                match news {
                    Ok(()) => {
                        info!(volume = %self.key, pod = volume.pod.name, "published a volume")
                    }
                    Err(problem) => warn!(volume = %self.key, problem, "cannot publish a volume"),
                }
                self.cluster.wake_pod(&volume.pod.uid);
            }
        }
    }

    /// Changes a publication, unless its pod has gone meanwhile.
    fn if_wanted<T>(
        &self,
        key: &PublicationKey,
        change: impl FnOnce(&mut Publication) -> T,
    ) -> Option<T> {
        self.with(|state| {
            let found = state.publications.get_mut(key);
            found.filter(|one| matches!(one.wish, Wish::Published(_))).map(change)
        })
    }

    async fn try_publish(
        &self,
        key: &PublicationKey,
        volume: &Arc<CsiVolume>,
        progress: Progress,
    ) -> Result<(), Setback> {
        let settings = self.cluster.settings(&volume.driver);
        if progress == Progress::Done && !settings.as_ref().is_ok_and(|it| it.wants_republish) {
            return Ok(());
        }
        // The scheduler sees to this, but a pod can name its node.
        if progress == Progress::Absent
            && volume.access_modes.iter().any(|mode| mode == "ReadWriteOncePod")
            && self.with(|state| state.is_published_besides(&volume.pod.uid))
        {
            return Err(Setback::Waiting(IN_USE.to_owned()));
        }
        let call = self.prepare(volume, settings.map_err(Setback::Waiting)?).await?;
        if progress == Progress::Done {
            return Ok(call.driver.client.publish(&self.publish_request(&call).await?).await?);
        }

        self.check_attachment(key, &call, progress).await?;
        if volume.claim.is_some() && !self.with(|state| state.is_staged) {
            self.stage(&call).await?;
        }
        let (request, record) = (self.publish_request(&call).await?, Record::of_pod(volume));
        // From here on, the pod's removal waits for the driver.
        if self.if_wanted(key, |it| it.progress = Progress::Uncertain).is_none() {
            return Err(Setback::Waiting("the pod is being removed".to_owned()));
        }
        self.write(&record).await?;
        if let Err(error) = call.driver.client.publish(&request).await {
            // A driver may refuse to unpublish what it has never published.
            if error.is_final()
                && progress == Progress::Absent
                && self.remove(&record).await.is_ok()
            {
                self.with(|state| {
                    state.publications.entry(key.clone()).and_modify(|publication| {
                        publication.progress = Progress::Absent;
                    });
                });
            }
            return Err(error.into());
        }

        if let Some(group) = group_to_set(volume, &call.settings, call.capabilities) {
            let only_if_needed = volume.pod.trusts_root_group;
            let own =
                self.node.on_disk(move |root| set_group(&record.path(root), group, only_if_needed));
            own.await.map_err(|error| failed("give the volume to the fsGroup", &error))?;
        }
        // A volume that has grown while no pod used it has its size before the pod starts.
        if volume.claim.is_some() && !volume.read_only {
            self.expand(volume).await;
        }
        Ok(())
    }

    async fn prepare<'a>(
        &self,
        volume: &'a CsiVolume,
        settings: DriverSettings,
    ) -> Result<Call<'a>, Setback> {
        check_lifecycle(volume, &settings).map_err(Setback::Waiting)?;
        let driver = self.driver()?;

        let mut attachment = None;
        if volume.claim.is_some() && !settings.skips_attachment {
            self.cluster.set_in_use(self.key.id(), true);
            attachment = Some(self.cluster.attachment(self.key.id()).map_err(Setback::Waiting)?);
        }
        let capabilities = driver.client.capabilities().await?;
        Ok(Call { volume, settings, driver, capabilities, attachment })
    }

    /// Fails while the volume is staged from an earlier attachment, and has it released. The node
    /// was fenced since, so that mount knows nothing of what other nodes have written.
    async fn check_attachment(
        &self,
        key: &PublicationKey,
        call: &Call<'_>,
        progress: Progress,
    ) -> Result<(), Setback> {
        let staged = self.with(|state| state.stage.as_ref()?.attachment().map(str::to_owned));
        if staged.zip(call.attachment.as_ref()).is_none_or(|(staged, now)| staged == now.uid) {
            return Ok(());
        }

        if progress == Progress::Uncertain {
            self.unpublish(key).await;
        }
        self.with(|state| state.was_vacated = true);
        Err(Setback::Waiting("the driver has yet to unmount it after an earlier attachment".into()))
    }

    async fn stage(&self, call: &Call<'_>) -> Result<(), Setback> {
        let Call { volume, driver, capabilities, attachment, .. } = call;
        let secrets = self.secret(volume.stage_secret.as_ref().filter(|_| capabilities.stages))?;

        // An earlier record is kept: a block volume is staged under the name that it had first.
        let earlier = self.with(|state| state.stage.clone());
        let is_first = earlier.is_none();
        let uid = attachment.as_ref().map(|attachment| attachment.uid.clone());
        let new = || Record::of_node(volume, uid, capabilities.stages);
        let record =
            earlier.filter(|it| it.is_staged() || !capabilities.stages).unwrap_or_else(new);
        self.with(|state| {
            (state.stage, state.unstaging) = (Some(record.clone()), Attempts::default())
        });
        self.write(&record).await?;

        if capabilities.stages {
            let request = StageRequest {
                volume_id: volume.handle.clone(),
                publish_context: call.publish_context(),
                staging_target_path: path_for(driver, &record),
                volume_capability: Some(capability(volume, *capabilities)),
                secrets,
                volume_context: volume.attributes.clone(),
            };
            if let Err(error) = driver.client.stage(&request).await {
                if error.is_final() && is_first && self.remove(&record).await.is_ok() {
                    self.with(|state| state.stage = None);
                }
                return Err(error.into());
            }
        }
        self.with(|state| (state.is_staged, state.was_vacated) = (true, false));
        Ok(())
    }

    async fn publish_request(&self, call: &Call<'_>) -> Result<PublishRequest, Setback> {
        let Call { volume, settings, driver, capabilities, .. } = call;
        let mut request = PublishRequest {
            volume_id: volume.handle.clone(),
            publish_context: call.publish_context(),
            staging_target_path: self.staging_path(driver),
            target_path: path_for(driver, &Record::of_pod(volume)),
            volume_capability: Some(capability(volume, *capabilities)),
            readonly: volume.read_only,
            secrets: self.secret(volume.publish_secret.as_ref())?,
            volume_context: volume_context(volume, settings),
        };

        if !settings.tokens.is_empty() {
            let tokens = self.cluster.tokens(&volume.pod, &settings.tokens).await;
            let place = match settings.wants_tokens_in_secrets {
                true => &mut request.secrets,
                false => &mut request.volume_context,
            };
            place.insert(TOKENS.to_owned(), tokens.map_err(Setback::Failed)?);
        }
        Ok(request)
    }
}
