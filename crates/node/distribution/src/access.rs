//! Tells private images from public ones, and asks registries who may use a private one.
//!
//! A node learns a repository's [`Visibility`] when it pulls from it, and from the node that it
//! copies an image from. It does so before it stores the image, so that no pod finds a private
//! image that looks unrestricted.

// A private image stays on its node, where any pod could name it. Asking the registry at each start
// would break failovers during an outage or after a token expires. So a namespace must have proven
// access, whatever the pull policy: the registry accepts the pod's credentials now, or the digest
// is on the namespace's list. The list is a ConfigMap, so it's backed up and reaches a node before
// the pods. Revoking credentials therefore doesn't take away versions that a namespace has run. An
// image whose visibility is unknown counts as public, or clusters without internet access would
// stop. Copied credentials live in `kube-system`, because the `edit` role could read them in the
// namespace.

use std::sync::Arc;
use std::time::Duration;

use pontoon_image::{Image, ImageError, ImageReference, Keychain, Origin, Visibility};

use crate::Images;
use crate::peers::BlobPeer;

/// How long a registry has to confirm access.
const CHECK_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a pull with credentials waits to find out whether it needs them.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const CLASSIFY_RETRY_DELAY: Duration = Duration::from_hours(1);

impl Images {
    /// Runs a pull, and records whether its repository needs credentials.
    pub(crate) async fn classify_pull(
        &self,
        name: &ImageReference,
        keychain: &Keychain,
        pull: impl Future<Output = Result<Arc<Image>, ImageError>>,
    ) -> Result<Arc<Image>, ImageError> {
        let is_public = !self.has_credentials(name, keychain)
            || (self.store.visibility(name) != Some(Visibility::Private)
                && self.ask_anonymously(name, PROBE_TIMEOUT).await.is_ok());
        let image = pull.await?;
        let visibility = if is_public { Visibility::Public } else { Visibility::Private };
        self.store.set_visibility(name, visibility).await;
        Ok(image)
    }

    /// Takes over what a node knows about a repository, before an image is copied from it. Returns
    /// false if the node doesn't respond.
    pub(crate) async fn learn_visibility(&self, peer: &BlobPeer, name: &ImageReference) -> bool {
        if self.store.visibility(name) == Some(Visibility::Private) {
            return true;
        }
        match peer.visibility(&self.store.fully_qualified(name)).await {
            // Only the registry can make a private repository public.
            Ok(Some(Visibility::Public)) if self.store.visibility(name).is_some() => {}
            Ok(Some(visibility)) => self.store.set_visibility(name, visibility).await,
            Ok(None) => {}
            Err(error) => {
                tracing::debug!(node = peer.node.name, %error, "cannot ask about {name}");
                return false;
            }
        }
        true
    }

    /// See [`pontoon_image::ImageSource::check_access`].
    pub(crate) async fn confirm_access(
        &self,
        image: &Image,
        keychain: &Keychain,
    ) -> Result<(), ImageError> {
        let known = self.store.visibility(&image.reference);
        let may_be_private = match known {
            Some(Visibility::Public) => false,
            Some(Visibility::Private) => image.can_be_pulled() || image.origin == Origin::Unknown,
            None => image.can_be_pulled(),
        };
        if !may_be_private || self.is_loaded_for_all(image) {
            return Ok(());
        }

        let name = self.store.fully_qualified(&image.reference).pinned(image.target());
        let has_credentials = self.has_credentials(&name, keychain);
        if known.is_none() || !has_credentials {
            match self.ask_anonymously(&name, CHECK_TIMEOUT).await {
                Ok(()) => return Ok(()),
                // Nothing says that it's private, and public images don't need their registry.
                Err(error) if known.is_none() && !error.is_refusal() => return Ok(()),
                Err(error) if !has_credentials => return Err(error),
                Err(_) => {}
            }
        }
        self.ask(&name, keychain, CHECK_TIMEOUT).await
    }

    /// Classifies the stored images whose visibility is unknown, so that an outage doesn't open the
    /// private ones. Returns when all are known.
    pub(crate) async fn classify_stored(&self) {
        loop {
            let mut is_complete = true;
            for image in self.store.images() {
                let is_unknown = image.can_be_pulled()
                    && self.store.visibility(&image.reference).is_none()
                    && !self.is_loaded_for_all(&image);
                if !is_unknown {
                    continue;
                }
                let name = self.store.fully_qualified(&image.reference).pinned(image.target());
                match self.ask_anonymously(&name, CHECK_TIMEOUT).await {
                    Ok(()) => {}
                    Err(error) if error.is_refusal() => {
                        self.store.set_visibility(&name, Visibility::Private).await;
                    }
                    Err(_) => is_complete = false,
                }
            }
            if is_complete {
                return;
            }
            tokio::time::sleep(CLASSIFY_RETRY_DELAY).await;
        }
    }

    /// A loaded image that was fetched by its digest looks like a pulled one.
    fn is_loaded_for_all(&self, image: &Image) -> bool {
        let shared = self.peers.as_ref().and_then(|peers| peers.shared.borrow().clone());
        shared.is_some_and(|shared| shared.images.values().any(|it| image.is(&it.digest)))
    }

    /// Whether a pull would send any of these credentials. A mirror has its own.
    fn has_credentials(&self, name: &ImageReference, keychain: &Keychain) -> bool {
        let full = self.store.fully_qualified(name);
        let registry = full.registry().unwrap_or_default();
        let has_mirror = self.registries.mirrors.iter().any(|it| it.registry() == registry);
        (has_mirror && !keychain.is_empty())
            || !keychain.matching(registry, full.repository()).is_empty()
    }

    /// Asks without credentials, and records what the response says about the repository.
    async fn ask_anonymously(
        &self,
        name: &ImageReference,
        limit: Duration,
    ) -> Result<(), ImageError> {
        let response = self.ask(name, &Keychain::default(), limit).await;
        match &response {
            Ok(()) => self.store.set_visibility(name, Visibility::Public).await,
            Err(ImageError::Denied { .. }) => {
                self.store.set_visibility(name, Visibility::Private).await;
            }
            // A 404 may also be a wrong tag of a public repository.
            Err(_) => {}
        }
        response
    }

    /// Asks with HEAD, which Docker Hub doesn't count as a pull.
    async fn ask(
        &self,
        name: &ImageReference,
        keychain: &Keychain,
        limit: Duration,
    ) -> Result<(), ImageError> {
        let config = self.registry_config(keychain);
        match tokio::time::timeout(limit, self.store.remote_digest(name, &config)).await {
            Ok(response) => response.map(drop),
            Err(_) => Err(ImageError::Registry {
                reference: name.clone(),
                reason: "the registry is not responding".to_owned(),
                retry_seconds: None,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use pontoon_image::{ImageStore, ImportChanges, Progress, RegistryConfig};

    use super::*;

    #[tokio::test]
    async fn during_an_outage_only_a_private_image_is_refused_also_after_a_restart() {
        drop(pontoon_cluster::tls::provider().as_ref().clone().install_default());
        let dir = tempfile::tempdir().unwrap();
        let open = || Images::new(ImageStore::open(dir.path()).unwrap(), RegistryConfig::default());
        // Nothing listens on this port.
        let name = |repository: &str| -> ImageReference {
            format!("127.0.0.1:1/{repository}:1").parse().unwrap()
        };
        let cases = [
            ("public", Origin::Pulled, Some(Visibility::Public), true),
            ("private", Origin::Pulled, Some(Visibility::Private), false),
            ("unknown", Origin::Pulled, None, true),
            ("loaded", Origin::Loaded, Some(Visibility::Private), true),
        ];

        let images = open();
        for (repository, origin, visibility, _) in cases {
            let (name, tar) = (name(repository), std::io::Cursor::new(vec![0; 1024]));
            let import =
                images.store.import(tar, &name, ImportChanges::default(), Progress::none());
            import.await.unwrap();
            images.store.set_origin(&name, origin).await.unwrap();
            if let Some(visibility) = visibility {
                images.store.set_visibility(&name, visibility).await;
            }
        }
        drop(images);

        let images = open();
        for (repository, _, _, is_allowed) in cases {
            let image = images.store.get(&name(repository)).unwrap();
            let result = images.confirm_access(&image, &Keychain::default()).await;
            assert_eq!(result.is_ok(), is_allowed, "{repository}: {result:?}");
        }
    }
}
