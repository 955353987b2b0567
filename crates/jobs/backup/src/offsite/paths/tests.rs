//! Which mounts are listed, and in which state.

use pontoon_data_wire::backup::mounts::{MISTAKES_MAX, select};
use pontoon_model::names::{ANNOTATION_BACKUP, ANNOTATION_CONTAINER};
use serde_json::{Value, json};

use super::*;

/// The rows of a pod that mounts each volume at `/NAME`, and whose image has these `VOLUME`s.
fn rows(annotations: &Value, volumes: &Value, of_image: &[&str]) -> Vec<String> {
    let mount = |volume: &Value| {
        let name = volume["name"].as_str().unwrap();
        json!({"name": name, "mountPath": format!("/{name}"), "readOnly": name == "ro"})
    };
    let mounts: Vec<Value> = volumes.as_array().unwrap().iter().map(mount).collect();
    let pod = json!({
        "metadata": {"namespace": "shop", "name": "web", "annotations": annotations},
        "spec": {"containers": [{"name": "c", "volumeMounts": mounts}], "volumes": volumes},
    });

    let of_image: Vec<String> = of_image.iter().map(ToString::to_string).collect();
    let pod = serde_json::from_value(pod).unwrap();
    let mut mounts = MountedPath::with_images(&pod, &|_| of_image.clone());
    let labeled = mounts.iter_mut().filter(|mount| mount.wish == Wish::Save);
    labeled.for_each(|mount| mount.resolved = Some(mount.source.clone()));
    let mounts = select(mounts);
    let row = |path: WritablePath| {
        let mark = if path.mistake.is_some() { "!" } else { "" };
        format!("{} {:?} {:?}{mark}", path.path, path.kind, path.state)
    };
    join("a", mounts, true).into_iter().map(row).collect()
}

#[test]
fn only_paths_that_can_lose_data_are_listed() {
    let volumes = json!([
        {"name": "photos", "hostPath": {"path": "/srv/photos/"}},
        {"name": "ro", "hostPath": {"path": "/srv/site"}},
        {"name": "socket", "hostPath": {"path": "/srv/app.sock"}},
        {"name": "device", "hostPath": {"path": "/dev/dri"}},
        {"name": "root", "hostPath": {"path": "/"}},
        {"name": "etc", "hostPath": {"path": "/etc"}},
        {"name": "logs", "hostPath": {"path": "/var/log/pods"}},
        {"name": "claim", "persistentVolumeClaim": {"claimName": "c"}},
        {"name": "share", "nfs": {"server": "nas", "path": "/x"}},
        {"name": "memory", "emptyDir": {"medium": "Memory"}},
        {"name": "tmp", "emptyDir": {}},
        {"name": "db", "emptyDir": {}},
    ]);
    let expected = [
        "/db Image NotSaved",
        "/own Image NotSaved",
        "/srv/photos Bind NotSaved",
        "/tmp Scratch Scratch",
        "nas:/x Share NotSaved",
    ];
    assert_eq!(rows(&json!({}), &volumes, &["/db/data", "/claim/data", "/own"]), expected);
}

#[test]
fn a_label_saves_only_a_bind_that_is_mounted() {
    let bound = |device: &str| json!({"type": "none", "o": "bind", "device": device});
    let docker = json!({
        "labels": {
            ANNOTATION_BACKUP_PATHS: "/a/:pause=0, /c, /srv/other",
            ANNOTATION_BACKUP_EXCLUDE: "/a,/d",
        },
        "volumes": {
            "a": {"name": "a", "options": bound("/srv/a")},
            "b": {"name": "b", "options": bound("/srv/b"), "labels": {ANNOTATION_BACKUP: "false"}},
            "c": {"name": ""},
            "d": {"name": ""},
        },
    });
    let volumes = json!(["a", "b", "c", "d"].map(|name| json!({"name": name, "emptyDir": {}})));
    let expected = [
        "/c Anonymous NotSaved!",
        "/d Anonymous OptedOut",
        "/srv/a Bind Pending",
        "/srv/b Bind OptedOut",
        "/srv/other Unknown NotSaved!",
    ];
    assert_eq!(rows(&json!({ANNOTATION_CONTAINER: docker.to_string()}), &volumes, &[]), expected);
}

#[test]
fn a_reader_saves_nothing_and_mistakes_displace_nothing() {
    let typos: String = (0..50).map(|number| format!(",/typo{number}")).collect();
    let annotations = json!({ANNOTATION_BACKUP_PATHS: format!("/ro{typos}")});
    let found = rows(&annotations, &json!([{"name": "ro", "hostPath": {"path": "/srv"}}]), &[]);
    assert_eq!((found[0].as_str(), found.len()), ("/srv Bind NotSaved!", MISTAKES_MAX));
}

#[test]
fn one_user_cannot_opt_out_for_another() {
    let mount = |user: &str, wish| MountedPath {
        wish,
        source: "/srv".to_owned(),
        ..MountedPath::new(PathKind::Bind, user, "/data")
    };
    let warned = |mounts| warning(&join("a", mounts, true)).unwrap_or_default();

    assert_eq!(warned(vec![mount("cron", Wish::Exclude)]), "");
    let both = warned(vec![mount("cron", Wish::Exclude), mount("web", Wish::Unstated)]);
    assert!(both.contains("/srv of cron and web on node a"), "{both}");
}

#[test]
fn only_a_share_that_no_label_names_outlives_the_cluster() {
    let outlives = |kind, mistake: Option<&str>| {
        let mistake = mistake.map(str::to_owned);
        let mount = MountedPath { mistake, ..MountedPath::new(kind, "web", "/data") };
        join("a", vec![mount], true)[0].outlives_cluster()
    };

    assert!(outlives(PathKind::Share, None));
    assert!(!outlives(PathKind::Share, Some("a share can't be backed up")));
    assert!(!outlives(PathKind::Bind, None));
}
