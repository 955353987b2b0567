//! Pins the released field names, and which fields are null rather than omitted.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::backup_status::BackupStatus;
use super::backups::{BackupRun, SetupRequest};
use super::restores::RestoredVolume;
use super::volumes::VolumeList;

const TIME: &str = "2026-01-02T03:04:05Z";

#[track_caller]
fn assert_round_trip<T: Serialize + DeserializeOwned>(released: Value) {
    assert_eq!(json!(T::deserialize(&released).unwrap()), released);
}

#[test]
fn volumes_keep_their_released_fields() {
    let snapshot = json!({
        "name": "s", "node": "b", "namespace": "shop", "claim": "old", "purpose": "schedule",
        "source": "a", "created": TIME, "consistent": true,
        "totals": {"files": 1, "bytes": 2, "hasHardLinks": false},
    });
    let deleted = json!({"namespace": "shop", "claim": "old", "copies": [snapshot]});
    let present = json!({
        "namespace": "shop", "claim": "db", "name": "shop_db", "volume": "v", "node": "a",
        "capacity": null, "schedule": null, "copies": [], "users": [], "docker": true,
        "usedBytes": null,
    });
    assert_round_trip::<VolumeList>(json!({"volumes": [present, deleted]}));
}

#[test]
fn restores_keep_their_released_fields() {
    assert_round_trip::<RestoredVolume>(json!({"node": "a", "already": true}));
    assert_round_trip::<RestoredVolume>(json!({
        "node": "a", "path": "/srv", "former": null, "warning": null, "backup": "1f",
        "copied": TIME, "leftOut": [{"volume": "/srv", "path": "file"}],
    }));
}

#[test]
fn backups_keep_their_released_fields() {
    let failed = json!({"content": "db", "node": "a", "error": "full", "cause": "target"});
    let succeeded = json!({
        "content": "cluster", "node": "a", "snapshot": "1f", "bytes": 2, "volumeBytes": [],
        "added": 1, "pausedMilliseconds": 0, "dump": false,
    });
    assert_round_trip::<BackupRun>(json!({"backups": [succeeded, failed], "warning": null}));
    assert_round_trip::<SetupRequest<String, String, Value>>(json!({
        "target": "/b", "password": null, "credentials": null, "region": null, "start": null,
        "caCertificate": null, "uploadLimit": null, "everySeconds": 60, "keep": {}, "force": false,
        "verifySeconds": null, "singleRepository": false,
    }));
}

#[test]
fn a_partial_status_keeps_its_released_fields() {
    let keep = json!({
        "last": 1, "hourly": 2, "daily": 3, "weekly": 4, "monthly": 5, "deletedDays": 6,
    });
    assert_round_trip::<BackupStatus>(json!({
        "enabled": true, "isRehearsal": false, "partial": true, "target": null, "last": null,
        "next": TIME, "unsaved": 0, "unsavedPaths": 0, "unprotected": 0, "note": null,
        "settings": {"everySeconds": 60, "keep": keep}, "round": TIME, "volumes": [],
        "problems": [],
    }));
}
