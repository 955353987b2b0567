//! Decides which copy of a database with a standby comes back. Pure.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_model::docker::annotation;
use pontoon_model::docker_volumes::recorded_name;
use pontoon_model::names::ANNOTATION_AWAITS_RESTORE;
use pontoon_model::postgres_pair::{PostgresPair, Seat};
use pontoon_model::stack::StackName;
use pontoon_model::volumes::only_node;
use pontoon_volumes::restore::awaited::Awaited;

/// Only a primary is saved, but the roles may have changed since the state or the last backup was.
/// The volumes must be marked with what they await.
pub(super) fn seat_with_newest_data<'p>(
    pair: &'p PostgresPair,
    volumes: &[PersistentVolume],
) -> &'p Seat {
    let time = |seat: &Seat| volume_of(seat, volumes).and_then(time_of_data);
    let is_outdated = time(pair.standby_seat()) > time(pair.primary_seat());
    if is_outdated && !pair.is_released() { pair.standby_seat() } else { pair.primary_seat() }
}

pub(super) fn volume_of<'v>(
    seat: &Seat,
    volumes: &'v [PersistentVolume],
) -> Option<&'v PersistentVolume> {
    volumes.iter().find(|volume| {
        recorded_name(volume) == Some(seat.volume.as_str())
            && only_node(volume) == Some(seat.node.as_str())
    })
}

fn time_of_data(volume: &PersistentVolume) -> Option<Timestamp> {
    match annotation(volume.metadata.annotations.as_ref(), ANNOTATION_AWAITS_RESTORE)? {
        Awaited::Backup { time, .. } => time,
        Awaited::Recovery(point) => Some(point.time),
        Awaited::Scratch | Awaited::Decision | Awaited::Never => None,
    }
}

pub(super) fn note(pair: &PostgresPair) -> String {
    let namespace = pair.metadata.namespace.as_deref().unwrap_or_default();
    let database = &pair.spec.database;
    format!(
        "the database {database} comes back without its standby; to add one, run `pontoon db \
         standby add {database} --stack {}`",
        StackName::new(namespace, &pair.spec.stack).argument()
    )
}
