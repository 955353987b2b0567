//! Asks a registry whether credentials can read an image, without counting as a pull.

use super::RegistryConfig;
use super::client::RegistryClient;
use super::source::ImageSource;
use crate::digest::Digest;
use crate::reference::ImageReference;
use crate::store::ImageStore;

impl ImageStore {
    /// Whether the repository of this name has the digest, and shows it to these credentials or to
    /// everyone. False during an outage.
    pub async fn registry_confirms(
        &self,
        name: &ImageReference,
        digest: Digest,
        config: &RegistryConfig,
    ) -> bool {
        let full = self.fully_qualified(name);
        for source in ImageSource::all(&full, config) {
            let Ok(client) = RegistryClient::connect(&source, config).await else { continue };
            if client.manifest_digest(&digest.to_string()).await.is_some() {
                return true;
            }
        }
        false
    }
}
