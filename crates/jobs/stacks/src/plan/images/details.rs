//! Finds the platforms, volumes and ports of a deployment's images. Earlier deployments have
//! recorded them, so only a new image needs its registry.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use pontoon_image::{ImageConfig, ImageReference};
use pontoon_model::docker::DockerPlatform;
use pontoon_model::names::LABEL_EPHEMERAL_VOLUMES;
use pontoon_stack_types::{ImageDetails, PinnedImage};
use serde_json::json;
use tokio::time::{Instant, timeout, timeout_at};

use super::choice::KnownImages;
use super::registry::{LOOKUP_TIMEOUT, LOOKUPS_AT_ONCE, Lookup, Registries};
use crate::plan::volumes::ImageConfigs;
use crate::read::host::StackHost;

/// How long a registry has for an image that was deployed before, but has no recorded details.
const KEPT_TIMEOUT: Duration = Duration::from_secs(5);
/// The most bytes of details in a deployment. An image that doesn't fit is read again next time.
const RECORDED_BYTES_MAX: usize = 48 << 10;

/// What could be read, by the name of the image.
#[derive(Default)]
pub(crate) struct ImageFacts {
    pub platforms: BTreeMap<String, Vec<DockerPlatform>>,
    pub configs: ImageConfigs,
    /// The images whose recorded details say that they have a health check.
    health_checked: BTreeSet<String>,
}

impl ImageFacts {
    fn add_recorded(&mut self, image: &str, details: &ImageDetails) {
        let label = |paths: &String| [(LABEL_EPHEMERAL_VOLUMES.to_owned(), paths.clone())].into();
        let config = ImageConfig {
            volumes: details.volumes.clone(),
            exposed_ports: details.exposed_ports.clone(),
            labels: details.ephemeral_volumes.as_ref().map(label),
            ..ImageConfig::default()
        };
        self.platforms.insert(image.to_owned(), details.platforms.clone());
        self.configs.insert(image.to_owned(), config);
        self.health_checked.extend(details.has_health_check.then(|| image.to_owned()));
    }

    fn details(&self, image: &str) -> Option<ImageDetails> {
        let config = self.configs.get(image)?;
        let label = config.labels.as_ref().and_then(|all| all.get(LABEL_EPHEMERAL_VOLUMES));
        Some(ImageDetails {
            has_health_check: defines_health_check(config) || self.health_checked.contains(image),
            platforms: self.platforms.get(image)?.clone(),
            volumes: config.volumes.clone(),
            exposed_ports: config.exposed_ports.clone(),
            ephemeral_volumes: label.cloned(),
        })
    }

    pub(crate) fn record(&self, pins: &mut BTreeMap<String, PinnedImage>) {
        let mut bytes = 0;
        for pin in pins.values_mut() {
            let details = self.details(&pin.image).or(pin.details.take());
            bytes += json!(details).to_string().len();
            pin.details = details.filter(|_| bytes <= RECORDED_BYTES_MAX);
        }
    }
}

fn defines_health_check(config: &ImageConfig) -> bool {
    let kind = config.healthcheck.as_ref().and_then(|check| check.test.first());
    kind.is_some_and(|kind| kind != "NONE")
}

/// Whether an image has a `HEALTHCHECK`. Built and loaded images have no recorded details, but
/// pinning has copied them to this node.
pub(crate) fn has_health_check(host: &StackHost, pin: &PinnedImage) -> bool {
    if let Some(details) = &pin.details {
        return details.has_health_check;
    }
    let Ok(reference) = pin.image.parse::<ImageReference>() else { return false };
    let image = host.images.images().store.get_any_platform(&reference);
    image.is_some_and(|image| defines_health_check(&image.config.config))
}

pub(crate) struct FactReader<'r> {
    pub registries: &'r Registries<'r>,
    pub known: &'r KnownImages,
    /// By the names in the files.
    pub lookups: &'r BTreeMap<String, Lookup>,
    /// The images that the services have now.
    pub running: &'r BTreeSet<String>,
}

impl FactReader<'_> {
    pub(crate) async fn read(&self, images: BTreeSet<String>, deadline: Instant) -> ImageFacts {
        let mut facts = ImageFacts::default();
        for lookup in self.lookups.values() {
            if let Lookup::Found { image, platforms: Some(platforms) } = lookup {
                facts.platforms.insert(image.clone(), platforms.clone());
            }
        }

        let mut reads = Vec::new();
        for image in images {
            if let Some(details) = self.known.details.get(&image) {
                facts.add_recorded(&image, details);
                continue;
            }
            let is_new = facts.platforms.contains_key(&image);
            let read =
                async move { timeout_at(deadline, self.read_one(&image, is_new)).await.ok() };
            reads.push(read.boxed());
        }

        let mut reads = stream::iter(reads).buffer_unordered(LOOKUPS_AT_ONCE);
        while let Some(read) = reads.next().await {
            let read = read.unwrap_or_default();
            facts.platforms.extend(read.platforms);
            facts.configs.extend(read.configs);
        }
        facts
    }

    async fn read_one(&self, image: &str, is_new: bool) -> ImageFacts {
        let mut facts = ImageFacts::default();
        let local = self.registries.local_config(image).await;
        // A running service already has its platforms.
        let is_complete = local.is_some() && (is_new || self.running.contains(image));
        facts.configs.extend(local.map(|config| (image.to_owned(), config)));
        if is_complete || !image.contains('@') || (!is_new && self.has_failed(image)) {
            return facts;
        }

        let remote = async {
            if !is_new {
                let described = self.registries.describe(image.to_owned()).await;
                let Lookup::Found { platforms: Some(platforms), .. } = described else { return };
                facts.platforms.insert(image.to_owned(), platforms);
            }
            if facts.configs.is_empty() {
                let config = self.registries.remote_config(image).await;
                facts.configs.extend(config.map(|config| (image.to_owned(), config)));
            }
        };
        // Whatever is missing after the timeout gets a warning.
        drop(timeout(if is_new { LOOKUP_TIMEOUT } else { KEPT_TIMEOUT }, remote).await);
        facts
    }

    /// Whether a lookup in this image's repository has just failed.
    fn has_failed(&self, image: &str) -> bool {
        let repository = |name: &str| name.parse::<ImageReference>().ok().map(|it| it.name());
        self.lookups.iter().any(|(name, lookup)| {
            matches!(lookup, Lookup::Refused(_) | Lookup::Denied(_) | Lookup::Unknown(_))
                && repository(name) == repository(image)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn details_are_recorded_up_to_a_limit() {
        let small = ImageDetails {
            platforms: vec![DockerPlatform::default()],
            volumes: vec!["/data".to_owned()],
            exposed_ports: vec!["80/tcp".to_owned()],
            ephemeral_volumes: Some("/cache".to_owned()),
            has_health_check: true,
        };
        let huge = ImageDetails { volumes: vec!["x".repeat(RECORDED_BYTES_MAX)], ..small.clone() };
        let mut facts = ImageFacts::default();
        let mut pins = BTreeMap::new();
        for (name, details) in [("a", &small), ("b", &huge)] {
            facts.add_recorded(name, details);
            let pin = PinnedImage { image: name.to_owned(), ..PinnedImage::default() };
            pins.insert(name.to_owned(), pin);
        }

        facts.record(&mut pins);

        assert_eq!(pins["a"].details, Some(small));
        assert_eq!(pins["b"].details, None);
    }
}
