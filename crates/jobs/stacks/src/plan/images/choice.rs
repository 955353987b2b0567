//! Decides which image each service runs: the digest that it has, or what its tag names now. Pure.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pontoon_cache::Cache;
use pontoon_compose::{DependencyCondition, DesiredService, DesiredStack, PullPolicy};
use pontoon_model::stack::DeploymentPhase;
use pontoon_stack_types::{ImageDetails, ImageRequest, PinnedImage, StackDeployment};

use super::registry::Lookup;
use super::with_digest;
use crate::read::history;
use crate::shared::workloads::present_spec;

/// What a stack's deployments have recorded about their images.
#[derive(Default)]
pub(crate) struct KnownImages {
    /// The images to keep, by service.
    pub kept: BTreeMap<String, PinnedImage>,
    /// By the image's name with its digest.
    pub details: BTreeMap<String, ImageDetails>,
}

impl KnownImages {
    /// Keeps the images of `origin`, or else the newest ones that the stack has asked for.
    pub(crate) fn new(origin: Option<&StackDeployment>, history: &[StackDeployment]) -> Self {
        let mut known = Self::default();
        if let Some(base) = origin.or_else(|| baseline(history)) {
            // Deployments of earlier releases have no pins.
            for (service, image) in &base.status.images {
                let pin = PinnedImage { image: image.clone(), ..PinnedImage::default() };
                known.kept.insert(service.clone(), pin);
            }
            known.kept.extend(base.status.pins.clone());
        }

        let pins = history.iter().chain(origin).flat_map(|one| one.status.pins.values());
        known
            .details
            .extend(pins.filter_map(|pin| Some((pin.image.clone(), pin.details.clone()?))));
        known
    }

    /// The pin with which a service already runs this tag, or else another service does.
    fn find(&self, service: &str, image: &str, running: Option<&str>) -> Option<PinnedImage> {
        let own = self.kept.get(service).filter(|pin| is_pin_of(&pin.image, image)).cloned();
        let running = running.filter(|running| is_pin_of(running, image));
        own.or_else(|| Some(PinnedImage { image: running?.to_owned(), ..PinnedImage::default() }))
            .or_else(|| self.kept.values().find(|pin| is_pin_of(&pin.image, image)).cloned())
    }
}

/// A change that replaces an unfinished deployment keeps that one's images, because a database may
/// already have upgraded its files.
fn baseline(history: &[StackDeployment]) -> Option<&StackDeployment> {
    use DeploymentPhase::{Preparing, RollingOut, Superseded};
    let is_unfinished =
        |one: &&StackDeployment| matches!(one.status.phase, Preparing | RollingOut | Superseded);
    let mut unfinished = history.iter().rev().take_while(is_unfinished);
    unfinished.find(|one| !one.status.pins.is_empty()).or_else(|| history::current(history))
}

fn is_pin_of(pinned: &str, image: &str) -> bool {
    pinned == image || pinned.starts_with(&with_digest(image, ""))
}

/// Whether a service is a job, such as a migration, that runs the image of another service. It is
/// updated together with that service.
pub(crate) fn follows_another(desired: &DesiredStack, service: &DesiredService) -> bool {
    let is_job = |service: &DesiredService| {
        let mut needed = desired.services.iter().flat_map(|other| &other.dependencies);
        service.runs_once()
            || needed.any(|needed| {
                needed.service == service.name && needed.condition == DependencyCondition::Completed
            })
    };
    let has_same_image = |other: &&DesiredService| {
        other.spec.container.config.image == service.spec.container.config.image
    };
    is_job(service) && !desired.services.iter().filter(has_same_image).all(is_job)
}

/// The image of one service or sidecar, before any registry is asked.
#[derive(Debug)]
pub(crate) struct Wanted {
    pub service: String,
    /// The name in the file.
    pub image: String,
    pub policy: PullPolicy,
    pub kept: Option<PinnedImage>,
    /// Whether the request asks to update this service.
    pub is_named: bool,
    /// Its file, line and path.
    pub place: String,
}

impl Wanted {
    pub(crate) fn all(
        desired: &DesiredStack,
        known: &KnownImages,
        request: &ImageRequest,
        cache: &Cache,
    ) -> Vec<Self> {
        let mut named = Vec::from_iter(desired.services.iter().flat_map(DesiredService::images));
        named.retain(|(service, _)| request.services.contains(service));

        let mut all = Vec::new();
        for service in &desired.services {
            let present = present_spec(&desired.name.namespace, &service.spec.name, cache);
            let mut running = present.iter().flat_map(|present| present.configs());
            let follows = !named.is_empty() && follows_another(desired, service);
            for (name, image) in service.images() {
                let running = running.next().map(|container| container.image.as_str());
                all.push(Self {
                    policy: desired.pull_policies.get(&name).copied().unwrap_or_default(),
                    kept: known.find(&name, &image, running),
                    is_named: request.services.contains(&name)
                        || (follows && named.iter().any(|(_, other)| *other == image)),
                    place: service.place.to_string(),
                    service: name,
                    image,
                });
            }
        }
        all
    }

    pub(crate) fn needs_lookup(&self, request: &ImageRequest, now: Timestamp) -> bool {
        let Some(kept) = &self.kept else { return true };
        let is_older_than = |seconds: u64| {
            let age = kept.resolved_at.map(|then| now.duration_since(then).as_secs());
            age.is_none_or(|age| u64::try_from(age).ok().is_none_or(|age| age >= seconds))
        };
        match self.policy {
            _ if self.image.contains('@') => false,
            PullPolicy::Never => false,
            _ if self.is_named => true,
            PullPolicy::Always => request.resolve_all,
            PullPolicy::After(seconds) => request.resolve_all && is_older_than(seconds),
            PullPolicy::Missing => false,
        }
    }

    /// The image after a lookup, if it needed one. Without a response from the registry, a service
    /// keeps the digest that it has.
    pub(crate) fn settle(&self, lookup: Option<&Lookup>, now: Timestamp) -> PinnedImage {
        let unpinned = PinnedImage { image: self.image.clone(), ..PinnedImage::default() };
        match lookup {
            Some(Lookup::Found { image, .. }) => {
                PinnedImage { image: image.clone(), resolved_at: Some(now), details: None }
            }
            Some(Lookup::Loaded) => unpinned,
            Some(Lookup::Refused(_) | Lookup::Denied(_) | Lookup::Unknown(_)) | None => {
                self.kept.clone().unwrap_or(unpinned)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use jiff::SignedDuration;

    use super::*;
    use crate::read::needs::tests::{cache_with, desired};

    const FILE: &str = "services:
  web: {image: app, depends_on: {migrate: {condition: service_completed_successfully}}}
  migrate: {image: app}
  worker: {image: app}
  db: {image: 'db:16', pull_policy: missing}
  cache: {image: cache, pull_policy: daily}
  tool: {image: tool, pull_policy: never}
  fixed: {image: 'fixed:1@sha256:1111111111111111111111111111111111111111111111111111111111111111'}
  search: {image: 'search:2'}";

    fn deployment(phase: DeploymentPhase, images: &[(&str, &str)]) -> StackDeployment {
        let mut deployment = StackDeployment::default();
        deployment.status.phase = phase;
        for &(service, image) in images {
            let resolved_at = Some(Timestamp::UNIX_EPOCH);
            let pin = PinnedImage { image: image.to_owned(), resolved_at, details: None };
            deployment.status.pins.insert(service.to_owned(), pin);
        }
        deployment
    }

    fn looked_up(request: &ImageRequest, hours: i64) -> Vec<String> {
        let fixed = format!("fixed:1@sha256:{}", "1".repeat(64));
        let images = [
            ("web", "app:latest@1"),
            ("migrate", "app:latest@1"),
            ("db", "db:16@1"),
            ("cache", "cache:latest@1"),
            ("tool", "tool:latest@1"),
            ("fixed", &fixed),
            ("search", "search:1@1"),
        ];
        let known = KnownImages::new(None, &[deployment(DeploymentPhase::Succeeded, &images)]);
        let now = Timestamp::UNIX_EPOCH + SignedDuration::from_hours(hours);

        let all = Wanted::all(&desired("default", "shop", FILE), &known, request, &cache_with(&[]));
        let wanted = all.into_iter().filter(|wanted| wanted.needs_lookup(request, now));
        let mut services = Vec::from_iter(wanted.map(|wanted| wanted.service));
        services.sort();
        services
    }

    #[test]
    fn a_change_of_settings_resolves_only_new_tags() {
        assert_eq!(looked_up(&ImageRequest::keep(""), 48), ["search"]);
    }

    #[test]
    fn a_deploy_follows_the_pull_policy() {
        let request = ImageRequest::resolve_all("");
        assert_eq!(looked_up(&request, 23), ["migrate", "search", "web", "worker"]);
        assert_eq!(looked_up(&request, 24), ["cache", "migrate", "search", "web", "worker"]);
    }

    #[test]
    fn an_update_takes_its_services_and_their_jobs() {
        let request = ImageRequest::update("", ["web", "db", "tool"].map(String::from).into());
        assert_eq!(looked_up(&request, 48), ["db", "migrate", "search", "web"]);
    }

    #[test]
    fn images_come_from_the_last_deployment_that_was_not_rolled_back() {
        use DeploymentPhase::{RolledBack, Succeeded, Superseded};
        for (phases, expected) in [
            ([Succeeded, Succeeded, RolledBack], "db@1"),
            ([Succeeded, RolledBack, Superseded], "db@2"),
            ([Succeeded, Superseded, RolledBack], "db@0"),
        ] {
            let history = Vec::from_iter(
                phases
                    .into_iter()
                    .enumerate()
                    .map(|(number, phase)| deployment(phase, &[("db", &format!("db@{number}"))])),
            );
            assert_eq!(KnownImages::new(None, &history).kept["db"].image, expected);
        }
    }

    #[test]
    fn a_service_keeps_its_digest_if_the_registry_fails() {
        let old = "web:latest@sha256:0";
        for (lookup, kept, expected) in [
            (Lookup::Found { image: "new".to_owned(), platforms: None }, Some(old), "new"),
            (Lookup::Refused(String::new()), Some(old), old),
            (Lookup::Denied(String::new()), Some(old), old),
            (Lookup::Unknown(String::new()), Some(old), old),
            (Lookup::Unknown(String::new()), None, "web"),
            (Lookup::Loaded, Some(old), "web"),
        ] {
            let wanted = Wanted {
                service: "web".to_owned(),
                image: "web".to_owned(),
                policy: PullPolicy::Always,
                kept: KnownImages::default().find("web", "web", kept),
                is_named: false,
                place: String::new(),
            };
            assert_eq!(wanted.settle(Some(&lookup), Timestamp::UNIX_EPOCH).image, expected);
        }
    }
}
