//! A verification container proves a backup, finds what it lacks, and loads a dump.

use std::fs;

use serde_json::Value;

use super::{Kubectl, assert_contains};
use crate::world::{text, wait_until};

/// Like a database, it sets up an empty volume, and does not start on a part of its files.
const MANIFEST: &str = "
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: shop}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: shop}
spec:
  nodeSelector: {kubernetes.io/hostname: b}
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: shop:1
    command:
    - sh
    - -ec
    - |
      [ -e /data/version ] || touch /data/version /data/orders
      cat /data/orders
      echo started | tee -a /data/starts /host/starts
      exec httpd -f -p 8080 -h /data
    readinessProbe: {httpGet: {port: 8080, path: /version}, periodSeconds: 1, failureThreshold: 99}
    volumeMounts: [{name: data, mountPath: /data}, {name: host, mountPath: /host}]
  volumes:
  - {name: data, persistentVolumeClaim: {claimName: shop}}
  - {name: host, hostPath: {path: 'HOST', type: DirectoryOrCreate}}
";

/// Only the shop has this image, so a check can remove it from the cluster.
fn start_shop(kubectl: &Kubectl) {
    let archive = kubectl.world.machine_dir("a").join("box.tar");
    let import = ["image", "import", archive.to_str().unwrap(), "shop:1", "--env", "APP=shop"];
    kubectl.world.pontoon("a", &import).expect_ok();
    let host = kubectl.world.machine_dir("b").join("shop");
    kubectl.apply(&MANIFEST.replace("HOST", host.to_str().unwrap()));
    kubectl.run("wait --for=condition=Ready pod/shop");
}

/// Backups must be set up.
pub(super) fn a_backup_that_lacks_a_file_fails_its_test(kubectl: &Kubectl) {
    let world = &kubectl.world;
    // An earlier check may have turned backups off, and their problems with them.
    world.pontoon("a", &["backup", "setup"]).expect_ok();
    start_shop(kubectl);
    let save = || world.pontoon("a", &["backup", "now", "shop"]).expect_ok();
    let proof = || world.json("a", &["backup", "verify", "shop"])["volumes"][0].clone();
    let wait_for_problem = |is_wanted: bool| {
        wait_until("the problems follow the test", || {
            let status = world.json_or_null("a", &["backup", "status"]);
            let has_problem = status["problems"].to_string().contains("test restore");
            (status != Value::Null && has_problem == is_wanted).then_some(())
        });
    };

    kubectl.run("exec shop -- rm /data/orders");
    save();
    let refusal = world.pontoon("a", &["backup", "verify", "shop"]).expect_error();
    assert_contains(&refusal, "on the restored data, shop exited with code 1");
    assert_contains(&refusal, "/data/orders");
    wait_for_problem(true);

    kubectl.run("exec shop -- touch /data/orders");
    save();
    assert_eq!(text(&proof()["depth"]), "healthy");
    wait_for_problem(false);

    let query = "[ $(wc -l </host/starts) = 2 ] && [ ! -e /sys/class/net/eth0 ]";
    kubectl.run(&format!("annotate pod shop 'pontoon.io/backup-verify={query}'"));
    wait_until("the node knows the query", || (proof()["depth"] == "query").then_some(()));

    let starts = kubectl.run("exec shop -- cat /data/starts /host/starts");
    assert_eq!(
        starts.lines().count(),
        2,
        "a verification container has written to the original's files"
    );
    assert_eq!(fs::read_dir(world.data_dir("b").join("aside")).unwrap().count(), 0);
}

/// Without the pod and its image, only the backup has the container that loads the dump.
pub(super) fn a_volume_is_rebuilt_from_its_dump(kubectl: &Kubectl) {
    let world = &kubectl.world;
    let dump = "'pontoon.io/backup-dump=echo dumped' 'pontoon.io/backup-load=cat >/data/orders'";
    kubectl.run(&format!("annotate pod shop {dump}"));
    wait_until("the volume is saved as a dump", || {
        world.pontoon("a", &["backup", "now", "shop"]);
        let listed = world.json("a", &["backup", "ls", "shop"]);
        (listed["snapshots"].as_array()?.last()?["dump"] == true).then_some(())
    });
    kubectl.run("delete pod shop");
    // The nodes have different default registries, so b also has the image under its own name.
    for node in ["a", "b"] {
        world.pontoon(node, &["image", "rm", "shop:1", "--yes"]).expect_ok();
    }
    wait_until("the image has left its node", || {
        (!world.pontoon("b", &["image", "ls"]).expect_ok().out.contains("shop")).then_some(())
    });

    world.pontoon("a", &["backup", "load", "shop"]).expect_ok();
    start_shop(kubectl);
    assert_eq!(kubectl.run("exec shop -- cat /data/orders").trim(), "dumped");
}

pub(super) fn a_corrupt_image_is_named_until_it_is_repaired(kubectl: &Kubectl) {
    let world = &kubectl.world;
    let archive = world.machine_dir("a").join("box.tar");
    let blobs = |node: &str| world.data_dir(node).join("images/blobs/sha256");
    let import = ["image", "import", archive.to_str().unwrap(), "spare:1", "--env", "APP=spare"];
    // With the schedule off, no backup has an intact copy from before the damage.
    world.pontoon("a", &["backup", "off"]).expect_ok();
    world.pontoon("a", &import).expect_ok();
    let (name, config) = fs::read_dir(blobs("a"))
        .unwrap()
        .flatten()
        .filter_map(|blob| Some((blob.file_name(), fs::read_to_string(blob.path()).ok()?)))
        .find(|(_, content)| content.contains("APP=spare"))
        .unwrap();
    for node in ["a", "b"] {
        fs::write(blobs(node).join(&name), config.replace("spare", "wrong")).unwrap();
    }
    kubectl.run("annotate pvc data wal pontoon.io/backup=verify=false");
    let save = || world.pontoon("a", &["backup", "now", "data"]);
    let test = || world.json_or_null("a", &["backup", "verify"])["cluster"].clone();

    assert_contains(&save().expect_error(), "cannot find an intact copy of spare:1");
    assert_contains(&text(&test()["message"]), "no intact copy of spare:1");

    fs::write(blobs("b").join(&name), config).unwrap();
    save().expect_ok();
    assert_eq!(test()["result"], "restored");

    kubectl.run("annotate pvc data wal pontoon.io/backup-");
}
