//! Disaster recovery: from a backup (`pontoon store snapshot`), and with one manager of three
//! (`pontoon init --force-new-cluster`). Also the verification of stores (`pontoon store verify`).

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::encryption::{self, assert_secret_readable};
use super::etcd::address;
use super::images::digest_of_box;
use super::moving::change_address_of_stopped;
use super::small_disk;
use crate::harness::{scenario, tests};
use crate::workload::Workload;
use crate::world::{World, cluster_of_managers, machines, text, wait_until};

scenario!(backup: set_up => [
    encryption::secrets_are_stored_encrypted,
    encryption::the_key_is_rotated (after encryption::secrets_are_stored_encrypted),
    a_backup_file_is_described_kept_and_verified,
    a_backup_restores_the_cluster (after encryption::the_key_is_rotated),
    lost_managers_join_again (after a_backup_restores_the_cluster),
    newer_images_are_kept (after lost_managers_join_again),
]);

tests![
    a_worker_can_be_pointed_to_a_new_manager,
    a_restored_store_is_not_deleted_by_a_daemon_without_cluster,
    one_manager_of_three_can_be_forced_to_continue,
    a_majority_survives_a_forced_manager,
    a_manager_with_a_full_disk_cannot_be_forced,
];

pub(super) const MANAGERS: [&str; 3] = ["a", "b", "c"];

/// The names of the ConfigMaps that must survive a disaster.
pub(super) fn kept_names() -> BTreeSet<String> {
    (0..20).map(|number| format!("kept-{number}")).collect()
}

/// Creates the ConfigMaps with the [`kept_names`] at manager a.
pub(super) fn create_config_maps(world: &World) {
    for name in kept_names() {
        world.create_config_map_of_size("a", &name, 1000).unwrap();
    }
}

/// Waits until a ConfigMap with a new name is created. An attempt that timed out may have done it.
pub(super) fn wait_for_write(world: &World, at: &str, name: &str) {
    wait_until(&format!("{at} accepts writes"), || match world.create_config_map(at, name) {
        Ok(()) => Some(()),
        Err(error) => error.contains("already exists").then_some(()),
    });
}

/// A write to manager a fails, because the other two managers do not respond.
#[track_caller]
fn assert_no_quorum(world: &World) {
    let error = world.create_config_map("a", "without-a-quorum").unwrap_err();

    // The last is the answer of a manager that already knows the others to be dead.
    let causes = ["no quorum", "no leader", "2 are needed for a quorum"];
    assert!(causes.iter().any(|cause| error.contains(cause)), "{error}");
}

/// Deletes a node's identity and store, as if its disk was lost.
pub(super) fn lose_disk(world: &World, machine: &str) {
    let dir = world.data_dir(machine);
    fs::remove_file(dir.join("node.json")).unwrap();
    fs::remove_dir_all(dir.join("store")).unwrap();
}

/// Checks that all managers, of which there are this many, have valid files and equal states.
fn verify_stores(world: &World, at: &str, manager_count: usize) {
    let report = world.json(at, &["store", "verify"]);
    let managers = report["managers"].as_array().unwrap();
    assert!(report["good"] == true && managers.len() == manager_count, "{report}");
    assert!(managers.iter().all(|manager| manager["logBytes"].as_u64() > Some(0)), "{report}");
}

/// Saves a backup. Returns its path, and the description that the command prints.
fn save_backup(world: &World, at: &str) -> (PathBuf, Value) {
    let file = world.machine_dir(at).join("backup.snap");
    let description = world.json(at, &["store", "snapshot", "save", file.to_str().unwrap()]);
    (file, description)
}

/// Imports an image as `box:1`, and returns its digest, which depends on the entrypoint. No
/// container runs it.
fn import_image(world: &World, at: &str, entrypoint: &str) -> String {
    let archive = world.machine_dir(at).join("box.tar");
    let mut tar = std::process::Command::new("tar");
    let packed = tar.arg("-cf").arg(&archive).args(["-C", "/etc", "passwd"]).status();
    assert!(packed.unwrap().success());
    let archive = archive.to_str().unwrap();
    world
        .pontoon(at, &["image", "import", archive, "box:1", "--entrypoint", entrypoint])
        .expect_ok();
    digest_of_box(world, at).unwrap()
}

/// Saves `box:1` to an archive with this file name, and returns the path. If the node does not have
/// the image, it gets it from another node.
fn save_image(world: &World, at: &str, file_name: &str) -> String {
    let archive = world.machine_dir(at).join(file_name).display().to_string();
    world.pontoon(at, &["image", "save", "box:1", "--file", &archive]).expect_ok();
    archive
}

/// Flips a bit of a file that may be in use. A second call restores it.
pub(super) fn flip_bit(path: &Path, offset: u64) {
    let file = fs::File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 1], offset).unwrap();
}

/// The oldest segment of a manager's raft log. Its name sorts first.
fn oldest_log_segment(world: &World, machine: &str) -> PathBuf {
    let dir = world.data_dir(machine).join("store/log");
    let files = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|e| e == "log")).min().unwrap()
}

/// A flipped bit in the store of the manager c is found online and offline.
pub(super) fn verification_finds_a_flipped_bit(world: &World) {
    verify_stores(world, "b", 3);
    // Damage an entry of the log of c. The states in memory still agree.
    let segment = oldest_log_segment(world, "c");
    let path = segment.to_str().unwrap();
    let offset_in_entries = 200;
    flip_bit(&segment, offset_in_entries);
    let result = world.pontoon("a", &["store", "verify", "--output", "json"]);
    assert_eq!(result.code, Some(1), "{result:?}");
    assert!(result.err.contains("c: ") && result.err.contains(path), "{result:?}");
    let report: Value = serde_json::from_str(&result.out).unwrap();
    assert!(report["good"] == false && report["copiesAgree"] == true, "{report}");
    for manager in report["managers"].as_array().unwrap() {
        let has_problem = !manager["problems"].as_array().unwrap().is_empty();
        assert_eq!(has_problem, manager["name"] == "c", "{report}");
    }
    // Offline, a store can be verified only while no daemon uses it.
    let data_dir = world.data_dir("c");
    let verify_offline = ["store", "verify", "--offline", "--data-dir", data_dir.to_str().unwrap()];
    let error = world.pontoon("c", &verify_offline).expect_error();
    assert!(error.contains("in use"), "{error}");
    world.kill("c");
    let damage = world.pontoon("c", &verify_offline).expect_error();
    assert!(damage.contains(path) && damage.contains("at byte"), "{damage}");
    flip_bit(&segment, offset_in_entries);
    let intact = world.pontoon("c", &verify_offline).expect_ok();
    assert!(intact.out.contains("are valid"), "{intact:?}");
    // c is still off.
    let unreachable = world.pontoon("a", &["store", "verify"]).expect_error();
    assert!(unreachable.contains("c: "), "{unreachable}");
    world.start("c");
    wait_until("c responds", || world.config_map_names("c"));
}

/// The [`MANAGERS`] and the worker w, with ConfigMaps and four pods of `hello`.
pub(super) struct Cluster {
    pub world: World,
    /// The digest of the image that was imported after the backup, once that has happened.
    newer_digest: Option<String>,
}

fn set_up() -> Option<Cluster> {
    let world = machines(&["a", "b", "c", "w"])?;
    world.pontoon("a", &["init"]).expect_ok();
    for (name, role) in [("b", "manager"), ("c", "manager"), ("w", "worker")] {
        world.join(name, "a", role).expect_ok();
    }
    world.wait_for_nodes("a", 4);
    create_config_maps(&world);
    world.run_app("a", "hello", &Workload::hello().replicas(4));
    world.wait_for_pods("a", "hello", 4);
    Some(Cluster { world, newer_digest: None })
}

fn a_backup_restores_the_cluster(cluster: &mut Cluster) {
    let world = &cluster.world;
    // The backup has the older of two images with the same name.
    let older_digest = import_image(world, "a", "/older");
    let (backup, _) = save_backup(world, "b");
    let newer_digest = import_image(world, "a", "/newer");
    assert_ne!(older_digest, newer_digest);
    cluster.newer_digest = Some(newer_digest);

    // All managers lose their disks. The backup is restored on a, which has another address, as a
    // new server would.
    for name in MANAGERS {
        world.kill(name);
        lose_disk(world, name);
    }
    let new_address = change_address_of_stopped(world, "a", 201);
    restore_backup(world, &backup, &new_address);
    world.start("a");
    let names = wait_until("a responds", || world.config_map_names("a"));
    assert!(names.is_superset(&kept_names()), "{names:?}");
    // The worker finds the new address.
    world.wait_for_nodes("a", 2);
    // At first pods are still bound to the nodes in the backup.
    wait_until("no pod is bound to a lost node", || {
        let pods = world.wait_for_pods("a", "hello", 4);
        pods.iter().all(|(_, node)| node == "a" || node == "w").then_some(())
    });
    world.create_config_map("a", "after").unwrap();
}

fn lost_managers_join_again(Cluster { world, .. }: &Cluster) {
    for name in ["b", "c"] {
        world.start(name);
        world.join(name, "a", "manager").expect_ok();
    }
    world.wait_for_nodes("a", 4);
    verify_stores(world, "b", 3);
    assert!(wait_until("c responds", || world.config_map_names("c")).contains("after"));
    for name in MANAGERS {
        assert_secret_readable(world, name);
    }
}

/// The image that was imported after the backup is not lost, because the nodes still had it.
fn newer_images_are_kept(Cluster { world, newer_digest }: &Cluster) {
    let newer_digest = newer_digest.as_ref().unwrap();
    save_image(world, "w", "saved.tar");
    for name in ["a", "w"] {
        assert_eq!(digest_of_box(world, name).as_ref(), Some(newer_digest), "{name}");
    }
}

/// Copies a backup with a flipped bit, and returns the path of the copy.
fn damaged_copy(backup: &Path) -> PathBuf {
    let damaged = backup.with_extension("damaged");
    let length = fs::copy(backup, &damaged).unwrap();
    flip_bit(&damaged, length / 2);
    damaged
}

/// The description of a backup can be read again, its file is not overwritten, and damage is found.
fn a_backup_file_is_described_kept_and_verified(Cluster { world, .. }: &Cluster) {
    let (backup, description) = &save_backup(world, "c");
    let path = backup.to_str().unwrap();
    assert_eq!(world.json("b", &["store", "snapshot", "status", path]), *description);
    let bytes = fs::read(backup).unwrap();
    let error = world.pontoon("b", &["store", "snapshot", "save", path]).expect_error();
    assert!(error.contains("exists") && fs::read(backup).unwrap() == bytes, "{error}");
    let damaged = damaged_copy(backup);
    let status = ["store", "snapshot", "status", damaged.to_str().unwrap()];
    let damage = world.pontoon("b", &status).expect_error();
    assert!(damage.contains("at byte") && damage.contains("checksum"), "{damage}");
}

/// Restores a backup in the data directory of machine a, which is off. Before and after that, it is
/// refused for several reasons.
fn restore_backup(world: &World, backup: &Path, new_address: &str) {
    let data_dir = world.data_dir("a");
    let dir = data_dir.to_str().unwrap();
    let restore = |file: &Path, node: &str, options: &[&str]| {
        let file = file.to_str().unwrap();
        let args = ["store", "snapshot", "restore", file, "--node-name", node, "--data-dir", dir];
        world.pontoon("a", &[&args, options].concat())
    };
    let no_options: &[&str] = &[];
    let damage = restore(&damaged_copy(backup), "a", no_options).expect_error();
    assert!(damage.contains("checksum") && !data_dir.join("store").exists(), "{damage}");
    // The backup has the addresses of its nodes, but z is none of them.
    let unknown_node = restore(backup, "z", no_options).expect_error();
    assert!(unknown_node.contains("--advertise-addr"), "{unknown_node}");
    // The backup does not have the key of the Secrets.
    let copy_of_keys = world.machine_dir("a").join("copy-of-secrets.keys");
    fs::rename(data_dir.join("secrets.keys"), &copy_of_keys).unwrap();
    let with_address = ["--advertise-addr", new_address];
    let missing_key = restore(backup, "a", &with_address).expect_error();
    assert!(missing_key.contains("--secrets-keys"), "{missing_key}");
    let with_keys = ["--secrets-keys", copy_of_keys.to_str().unwrap()];
    restore(backup, "a", &[with_address, with_keys].concat()).expect_ok();
    let second_error = restore(backup, "a", no_options).expect_error();
    assert!(second_error.contains("already belongs to a node"), "{second_error}");
    world.pontoon("a", &["store", "verify", "--offline", "--data-dir", dir]).expect_ok();
}

/// A worker does not find a backup that was restored on another node, so `pontoon join` tells it
/// the address. Then the new manager gets the images from the worker.
fn a_worker_can_be_pointed_to_a_new_manager() {
    let Some(world) = machines(&["a", "b", "w"]) else { return };
    world.pontoon("a", &["init"]).expect_ok();
    for (name, role) in [("b", "manager"), ("w", "worker")] {
        world.join(name, "a", role).expect_ok();
    }
    world.wait_for_nodes("a", 3);
    // After the backup, `box:1` is replaced and `late:1` is added. The worker gets both, because
    // saving them to an archive copies them to it.
    import_image(&world, "a", "/older");
    let (backup, _) = save_backup(&world, "a");
    let newer_digest = import_image(&world, "a", "/newer");
    save_image(&world, "w", "before.tar");
    world.pontoon("a", &["image", "tag", "box:1", "late:1"]).expect_ok();
    let late_archive = world.machine_dir("w").join("late.tar").display().to_string();
    world.pontoon("w", &["image", "save", "late:1", "--file", &late_archive]).expect_ok();
    // The only manager a is lost, and the backup is restored on b, which has no images.
    world.pontoon("b", &["leave"]).expect_ok();
    world.wait_for_nodes("a", 2);
    for name in ["a", "b"] {
        world.kill(name);
    }
    let data_dir = world.data_dir("b");
    fs::remove_dir_all(data_dir.join("images")).unwrap();
    fs::create_dir(data_dir.join("images")).unwrap();
    let (file, dir) = (backup.to_str().unwrap(), data_dir.to_str().unwrap());
    let restore = ["store", "snapshot", "restore", file, "--node-name", "b", "--data-dir", dir];
    world.pontoon("b", &restore).expect_ok();
    world.start("b");
    wait_until("b responds", || world.config_map_names("b"));
    let joined = world.pontoon("w", &["join", &address(&world, "b")]).expect_ok();
    assert!(
        joined.out.contains("already") && !joined.out.contains("could not be reached"),
        "{joined:?}"
    );
    world.wait_for_nodes("b", 2);
    // `late:1` is not in the backup. The worker keeps it as an image that was loaded there.
    wait_until("the worker keeps the image that is missing in the backup", || {
        let images = fs::read(world.data_dir("w").join("images/images.json")).ok()?;
        let images: Value = serde_json::from_slice(&images).ok()?;
        let mut details = images["details"].as_object()?.iter();
        details
            .any(|(name, image)| name.ends_with("late:1") && image["origin"] == "loaded")
            .then_some(())
    });
    // No node has the image of the backup any more; the worker has a newer one.
    world.pontoon("b", &["image", "load", &save_image(&world, "w", "after.tar")]).expect_ok();
    assert_eq!(digest_of_box(&world, "b"), Some(newer_digest));
}

/// Before a daemon creates or joins a cluster, it deletes what an interrupted attempt has left. It
/// must not take a store that was restored there for that.
fn a_restored_store_is_not_deleted_by_a_daemon_without_cluster() {
    let Some(world) = machines(&["a", "b"]) else { return };
    world.pontoon("a", &["init"]).expect_ok();
    world.wait_for_nodes("a", 1);
    world.create_config_map("a", "kept").unwrap();
    let error = world.pontoon("a", &["store", "snapshot", "save", "-"]).expect_error();
    assert!(error.contains("standard output"), "{error}");
    let (backup, _) = save_backup(&world, "a");
    let restore = |dir: &Path| {
        let (file, dir) = (backup.to_str().unwrap(), dir.to_str().unwrap());
        let args = ["store", "snapshot", "restore", file, "--node-name", "a", "--data-dir", dir];
        world.pontoon("b", &args)
    };
    // The daemon of b runs without a cluster, and uses this directory.
    let used_dir = world.data_dir("b");
    let error = restore(&used_dir).expect_error();
    assert!(error.contains("a daemon uses") && !used_dir.join("store").exists(), "{error}");
    // Restore the backup elsewhere, and move the files to this directory nevertheless. With each of
    // them, the daemon refuses to create or join a cluster.
    let free_dir = world.machine_dir("b").join("restored");
    let error = restore(&free_dir).expect_error();
    assert!(error.contains("is still running") && !free_dir.exists(), "{error}");
    world.kill("a");
    let output = restore(&free_dir).expect_ok().err;
    world.start("a");
    world.wait_for_nodes("a", 1);
    assert!(output.contains(free_dir.to_str().unwrap()), "the data directory is printed: {output}");
    for name in ["store", "node.json"] {
        fs::rename(free_dir.join(name), used_dir.join(name)).unwrap();
        let error = world.pontoon("b", &["init"]).expect_error();
        assert!(error.contains("nothing was changed"), "{error}");
        let error = world.join("b", "a", "worker").expect_error();
        assert!(error.contains("nothing was changed"), "{error}");
    }
    let dir = used_dir.to_str().unwrap();
    world.pontoon("b", &["store", "verify", "--offline", "--data-dir", dir]).expect_ok();
    assert!(used_dir.join("node.json").exists());
}

fn one_manager_of_three_can_be_forced_to_continue() {
    let Some(world) = cluster_of_managers(&["a", "b", "c"]) else { return };
    create_config_maps(&world);
    let created = kept_names();
    world.run_app("a", "hello", &Workload::hello().replicas(3));
    world.wait_for_pods("a", "hello", 3);
    // Not while there is a quorum, and not without `--yes`.
    let force = ["init", "--force-new-cluster", "--yes"];
    let error = world.pontoon("a", &force).expect_error();
    assert!(error.contains("have a quorum"), "{error}");
    let error = world.pontoon("a", &["init", "--force-new-cluster", "--dry-run"]).expect_error();
    assert!(error.contains("have a quorum"), "{error}");
    let error = world.pontoon("a", &["init", "--force-new-cluster"]).expect_error();
    assert!(error.contains("add --yes"), "{error}");
    world.pontoon("b", &["leave", "--dry-run"]).expect_ok();

    for name in ["b", "c"] {
        world.kill(name);
        lose_disk(&world, name);
    }
    assert_no_quorum(&world);
    world.pontoon("a", &force).expect_ok();
    let config_maps = wait_until("a responds", || world.config_map_names("a"));
    assert!(config_maps.is_superset(&created), "{config_maps:?}");
    wait_for_write(&world, "a", "after");
    let nodes = world.json("a", &["node", "ls"]);
    let node_names: Vec<String> =
        nodes["nodes"].as_array().unwrap().iter().map(|node| text(&node["name"])).collect();
    assert_eq!(node_names, ["a"]);
    // At first the pods of the lost nodes are still listed as ready.
    wait_until("three pods run on a", || {
        let pods = world.ready_pods("a", "hello");
        (pods.len() == 3 && pods.iter().all(|(_, node)| node == "a")).then_some(())
    });
    assert!(world.data_dir("a").join("store.before-force").exists(), "the previous state is kept");
    let second_error = world.pontoon("a", &force).expect_error();
    assert!(second_error.contains("only manager already"), "{second_error}");

    // New managers can join under the names of the lost ones.
    for name in ["b", "c"] {
        world.start(name);
        world.join(name, "a", "manager").expect_ok();
    }
    world.wait_for_nodes("a", 3);
    verify_stores(&world, "c", 3);
    // They have all data, so the cluster survives the loss of the forced manager.
    world.kill("a");
    let config_maps = wait_until("b and c answer", || world.config_map_names("b"));
    assert!(config_maps.is_superset(&created) && config_maps.contains("after"), "{config_maps:?}");
    world.start("a");
    world.wait_for_nodes("b", 3);
    let pods = world.wait_for_pods("b", "hello", 3);
    assert_eq!(pods.len(), 3, "{pods:?}");
}

/// A manager is forced to continue alone, though it was only partitioned from the other two. These
/// must keep their cluster, and warn about the forced one.
fn a_majority_survives_a_forced_manager() {
    let Some(world) = cluster_of_managers(&["a", "b", "c"]) else { return };
    world.create_config_map("a", "with-a-quorum").unwrap();
    world.pontoon_on_host(&["machine", "disconnect", "a"]).expect_ok();
    assert_no_quorum(&world);
    world.pontoon("a", &["init", "--force-new-cluster", "--yes"]).expect_ok();
    wait_for_write(&world, "b", "kept");
    world.pontoon_on_host(&["machine", "connect", "a"]).expect_ok();
    let warns_about_a = |response: Value| {
        response["warning"].as_str().is_some_and(|warning| warning.contains("a was forced"))
    };
    for (at, command) in [("c", &["status"][..]), ("b", &["node", "ls"])] {
        wait_until(&format!("{at} warns about a"), || {
            warns_about_a(world.json_or_null(at, command)).then_some(())
        });
    }
    assert!(!warns_about_a(world.json("a", &["status"])));
    // Without a leader, b asks the other managers whether it is still in the cluster. a claims that
    // b was removed, but b does not believe it, because no majority agrees.
    world.kill("c");
    let log = || fs::read_to_string(world.machine_dir("b").join("machine.log")).unwrap();
    wait_until("b has polled the other managers", || {
        log().contains("too few others agree").then_some(())
    });
    world.start("c");
    let config_maps = wait_until("b and c respond again", || world.config_map_names("b"));
    assert!(config_maps.contains("kept"), "{config_maps:?}");
    wait_for_write(&world, "c", "after");
    // The commands that the warning recommends bring a back.
    world.pontoon("b", &["node", "rm", "a", "--force", "--yes"]).expect_ok();
    world.pontoon("a", &["leave", "--force"]).expect_ok();
    world.join("a", "b", "manager").expect_ok();
    world.wait_for_nodes("c", 3);
    assert!(!warns_about_a(world.json("b", &["node", "ls"])));
    assert!(wait_until("a responds", || world.config_map_names("a")).contains("kept"));
}

/// The manager c cannot write because of its full disk, but the other two still have a quorum.
fn a_manager_with_a_full_disk_cannot_be_forced() {
    let Some(world) = machines(&["a", "b", "c"]) else { return };
    small_disk::mount(&world, "c");
    world.pontoon("a", &["init"]).expect_ok();
    for name in ["b", "c"] {
        world.join(name, "a", "manager").expect_ok();
    }
    world.wait_for_nodes("a", 3);
    let (writer, name_prefix) = ("a", "filling");
    small_disk::fill(&world, "c", writer, name_prefix);
    wait_for_write(&world, "a", "after");
    let error = world.pontoon("c", &["init", "--force-new-cluster", "--yes"]).expect_error();
    // Either c itself still sees a quorum, or the other managers report that they have one.
    let names_quorum =
        ["have a quorum", "a quorum without this one"].iter().any(|reason| error.contains(reason));
    assert!(names_quorum, "{error}");
    assert!(!world.data_dir("c").join("store.before-force").exists(), "nothing was changed");
    small_disk::free_space(&world, "c");
    wait_until("c has caught up", || {
        world.config_map_names("c").filter(|names| names.contains("after"))
    });
    verify_stores(&world, "b", 3);
}
