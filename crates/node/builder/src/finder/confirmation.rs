//! The node may have a private image only because somebody else's login has pulled it. So a guest
//! gets a pulled image only if its registry would give it that image, too.
//!
//! The answers are entries of the build cache. An image that the registry has given to anybody is
//! not asked for again. One that it has given to a guest's login is, and the last answer counts
//! only while the registry gives none.

use std::time::Duration;

use pontoon_docker_types::error::DockerError;
use pontoon_image::{Digest, Image, ImageReference, Keychain, LayerStack, Origin, RegistryConfig};
use serde_json::json;

use super::ImageFinder;
use crate::error::{BuildError, BuildResult, blocking};

/// How long a registry has for each answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
const FORBIDDEN: u16 = 403;
const LOGIN_ADVICE: &str = "a private image needs a login to its registry, even if the node has \
                            the image: run `docker login`, or store a login in the namespace";

/// Why a guest does not get an image that the node has.
pub(super) enum Unconfirmed {
    Refused(BuildError),
    NoAnswer(BuildError),
}

/// Whom a registry has given an image.
#[derive(Clone, Copy)]
enum Reader {
    Anybody,
    ThisGuest,
}

impl ImageFinder<'_> {
    /// Checks that the client may have an image of the node, as far as a registry decides that.
    pub(super) async fn confirm(&self, image: &Image) -> Result<(), Unconfirmed> {
        let Some(name) = self.name_to_confirm(image) else { return Ok(()) };
        if self.was_given(&name, Reader::Anybody).await {
            return Ok(());
        }

        let mut answer = self.ask(image, &name, Keychain::default()).await;
        if answer.is_ok() {
            self.remember(&name, Reader::Anybody).await;
            return Ok(());
        }
        let keychain = self.client.keychain(&name).await.map_err(Unconfirmed::Refused)?;
        if !keychain.is_empty() {
            answer = self.ask(image, &name, keychain).await;
        }

        match &answer {
            Ok(()) => self.remember(&name, Reader::ThisGuest).await,
            Err(Unconfirmed::Refused(_)) => self.forget(&name).await,
            Err(Unconfirmed::NoAnswer(_)) => {
                if self.was_given(&name, Reader::ThisGuest).await {
                    return Ok(());
                }
            }
        }
        answer
    }

    /// The same after the client's own pull, which tells whether the image is public. Only a
    /// refusal counts: a pull can also return what another one has just stored.
    pub(super) async fn confirm_pulled(&self, image: &Image) -> BuildResult<()> {
        let Some(name) = self.name_to_confirm(image) else { return Ok(()) };
        match self.confirm(image).await {
            Ok(()) => {}
            Err(Unconfirmed::Refused(error)) => return Err(error),
            Err(Unconfirmed::NoAnswer(_)) => self.remember(&name, Reader::ThisGuest).await,
        }
        Ok(())
    }

    /// The error of a pull, with what a guest can do if the registry has denied it.
    pub(super) fn advise_login(&self, error: DockerError) -> BuildError {
        match error.status == FORBIDDEN && self.client.image_check().is_some() {
            true => BuildError::new(format!("{error}; {LOGIN_ADVICE}")),
            false => error.into(),
        }
    }

    /// The image's repository and digest, if the client is a guest and the image may be private.
    fn name_to_confirm(&self, image: &Image) -> Option<ImageReference> {
        let may_be_private = image.can_be_pulled() || image.origin == Origin::Unknown;
        (may_be_private && self.client.image_check().is_some())
            .then(|| self.store.fully_qualified(&image.reference).pinned(image.target()))
    }

    /// Asks with HEAD, which Docker Hub does not count as a pull.
    async fn ask(
        &self,
        image: &Image,
        name: &ImageReference,
        keychain: Keychain,
    ) -> Result<(), Unconfirmed> {
        let mut config = RegistryConfig::clone(&self.host.registries());
        config.keychain.extend(keychain);

        let asking = self.store.describe_remote(name, &config);
        let mut error = match tokio::time::timeout(ANSWER_TIMEOUT, asking).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(error)) if error.is_refusal() => {
                let refusal = BuildError::new(format!("{error}; {LOGIN_ADVICE}"));
                return Err(Unconfirmed::Refused(refusal));
            }
            Ok(Err(error)) => BuildError::from(DockerError::from(error)),
            Err(_) => {
                BuildError { retry_in: Some(Duration::ZERO), ..BuildError::new("it timed out") }
            }
        };
        error.message = format!(
            "the node has {}, but its registry must confirm that this build may read it; try again later ({})",
            image.reference, error.message
        );
        Err(Unconfirmed::NoAnswer(error))
    }

    fn key(&self, name: &ImageReference, reader: Reader) -> Digest {
        let scope = matches!(reader, Reader::ThisGuest).then_some(self.scope);
        Digest::of(json!(["access", scope, name]).to_string().as_bytes())
    }

    async fn was_given(&self, name: &ImageReference, reader: Reader) -> bool {
        let (cache, key) = (self.store.build_cache(), self.key(name, reader));
        blocking(move || Ok(cache.step(&key)?)).await.is_ok_and(|entry| entry.is_some())
    }

    /// If the entry is lost, the registry is asked again.
    async fn remember(&self, name: &ImageReference, reader: Reader) {
        let (cache, key) = (self.store.build_cache(), self.key(name, reader));
        let description = format!("access to {name}");
        let add = move || Ok(cache.add_step(key, &description, &LayerStack::default(), 0)?);
        if let Err(error) = blocking(add).await {
            tracing::warn!(image = %name, %error, "cannot record a registry's answer");
        }
    }

    async fn forget(&self, name: &ImageReference) {
        let (cache, key) = (self.store.build_cache(), self.key(name, Reader::ThisGuest));
        let remove = move || Ok(cache.prune(&|record| record.key == key, None)?);
        if let Err(error) = blocking(remove).await {
            tracing::warn!(image = %name, %error, "cannot remove a registry's earlier answer");
        }
    }
}
