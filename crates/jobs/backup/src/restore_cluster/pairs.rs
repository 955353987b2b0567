//! Decides which copy of a database with a standby comes back. Pure.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_model::docker::annotation;
use pontoon_model::names::ANNOTATION_AWAITS_RESTORE;
use pontoon_model::postgres_pair::{PostgresPair, Seat};
use pontoon_model::stack::StackName;
use pontoon_volumes::restore::awaited::Awaited;

/// The backups of either server are those of the home seat's volume, unless that was gone. The
/// volumes must be marked with what they await.
pub(super) fn seat_with_newest_data<'p>(
    pair: &'p PostgresPair,
    volumes: &[PersistentVolume],
) -> &'p Seat {
    let time = |seat: &Seat| volume_of(pair, seat, volumes).and_then(time_of_data);
    let [home, peer] = pair.seats();
    if time(peer) > time(home) { peer } else { home }
}

pub(super) fn volume_of<'v>(
    pair: &PostgresPair,
    seat: &Seat,
    volumes: &'v [PersistentVolume],
) -> Option<&'v PersistentVolume> {
    volumes.iter().find(|volume| pair.seat_of_volume(volume) == Some(seat))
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

#[cfg(test)]
mod tests {
    use pontoon_model::names::{
        ANNOTATION_DOCKER_VOLUME, ANNOTATION_PROVISIONED_BY, LABEL_HOSTNAME, PROVISIONER_DOCKER,
    };
    use serde_json::json;

    use super::*;

    fn volume(seat: &Seat, second: Option<i64>) -> PersistentVolume {
        let awaited = second.map_or(Awaited::Decision, |second| Awaited::Backup {
            snapshot: String::new(),
            time: Timestamp::from_second(second).ok(),
            bytes: 0,
            dump: false,
        });
        let annotations = json!({
            ANNOTATION_PROVISIONED_BY: PROVISIONER_DOCKER,
            ANNOTATION_DOCKER_VOLUME: seat.volume,
            ANNOTATION_AWAITS_RESTORE: json!(awaited).to_string(),
        });
        let host = json!({"key": LABEL_HOSTNAME, "operator": "In", "values": [seat.node]});
        let affinity = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}});
        let volume =
            json!({"metadata": {"annotations": annotations}, "spec": {"nodeAffinity": affinity}});
        serde_json::from_value(volume).unwrap()
    }

    #[test]
    fn the_home_seat_comes_back_unless_the_peer_has_newer_backups() {
        let seat = |name: &str| Seat {
            service: name.to_owned(),
            node: name.to_owned(),
            volume: name.to_owned(),
            claim: None,
        };
        let mut pair = PostgresPair::default();
        pair.metadata.namespace = Some("default".to_owned());
        pair.spec.home = seat("home");
        pair.spec.peer = seat("peer");

        for (home, peer, expected) in [
            (Some(1), None, "home"),
            (None, None, "home"),
            (Some(1), Some(2), "peer"),
            (None, Some(2), "peer"),
        ] {
            let volumes = [volume(&pair.spec.home, home), volume(&pair.spec.peer, peer)];
            assert_eq!(seat_with_newest_data(&pair, &volumes).node, expected);
        }
    }
}
