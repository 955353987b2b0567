//! Tests of what a node reports about its named volumes.

use pontoon_model::names::{
    ANNOTATION_BACKUP_STATUS, ANNOTATION_CONTAINER, ANNOTATION_COPIES, ANNOTATION_DOCKER_VOLUME,
    ANNOTATION_PROVISIONED_BY, LABEL_HOSTNAME, PROVISIONER_DOCKER,
};
use serde_json::json;

use super::*;

/// A survey of the node `a`, this long after now.
fn survey(named: &NamedVolumes, later: SignedDuration) -> Survey {
    Survey {
        named: named.clone(),
        node: "a".to_owned(),
        assignments: Arc::default(),
        containers: Vec::new(),
        sizes: BTreeMap::new(),
        removed: Vec::new(),
        now: Timestamp::now() + later,
    }
}

/// The names of the volumes that are reported, and `-` for each removal.
fn reported(survey: &Survey) -> Vec<String> {
    let name = |report| match report {
        VolumeReport::Present { name, .. } => name,
        VolumeReport::Removed { .. } => "-".to_owned(),
        other => panic!("{other:?}"),
    };
    survey.run(&|_| false).unwrap().reports.into_iter().map(name).collect()
}

fn one(key: &str, value: &str) -> VolumeLabels {
    VolumeLabels::from([(key.to_owned(), value.to_owned())])
}

#[test]
fn only_volumes_with_lasting_data_get_records() {
    let dir = tempfile::tempdir().unwrap();
    let (named, none) = (NamedVolumes::new(dir.path()), VolumeLabels::new());
    named.ensure("db", &none, &none).unwrap();
    named.ensure("memory", &one("type", "tmpfs"), &none).unwrap();
    named.ensure("unnamed", &none, &one(ANONYMOUS, "")).unwrap();
    named.ensure("dangling", &none, &one(ANONYMOUS, "")).unwrap();
    let with_container = |minutes| {
        let (name, volumes) = ("c".to_owned(), vec!["unnamed".to_owned()]);
        let containers = vec![SurveyedContainer { name, created: Timestamp::now(), volumes }];
        Survey { containers, ..survey(&named, SignedDuration::from_mins(minutes)) }
    };

    assert_eq!(reported(&with_container(5)), ["db"]);
    assert_eq!(reported(&with_container(15)), ["db", "unnamed"]);

    // The container is removed, but not its volume.
    let without = survey(&named, SignedDuration::from_mins(20));
    assert_eq!(reported(&without), ["db"]);
    assert_eq!(reported(&without), ["-", "db"]);
    assert!(named.get("unnamed").unwrap().is_some());
}

#[test]
fn a_service_changes_only_the_options_that_it_declares() {
    let dir = tempfile::tempdir().unwrap();
    let named = NamedVolumes::new(dir.path());
    let by_hand = one("pontoon.io/backup", "false");
    named.ensure("db", &VolumeLabels::new(), &by_hand).unwrap();
    let labels_after = |declared: VolumeLabels| {
        let settings = json!({"volumes": {"mount-0": {"name": "db", "labels": declared}}});
        let annotations = json!({ANNOTATION_CONTAINER: settings.to_string()});
        let pod = json!({"metadata": {"namespace": "default", "annotations": annotations}});
        let mut assignments = Assignments::default();
        let key = ("default".to_owned(), "task".to_owned());
        assignments.pods.insert(key, Arc::new(serde_json::from_value(pod).unwrap()));
        let assignments = Arc::new(assignments);
        reported(&Survey { assignments, ..survey(&named, SignedDuration::ZERO) });
        named.get("db").unwrap().unwrap().labels
    };

    assert_eq!(labels_after(one(ANNOTATION_COPIES, "every=1h"))[ANNOTATION_COPIES], "every=1h");
    assert_eq!(labels_after(one(ANNOTATION_COPIES, "every=2h"))[ANNOTATION_COPIES], "every=2h");
    assert_eq!(labels_after(VolumeLabels::new()).len(), 2, "an external volume declares nothing");
    assert_eq!(labels_after(one("stack", "s")), by_hand);
}

#[test]
fn a_new_volume_is_not_saved_in_the_place_of_lost_data() {
    let dir = tempfile::tempdir().unwrap();
    let (named, none) = (NamedVolumes::new(dir.path()), VolumeLabels::new());
    named.ensure("db", &none, &none).unwrap();
    reported(&survey(&named, SignedDuration::from_mins(1)));
    let mark = named.mark("db").unwrap().unwrap();
    let path = named.record_path(&mark);
    assert!(path.is_dir());

    std::fs::remove_dir_all(named.data_path("db").parent().unwrap()).unwrap();
    named.ensure("db", &none, &none).unwrap();
    let annotations = json!({
        ANNOTATION_PROVISIONED_BY: PROVISIONER_DOCKER, ANNOTATION_DOCKER_VOLUME: "db",
        ANNOTATION_BACKUP_STATUS: "{}",
    });
    let host = json!({"key": LABEL_HOSTNAME, "operator": "In", "values": ["a"]});
    let affinity = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}});
    let record = json!({
        "metadata": {"name": mark.record, "annotations": annotations},
        "spec": {"local": {"path": path}, "nodeAffinity": affinity},
    });
    let mut assignments = Assignments::default();
    let record = Arc::new(serde_json::from_value(record).unwrap());
    assignments.volumes.insert((String::new(), mark.record), record);

    let survey = Survey { assignments: Arc::new(assignments), ..survey(&named, ANONYMOUS_DELAY) };
    let reports = survey.run(&|_| false).unwrap().reports;
    assert!(matches!(reports[..], [VolumeReport::Problem { .. }]), "{reports:?}");
    assert!(!path.exists());
}
