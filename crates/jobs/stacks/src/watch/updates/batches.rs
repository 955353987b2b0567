//! What a scheduled run deploys, and what it makes of the results. Pure.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::stack::DeploymentPhase;
use pontoon_stack_types::{
    CheckedImage, ImageRequest, StackDeployment, UpdateFailure, UpdateReport,
};

use crate::plan::images::digest_of;

const CAUSE_CHARS_MAX: usize = 400;

/// The updates of one deployment: the services with one tag, or the rebuilds. So a broken image
/// doesn't hold back the others.
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// Tells it from the other batches of a run.
    pub key: String,
    pub is_rebuild: bool,
    pub services: BTreeSet<String>,
    /// By tag.
    digests: BTreeMap<String, String>,
    has_data: bool,
}

impl Batch {
    /// An image is tried once. If it has failed, or a user has rolled it back, the service waits
    /// for the next one. If the failure may have damaged its data, it also waits for a user.
    pub(super) fn all(
        report: &UpdateReport,
        failures: &[UpdateFailure],
        history: &[StackDeployment],
    ) -> Vec<Self> {
        // A service with data is on its own, so that a failed snapshot skips no other service.
        let mut batches = BTreeMap::<(bool, String), Self>::new();
        for image in report.images.iter().filter(|it| it.is_outdated && it.is_scheduled) {
            if failures.iter().any(|failure| holds_back(failure, image)) || has_run(image, history)
            {
                continue;
            }
            let tag = if image.is_base { "" } else { &image.image };
            let owner = if image.has_data { &image.service } else { "" };
            let key = format!("{owner} {tag}");
            let batch = batches.entry((image.has_data, key.clone())).or_default();
            batch.key = key;
            batch.is_rebuild = image.is_base;
            batch.has_data = image.has_data;
            batch.services.insert(image.service.clone());
            batch.digests.insert(image.image.clone(), image.latest.clone());
        }
        batches.into_values().collect()
    }

    /// The batch of a scheduled rebuild, for a run that didn't request the deployment itself.
    pub(super) fn of_rebuild(deployment: &StackDeployment, report: &UpdateReport) -> Option<Self> {
        let spec = &deployment.spec;
        let services = &spec.images.as_ref().filter(|images| images.is_scheduled)?.services;
        let builds = services.iter().filter_map(|service| spec.version.builds.get(service));
        let batch = Self {
            is_rebuild: true,
            services: services.clone(),
            digests: builds.flat_map(|build| build.base_images.clone()).collect(),
            has_data: report.images.iter().any(|it| it.has_data && services.contains(&it.service)),
            ..Self::default()
        };
        (!batch.digests.is_empty()).then_some(batch)
    }

    pub(super) fn image_request(&self, request: &str) -> ImageRequest {
        let digests = if self.is_rebuild { BTreeMap::new() } else { self.digests.clone() };
        let update = ImageRequest::update(request, self.services.clone());
        ImageRequest { digests, is_scheduled: true, ..update }
    }

    /// `None` if the deployment has succeeded, or a newer one has taken over its images.
    pub(super) fn failure(&self, deployment: &StackDeployment) -> Option<UpdateFailure> {
        let status = &deployment.status;
        if !matches!(status.phase, DeploymentPhase::Failed | DeploymentPhase::RolledBack) {
            return None;
        }
        let mut failure = skipped(self.services.clone(), deployment.spec.number, &status.cause);
        let has_begun = !status.pins.is_empty() && (status.copies.is_some() || !self.has_data);
        if has_begun {
            failure.digests = self.digests.values().cloned().collect();
            failure.has_snapshot = status.copies.as_ref().is_some_and(|all| !all.is_empty());
        }
        Some(failure)
    }
}

/// A failure that has changed nothing, so that the next run tries again.
pub(super) fn skipped(services: BTreeSet<String>, deployment: u32, cause: &str) -> UpdateFailure {
    let line = cause.lines().next().unwrap_or_default().trim_end_matches(", after printing:");
    let cause = line.chars().take(CAUSE_CHARS_MAX).collect();
    UpdateFailure { services, deployment, cause, ..UpdateFailure::default() }
}

/// Whether a failure of an earlier run still holds an image back, or still needs attention.
pub(super) fn is_still_relevant(failure: &UpdateFailure, report: &UpdateReport) -> bool {
    let is_pending = |image: &CheckedImage| match image.error.is_empty() {
        true => image.is_outdated && is_about(failure, image),
        false => failure.services.contains(&image.service),
    };
    !failure.digests.is_empty()
        && (!failure.is_acknowledged || report.images.iter().any(is_pending))
}

/// Another update would take a snapshot of the damaged data, and replace the restore command.
fn holds_back(failure: &UpdateFailure, image: &CheckedImage) -> bool {
    let needs_user = failure.has_snapshot && !failure.is_acknowledged;
    is_about(failure, image) || (needs_user && failure.services.contains(&image.service))
}

fn is_about(failure: &UpdateFailure, image: &CheckedImage) -> bool {
    failure.services.contains(&image.service) && failure.digests.contains(&image.latest)
}

/// Whether the service had the newer image before, and was then rolled back. If the tag itself has
/// moved back, the service has since got its image from a deployment that resolved the tag.
fn has_run(image: &CheckedImage, history: &[StackDeployment]) -> bool {
    let digest = |one: &StackDeployment| match image.is_base {
        true => one.spec.version.builds.get(&image.service)?.base_images.get(&image.image).cloned(),
        false => digest_of(&one.status.pins.get(&image.service)?.image).map(str::to_owned),
    };
    let succeeded =
        history.iter().rev().filter(|one| one.status.phase == DeploymentPhase::Succeeded);
    let mut replaced_by: Option<&StackDeployment> = None;
    for one in succeeded {
        if digest(one).as_ref() == Some(&image.latest) {
            return replaced_by.is_some_and(|later| later.spec.rollback_to.is_some());
        }
        replaced_by = Some(one);
    }
    false
}

#[cfg(test)]
mod tests {
    use pontoon_stack_types::{DataCopy, PinnedImage, ServiceImage};

    use super::*;

    fn report() -> UpdateReport {
        let outdated = |(service, image, has_data): (&str, &str, bool)| CheckedImage {
            service: service.to_owned(),
            image: image.to_owned(),
            latest: "new".to_owned(),
            is_outdated: true,
            is_scheduled: true,
            has_data,
            ..CheckedImage::default()
        };
        let images = [("db", "app", true), ("web", "app", false), ("worker", "app", false)];
        UpdateReport { images: images.map(outdated).into(), ..UpdateReport::default() }
    }

    fn deployment(phase: DeploymentPhase, digest: &str) -> StackDeployment {
        let mut deployment = StackDeployment::default();
        deployment.status.phase = phase;
        let pin = PinnedImage { image: format!("app@{digest}"), ..PinnedImage::default() };
        deployment.status.pins.insert("db".to_owned(), pin);
        deployment
    }

    fn services(failures: &[UpdateFailure], history: &[StackDeployment]) -> Vec<String> {
        let batches = Batch::all(&report(), failures, history).into_iter();
        batches.map(|batch| Vec::from_iter(batch.services).join("+")).collect()
    }

    #[test]
    fn a_failed_snapshot_is_tried_again_but_a_failed_image_is_not() {
        let batch = Batch::all(&report(), &[], &[]).pop().unwrap();
        let mut failed = deployment(DeploymentPhase::RolledBack, "new");
        let skipped = batch.failure(&failed).unwrap();
        assert!(!skipped.has_snapshot && !is_still_relevant(&skipped, &report()));
        assert_eq!(services(&[skipped], &[]), ["web+worker", "db"]);

        failed.status.copies = Some(vec![DataCopy::default()]);
        let failure = UpdateFailure { is_acknowledged: true, ..batch.failure(&failed).unwrap() };
        assert!(failure.has_snapshot && is_still_relevant(&failure, &report()));
        assert!(!is_still_relevant(&failure, &UpdateReport::default()));
        assert_eq!(services(&[failure], &[]), ["web+worker"]);
    }

    #[test]
    fn a_service_whose_data_may_be_damaged_waits_for_a_user() {
        let failure = |has_snapshot, is_acknowledged| UpdateFailure {
            services: ["db".to_owned()].into(),
            digests: ["older".to_owned()].into(),
            has_snapshot,
            is_acknowledged,
            ..UpdateFailure::default()
        };

        assert_eq!(services(&[failure(true, false)], &[]), ["web+worker"]);
        assert_eq!(services(&[failure(true, true)], &[]), ["web+worker", "db"]);
        assert_eq!(services(&[failure(false, false)], &[]), ["web+worker", "db"]);
    }

    #[test]
    fn a_failed_rebuild_is_recognized_from_its_deployment() {
        let mut failed = deployment(DeploymentPhase::RolledBack, "built");
        failed.status.copies = Some(vec![DataCopy::default()]);
        let update = ImageRequest::update("r", ["db".to_owned()].into());
        failed.spec.images = Some(ImageRequest { is_scheduled: true, ..update.clone() });
        assert!(Batch::of_rebuild(&failed, &report()).is_none());

        let base_images = [("app".to_owned(), "new".to_owned())].into();
        let build = ServiceImage { base_images, ..ServiceImage::default() };
        failed.spec.version.builds.insert("db".to_owned(), build);
        let failure = Batch::of_rebuild(&failed, &report()).unwrap().failure(&failed).unwrap();
        assert!(failure.has_snapshot && failure.digests.contains("new"));

        failed.spec.images = Some(update);
        assert!(Batch::of_rebuild(&failed, &report()).is_none());
    }

    #[test]
    fn an_image_that_a_user_has_rolled_back_is_not_applied_again() {
        let mut history =
            ["old", "new", "old"].map(|it| deployment(DeploymentPhase::Succeeded, it));
        assert_eq!(services(&[], &history), ["web+worker", "db"]);

        history[2].spec.rollback_to = Some(1);
        assert_eq!(services(&[], &history), ["web+worker"]);
    }
}
