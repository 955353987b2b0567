//! Finds the images of a stack whose tags have moved, including the base images of its builds.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use pontoon_cache::Cache;
use pontoon_compose::{DeploymentInputs, DesiredStack, PullPolicy};
use pontoon_model::stack::DeploymentPhase;
use pontoon_stack_types::rollback::has_same_source;
use pontoon_stack_types::{
    CheckedImage, ImageRequest, Stack, StackDeployment, StackVersion, UpdateReport, UpdateSchedule,
};
use tokio::time::Instant;

use crate::plan::images::choice::{KnownImages, Wanted, follows_another};
use crate::plan::images::digest_of;
use crate::plan::images::registry::{LOOKUPS_AT_ONCE, Lookup, Registries};
use crate::plan::snapshots::scope::has_data;
use crate::read::history;
use crate::read::host::StackHost;
use crate::read::reader::StackReader;
use crate::shared::workloads::present_spec;

const CHECK_TIMEOUT: Duration = Duration::from_secs(60);
const IMAGES_MAX: usize = 500;

/// Sends one HEAD request for each tag that the stack runs. Nothing is changed.
pub async fn check_updates(
    host: &StackHost,
    stack: &Stack,
    history: &[StackDeployment],
) -> UpdateReport {
    let name = stack.full_name();
    let mut report = UpdateReport {
        namespace: name.namespace.clone(),
        stack: name.name.clone(),
        images: Vec::new(),
        obstacle: obstacle(stack, history).unwrap_or_default(),
    };
    let Some(current) = history::current(history) else { return report };

    let mut started = current.clone();
    started.spec.version.stopped = false;
    let version = started.spec.version.clone();
    let desired = match StackReader::deployed(&name, &started, DeploymentInputs::default()).await {
        Ok(desired) => desired,
        Err(obstacle) => return UpdateReport { obstacle, ..report },
    };
    let known = KnownImages::new(Some(current), history);
    let mut images = images_in_use(&desired, &version, &known, &host.view.read());
    images.truncate(IMAGES_MAX);

    let lookups = resolve(&Registries::new(host, &desired), &images).await;
    let manual_command = rebuild_command(stack, &version, history).unwrap_or_default();
    for mut image in images {
        match lookups.get(&image.image) {
            Some(Lookup::Found { image: pinned, .. }) => {
                digest_of(pinned).unwrap_or_default().clone_into(&mut image.latest);
                image.is_outdated = image.latest != image.current;
            }
            Some(Lookup::Refused(why) | Lookup::Denied(why) | Lookup::Unknown(why)) => {
                image.error.clone_from(why)
            }
            Some(Lookup::Loaded) | None => continue,
        }
        if image.is_base {
            image.manual_command.clone_from(&manual_command);
        }
        image.is_scheduled = stack.spec.updates.as_ref().is_some_and(|it| covers(it, &image));
        report.images.push(image);
    }
    report
}

async fn resolve(registries: &Registries<'_>, images: &[CheckedImage]) -> BTreeMap<String, Lookup> {
    let deadline = Instant::now() + CHECK_TIMEOUT;
    let mut lookups = Vec::new();
    for name in BTreeSet::from_iter(images.iter().map(|image| image.image.clone())) {
        let lookup = async move {
            let lookup = registries.resolve(&name, deadline).await;
            (name, lookup)
        };
        lookups.push(lookup.boxed());
    }
    stream::iter(lookups).buffer_unordered(LOOKUPS_AT_ONCE).collect().await
}

/// The tags that can move, each with the digest in use.
fn images_in_use(
    desired: &DesiredStack,
    version: &StackVersion,
    known: &KnownImages,
    cache: &Cache,
) -> Vec<CheckedImage> {
    let mut images = Vec::new();
    for wanted in Wanted::all(desired, known, &ImageRequest::default(), cache) {
        let mut services = desired.services.iter();
        let service =
            services.find(|it| it.name == wanted.service || it.sidecars.contains(&wanted.service));
        let Some(service) = service else { continue };
        // Only the running service has the volumes that its image declares.
        let present = present_spec(&desired.name.namespace, &service.spec.name, cache);
        let row = CheckedImage {
            service: wanted.service.clone(),
            has_data: present
                .iter()
                .chain([&service.spec])
                .any(|it| has_data(desired, service, it)),
            ..CheckedImage::default()
        };

        if let Some((owner, build)) = version.build_of(&wanted.service) {
            // A Procfile's services share one build, so they can only be updated together.
            if images.iter().any(|listed: &CheckedImage| listed.service == *owner) {
                continue;
            }
            images.extend(build.base_images.iter().map(|(image, digest)| CheckedImage {
                service: owner.clone(),
                image: image.clone(),
                current: digest.clone(),
                is_base: true,
                ..row.clone()
            }));
        } else if !wanted.image.contains('@')
            && wanted.policy != PullPolicy::Never
            && !follows_another(desired, service)
        {
            let current = wanted.kept.as_ref().and_then(|kept| digest_of(&kept.image));
            images.push(CheckedImage {
                current: current.unwrap_or_default().to_owned(),
                image: wanted.image,
                is_held: wanted.policy == PullPolicy::Missing,
                ..row
            });
        }
    }
    images
}

fn covers(schedule: &UpdateSchedule, image: &CheckedImage) -> bool {
    let needs_name = image.has_data || image.is_held;
    image.manual_command.is_empty()
        && !schedule.exclude.contains(&image.service)
        && (!needs_name || schedule.include.contains(&image.service))
}

/// Why an update would deploy more than new images.
fn obstacle(stack: &Stack, history: &[StackDeployment]) -> Option<String> {
    let name = stack.full_name().argument();
    let Some(current) = history::current(history) else {
        return Some("no deploy has succeeded yet".to_owned());
    };
    let running = &current.spec.version;
    let wanted = StackVersion { controls: running.controls.clone(), ..stack.spec.version.clone() };

    if !is_idle(stack, history) {
        Some("a deploy is in progress; try again when it has finished".to_owned())
    } else if running.stopped {
        Some(format!("the stack is stopped; start it with `pontoon stack start {name}`"))
    } else if !wanted.is_equivalent(running) {
        Some(format!(
            "the last deploy failed; fix it, or discard it with `pontoon stack reset {name}`"
        ))
    } else {
        None
    }
}

pub(crate) fn is_idle(stack: &Stack, history: &[StackDeployment]) -> bool {
    history.last().is_none_or(|last| last.status.phase.is_final())
        && history::next(stack, history).is_none()
        && stack.status.git.as_ref().is_none_or(|git| !git.is_building)
}

/// What a user has to run if the cluster can't rebuild the running version. It only has the source
/// of a branch's newest commit.
fn rebuild_command(
    stack: &Stack,
    running: &StackVersion,
    history: &[StackDeployment],
) -> Option<String> {
    let Some(git) = stack.spec.git.as_ref().and(stack.status.git.as_ref()) else {
        return Some("pontoon deploy --pull".to_owned());
    };
    // A commit that changes nothing has no deployment.
    let is_of_commit = |one: &&StackDeployment| {
        one.spec.request.ends_with(&format!("/{}", one.spec.version.commit))
    };
    let runs_last_commit = history.iter().rfind(is_of_commit).is_some_and(|last| {
        last.status.phase == DeploymentPhase::Succeeded
            && has_same_source(&last.spec.version, running)
    });
    let is_newest =
        git.commit == running.commit || (runs_last_commit && git.build_error.is_empty());
    (!is_newest).then(|| format!("pontoon stack redeploy {}", stack.full_name().argument()))
}

#[cfg(test)]
mod tests {
    use pontoon_stack_types::{GitSource, GitStatus, ServiceImage};

    use super::*;
    use crate::read::needs::tests::{cache_with, desired};

    #[test]
    fn a_service_with_data_joins_the_schedule_only_by_name() {
        let file = "services:
  web: {image: a, volumes: ['data:/data:ro', '/run/docker.sock:/run/docker.sock']}
  db: {image: b, volumes: ['data:/data']}
  media: {image: c, volumes: ['/srv/media:/media']}
  api: {image: d, x-pre_deploy: {command: migrate}}
  held: {image: e, pull_policy: missing}
  local: {image: f, pull_policy: never}
  built: {image: g}
volumes: {data: {}}";
        let mut version = StackVersion::default();
        let base_images = [("base:1".to_owned(), "sha256:1".to_owned())].into();
        version.builds.insert("built".into(), ServiceImage { base_images, ..Default::default() });
        let desired = desired("default", "shop", file);
        let images = images_in_use(&desired, &version, &KnownImages::default(), &cache_with(&[]));
        let covered = |schedule: &UpdateSchedule| {
            let covered = images.iter().filter(|image| covers(schedule, image));
            Vec::from_iter(BTreeSet::from_iter(covered.map(|image| image.image.as_str())))
        };

        let mut schedule = UpdateSchedule::default();
        assert_eq!(covered(&schedule), ["a", "base:1"]);
        schedule.include = ["db", "held", "local"].map(String::from).into();
        schedule.exclude = ["web".to_owned()].into();
        assert_eq!(covered(&schedule), ["b", "base:1", "e"]);
    }

    #[test]
    fn a_rebuild_never_undoes_a_rollback() {
        let deployment = |request: &str, commit: &str| {
            let mut one = StackDeployment::default();
            one.spec.request = request.to_owned();
            one.spec.version.commit = commit.to_owned();
            one.status.phase = DeploymentPhase::Succeeded;
            one
        };
        let history = [deployment("r/a", "a"), deployment("r/b", "b"), deployment("back", "a")];
        let mut stack = Stack::default();
        stack.spec.git = Some(GitSource::default());
        // The newest commit has changed nothing.
        stack.status.git = Some(GitStatus { commit: "c".to_owned(), ..GitStatus::default() });

        assert_eq!(rebuild_command(&stack, &history[1].spec.version, &history[..2]), None);
        assert!(rebuild_command(&stack, &history[2].spec.version, &history).is_some());
    }
}
