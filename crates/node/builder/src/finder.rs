//! Finds or pulls an image that a build names. Every image enters a build here, before its first
//! step. So what a guest is refused here, it gets from no instruction and from no cached step.

mod confirmation;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_image::{Image, ImageReference, ImageStore, Progress};

use self::confirmation::Unconfirmed;
use crate::error::{BuildError, BuildResult};
use crate::images::ImageHost;
use crate::request::BuildClient;

/// The fewest digits by which an image can be named.
const ID_DIGITS_MIN: usize = 12;
/// For how many names of one image their registries are asked.
const NAMES_ASKED_MAX: usize = 4;

/// The images as one build sees them.
pub(crate) struct ImageFinder<'f> {
    pub host: &'f dyn ImageHost,
    pub store: &'f ImageStore,
    pub client: &'f dyn BuildClient,
    /// See [`crate::BuildRequest`] for these two.
    pub scope: &'f str,
    pub pulls: bool,
}

/// A base image of an earlier build.
pub(crate) struct KeptBase {
    pub tag: String,
    pub digest: String,
    pub image: Arc<Image>,
}

impl ImageFinder<'_> {
    /// The image that `kept` has for this tag, in any spelling. `None` if the tag itself decides,
    /// which it also does if the registry no longer has that image.
    pub(crate) async fn find_kept(
        &self,
        name: &str,
        kept: &BTreeMap<String, String>,
        progress: Progress,
    ) -> BuildResult<Option<KeptBase>> {
        let Some(wanted) = self.tag_to_keep(name) else { return Ok(None) };
        let is_wanted = |tag: &str| {
            tag.parse::<ImageReference>().is_ok_and(|it| self.store.fully_qualified(&it) == wanted)
        };
        let Some((tag, digest)) = kept.iter().find(|(tag, _)| is_wanted(tag)) else {
            return Ok(None);
        };

        let pinned = format!("{}@{digest}", wanted.name());
        match self.find(&pinned, progress).await {
            Ok(image) => Ok(Some(KeptBase { tag: tag.clone(), digest: digest.clone(), image })),
            Err(error) if error.retry_in.is_some() => Err(error),
            Err(error) => {
                tracing::info!(image = pinned, %error, "cannot keep a base image");
                Ok(None)
            }
        }
    }

    /// The fully qualified tag, unless the build asks for the newest image, names a digest, or has
    /// a loaded image under that tag.
    fn tag_to_keep(&self, name: &str) -> Option<ImageReference> {
        if self.pulls || name.contains('@') {
            return None;
        }
        match self.by_name(name) {
            Some(image) if !image.can_be_pulled() => None,
            Some(image) => Some(self.store.fully_qualified(&image.reference)),
            None => Some(self.store.fully_qualified(&name.parse().ok()?)),
        }
    }

    /// The node's image of this name or ID, or else that of the registry.
    pub(crate) async fn find(&self, name: &str, progress: Progress) -> BuildResult<Arc<Image>> {
        let Some(image) = self.by_name(name) else {
            return match self.by_id(name).await? {
                Some(image) => Ok(image),
                None => self.pull(name, progress).await,
            };
        };
        if self.pulls && image.can_be_pulled() {
            return self.pull(name, progress).await;
        }

        self.check_name(&image.reference)?;
        match self.confirm(&image).await {
            Ok(()) => Ok(image),
            // The registry may have dropped this image, and have another under its tag.
            Err(Unconfirmed::Refused(_)) if image.can_be_pulled() => {
                self.pull(name, progress).await
            }
            Err(Unconfirmed::Refused(error) | Unconfirmed::NoAnswer(error)) => Err(error),
        }
    }

    /// As Docker's clients do, this takes `docker.io/a` for `a`, even if the default registry is
    /// another.
    fn by_name(&self, name: &str) -> Option<Arc<Image>> {
        let short = name
            .strip_prefix("docker.io/")
            .map(|rest| rest.strip_prefix("library/").unwrap_or(rest));
        let mut names = [Some(name), short].into_iter();
        names.find_map(|name| self.store.get_any_platform(&name?.parse().ok()?))
    }

    /// A guest gets an image by its ID if it may read one of its names, which it is not told.
    async fn by_id(&self, id: &str) -> BuildResult<Option<Arc<Image>>> {
        let digits = id.strip_prefix("sha256:").unwrap_or(id);
        let mut images = if digits.len() >= ID_DIGITS_MIN { self.store.images() } else { vec![] };
        images.retain(|image| image.id.hex().starts_with(digits));
        if images.is_empty() {
            return Ok(None);
        }

        images.retain(|image| self.check_name(&image.reference).is_ok());
        images.sort_by_key(|image| image.can_be_pulled());
        for image in images.into_iter().take(NAMES_ASKED_MAX) {
            if self.confirm(&image).await.is_ok() {
                return Ok(Some(image));
            }
        }
        Err(BuildError::new(format!(
            "this build may not read the image with the ID {id}; use the image's name instead"
        )))
    }

    async fn pull(&self, name: &str, progress: Progress) -> BuildResult<Arc<Image>> {
        let reference: ImageReference = name.parse().map_err(BuildError::new)?;
        self.check_name(&reference)?;
        let keychain = self.client.keychain(&self.store.fully_qualified(&reference)).await?;

        let pulled = self.host.pull_image(&reference, &keychain, progress).await;
        let image = pulled.map_err(|error| self.advise_login(error))?;
        self.confirm_pulled(&image).await?;
        Ok(image)
    }

    fn check_name(&self, name: &ImageReference) -> BuildResult<()> {
        let Some(check) = self.client.image_check() else { return Ok(()) };
        check(&self.store.fully_qualified(name)).map_err(BuildError::new)
    }
}
