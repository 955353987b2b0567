//! Tests of replacing the data of named volumes and of claims.

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_model::names::{ANNOTATION_PROVISIONED_BY, PROVISIONER_LOCAL};
use serde_json::{Value, json};

use super::*;
use crate::dirs::volumes_dir;

fn named(data_dir: &Path) -> (PathBuf, Replacement) {
    let volume = NamedVolumes::new(data_dir).ensure("db", &BTreeMap::new(), &BTreeMap::new());
    (volume.unwrap().path, Replacement::new(data_dir, ReplacedVolume::Named("db".to_owned())))
}

/// The claim `db`, whose volume has the name of the namespace.
fn claimed(data_dir: &Path, namespace: &str, change: fn(&mut Value)) -> (PathBuf, Replacement) {
    let path = volumes_dir(data_dir).join(namespace).join("data");
    fs::create_dir_all(&path).unwrap();
    let claim = json!({"namespace": namespace, "name": "db", "uid": namespace});
    let annotations = json!({ANNOTATION_PROVISIONED_BY: PROVISIONER_LOCAL});
    let mut volume = json!({
        "metadata": {"name": namespace, "uid": namespace, "annotations": annotations},
        "spec": {"claimRef": claim, "capacity": {"storage": "1Mi"}, "local": {"path": path}},
    });
    change(&mut volume);
    let claim = Arc::new(serde_json::from_value(json!({"metadata": claim})).unwrap());
    let volume = ReplacedVolume::Claimed {
        namespace: namespace.to_owned(),
        name: "db".to_owned(),
        objects: Some((claim, Arc::new(serde_json::from_value(volume).unwrap()))),
    };
    (path, Replacement::new(data_dir, volume))
}

fn replace(replacement: &Replacement, text: &str) {
    fs::write(replacement.begin().unwrap().join("file"), text).unwrap();
    replacement.swap().unwrap();
    replacement.discard().unwrap();
}

#[test]
fn each_volume_keeps_its_newest_replaced_data() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path();
    let read = |data: PathBuf| fs::read_to_string(data.join("file")).unwrap();
    let kept_in = |namespace: &str| {
        let all = DeletedVolumes::new(data_dir).list().into_iter();
        Vec::from_iter(all.filter(|it| it.volume.namespace == namespace).map(|it| read(it.data())))
    };
    let volumes = [
        ("default", named(data_dir)),
        ("shop", claimed(data_dir, "shop", |_| {})),
        ("other", claimed(data_dir, "other", |_| {})),
    ];

    for (namespace, (data, replacement)) in &volumes {
        replace(replacement, "1");
        assert_eq!(kept_in(namespace), [""; 0], "an empty volume isn't kept");
        for text in ["2", "3", "4", "5"] {
            replace(replacement, text);
        }
        assert_eq!(read(data.clone()), "5");
        replace(&replacement.clone().keeping_old_data(false), "6");
    }

    for (namespace, _) in &volumes {
        assert_eq!(kept_in(namespace), ["2", "3", "4"], "{namespace}");
    }
}

#[test]
fn an_unfinished_replacement_changes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let (data, replacement) = named(directory.path());
    fs::write(data.join("file"), "old").unwrap();
    fs::write(replacement.begin().unwrap().join("part"), "new").unwrap();

    assert_eq!(fs::read_dir(replacement.begin().unwrap()).unwrap().count(), 0);
    replacement.discard().unwrap();
    assert!(replacement.swap().is_err());
    assert_eq!(fs::read_to_string(data.join("file")).unwrap(), "old");
}

#[test]
fn a_claim_only_reaches_the_directory_that_was_made_for_it() {
    let directory = tempfile::tempdir().unwrap();
    let begin = |change| claimed(directory.path(), "shop", change).1.begin();
    let changes: [fn(&mut Value); 3] = [
        |volume| volume["spec"]["claimRef"]["uid"] = json!("other"),
        |volume| volume["metadata"]["name"] = json!("other"),
        |volume| volume["metadata"]["annotations"] = json!({}),
    ];
    for change in changes {
        let error = begin(change).unwrap_err().to_string();
        assert!(error.contains("shop/db has no plain volume"), "{error}");
    }

    let new = begin(|_| {}).unwrap();
    let unbound = ReplacedVolume::Claimed {
        namespace: "shop".to_owned(),
        name: "db".to_owned(),
        objects: None,
    };
    Replacement::new(directory.path(), unbound).discard().unwrap();
    assert!(!new.exists());
}
