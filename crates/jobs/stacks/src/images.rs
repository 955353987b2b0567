//! Resolves the tags of a deployment's images to digests, so that all nodes run the same image, and
//! a rollback gets it again. A registry that refuses an image ends the deployment before it begins.
//! The images also say which volumes the services have besides those in the file.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use k8s_openapi::api::core::v1::{Secret, ServiceAccount};
use pontoon_cache::{Cache, Key};
use pontoon_compose::{DesiredService, DesiredStack, StackEvent, StackReporter};
use pontoon_distribution::changes::{copy_missing, is_loaded};
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::names::object_name;
use pontoon_image::{
    ImageConfig, ImageError, ImagePlatform, ImageReference, Keychain, RegistryConfig, RemoteImage,
    builtin,
};
use pontoon_model::docker::{DockerPlatform, registry_secret};
use pontoon_model::registry_logins;
use pontoon_model::resource::{SECRETS, SERVICE_ACCOUNTS};
use pontoon_model::settings::INGRESS_TRAEFIK_LABELS;
use pontoon_model::stack::StackName;
use pontoon_services::{logins, named};
use tokio::time::{Instant, timeout_at};

use crate::StackHost;
use crate::volumes::{self, ImageConfigs};

const LOOKUPS_AT_ONCE: usize = 8;
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// The patience of a deployment. It includes the copy of a built image from another node.
pub(crate) const PATIENCE: Duration = Duration::from_mins(10);

enum Lookup {
    Found(RemoteImage),
    /// It is in the cluster, where its name is the same image on all nodes.
    Loaded,
    /// The registry does not have it, or does not show it to the namespace. The text says what to do.
    Refused(String),
    /// The registry is busy or down. The nodes keep trying.
    Unknown(String),
}

/// What the images are looked up for.
#[derive(Clone, Copy)]
pub(crate) struct Pinning {
    /// Whether the version has run before.
    pub has_run: bool,
    /// Whether it returns because a deployment has failed.
    pub is_way_back: bool,
    /// The limit for all lookups, and again for reading the images. What takes longer is unknown.
    pub patience: Duration,
}

/// Pins the images of the services and steps, and completes their volumes. An image that has run
/// before is never refused: its nodes may still have it. Nothing is written to the cluster.
pub(crate) async fn pin(
    host: &StackHost,
    desired: &mut DesiredStack,
    Pinning { has_run, is_way_back, patience }: Pinning,
    report: &StackReporter<'_>,
) -> Result<(), String> {
    let keychain = keychain(desired, &host.view.read());
    let names = desired.services.iter().flat_map(DesiredService::images);
    let names: BTreeSet<String> = names.map(|(_, image)| image).collect();
    let deadline = Instant::now() + patience;
    let lookups = names.into_iter().map(|name| look_up(host, &keychain, name, deadline).boxed());
    let lookups = stream::iter(Vec::from_iter(lookups)).buffer_unordered(LOOKUPS_AT_ONCE);
    let lookups: BTreeMap<String, Lookup> = lookups.collect().await;

    let stack = &desired.name;
    for service in desired.services.iter_mut().chain(&mut desired.steps) {
        // A step runs what its service does.
        let name = desired_name(stack, service);
        let present = present_spec(&stack.namespace, &name, &host.view.read());
        match pin_service(&mut service.spec, present.as_ref(), &lookups, has_run) {
            Ok(notices) => notices.into_iter().for_each(|text| report(StackEvent::Notice(text))),
            Err(why) => return Err(format!("{}: {why}", service.place)),
        }
    }

    let configs = read_configs(host, &keychain, desired, &lookups, patience, report).await;
    for service in desired.services.iter_mut().filter(|it| has_traefik_labels(&it.spec)) {
        let config = configs.get(&service.spec.container.config.image);
        let name = &service.spec.name;
        let running = present_spec(&desired.name.namespace, name, &host.view.read());
        let former = running.and_then(|it| it.container.compose?.default_port);
        let published = service
            .spec
            .endpoint
            .ports
            .iter()
            .filter(|it| it.protocol != "udp")
            .map(|it| it.target_port)
            .min();
        let compose = service.spec.container.compose.get_or_insert_default();
        compose.default_port = config
            .map_or(former, |config| default_port(config, compose.default_port.or(published)));
    }
    if !has_run
        && desired.services.iter().any(|service| has_traefik_labels(&service.spec))
        && !INGRESS_TRAEFIK_LABELS.is_on(host.view.read().setting_annotations())
    {
        let advice = "this stack has Traefik labels; to have the built-in proxy serve their \
            routes, run `pontoon settings set ingress-traefik-labels=true`";
        report(StackEvent::Notice(advice.to_owned()));
    }
    let notices = volumes::complete(desired, &configs, is_way_back, &host.view.read())?;
    notices.into_iter().for_each(|text| report(StackEvent::Notice(text)));
    Ok(())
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

/// Reads the defaults of the pinned images, and of those that they replace. A registry that has not
/// answered is not asked again.
async fn read_configs(
    host: &StackHost,
    logins: &Keychain,
    desired: &DesiredStack,
    lookups: &BTreeMap<String, Lookup>,
    patience: Duration,
    report: &StackReporter<'_>,
) -> ImageConfigs {
    let repository = |name: &str| name.parse::<ImageReference>().ok().map(|image| image.name());
    let failed = lookups.iter().filter(|(_, lookup)| !matches!(lookup, Lookup::Found(_)));
    let failed = BTreeSet::from_iter(failed.map(|(name, _)| repository(name)));

    let names = desired.services.iter().flat_map(DesiredService::images);
    let names: BTreeSet<String> = names.map(|(_, image)| image).collect();
    let present = volumes::present_specs(desired, &host.view.read());
    let former = present.iter().flat_map(AppService::configs);
    let former = BTreeSet::from_iter(former.map(|container| container.image.clone()));

    let (deadline, mut reads) = (Instant::now() + patience, Vec::new());
    for name in &names | &former {
        let logins = (name.contains('@') && !failed.contains(&repository(&name))).then_some(logins);
        let read = async move {
            let config = timeout_at(deadline, read_config(host, logins, &name)).await;
            (config.ok().flatten(), name)
        };
        reads.push(read.boxed());
    }

    let (mut reads, mut configs) = (stream::iter(reads).buffered(LOOKUPS_AT_ONCE), BTreeMap::new());
    while let Some((config, name)) = reads.next().await {
        match config {
            Some(config) => drop(configs.insert(name, config)),
            None if !names.contains(&name) => {}
            None => report(StackEvent::Notice(format!(
                "cannot read the image {name}, so pulling it may fail. Any VOLUME path in the \
                 image will start empty unless it already has a volume"
            ))),
        }
    }
    configs
}

/// Without `logins`, it looks only in the cluster.
async fn read_config(
    host: &StackHost,
    logins: Option<&Keychain>,
    name: &str,
) -> Option<ImageConfig> {
    let reference: ImageReference = name.parse().ok()?;
    if reference.registry() == Some(builtin::REGISTRY) {
        return Some(ImageConfig::default());
    }

    let store = &host.images.images().store;
    copy_missing(&*host.images, std::slice::from_ref(&reference)).await.ok()?;
    if let Some(image) = store.get_any_platform(&reference) {
        return Some(image.config.config.clone());
    }

    let registries = registry_config(host, logins?);
    let read = store.remote_defaults(&reference, &registries);
    tokio::time::timeout(LOOKUP_TIMEOUT, read).await.ok()?.ok()
}

fn registry_config(host: &StackHost, logins: &Keychain) -> RegistryConfig {
    let (registries, mut keychain) = (&host.images.images().registries, logins.clone());
    keychain.extend(registries.keychain.clone());
    RegistryConfig { keychain, ..(**registries).clone() }
}

/// Returns notices. Without an answer of the registry, a service keeps the digest that it has.
fn pin_service(
    spec: &mut AppService,
    present: Option<&AppService>,
    lookups: &BTreeMap<String, Lookup>,
    has_run: bool,
) -> Result<Vec<String>, String> {
    let running = Vec::from_iter(present.into_iter().flat_map(AppService::configs));
    let same = present.filter(|present| present.marks.image == spec.marks.image);
    let mut platforms = same.map(|same| same.placement.platforms.clone());
    let mut notices = Vec::new();

    for (position, container) in spec.containers_mut().enumerate() {
        let name = container.config.image.clone();
        let is_same =
            |image: &&String| **image == name || image.starts_with(&with_digest(&name, ""));
        let former = running.get(position).map(|container| &container.image).filter(is_same);
        let pinned = match (lookups.get(&name), former) {
            (Some(Lookup::Found(image)), _) => {
                platforms = if position == 0 { Some(platforms_of(image)) } else { platforms };
                (!name.contains('@')).then(|| with_digest(&name, &image.digest.to_string()))
            }
            (Some(Lookup::Refused(why) | Lookup::Unknown(why)), Some(former)) => {
                notices.extend(
                    (*former != name).then(|| format!("{name} keeps its previous digest: {why}")),
                );
                Some(former.clone())
            }
            (Some(Lookup::Refused(why)), None) if !has_run => return Err(why.clone()),
            _ => None,
        };
        container.config.image = pinned.unwrap_or(name);
    }

    let chosen = &mut spec.placement.platforms;
    if chosen.is_empty() {
        *chosen = platforms.unwrap_or_default();
    }
    Ok(notices)
}

fn with_digest(image: &str, digest: &str) -> String {
    let has_tag = image.rsplit('/').next().is_some_and(|name| name.contains(':'));
    format!("{image}{}@{digest}", if has_tag { "" } else { ":latest" })
}

fn platforms_of(image: &RemoteImage) -> Vec<DockerPlatform> {
    let platform = |platform: &ImagePlatform| DockerPlatform {
        // Nodes report the variant of ARM, and registries do not.
        architecture: Some(&platform.architecture)
            .filter(|name| *name != "arm")
            .cloned()
            .unwrap_or_default(),
        os: platform.os.clone(),
    };
    image.platforms.iter().map(platform).collect()
}

fn desired_name(stack: &StackName, service: &DesiredService) -> String {
    match service.spec.is_step() {
        true => format!("{}_{}", stack.name, service.name),
        false => service.spec.name.clone(),
    }
}

fn present_spec(namespace: &str, name: &str, cache: &Cache) -> Option<AppService> {
    AppService::read(&named(cache, namespace, name)?.workload, None, cache)
}

/// The logins that the stack's tasks would pull with.
fn keychain(desired: &DesiredStack, cache: &Cache) -> Keychain {
    let namespace = desired.name.namespace.as_str();
    let entry = |resource, name: &str| cache.entry(&Key::new(resource, Some(namespace), name));
    let account = entry(SERVICE_ACCOUNTS, "default")
        .and_then(|entry| entry.object.typed::<ServiceAccount>().ok());
    let of_account = account.and_then(|account| account.image_pull_secrets).into_iter().flatten();
    let of_services =
        desired.services.iter().map(|service| registry_secret(&object_name(&service.spec.name)));

    let mut keychain = logins::keychain(cache, namespace);
    for name in of_account.map(|secret| secret.name).chain(of_services) {
        let secret = entry(SECRETS, &name).and_then(|entry| entry.object.typed::<Secret>().ok());
        let config = secret.and_then(|secret| secret.data?.remove(registry_logins::KEY));
        keychain.extend(
            config.and_then(|config| Keychain::of_config_json(&config.0).ok()).unwrap_or_default(),
        );
    }
    keychain
}

async fn look_up(
    host: &StackHost,
    logins: &Keychain,
    name: String,
    deadline: Instant,
) -> (String, Lookup) {
    let lookup = async {
        let reference = match name.parse::<ImageReference>() {
            Ok(reference) => reference,
            Err(error) => return Lookup::Refused(error.to_string()),
        };
        if is_loaded(&*host.images, &reference).await {
            return Lookup::Loaded;
        }

        let config = registry_config(host, logins);
        match host.images.images().store.describe_remote(&reference, &config).await {
            Ok(image) => Lookup::Found(image),
            Err(error @ ImageError::NotInRegistry { .. }) => Lookup::Refused(error.to_string()),
            Err(error @ ImageError::Denied { .. }) => Lookup::Refused(format!(
                "{error}; check the image name, or add registry credentials with `pontoon \
                 registry login`"
            )),
            Err(error) => Lookup::Unknown(error.to_string()),
        }
    };
    let lookup = timeout_at(deadline.min(Instant::now() + LOOKUP_TIMEOUT), lookup).await;
    (name, lookup.unwrap_or_else(|_| Lookup::Unknown("the registry is not responding".to_owned())))
}

#[cfg(test)]
mod tests {
    use pontoon_image::Digest;

    use super::*;

    fn service(image: &str, runs: &str) -> AppService {
        let mut spec = AppService::default();
        spec.marks.image = Some(image.to_owned());
        spec.container.config.image = runs.to_owned();
        spec
    }

    #[test]
    fn only_a_new_image_that_the_registry_refuses_fails() {
        let digest = Digest::of(b"new");
        let found = || {
            let media_type = String::new();
            Lookup::Found(RemoteImage { media_type, digest, size: 0, platforms: Vec::new() })
        };
        let refused = || Lookup::Refused("no".to_owned());
        let (new, old) = (format!("web:latest@{digest}"), "web:latest@sha256:0");
        for (lookup, present, has_run, expected) in [
            (found(), Some(old), false, Ok(new.as_str())),
            (refused(), None, false, Err("no")),
            (refused(), Some("web:1@sha256:0"), false, Err("no")),
            (refused(), Some(old), false, Ok(old)),
            (refused(), None, true, Ok("web")),
            (Lookup::Unknown(String::new()), Some(old), false, Ok(old)),
            (Lookup::Unknown(String::new()), None, false, Ok("web")),
            (Lookup::Loaded, Some(old), false, Ok("web")),
        ] {
            let (mut spec, present) =
                (service("web", "web"), present.map(|runs| service("web", runs)));
            let lookups = BTreeMap::from([("web".to_owned(), lookup)]);

            let result = pin_service(&mut spec, present.as_ref(), &lookups, has_run);
            let image = spec.container.config.image.as_str();
            assert_eq!(result.as_ref().map(|_| image).map_err(String::as_str), expected);
        }
    }
}
