//! Reads a namespace's logins to registries.

use k8s_openapi::api::core::v1::Secret;
use pontoon_cache::{Cache, Key};
use pontoon_image::Keychain;
use pontoon_model::registry_logins::{KEY, SECRET};
use pontoon_model::resource::SECRETS;

/// The logins in the format of Docker's `config.json`.
#[must_use]
pub fn config_json(cache: &Cache, namespace: &str) -> Option<Vec<u8>> {
    let entry = cache.entry(&Key::new(SECRETS, Some(namespace), SECRET))?;
    Some(entry.object.typed::<Secret>().ok()?.data?.remove(KEY)?.0)
}

/// Empty if the namespace has none.
#[must_use]
pub fn keychain(cache: &Cache, namespace: &str) -> Keychain {
    let config = config_json(cache, namespace);
    config.and_then(|config| Keychain::of_config_json(&config).ok()).unwrap_or_default()
}
