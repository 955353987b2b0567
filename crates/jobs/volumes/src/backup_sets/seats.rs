//! The volumes of a database with a standby. Its backups read the primary's volume, but are always
//! those of the home seat's. So it has one history of backups, whichever server is the primary.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use pontoon_cache::Cache;
use pontoon_controllers::volumes::{volume_of_seat, volumes_named_by};
use pontoon_data_wire::volume_files::{Place, VolumeFiles};
use pontoon_model::postgres_pair::{PostgresPair, Seat};

use crate::coordinator::location;

/// The name of a seat's PersistentVolume, and where its node finds the files.
#[must_use]
pub fn seat_files(
    cache: &Cache,
    pair: &PostgresPair,
    seat: &Seat,
) -> Option<(String, VolumeFiles)> {
    let volume = volume_of_seat(cache, pair, seat)?;
    let (_, data) = location(&volume)?;
    Some((data.volume.clone(), VolumeFiles(Place::Kept(data))))
}

/// Whether this is a peer's volume, which needs no backups of its own.
pub(crate) fn is_saved_as_another(
    cache: &Cache,
    claim: &PersistentVolumeClaim,
    volume: &Arc<PersistentVolume>,
) -> bool {
    data_of(cache, claim.metadata.namespace.as_deref().unwrap_or_default(), volume).is_none()
}

/// The volume whose data is saved as that of `volume`. `None` if nothing is.
pub(super) fn data_of(
    cache: &Cache,
    namespace: &str,
    volume: &Arc<PersistentVolume>,
) -> Option<Arc<PersistentVolume>> {
    let has_seat =
        |pair: &&Arc<PostgresPair>| pair.seats().iter().any(|seat| pair.names_volume(seat, volume));
    let Some(pair) = cache.list::<PostgresPair>(Some(namespace)).find(has_seat) else {
        return Some(Arc::clone(volume));
    };

    let of_seat = |seat: &Seat| volume_of_seat(cache, pair, seat);
    let is_this = |other: &Arc<PersistentVolume>| other.metadata.name == volume.metadata.name;
    let peer = of_seat(&pair.spec.peer);
    // The home seat's node may have been removed, and its volume too.
    let owner = of_seat(&pair.spec.home)
        .or_else(|| volumes_named_by(cache, pair, &pair.spec.home).pop())
        .or_else(|| peer.clone());
    if owner.as_ref().is_some_and(is_this) {
        return of_seat(pair.primary_seat()).or(owner);
    }
    (!peer.as_ref().is_some_and(is_this)).then(|| Arc::clone(volume))
}
