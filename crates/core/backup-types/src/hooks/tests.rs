//! The dumps of small pods.

use serde_json::{Value, json};

use super::*;

/// A pod with a claim at each of the paths.
fn pod(annotations: &Value, paths: &[&str]) -> Value {
    let mount = |path| json!({"name": path, "mountPath": path});
    let volume = |path| json!({"name": path, "persistentVolumeClaim": {"claimName": path}});
    let container = json!({"name": "db", "volumeMounts": Vec::from_iter(paths.iter().map(mount))});
    json!({
        "metadata": {"name": "db", "annotations": annotations},
        "spec": {"containers": [container], "volumes": Vec::from_iter(paths.iter().map(volume))},
    })
}

fn replaced_path(pod: Value) -> Result<String, String> {
    let pod: Pod = serde_json::from_value(pod).unwrap();
    Ok(DumpOptions::of(&pod)?.unwrap().mount_path)
}

#[test]
fn a_dump_replaces_the_volume_with_the_data() {
    let preset = json!({ANNOTATION_BACKUP_DUMP: "postgres"});
    let paths = ["/var/lib", "/var/lib/postgresql", "/import"];
    assert_eq!(replaced_path(pod(&preset, &paths)).unwrap(), "/var/lib/postgresql");

    let mut own = json!({ANNOTATION_BACKUP_DUMP: "dump", ANNOTATION_BACKUP_LOAD: "load"});
    assert_eq!(replaced_path(pod(&own, &["/data"])).unwrap(), "/data");
    assert!(replaced_path(pod(&own, &paths)).unwrap_err().contains("must give the path"));

    own[ANNOTATION_BACKUP_DUMP_VOLUME] = json!("/import/");
    assert_eq!(replaced_path(pod(&own, &paths)).unwrap(), "/import");
}

#[test]
fn a_dump_that_would_not_bring_the_volume_back_is_refused() {
    let plain = pod(&json!({ANNOTATION_BACKUP_DUMP: "mysql"}), &["/var/lib/mysql"]);
    let [mut part, mut locked, mut hooked, mut one_way] = [(); 4].map(|()| plain.clone());
    part["spec"]["containers"][0]["volumeMounts"][0]["subPath"] = json!("db");
    locked["spec"]["containers"][0]["env"] = json!([{"name": "MYSQL_RANDOM_ROOT_PASSWORD"}]);
    hooked["metadata"]["annotations"][ANNOTATION_BACKUP_HOOK] = json!("sync");
    one_way["metadata"]["annotations"][ANNOTATION_BACKUP_DUMP] = json!("mysqldump");

    replaced_path(plain).unwrap();
    for (pod, expected) in [
        (part, "is a subpath"),
        (locked, "the password of root"),
        (hooked, "a second volume"),
        (one_way, ANNOTATION_BACKUP_LOAD),
    ] {
        let refusal = replaced_path(pod).unwrap_err();
        assert!(refusal.contains(expected), "{refusal}");
    }
}

#[test]
fn a_dump_can_replace_a_project_path_but_not_a_part_of_it() {
    let mut pod = pod(&json!({ANNOTATION_BACKUP_DUMP: "mysql"}), &["/var/lib/mysql"]);
    let volume = pod["spec"]["volumes"][0]["name"].as_str().unwrap();
    let settings =
        json!({"volumes": {volume: {"name": "v"}}, "compose": {"uploads": {"v": {"top": "db"}}}});
    pod["metadata"]["annotations"][ANNOTATION_CONTAINER] = json!(settings.to_string());
    for (subpath, is_whole) in [("db", true), ("db/mysql", false)] {
        pod["spec"]["containers"][0]["volumeMounts"][0]["subPath"] = json!(subpath);
        assert_eq!(replaced_path(pod.clone()).is_ok(), is_whole, "{subpath}");
    }
}
