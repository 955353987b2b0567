//! Looks up a stack's images in the cluster and in their registries, with the stack's credentials.

use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use k8s_openapi::api::core::v1::{Secret, ServiceAccount};
use pontoon_cache::{Cache, Key};
use pontoon_compose::DesiredStack;
use pontoon_distribution::changes::{copy_missing, is_loaded};
use pontoon_docker_types::names::object_name;
use pontoon_image::{
    Digest, Image, ImageConfig, ImageError, ImagePlatform, ImageReference, ImageSource, ImageStore,
    Keychain, RegistryConfig, builtin,
};
use pontoon_model::docker::{DockerPlatform, registry_secret};
use pontoon_model::registry_logins;
use pontoon_model::resource::{SECRETS, SERVICE_ACCOUNTS};
use pontoon_services::{image_access, logins};
use tokio::time::{Instant, timeout_at};

use super::choice::KnownImages;
use super::with_digest;
use crate::read::host::StackHost;

pub(crate) const LOOKUPS_AT_ONCE: usize = 8;
pub(crate) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) enum Lookup {
    Found {
        /// The name with its digest.
        image: String,
        /// `None` if they were not read, because the image is known.
        platforms: Option<Vec<DockerPlatform>>,
    },
    /// It is in the cluster, where its name is the same image on all nodes.
    Loaded,
    /// The image doesn't exist, or its name is invalid. The text says what to do.
    Refused(String),
    /// The registry rejects the stack's credentials, and a request without any.
    Denied(String),
    /// The registry is busy or down. The nodes keep trying.
    Unknown(String),
}

impl From<ImageError> for Lookup {
    fn from(error: ImageError) -> Self {
        match error {
            ImageError::NotInRegistry { .. } => Self::Refused(error.to_string()),
            ImageError::Denied { .. } => Self::Denied(format!(
                "{error}; check the image name. If your registry credentials are missing or have \
                 expired, run `pontoon registry login`"
            )),
            _ => Self::Unknown(error.to_string()),
        }
    }
}

/// Where the digest of a tag comes from.
#[derive(Clone, Copy)]
pub(crate) enum DigestSource {
    Registry,
    /// A manager has asked the registry for this deployment, with the same credentials.
    Resolved(Digest),
    /// The image on this node, for `pull_policy: never`.
    Local,
}

pub(crate) struct Registries<'r> {
    host: &'r StackHost,
    config: RegistryConfig,
    namespace: String,
}

impl<'r> Registries<'r> {
    pub(crate) fn new(host: &'r StackHost, desired: &DesiredStack) -> Self {
        let services = desired.services.iter().map(|service| service.spec.name.as_str());
        Self::of_services(host, &desired.name.namespace, &Vec::from_iter(services))
    }

    /// With the credentials of the services that have these names in Docker.
    fn of_services(host: &'r StackHost, namespace: &str, services: &[&str]) -> Self {
        let registries = &host.images.images().registries;
        let mut keychain = keychain(namespace, services, &host.view.read());
        keychain.extend(registries.keychain.clone());
        let config = RegistryConfig { keychain, ..(**registries).clone() };
        Self { host, config, namespace: namespace.to_owned() }
    }

    fn store(&self) -> &ImageStore {
        &self.host.images.images().store
    }

    /// Resolves a name with a single HEAD request.
    pub(crate) async fn resolve(&self, name: &str, deadline: Instant) -> Lookup {
        within(deadline, self.find(name, DigestSource::Registry)).await
    }

    /// Resolves a name for a deployment. The manifest of a new image is read as well, so that a
    /// service isn't stopped for an image that the registry won't serve.
    pub(crate) async fn look_up(
        &self,
        name: &str,
        source: DigestSource,
        known: &KnownImages,
        deadline: Instant,
    ) -> Lookup {
        let lookup = async {
            match self.find(name, source).await {
                lookup if matches!(source, DigestSource::Local) => lookup,
                Lookup::Found { image, .. } if !known.details.contains_key(&image) => {
                    self.describe(image).await
                }
                lookup => lookup,
            }
        };
        within(deadline, lookup).await
    }

    async fn find(&self, name: &str, source: DigestSource) -> Lookup {
        let reference = match name.parse::<ImageReference>() {
            Ok(reference) => reference,
            Err(error) => return Lookup::Refused(error.to_string()),
        };
        if is_loaded(&*self.host.images, &reference).await {
            return Lookup::Loaded;
        }

        let digest = match source {
            DigestSource::Registry => self.store().remote_digest(&reference, &self.config).await,
            DigestSource::Resolved(digest) => Ok(digest),
            DigestSource::Local => match self.store().get_any_platform(&reference) {
                Some(image) => self.check_access(&reference, &image).await.map(|()| image.target()),
                None => {
                    return Lookup::Refused(format!(
                        "the cluster doesn't have the image {name}, and its pull_policy is never; \
                         add the image with `pontoon image load`, or change the policy"
                    ));
                }
            },
        };
        let image = match (digest, reference.digest()) {
            (Err(error), _) => return error.into(),
            (Ok(_), Some(_)) => name.to_owned(),
            (Ok(digest), None) => with_digest(name, &digest.to_string()),
        };
        Lookup::Found { image, platforms: None }
    }

    /// Checks what the nodes will check before they run a cached image.
    async fn check_access(&self, name: &ImageReference, image: &Image) -> Result<(), ImageError> {
        let needs_proof = {
            let cache = self.host.view.read();
            let proven = image_access::proven_images(&cache, &self.namespace);
            image_access::is_enforced(&cache) && !self.store().is_listed(&proven, name, image)
        };
        match needs_proof {
            true => self.host.images.images().check_access(image, &self.config.keychain).await,
            false => Ok(()),
        }
    }

    /// Reads the platforms of an image whose name has a digest.
    pub(crate) async fn describe(&self, image: String) -> Lookup {
        let reference = match image.parse::<ImageReference>() {
            Ok(reference) => reference,
            Err(error) => return Lookup::Refused(error.to_string()),
        };
        match self.store().describe_remote(&reference, &self.config).await {
            Ok(remote) => {
                let platforms = remote.platforms.iter().map(docker_platform).collect();
                Lookup::Found { image, platforms: Some(platforms) }
            }
            Err(error) => error.into(),
        }
    }

    /// The defaults of an image that the cluster has.
    pub(crate) async fn local_config(&self, name: &str) -> Option<ImageConfig> {
        let reference: ImageReference = name.parse().ok()?;
        if reference.registry() == Some(builtin::REGISTRY) {
            return Some(ImageConfig::default());
        }
        copy_missing(&*self.host.images, std::slice::from_ref(&reference)).await.ok()?;
        Some(self.store().get_any_platform(&reference)?.config.config.clone())
    }

    pub(crate) async fn remote_config(&self, name: &str) -> Option<ImageConfig> {
        self.store().remote_defaults(&name.parse().ok()?, &self.config).await.ok()
    }
}

/// The first of these images that a service could run. `None` if their registry has none of them. If
/// it doesn't tell, the deployment reports why.
pub async fn first_available<'i>(
    host: &StackHost,
    namespace: &str,
    service: &str,
    images: &'i [String],
) -> Option<&'i String> {
    let registries = Registries::of_services(host, namespace, &[service]);
    let deadline = Instant::now() + LOOKUP_TIMEOUT;
    let lookups = Vec::from_iter(images.iter().map(|it| registries.resolve(it, deadline).boxed()));
    let mut unknown = None;
    for (image, lookup) in images.iter().zip(join_all(lookups).await) {
        match lookup {
            Lookup::Found { .. } | Lookup::Loaded => return Some(image),
            Lookup::Refused(_) => {}
            // A later one may have been loaded into the cluster.
            Lookup::Denied(_) | Lookup::Unknown(_) => unknown = unknown.or(Some(image)),
        }
    }
    unknown
}

async fn within(deadline: Instant, lookup: impl Future<Output = Lookup>) -> Lookup {
    let lookup = timeout_at(deadline.min(Instant::now() + LOOKUP_TIMEOUT), lookup).await;
    lookup.unwrap_or_else(|_| Lookup::Unknown("the registry is not responding".to_owned()))
}

fn docker_platform(platform: &ImagePlatform) -> DockerPlatform {
    // Nodes report the variant of ARM, and registries do not.
    let architecture = Some(&platform.architecture).filter(|name| *name != "arm");
    DockerPlatform {
        architecture: architecture.cloned().unwrap_or_default(),
        os: platform.os.clone(),
    }
}

/// The logins that the stack's tasks would pull with.
fn keychain(namespace: &str, services: &[&str], cache: &Cache) -> Keychain {
    let entry = |resource, name: &str| cache.entry(&Key::new(resource, Some(namespace), name));
    let account = entry(SERVICE_ACCOUNTS, "default")
        .and_then(|entry| entry.object.typed::<ServiceAccount>().ok());
    let of_account = account.and_then(|account| account.image_pull_secrets).into_iter().flatten();
    let of_services = services.iter().map(|service| registry_secret(&object_name(service)));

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
