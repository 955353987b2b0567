//! The image manager: finds a container's image on the node or pulls it, according to the pull
//! policy. A private image is only used by a namespace that has access to it.

mod foreign;

use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_container::Rootfs;
use pontoon_image::ImageSource;
use pontoon_image::{
    Image, ImageError, ImageHealthcheck, ImageReference, ImageStore, Keychain, MAX_LAYERS, Origin,
    builtin,
};
use pontoon_model::docker::Healthcheck;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use self::foreign::ForeignImages;
use crate::container::program::ImageDefaults;

// The store must accept no image that the runtime cannot run.
const _: () = assert!(MAX_LAYERS == Rootfs::MAX_LAYERS);

/// An image in the node's store, with what a container needs of it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct LocalImage {
    /// Name and digest, for the container's status.
    pub id: String,
    /// The directories of the unpacked layers, lowest first.
    pub layers: Vec<PathBuf>,
    pub defaults: ImageDefaults,
    pub stop_signal: Option<String>,
}

/// Why an image is not available. `reason` is the reason of the container's waiting state.
#[derive(Clone, Debug, Error, PartialEq)]
#[error("{message}")]
pub(crate) struct ImageUnavailable {
    pub reason: &'static str,
    pub message: String,
}

/// A container's `imagePullPolicy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PullPolicy {
    Always,
    /// That of Swarm's tasks: as `Always`, but the local image is used whatever the registry
    /// responds.
    AlwaysTry,
    IfNotPresent,
    Never,
}

impl PullPolicy {
    /// Parses the policy. The API server sets the default, so an absent one means `IfNotPresent`.
    pub(crate) fn parse(text: Option<&str>) -> Self {
        match text {
            Some("Always") => Self::Always,
            Some("Never") => Self::Never,
            _ => Self::IfNotPresent,
        }
    }

    /// Whether a copy from the cluster may be used after the registry has failed in this way. With
    /// `Always`, the registry decides who may run an image whenever it responds.
    fn accepts_copy_after(self, error: &ImageError) -> bool {
        self != Self::Always || !error.is_refusal()
    }
}

/// Who asks for an image.
#[derive(Clone, Debug, Default)]
pub(crate) struct ImageUser {
    /// The registry credentials.
    pub keychain: Keychain,
    /// The namespace, if the user is a pod.
    pub namespace: Option<String>,
    /// The images that the namespace has proven access to. For any other private image, the
    /// registry must accept the credentials. `None` if the user may run every image.
    pub proven: Option<Vec<String>>,
}

/// An image that the pull policy accepts.
struct FoundImage {
    image: Arc<Image>,
    fetched: bool,
    stale: Option<String>,
    /// Whether it is the cluster's copy for the user's namespace, which proves access.
    is_deployed: bool,
}

impl FoundImage {
    fn new(image: Arc<Image>, fetched: bool) -> Self {
        Self { image, fetched, stale: None, is_deployed: false }
    }
}

/// An image that is ready to run.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct EnsuredImage {
    pub image: LocalImage,
    /// Whether it was pulled just now.
    pub fetched: bool,
    /// Why the registry could not be asked for a newer image, which the policy requires. `None` if
    /// the image is what the policy requires.
    pub stale: Option<String>,
}

/// Finds and pulls images.
pub(crate) trait ImageManager: Send + Sync + 'static {
    /// Whether the image is present, so that `ensure` does not pull it.
    fn is_present(&self, name: &str, policy: PullPolicy) -> bool;
    /// Returns the image, and pulls it first if the policy requires that.
    fn ensure<'a>(
        &'a self,
        name: &'a str,
        policy: PullPolicy,
        user: &'a ImageUser,
    ) -> BoxFuture<'a, Result<EnsuredImage, ImageUnavailable>>;
}

/// The node's image store, and the source of missing images.
pub(crate) struct NodeImages {
    pub store: ImageStore,
    pub source: Arc<dyn ImageSource>,
    foreign: ForeignImages,
}

impl NodeImages {
    pub(crate) fn new(store: ImageStore, source: Arc<dyn ImageSource>) -> Self {
        Self { store, source, foreign: ForeignImages::default() }
    }

    /// The images that pods have asked for, and that have no version for this node. One no longer
    /// counts when the node has got it after all, or another was loaded under its name.
    pub(crate) fn foreign(&self) -> Vec<String> {
        self.foreign.retain(|name, loaded| {
            name.parse().is_ok_and(|reference| {
                self.source.loaded_digest(&reference) == loaded
                    && self.find_local(&reference).is_none()
            })
        })
    }

    /// Whether the image is one of Pontoon's own, which are in no registry.
    fn is_built_in(reference: &ImageReference) -> bool {
        reference.registry() == Some(builtin::REGISTRY)
    }

    /// The image with this name in the node's store. If an image of this name was loaded for the
    /// cluster, no other one counts.
    fn find_local(&self, reference: &ImageReference) -> Option<Arc<Image>> {
        let loaded = self.source.loaded_digest(reference);
        self.store.get(reference).filter(|image| loaded.is_none_or(|digest| image.is(&digest)))
    }

    /// Whether the registry must be asked although the `local` image is present: if the policy is
    /// to always pull, unless the image is named by digest, built in, or loaded from an archive.
    fn must_be_fresh(
        &self,
        reference: &ImageReference,
        policy: PullPolicy,
        local: Option<&Image>,
    ) -> bool {
        // An image of unknown origin may have been loaded. But it may also have been pulled, so the
        // registry is asked.
        let may_be_pulled =
            |image: &Image| matches!(image.origin, Origin::Pulled | Origin::Unknown);
        matches!(policy, PullPolicy::Always | PullPolicy::AlwaysTry)
            && !Self::is_built_in(reference)
            && reference.digest().is_none()
            && self.source.loaded_digest(reference).is_none()
            && local.is_none_or(may_be_pulled)
    }

    /// The image to use after a failed pull: the local one, or else the cluster's copy.
    async fn fallback(
        &self,
        reference: &ImageReference,
        policy: PullPolicy,
        user: &ImageUser,
        local: Option<Arc<Image>>,
        error: &ImageError,
    ) -> Option<FoundImage> {
        let stale = Some(error.to_string());
        if let Some(local) = local {
            // An image of unknown origin may be from an archive, and no registry has it.
            let is_allowed = policy.accepts_copy_after(error) || local.origin == Origin::Unknown;
            return is_allowed.then(|| FoundImage { stale, ..FoundImage::new(local, false) });
        }
        let namespace = user.namespace.as_deref().filter(|_| policy.accepts_copy_after(error))?;
        let image = self.source.fetch_deployed(namespace, reference).await?;
        Some(FoundImage { image, fetched: false, stale, is_deployed: true })
    }

    /// Finds or pulls an image as the policy says, whoever has access to it.
    async fn find(
        &self,
        name: &str,
        reference: &ImageReference,
        policy: PullPolicy,
        user: &ImageUser,
    ) -> Result<FoundImage, ImageUnavailable> {
        let local = self.find_local(reference);
        let fresh = self.must_be_fresh(reference, policy, local.as_deref());
        // Built-in and loaded images are fetched even with the policy `Never`: they come from
        // this binary or from other nodes, not from a registry.
        let loaded = self.source.loaded_digest(reference);
        let needs_no_registry = Self::is_built_in(reference) || loaded.is_some();
        match (local, policy) {
            (Some(image), _) if !fresh => Ok(FoundImage::new(image, false)),
            (None, PullPolicy::Never) if !needs_no_registry => Err(ImageUnavailable {
                reason: "ErrImageNeverPull",
                message: format!(
                    "Container image \"{name}\" is not present with pull policy of Never"
                ),
            }),
            (local, _) => {
                let error = match self.source.fetch(reference, fresh, &user.keychain).await {
                    Ok(image) => return Ok(FoundImage::new(image, true)),
                    Err(error) => error,
                };
                if let Some(found) = self.fallback(reference, policy, user, local, &error).await {
                    return Ok(found);
                }
                if matches!(error, ImageError::NoPlatform { .. }) {
                    self.foreign.add(name, loaded);
                }
                Err(ImageUnavailable { reason: "ErrImagePull", message: error.to_string() })
            }
        }
    }

    async fn check_access(
        &self,
        reference: &ImageReference,
        found: &FoundImage,
        user: &ImageUser,
    ) -> Result<(), ImageError> {
        let Some(proven) = &user.proven else { return Ok(()) };
        if found.is_deployed || self.store.is_listed(proven, reference, &found.image) {
            return Ok(());
        }
        self.source.check_access(&found.image, &user.keychain).await
    }

    /// Another image of this name, for a user who may not run the one that was found.
    async fn find_accessible(
        &self,
        reference: &ImageReference,
        policy: PullPolicy,
        user: &ImageUser,
        error: &ImageError,
    ) -> Option<FoundImage> {
        if policy == PullPolicy::Never || reference.digest().is_some() {
            return None;
        }
        // The registry may have dropped that image, and have a newer one under its tag.
        if matches!(error, ImageError::NotInRegistry { .. })
            && let Ok(image) = self.source.fetch(reference, true, &user.keychain).await
        {
            let found = FoundImage::new(image, true);
            if self.check_access(reference, &found, user).await.is_ok() {
                return Some(found);
            }
        }
        self.fallback(reference, policy, user, None, error).await
    }
}

fn no_access(name: &str, policy: PullPolicy, error: &ImageError) -> ImageUnavailable {
    ImageUnavailable {
        reason: if policy == PullPolicy::Never { "ErrImageNeverPull" } else { "ErrImagePull" },
        message: format!(
            "{error}. The cluster's copy of \"{name}\" is private, so the registry must accept this \
             namespace's credentials once: add a pull secret, or run `pontoon registry login`"
        ),
    }
}

impl ImageManager for NodeImages {
    fn is_present(&self, name: &str, policy: PullPolicy) -> bool {
        name.parse::<ImageReference>().is_ok_and(|reference| {
            let local = self.find_local(&reference);
            local.is_some() && !self.must_be_fresh(&reference, policy, local.as_deref())
        })
    }

    fn ensure<'a>(
        &'a self,
        name: &'a str,
        policy: PullPolicy,
        user: &'a ImageUser,
    ) -> BoxFuture<'a, Result<EnsuredImage, ImageUnavailable>> {
        Box::pin(async move {
            let reference: ImageReference = name.parse().map_err(|error| ImageUnavailable {
                reason: "InvalidImageName",
                message: format!("Failed to apply default image tag \"{name}\": {error}"),
            })?;
            let mut found = self.find(name, &reference, policy, user).await?;
            if let Err(error) = self.check_access(&reference, &found, user).await {
                let other = self.find_accessible(&reference, policy, user, &error).await;
                found = other.ok_or_else(|| no_access(name, policy, &error))?;
            }
            let FoundImage { image, fetched, stale, .. } = found;
            Ok(EnsuredImage { image: local_image(&image), fetched, stale })
        })
    }
}

fn healthcheck(check: ImageHealthcheck) -> Healthcheck {
    let ImageHealthcheck { test, interval, timeout, start_period, start_interval, retries } = check;
    Healthcheck { test, interval, timeout, start_period, start_interval, retries }
}

/// What a container needs of a stored image.
pub(crate) fn local_image(image: &Image) -> LocalImage {
    let config = image.config.config.clone();
    LocalImage {
        id: format!("{}@{}", image.reference.name(), image.digest),
        layers: image.layers.clone(),
        defaults: ImageDefaults {
            entrypoint: config.entrypoint,
            command: config.cmd,
            environment: config.env,
            working_dir: config.working_dir,
            user: config.user,
            volumes: config.volumes,
            healthcheck: config.healthcheck.map(healthcheck),
            shell: config.shell,
        },
        stop_signal: config.stop_signal,
    }
}

#[cfg(test)]
mod tests;
