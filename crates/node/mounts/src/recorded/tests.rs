//! Tests of named volumes with records, on a temporary directory.

use std::path::Path;

use pontoon_model::names::{
    ANNOTATION_BACKUP_STATUS, ANNOTATION_DOCKER_VOLUME, ANNOTATION_PROVISIONED_BY,
    ANNOTATION_VOLUME_HOLD, LABEL_HOSTNAME, PROVISIONER_DOCKER,
};
use serde_json::json;

use super::*;

const RECORD: &str = "docker-0123456789abcdef0123456789abcdef";

/// The record of the volume `db` on the node `a`, with these further annotations.
fn record(directory: &str, annotations: &[&str]) -> PersistentVolume {
    let mut all =
        json!({ANNOTATION_PROVISIONED_BY: PROVISIONER_DOCKER, ANNOTATION_DOCKER_VOLUME: "db"});
    annotations.iter().for_each(|name| all[*name] = json!("x"));
    let host = json!({"key": LABEL_HOSTNAME, "operator": "In", "values": ["a"]});
    let spec = json!({
        "local": {"path": format!("/data/volumes/{RECORD}/{directory}")},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}},
    });
    serde_json::from_value(json!({"metadata": {"name": RECORD, "annotations": all}, "spec": spec}))
        .unwrap()
}

/// The volume `db` with the data `old`, which is recorded with the directory of that name.
fn recorded(dir: &Path) -> NamedVolumes {
    let named = NamedVolumes::new(dir);
    let volume = named.ensure("db", &VolumeLabels::new(), &VolumeLabels::new()).unwrap();
    fs::write(volume.path.join("file"), "old").unwrap();
    named.set_mark("db", &VolumeMark::of(&record("old", &[])).unwrap()).unwrap();
    named
}

fn standing<'r>(named: &NamedVolumes, record: &'r PersistentVolume) -> Standing<'r> {
    named.standing("db", "a", std::iter::once(record)).unwrap()
}

fn read(directory: &Path) -> String {
    fs::read_to_string(directory.join("file")).unwrap()
}

#[test]
fn a_damaged_mark_does_not_hide_the_data() {
    let dir = tempfile::tempdir().unwrap();
    let named = recorded(dir.path());
    let record = record("old", &[ANNOTATION_BACKUP_STATUS]);
    fs::write(named.directory("db").join(MARK), "").unwrap();
    assert_eq!(standing(&named, &record), Standing::InPlace(&record));
    fs::remove_file(named.directory("db").join(MARK)).unwrap();
    assert_eq!(standing(&named, &record), Standing::Missing(&record));
}

#[test]
fn a_required_volume_is_neither_created_nor_taken_for_a_namesake() {
    let dir = tempfile::tempdir().unwrap();
    let named = recorded(dir.path());
    let record = record("old", &[]);
    let check = |required| named.check_mount("db", "a", required, std::iter::once(&record));
    assert!(check(Some(RECORD)).is_ok());

    named.remove("db").unwrap();
    assert!(check(None).is_ok());
    assert!(matches!(check(Some(RECORD)), Err(Cause::Rejected(_))));

    named.ensure("db", &VolumeLabels::new(), &VolumeLabels::new()).unwrap();
    assert!(matches!(check(Some(RECORD)), Err(Cause::Rejected(_))));

    named.erase("db").unwrap();
    let deleted = crate::deleted::DeletedVolumes::new(dir.path()).list().remove(0);
    named.undelete(&deleted.volume.id, "db").unwrap();
    assert!(check(Some(RECORD)).is_ok());
    assert!(named.removed_records().is_empty());

    fs::remove_dir_all(named.directory("db")).unwrap();
    assert!(matches!(check(Some(RECORD)), Err(Cause::Unavailable(_))));
}

#[test]
fn new_data_arrives_whatever_step_a_crash_has_ended() {
    for steps in 0..=4 {
        let dir = tempfile::tempdir().unwrap();
        let (named, new) = (recorded(dir.path()), record("new", &[]));
        let [old_path, new_path] = ["old", "new"].map(|name| named.record_dir(RECORD).join(name));
        let data = named.directory("db").join(DATA);
        fs::create_dir(&new_path).unwrap();
        fs::write(new_path.join("file"), "new").unwrap();

        let mark = VolumeMark::of(&new).unwrap();
        let all: [&dyn Fn() -> io::Result<()>; 4] = [
            &|| fs::remove_file(&old_path),
            &|| fs::rename(&data, &old_path),
            &|| fs::write(named.directory("db").join(MARK), json!(mark).to_string()),
            &|| fs::rename(&new_path, &data),
        ];
        all.iter().take(steps).for_each(|step| step().unwrap());
        named.remove_leftovers().unwrap();

        if steps < 4 {
            assert_eq!(standing(&named, &new), Standing::Arriving(&new), "{steps}");
            assert!(standing(&named, &new).obstacle("db").is_some());
            named.take_in("db", &new, "spare").unwrap();
        }
        assert_eq!(standing(&named, &new), Standing::InPlace(&new), "{steps}");
        named.set_mark("db", &mark).unwrap();
        assert_eq!([read(&data), read(&new_path), read(&old_path)], ["new", "new", "old"]);
        assert!(new_path.is_symlink() && is_real_directory(&old_path), "{steps}");
    }
}

#[test]
fn data_that_has_no_record_is_kept_when_other_data_arrives() {
    let dir = tempfile::tempdir().unwrap();
    let (named, new) = (recorded(dir.path()), record("new", &[]));
    named.unmark("db").unwrap();
    fs::create_dir_all(named.record_dir(RECORD).join("new")).unwrap();

    named.take_in("db", &new, "spare").unwrap();
    assert_eq!(read(&named.record_dir(RECORD).join("spare")), "old");
}

#[test]
fn only_the_removal_of_a_volume_ends_its_record() {
    let dir = tempfile::tempdir().unwrap();
    let (named, saved) = (recorded(dir.path()), record("old", &[ANNOTATION_BACKUP_STATUS]));
    assert_eq!(standing(&named, &record("old", &[ANNOTATION_VOLUME_HOLD])), Standing::Held);
    assert!(named.remove("db").unwrap());
    assert_eq!(named.removed_records(), [RECORD]);
    assert_eq!(standing(&named, &saved), Standing::Unrecorded);
    named.forget_record(RECORD).unwrap();

    // The same disk as after a new installation.
    assert!(named.removed_records().is_empty());
    assert!(standing(&named, &saved).obstacle("db").unwrap().contains("is missing"));
    named.ensure("db", &VolumeLabels::new(), &VolumeLabels::new()).unwrap();
    assert_eq!(standing(&named, &saved), Standing::Missing(&saved));
    let unsaved = record("old", &[]);
    assert_eq!(standing(&named, &unsaved), Standing::InPlace(&unsaved));
}

#[test]
fn the_files_of_a_volume_that_has_moved_stay() {
    let dir = tempfile::tempdir().unwrap();
    let named = recorded(dir.path());

    named.take_out("db").unwrap();
    assert!(!named.directory("db").exists() && named.removed_records().is_empty());
    assert_eq!(read(&named.record_dir(RECORD).join("old")), "old");
}

#[test]
fn a_late_mark_does_not_block_the_name_of_a_removed_volume() {
    let directory = tempfile::tempdir().unwrap();
    let named = NamedVolumes::new(directory.path());
    let create = || named.ensure("db", &VolumeLabels::new(), &VolumeLabels::new());
    create().unwrap();
    named.erase("db").unwrap();

    named.set_mark("db", &VolumeMark::of(&record("old", &[])).unwrap()).unwrap_err();
    create().unwrap();
}
