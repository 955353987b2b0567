//! The Secrets that a node gets for the CSI volumes of its pods. They may be in any namespace, so a
//! claim leads to them only while it is bound to their volume.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, CachedObject, Key};
use pontoon_controllers::volumes::is_claim_used_on;
use pontoon_model::resource::SECRETS;
use pontoon_model::{csi, volumes};

/// The Secrets with which a node mounts the volume of a claim.
pub(crate) fn secrets_of(cache: &Cache, claim: &PersistentVolumeClaim) -> Vec<Key> {
    let volume =
        volumes::volume_name(claim).and_then(|name| cache.get::<PersistentVolume>(None, name));
    let bound = volume.filter(|volume| csi::are_bound(claim, volume));
    let secrets = bound.into_iter().flat_map(|volume| csi::node_secrets(volume));
    secrets.map(|(namespace, name)| Key::new(SECRETS, Some(namespace), name)).collect()
}

/// The Secrets that the node needs because of this claim or volume.
pub(crate) fn secrets_for(cache: &Cache, node: &str, entry: &CachedObject) -> Vec<Key> {
    let claim = match entry.get::<PersistentVolume>() {
        Some(volume) => claim_of(cache, volume),
        None => entry.get::<PersistentVolumeClaim>().map(AsRef::as_ref),
    };
    let secrets = claim.map(|claim| secrets_of(cache, claim)).unwrap_or_default();
    let is_needed = !secrets.is_empty() && claim.is_some_and(|one| is_used_on(cache, node, one));
    if is_needed { secrets } else { Vec::new() }
}

/// Whether the node mounts a volume with this Secret.
pub(crate) fn is_secret_needed(cache: &Cache, node: &str, namespace: &str, name: &str) -> bool {
    let relation = Relation::MountedWith(namespace.to_owned(), name.to_owned());
    let volumes = cache.related::<PersistentVolume>(&relation);
    volumes.filter_map(|volume| claim_of(cache, volume)).any(|one| is_used_on(cache, node, one))
}

/// The claim that is bound to the volume.
fn claim_of<'c>(cache: &'c Cache, volume: &PersistentVolume) -> Option<&'c PersistentVolumeClaim> {
    let owner = volume.spec.as_ref()?.claim_ref.as_ref()?;
    let claim =
        cache.get::<PersistentVolumeClaim>(owner.namespace.as_deref(), owner.name.as_ref()?)?;
    csi::are_bound(claim, volume).then_some(claim)
}

fn is_used_on(cache: &Cache, node: &str, claim: &PersistentVolumeClaim) -> bool {
    let names = claim.metadata.namespace.as_ref().zip(claim.metadata.name.as_ref());
    names.is_some_and(|(namespace, name)| is_claim_used_on(cache, node, namespace, name))
}
