//! Pins a deployment's images to digests, so that all nodes run the same image, and a rollback gets
//! it again. A service keeps its digest unless the deployment asks to resolve its tag. A registry
//! that refuses a new image ends the deployment before it begins. The images also say which volumes
//! the services have besides those in the file.

pub(crate) mod choice;
pub(crate) mod details;
pub(crate) mod registry;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use jiff::Timestamp;
use pontoon_cache::Cache;
use pontoon_compose::{DesiredService, DesiredStack, PullPolicy, StackEvent, StackReporter};
use pontoon_docker_types::app::AppService;
use pontoon_image::{DefaultRegistry, ImageConfig, ImageReference};
use pontoon_model::settings::INGRESS_TRAEFIK_LABELS;
use pontoon_model::stack::StackName;
use pontoon_stack_types::{ImageRequest, PinnedImage};
use tokio::time::Instant;

use self::choice::{KnownImages, Wanted};
use self::details::{FactReader, ImageFacts};
use self::registry::{DigestSource, LOOKUPS_AT_ONCE, Lookup, Registries};
use crate::plan::network_owners;
use crate::plan::volumes::{self, ImageConfigs};
use crate::read::host::StackHost;
use crate::shared::workloads::{self, present_spec};

/// The timeout of a deployment. It includes the copy of a built image from another node.
const DEPLOYMENT_TIMEOUT: Duration = Duration::from_mins(10);
/// How long a plan waits for registries and nodes.
pub(crate) const PLAN_TIMEOUT: Duration = Duration::from_secs(5);

/// What the images are looked up for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Plan,
    Deployment,
    /// The automatic rollback after a failed deployment.
    Recovery,
    /// Finds the volumes of a running stack that may sleep.
    Sleep,
}

#[derive(Clone, Copy)]
pub(crate) struct Pinning<'p> {
    pub request: &'p ImageRequest,
    pub known: &'p KnownImages,
    pub purpose: Purpose,
    /// The value of [`pontoon_build_wire::ANNOTATION_REQUIRED_REGISTRIES`]. Only a plan has one.
    pub required_registries: &'p str,
    /// Without one, the location of an error means nothing to the user.
    pub has_compose_file: bool,
}

pub(crate) struct Pinned {
    /// By service.
    pub pins: BTreeMap<String, PinnedImage>,
    /// The digest of each tag that was resolved.
    pub digests: BTreeMap<String, String>,
    /// Those that could be read, including the images that are replaced.
    pub configs: ImageConfigs,
}

/// Pins the images of the services and steps, and completes their volumes. An image that has run
/// before is never refused: its nodes may still have it. Nothing is written to the cluster.
pub(crate) async fn pin(
    host: &StackHost,
    desired: &mut DesiredStack,
    pinning: Pinning<'_>,
    report: &StackReporter<'_>,
) -> Result<Pinned, String> {
    let Pinning { request, known, purpose, .. } = pinning;
    let now = Timestamp::now();
    let registries = Registries::new(host, desired);
    let wanted = Wanted::all(desired, known, request, &host.view.read());
    let lookups = pinning.look_up(&registries, &wanted, now).await;

    let mut pins = BTreeMap::new();
    for wanted in &wanted {
        let lookup = lookups.get(&wanted.image).filter(|_| wanted.needs_lookup(request, now));
        // A `db` command reuses the running version, but its own service can have a new image.
        let is_new = purpose == Purpose::Deployment && is_of_db_command(desired, &wanted.service);
        if let Some(why) = pinning.refusal(wanted, lookup, desired.is_rollback && !is_new) {
            return Err(why);
        }
        let pin = wanted.settle(lookup, now);
        if let Some(Lookup::Refused(why) | Lookup::Denied(why) | Lookup::Unknown(why)) = lookup
            && pin.image != wanted.image
        {
            report(StackEvent::Notice(format!(
                "{} keeps its previous digest: {why}",
                wanted.image
            )));
        }
        pins.insert(wanted.service.clone(), pin);
    }

    let present = workloads::present_specs(desired, &host.view.read());
    let running = present.iter().flat_map(AppService::configs);
    let running = BTreeSet::from_iter(running.map(|container| container.image.clone()));
    let images = BTreeSet::from_iter(pins.values().map(|pin| pin.image.clone()));
    // The images that are replaced show which data has no volume yet.
    let is_way_back = matches!(purpose, Purpose::Recovery | Purpose::Sleep);
    let needed = if is_way_back { images.clone() } else { &images | &running };
    let reader =
        FactReader { registries: &registries, known, lookups: &lookups, running: &running };
    let facts = reader.read(needed, pinning.deadline()).await;
    for name in images.iter().filter(|name| !facts.configs.contains_key(*name)) {
        report(StackEvent::Notice(format!(
            "cannot read the image {name}, so pulling it may fail. Any VOLUME path in the image \
             will start empty unless it already has a volume"
        )));
    }

    let cache = host.view.read();
    let notices = desired.change_forms(|form| {
        set_images(form, &pins, &facts, &cache);
        network_owners::resolve(form, &cache)?;
        let mut notices = Vec::from_iter(set_default_ports(form, &facts.configs, &cache));
        notices.extend(volumes::complete(form, &facts.configs, is_way_back, &cache)?);
        Ok::<_, String>(notices)
    })?;
    drop(cache);
    notices.into_iter().for_each(|text| report(StackEvent::Notice(text)));

    // The next deployment needs the digests of the services that a rollback or a stop leaves out.
    for (service, pin) in known.kept.iter().filter(|it| desired.pull_policies.contains_key(it.0)) {
        pins.entry(service.clone()).or_insert_with(|| pin.clone());
    }
    facts.record(&mut pins);
    Ok(Pinned { pins, digests: found_digests(lookups), configs: facts.configs })
}

impl Pinning<'_> {
    /// The limit for all lookups, and again for reading the images. What takes longer is unknown.
    fn deadline(&self) -> Instant {
        let timeout = match self.purpose {
            Purpose::Plan | Purpose::Sleep => PLAN_TIMEOUT,
            Purpose::Deployment | Purpose::Recovery => DEPLOYMENT_TIMEOUT,
        };
        Instant::now() + timeout
    }

    /// Looks up each name once, however many services have it.
    async fn look_up(
        &self,
        registries: &Registries<'_>,
        wanted: &[Wanted],
        now: Timestamp,
    ) -> BTreeMap<String, Lookup> {
        let mut sources = BTreeMap::new();
        for wanted in wanted.iter().filter(|wanted| wanted.needs_lookup(self.request, now)) {
            let resolved = self.request.digests.get(&wanted.image).and_then(|it| it.parse().ok());
            let source = sources.entry(wanted.image.clone()).or_insert(DigestSource::Local);
            if wanted.policy != PullPolicy::Never {
                *source = resolved.map_or(DigestSource::Registry, DigestSource::Resolved);
            }
        }

        let deadline = self.deadline();
        let mut lookups = Vec::new();
        for (name, source) in sources {
            let lookup = async move {
                let lookup = registries.look_up(&name, source, self.known, deadline).await;
                (name, lookup)
            };
            lookups.push(lookup.boxed());
        }
        stream::iter(lookups).buffer_unordered(LOOKUPS_AT_ONCE).collect().await
    }

    /// Why a failed lookup ends the deployment. An update must not succeed without its image.
    fn refusal(&self, wanted: &Wanted, lookup: Option<&Lookup>, has_run: bool) -> Option<String> {
        let needs_image = wanted.is_named || (wanted.kept.is_none() && !has_run);
        let why = match lookup? {
            Lookup::Refused(why) | Lookup::Denied(why) if needs_image => why.clone(),
            Lookup::Denied(why) if self.requires_access_to(&wanted.image) => format!(
                "{why}, or `docker login` on this computer. To keep the current image instead, \
                 deploy with --no-registry-auth and without --image"
            ),
            Lookup::Unknown(why) if wanted.is_named && self.purpose != Purpose::Plan => why.clone(),
            _ => return None,
        };
        Some(if self.has_compose_file { format!("{}: {why}", wanted.place) } else { why })
    }

    fn requires_access_to(&self, image: &str) -> bool {
        let Ok(image) = image.parse::<ImageReference>() else { return false };
        let image = image.fully_qualified(&DefaultRegistry::default());
        self.required_registries.split(',').any(|registry| image.registry() == Some(registry))
    }
}

/// Whether a service is an added database, or the copy of a database.
fn is_of_db_command(desired: &DesiredStack, service: &str) -> bool {
    desired.databases.iter().any(|database| {
        (database.is_added() && database.name == service)
            || database.copy.as_deref() == Some(service)
    })
}

fn found_digests(lookups: BTreeMap<String, Lookup>) -> BTreeMap<String, String> {
    let digest = |(name, lookup)| match lookup {
        Lookup::Found { image, .. } => Some((name, digest_of(&image)?.to_owned())),
        _ => None,
    };
    lookups.into_iter().filter_map(digest).collect()
}

fn set_images(
    desired: &mut DesiredStack,
    pins: &BTreeMap<String, PinnedImage>,
    facts: &ImageFacts,
    cache: &Cache,
) {
    let stack = &desired.name;
    for service in desired.services.iter_mut().chain(&mut desired.steps) {
        // A step has the name of its service, and so gets the same image.
        let names = service.images().into_iter().map(|(name, _)| name);
        for (name, container) in names.zip(service.spec.containers_mut()) {
            if let Some(pin) = pins.get(&name) {
                container.config.image.clone_from(&pin.image);
            }
        }

        if service.spec.placement.platforms.is_empty() {
            let of_present = || {
                let present = present_spec(&stack.namespace, &desired_name(stack, service), cache)?;
                let is_same = present.marks.image == service.spec.marks.image;
                is_same.then_some(present.placement.platforms)
            };
            let of_image = facts.platforms.get(&service.spec.container.config.image).cloned();
            service.spec.placement.platforms = of_image.or_else(of_present).unwrap_or_default();
        }
    }
}

/// Chooses the ports for Traefik's labels. Returns a notice if the proxy ignores those.
fn set_default_ports(
    desired: &mut DesiredStack,
    configs: &ImageConfigs,
    cache: &Cache,
) -> Option<String> {
    for service in desired.services.iter_mut().filter(|it| has_traefik_labels(&it.spec)) {
        let config = configs.get(&service.spec.container.config.image);
        let running = present_spec(&desired.name.namespace, &service.spec.name, cache);
        let former = running.and_then(|it| it.container.compose?.default_port);
        let ports = service.spec.endpoint.ports.iter().filter(|it| it.protocol != "udp");
        let published = ports.map(|it| it.target_port).min();
        let compose = service.spec.container.compose.get_or_insert_default();
        compose.default_port = config
            .map_or(former, |config| default_port(config, compose.default_port.or(published)));
    }

    let is_ignored = !desired.is_rollback
        && desired.services.iter().any(|service| has_traefik_labels(&service.spec))
        && !INGRESS_TRAEFIK_LABELS.is_on(cache.setting_annotations());
    let advice = "this stack has Traefik labels; to have the built-in proxy serve their routes, \
                  run `pontoon settings set ingress-traefik-labels=true`";
    is_ignored.then(|| advice.to_owned())
}

fn has_traefik_labels(service: &AppService) -> bool {
    let mut labels = service.labels.keys().chain(service.container.config.labels.keys());
    service.container.compose.is_some() && labels.any(|name| name.starts_with("traefik."))
}

/// The port that Traefik takes without a label: the lowest one of the image and the file.
fn default_port(image: &ImageConfig, of_file: Option<u16>) -> Option<u16> {
    let exposed =
        image.exposed_ports.iter().filter_map(|port| port.trim_end_matches("/tcp").parse().ok());
    exposed.chain(of_file).min()
}

fn with_digest(image: &str, digest: &str) -> String {
    let has_tag = image.rsplit('/').next().is_some_and(|name| name.contains(':'));
    format!("{image}{}@{digest}", if has_tag { "" } else { ":latest" })
}

pub(crate) fn digest_of(image: &str) -> Option<&str> {
    Some(image.split_once('@')?.1)
}

fn desired_name(stack: &StackName, service: &DesiredService) -> String {
    match service.spec.is_step() {
        true => format!("{}_{}", stack.name, service.name),
        false => service.spec.name.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted(image: &str, is_kept: bool, is_named: bool) -> Wanted {
        Wanted {
            service: "web".to_owned(),
            image: image.to_owned(),
            policy: PullPolicy::Always,
            kept: is_kept.then(PinnedImage::default),
            is_named,
            place: "compose.yaml:2".to_owned(),
        }
    }

    fn plan<'p>(request: &'p ImageRequest, known: &'p KnownImages) -> Pinning<'p> {
        let purpose = Purpose::Plan;
        Pinning { request, known, purpose, required_registries: "", has_compose_file: true }
    }

    #[test]
    fn a_denied_tag_fails_if_the_client_requires_its_registry() {
        let (request, known) = (ImageRequest::resolve_all(""), KnownImages::default());
        let denied = Lookup::Denied("denied".to_owned());
        for (image, required_registries, lookup, fails) in [
            ("r.test/app", "docker.io,r.test", &denied, true),
            ("team/app", "docker.io,r.test", &denied, true),
            ("r.test/app", "docker.io", &denied, false),
            ("r.test/app", "", &denied, false),
            ("r.test/app", "r.test", &Lookup::Unknown("down".to_owned()), false),
            ("r.test/app", "r.test", &Lookup::Refused("no such tag".to_owned()), false),
        ] {
            let pinning = Pinning { required_registries, ..plan(&request, &known) };
            let why = pinning.refusal(&wanted(image, true, false), Some(lookup), false);
            assert_eq!(why.is_some(), fails, "{image} with {required_registries:?}");
            assert!(why.is_none_or(|why| why.contains("--no-registry-auth")));
        }
    }

    #[test]
    fn an_error_has_a_location_only_in_a_compose_file() {
        let (request, known) = (ImageRequest::default(), KnownImages::default());
        let denied = Lookup::Denied("denied".to_owned());
        for (has_compose_file, expected) in [(true, "compose.yaml:2: denied"), (false, "denied")] {
            let pinning = Pinning { has_compose_file, ..plan(&request, &known) };
            let why = pinning.refusal(&wanted("web", false, false), Some(&denied), false);
            assert_eq!(why.as_deref(), Some(expected));
        }
    }

    #[test]
    fn only_a_new_image_or_an_update_fails_with_its_registry() {
        let refused = Lookup::Refused("no".to_owned());
        let down = Lookup::Unknown("down".to_owned());
        // Whether the service has a digest, whether it is named, and whether this is a rollback.
        for (lookup, [is_kept, is_named, has_run], purpose, fails) in [
            (&refused, [false, false, false], Purpose::Plan, true),
            (&refused, [true, false, false], Purpose::Deployment, false),
            (&refused, [false, false, true], Purpose::Deployment, false),
            (&refused, [true, true, false], Purpose::Plan, true),
            (&down, [false, false, false], Purpose::Deployment, false),
            (&down, [true, true, false], Purpose::Plan, false),
            (&down, [true, true, false], Purpose::Deployment, true),
        ] {
            let wanted = wanted("web", is_kept, is_named);
            let (request, known) = (ImageRequest::default(), KnownImages::default());
            let pinning = Pinning { purpose, ..plan(&request, &known) };
            assert_eq!(pinning.refusal(&wanted, Some(lookup), has_run).is_some(), fails);
        }
    }
}
