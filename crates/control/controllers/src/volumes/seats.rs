//! Relates the seats of a database that has a standby to their volumes, which are Docker's named
//! volumes or those of claims.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use pontoon_cache::Cache;
use pontoon_model::names::PROVISIONER_LOCAL;
use pontoon_model::postgres_pair::{PostgresPair, Seat};
use pontoon_model::replicated::{is_replicated, is_replicated_class};
use pontoon_model::volumes::{
    class_of_claim, is_provisioned_here, only_node, requested_size, volume_name,
};

use super::provisioning::free_storage;
use super::{records_named, storage_class};

/// The volumes that fit a seat's name for its own, on any node.
#[must_use]
pub fn volumes_named_by(
    cache: &Cache,
    pair: &PostgresPair,
    seat: &Seat,
) -> Vec<Arc<PersistentVolume>> {
    let mut volumes = match &seat.claim {
        Some(name) => {
            let claim =
                cache.get::<PersistentVolumeClaim>(pair.metadata.namespace.as_deref(), name);
            Vec::from_iter(claim.and_then(|claim| own_volume(cache, claim)).cloned())
        }
        None => records_named(cache, &seat.volume),
    };
    volumes.retain(|volume| pair.names_volume(seat, volume));
    volumes
}

/// The volume with a seat's data.
#[must_use]
pub fn volume_of_seat(
    cache: &Cache,
    pair: &PostgresPair,
    seat: &Seat,
) -> Option<Arc<PersistentVolume>> {
    let mut volumes = volumes_named_by(cache, pair, seat).into_iter();
    volumes.find(|volume| only_node(volume) == Some(seat.node.as_str()))
}

/// The pair that has a seat with its data in this volume.
#[must_use]
pub fn pair_of_volume<'c>(cache: &'c Cache, volume: &PersistentVolume) -> Option<&'c PostgresPair> {
    let mut pairs = cache.list::<PostgresPair>(None).map(|pair| &**pair);
    pairs.find(|pair| pair.seat_of_volume(volume).is_some())
}

/// Whether a claim's volume is a plain directory that a node has made, and its class gives another
/// claim the same. A node can only replace the data of those.
#[must_use]
pub fn claim_fits_seat(cache: &Cache, namespace: &str, name: &str) -> bool {
    let Some(claim) = cache.get::<PersistentVolumeClaim>(Some(namespace), name) else {
        return false;
    };
    let class = class_of_claim(claim).and_then(|class| storage_class(cache, class));
    class.is_some_and(|it| it.provisioner == PROVISIONER_LOCAL && !is_replicated_class(it))
        && own_volume(cache, claim).is_some_and(|it| is_provisioned_here(it) && !is_replicated(it))
}

/// Whether a node can reserve the space for another claim of this one's size.
#[must_use]
pub fn has_room_for_copy(cache: &Cache, node: &Node, namespace: &str, claim: &str) -> bool {
    let claim = cache.get::<PersistentVolumeClaim>(Some(namespace), claim);
    claim.is_none_or(|claim| requested_size(claim) <= free_storage(cache, node))
}

/// Anybody can name a volume in a claim, so the volume must name the claim too.
fn own_volume<'c>(
    cache: &'c Cache,
    claim: &PersistentVolumeClaim,
) -> Option<&'c Arc<PersistentVolume>> {
    let volume = cache.get::<PersistentVolume>(None, volume_name(claim)?)?;
    let owner = volume.spec.as_ref()?.claim_ref.as_ref()?;
    (owner.uid == claim.metadata.uid).then_some(volume)
}

#[cfg(test)]
mod tests {
    use pontoon_model::names::{ANNOTATION_PROVISIONED_BY, PARAMETER_REPLICATED};
    use pontoon_model::resource::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, STORAGE_CLASSES};
    use serde_json::json;

    use super::*;
    use crate::cases::add_object;

    fn fits(provisioner: &str, replicated: &str, owner: &str) -> bool {
        let mut cache = Cache::default();
        let class = json!({
            "metadata": {"name": "fast"}, "provisioner": provisioner,
            "parameters": {PARAMETER_REPLICATED: replicated},
        });
        add_object(&mut cache, STORAGE_CLASSES, class);
        let claim = json!({
            "metadata": {"namespace": "default", "name": "db", "uid": "own"},
            "spec": {"storageClassName": "fast", "volumeName": "v"},
        });
        add_object(&mut cache, PERSISTENT_VOLUME_CLAIMS, claim);
        let volume = json!({
            "metadata": {"name": "v", "annotations": {ANNOTATION_PROVISIONED_BY: provisioner}},
            "spec": {"claimRef": {"uid": owner}, "local": {"path": "/volumes/v/data"}},
        });
        add_object(&mut cache, PERSISTENT_VOLUMES, volume);
        claim_fits_seat(&cache, "default", "db")
    }

    #[test]
    fn only_a_claims_own_plain_directory_fits_a_seat() {
        assert!(fits(PROVISIONER_LOCAL, "false", "own"));
        assert!(!fits(PROVISIONER_LOCAL, "true", "own"));
        assert!(!fits("nfs.example.com", "false", "own"));
        assert!(!fits(PROVISIONER_LOCAL, "false", "other"));
    }
}
