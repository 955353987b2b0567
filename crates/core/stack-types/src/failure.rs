//! What remains of a deployment that was rolled back.
//!
//! The stack keeps asking for a failed deploy, so that its files can be corrected, a redeploy tries
//! it again, and the next deploy gets its variables. A smaller change must not do any of that, so
//! it [starts from the running version](resume_running). If such a change fails itself, the leader
//! [takes it back](without_failed_settings).

use pontoon_model::stack::DeploymentPhase;

use crate::rollback::{current, has_same_source};
use crate::{AppSettings, DeploymentSpec, StackDeployment, StackSpec, StackVersion};

/// The deployment that runs in place of the one that the stack asks for.
#[must_use]
pub fn running_instead<'h>(
    spec: &StackSpec,
    history: &'h [StackDeployment],
) -> Option<&'h StackDeployment> {
    let (last, running) = (history.last()?, current(history)?);
    let version = &running.spec.version;
    let is_undone =
        matches!(last.status.phase, DeploymentPhase::RollingBack | DeploymentPhase::RolledBack);
    let is_wanted = || {
        spec.version.is_equivalent(&last.spec.version)
            || without_failed_settings(&last.spec, version)
                .is_some_and(|withdrawn| spec.version.is_equivalent(&withdrawn))
    };
    let has_app = version.has_source() && !version.controls.leaves_out_app();
    (is_undone && has_app && spec.request == last.spec.request && is_wanted()).then_some(running)
}

/// Replaces a failed version with the running one. Call this before you change variables or
/// domains, and before you set a new request.
pub fn resume_running(spec: &mut StackSpec, history: &[StackDeployment]) {
    if let Some(running) = running_instead(spec, history) {
        let preview = spec.version.preview.take();
        spec.version = StackVersion { preview, ..running.spec.version.clone() };
    }
}

/// The version of a failed deployment with the running variables and domains. `None` if the
/// deployment has tried anything else, because they may then not be the cause.
#[must_use]
pub fn without_failed_settings(
    failed: &DeploymentSpec,
    running: &StackVersion,
) -> Option<StackVersion> {
    let version = &failed.version;
    let keeps_images =
        failed.images.as_ref().is_some_and(|it| !it.resolve_all && it.services.is_empty());
    let has_other_settings =
        version.variables != running.variables || version.domains != running.domains;
    let is_only_settings = keeps_images
        && has_other_settings
        && failed.rollback_to.is_none()
        && version.stopped == running.stopped
        && version.app == running.app
        && has_same_source(version, running);
    is_only_settings.then(|| StackVersion {
        variables: running.variables.clone(),
        domains: running.domains.clone(),
        ..version.clone()
    })
}

/// The names of the variables and domains that `failed` has set, and that don't run.
#[must_use]
pub fn pending_settings<'v>(failed: &'v StackVersion, running: &StackVersion) -> Vec<&'v str> {
    let variables = failed.variables.iter();
    let variables = variables.filter(|(name, value)| running.variables.get(*name) != Some(value));
    let domains = failed.domains.keys().filter(|host| !running.domains.contains_key(*host));
    variables.map(|(name, _)| name).chain(domains).map(String::as_str).collect()
}

/// As with `scale`, a replica count or a limit only stays if its deployment has succeeded. Returns
/// the options that are discarded, without their dashes.
pub fn discard_sizes(failed: &mut AppSettings, running: &AppSettings) -> Vec<&'static str> {
    let options = [
        ("replicas", failed.replicas != running.replicas),
        ("memory", failed.limits.memory != running.limits.memory),
        ("cpus", failed.limits.cpus != running.limits.cpus),
    ];
    failed.replicas = running.replicas;
    failed.limits.clone_from(&running.limits);
    options.into_iter().filter_map(|(option, differs)| differs.then_some(option)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ImageRequest;

    /// From words: a file, and variables such as `A=1`.
    fn version(words: &str) -> StackVersion {
        let mut version = StackVersion::default();
        for word in words.split(' ') {
            match word.split_once('=') {
                Some((name, value)) => version.variables.insert(name.into(), value.into()),
                None => version.files.insert(word.into(), String::new()),
            };
        }
        version
    }

    /// A stack that runs `good A=1`, and has then tried another version.
    fn after(words: &str, phase: DeploymentPhase) -> (StackSpec, [StackDeployment; 2]) {
        let steps = [("good A=1", DeploymentPhase::Succeeded), (words, phase)];
        let history = steps.map(|(words, phase)| {
            let mut deployment = StackDeployment::default();
            deployment.spec.version = version(words);
            deployment.spec.images = Some(ImageRequest::keep(""));
            deployment.status.phase = phase;
            deployment
        });
        (StackSpec { version: version(words), ..StackSpec::default() }, history)
    }

    #[test]
    fn a_small_change_starts_from_the_running_version_only_after_a_rollback() {
        for (phase, expected) in [
            (DeploymentPhase::RolledBack, "good A=1"),
            (DeploymentPhase::RollingBack, "good A=1"),
            (DeploymentPhase::RollingOut, "broken A=2"),
            // Its rollback has failed too, so nothing is known to work.
            (DeploymentPhase::Failed, "broken A=2"),
        ] {
            let (mut spec, history) = after("broken A=2", phase);
            resume_running(&mut spec, &history);
            assert_eq!(spec.version, version(expected), "{phase:?}");
        }
    }

    #[test]
    fn a_newer_version_is_not_replaced() {
        let (spec, history) = after("broken", DeploymentPhase::RollingBack);
        let fixed = StackSpec { version: version("fixed"), ..spec.clone() };
        let retried = StackSpec { request: "again".to_owned(), ..spec };

        assert!(running_instead(&fixed, &history).is_none());
        assert!(running_instead(&retried, &history).is_none());
    }

    #[test]
    fn variables_are_only_taken_back_if_nothing_else_can_be_the_cause() {
        let withdrawn = |words: &str, images: ImageRequest| {
            let (_, [running, mut failed]) = after(words, DeploymentPhase::RolledBack);
            failed.spec.images = Some(images);
            without_failed_settings(&failed.spec, &running.spec.version)
        };

        assert_eq!(withdrawn("good A=2 B=1", ImageRequest::keep("")), Some(version("good A=1")));
        assert_eq!(withdrawn("good A=2", ImageRequest::resolve_all("")), None);
        assert_eq!(withdrawn("broken A=2", ImageRequest::keep("")), None);
    }
}
