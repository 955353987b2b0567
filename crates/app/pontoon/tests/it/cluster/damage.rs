//! Damaged files and full disks: the daemon reports them with advice, and loses no acknowledged
//! write.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::json;

use super::disaster::{
    MANAGERS, create_config_maps, flip_bit, kept_names, verification_finds_a_flipped_bit,
    wait_for_write,
};
use super::durability::acknowledged_writes_survive_kills;
use crate::harness::{scenario, tests};
use crate::world::{World, cluster_of_managers, wait_until};

// A manager gets what its store lacks from the others.
scenario!(three_managers: set_up_three => [
    verification_finds_a_flipped_bit,
    a_truncated_log_is_completed,
    a_manager_with_a_damaged_log_joins_again,
    a_manager_with_a_damaged_vote_joins_again,
]);

// A single manager has no other to get its data from, so it must keep its damaged store.
scenario!(one_manager: set_up_one => [
    a_damaged_log_is_kept_until_it_is_repaired,
    a_torn_write_is_cut_off,
    a_damaged_membership_is_reported,
    acknowledged_writes_survive_kills,
]);

tests![a_full_disk_refuses_writes_without_data_loss];

fn set_up_three() -> Option<World> {
    cluster_of_managers(&MANAGERS).inspect(create_config_maps)
}

fn set_up_one() -> Option<World> {
    cluster_of_managers(&["a"]).inspect(create_config_maps)
}

/// The problem in a node's status, if there is one.
fn reported_problem(world: &World, machine: &str) -> Option<String> {
    world.json_or_null(machine, &["status"])["problem"].as_str().map(str::to_owned)
}

/// Waits until a node reports a problem, and returns it.
fn wait_for_problem(world: &World, machine: &str) -> String {
    wait_until(&format!("{machine} reports a problem"), || reported_problem(world, machine))
}

/// Waits until a node responds, and reports no problem.
fn wait_for_recovery(world: &World, machine: &str) {
    wait_until(&format!("{machine} has no problem"), || {
        world.json_or_null(machine, &["status"]).get("problem")?.is_null().then_some(())
    });
}

/// The newest segment of a manager's raft log, whose name sorts last. A segment is allocated in
/// advance, so its entries are followed by zeros.
fn newest_log_segment(world: &World, machine: &str) -> PathBuf {
    let dir = world.data_dir(machine).join("store/log");
    let files = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|e| e == "log")).max().unwrap()
}

/// The entries of a log segment, without the zeros at its end.
fn log_entries(segment: &Path) -> Vec<u8> {
    let mut bytes = fs::read(segment).unwrap();
    bytes.truncate(bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1));
    bytes
}

/// The offset of the middle of a log segment's entries. It is in an entry that is not the last.
fn middle_of_entries(segment: &Path) -> u64 {
    log_entries(segment).len() as u64 / 2
}

fn a_manager_with_a_damaged_log_joins_again(world: &World) {
    world.kill("c");
    let segment = newest_log_segment(world, "c");
    flip_bit(&segment, middle_of_entries(&segment));
    assert_rejoins(world, &segment);
}

/// The file with raft's term and vote has two slots of 512 bytes, which are written in turn. Both
/// are damaged, since it does not matter here which is the newer one.
fn a_manager_with_a_damaged_vote_joins_again(world: &World) {
    world.kill("c");
    let vote_file = world.data_dir("c").join("store/vote");
    for slot_start in [0, 512] {
        flip_bit(&vote_file, slot_start + 30);
    }
    assert_rejoins(world, &vote_file);
}

/// Starts manager c, which is off and has a damaged file. It does not use its store, but recommends
/// to leave the cluster and to join again. Then it gets all data from the others.
fn assert_rejoins(world: &World, damaged_file: &Path) {
    world.start("c");
    let problem = wait_for_problem(world, "c");
    assert!(problem.contains(damaged_file.to_str().unwrap()), "no file name: {problem}");
    assert!(problem.contains("leave"), "no advice: {problem}");
    let error = world.pontoon("c", &["ps"]).expect_error();
    assert!(error.contains("damaged"), "{error}");
    let join_error = world.join("c", "a", "manager").expect_error();
    assert!(join_error.contains("pontoon leave"), "{join_error}");
    let written_without_c =
        format!("without-c-{}", damaged_file.file_name().unwrap().to_str().unwrap());
    // The other two may have to elect a leader first.
    wait_for_write(world, "a", &written_without_c);
    world.pontoon("c", &["leave"]).expect_ok();
    // The cluster works, so c keeps none of its keys.
    for entry in fs::read_dir(world.data_dir("c")).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        assert!(!name.contains("former-state") && !name.contains("node.json"), "{name}");
    }
    world.join("c", "a", "manager").expect_ok();
    world.wait_for_nodes("a", 3);
    let names = wait_until("c responds", || world.config_map_names("c"));
    assert!(names.is_superset(&kept_names()) && names.contains(&written_without_c), "{names:?}");
}

/// Manager c has lost the newest entries of its log, and gets them from the others.
fn a_truncated_log_is_completed(world: &World) {
    world.kill("c");
    let segment = newest_log_segment(world, "c");
    let entries = log_entries(&segment);
    fs::write(&segment, &entries[..entries.len() / 2]).unwrap();
    let revision = |at: &str| world.json_or_null(at, &["status"])["revision"].as_u64();
    let newest = revision("a").unwrap();
    world.start("c");
    wait_until("c has caught up", || (revision("c")? >= newest).then_some(()));
    world.wait_for_nodes("a", 3);
    // Now c is needed for the quorum.
    world.kill("a");
    let names = wait_until("b and c answer", || world.config_map_names("c"));
    assert!(names.is_superset(&kept_names()), "{names:?}");
    world.start("a");
    wait_until("a responds", || world.config_map_names("a"));
    world.wait_for_nodes("c", 3);
}

fn a_damaged_log_is_kept_until_it_is_repaired(world: &World) {
    world.kill("a");
    let segment = newest_log_segment(world, "a");
    let offset = middle_of_entries(&segment);
    flip_bit(&segment, offset);
    world.start("a");
    let problem = wait_for_problem(world, "a");
    let path = segment.to_str().unwrap();
    assert!(problem.contains(path) && problem.contains("at byte"), "{problem}");
    assert!(problem.contains("only manager") && problem.contains(" restore "), "{problem}");
    assert!(!problem.contains("leave"), "{problem}");
    let leave_error = world.pontoon("a", &["leave"]).expect_error();
    assert!(leave_error.contains("--force"), "{leave_error}");
    let init_error = world.pontoon("a", &["init"]).expect_error();
    assert!(init_error.contains("already"), "{init_error}");
    // When the file is repaired, the daemon recovers without a restart.
    flip_bit(&segment, offset);
    wait_for_recovery(world, "a");
    assert_eq!(wait_until("a responds", || world.config_map_names("a")), kept_names());
}

/// Unlike damage in the middle of the log, an incomplete last entry is normal after a crash, and is
/// cut off. An invalid snapshot does no harm either, because the log has everything.
fn a_torn_write_is_cut_off(world: &World) {
    // The last entry is this one or a later one, and none of those that must be kept.
    let last = json!({ "metadata": { "name": "may-be-lost" } });
    world.api_create("a", "/api/v1/namespaces/default/configmaps", &last);
    world.kill("a");
    let torn_writes = || daemon_log(world).matches("cut off a torn write").count();
    let torn_writes_before = torn_writes();
    let invalid_snapshot =
        world.data_dir("a").join("store/snapshots/00000000000fffff-0000000000000009.snap");
    fs::write(&invalid_snapshot, b"no snapshot").unwrap();
    let segment = newest_log_segment(world, "a");
    let entries = log_entries(&segment);
    let missing_bytes = 7;
    fs::write(&segment, &entries[..entries.len() - missing_bytes]).unwrap();
    world.start("a");
    let names = wait_until("a responds", || world.config_map_names("a"));
    assert_eq!(names, kept_names());
    assert!(!invalid_snapshot.exists(), "the invalid snapshot is renamed");
    assert!(torn_writes() > torn_writes_before, "the daemon logs it");
}

fn daemon_log(world: &World) -> String {
    fs::read_to_string(world.machine_dir("a").join("machine.log")).unwrap()
}

/// The daemon exits while both copies of `node.json` are damaged. An intact spare copy is enough.
fn a_damaged_membership_is_reported(world: &World) {
    // A daemon that runs could write the file again.
    world.keep_daemon_down("a");
    wait_until("the daemon is down", || (!world.is_up("a")).then_some(()));
    let path = world.data_dir("a").join("node.json");
    let valid_bytes = fs::read(&path).unwrap();
    fs::write(&path, &valid_bytes[..valid_bytes.len() / 2]).unwrap();
    let spare = path.with_file_name(".node.json.spare");
    fs::write(&spare, "").unwrap();
    fs::write(world.data_dir("a").join("images/images.json"), "").unwrap();
    world.let_daemon_restart("a");
    wait_until("the daemon reports the problem", || {
        daemon_log(world).contains("node.json: it is damaged").then_some(())
    });
    fs::write(&spare, &valid_bytes).unwrap();
    wait_until("the daemon recovers", || {
        world.json_or_null("a", &["status"])["cluster"].is_string().then_some(())
    });
    wait_until("a responds", || world.config_map_names("a"));
}

/// The store is on a disk of 4 MB, a file system in memory, which is enlarged at the end.
fn a_full_disk_refuses_writes_without_data_loss() {
    let Some(world) = crate::world::machines(&["a"]) else { return };
    let store = world.data_dir("a").join("store");
    fs::create_dir_all(&store).unwrap();
    let store = store.to_str().unwrap();
    let mount = ["mount", "-t", "tmpfs", "-o", "size=4m", "small", store];
    world.run_inside("a", &mount).expect_ok();
    world.pontoon("a", &["init"]).expect_ok();
    world.wait_for_nodes("a", 1);
    let mut acknowledged = BTreeSet::new();
    loop {
        let name = format!("big-{}", acknowledged.len());
        if world.create_config_map_of_size("a", &name, 100_000).is_err() {
            break;
        }
        acknowledged.insert(name);
        assert!(acknowledged.len() < 1000, "1000 writes of 100 kB fit on a disk of 4 MB");
    }
    // Small writes may succeed for a moment. Each has another name, or it would fail for that.
    let mut attempt = 0;
    let error = wait_until("writes are refused", || {
        attempt += 1;
        world.create_config_map("a", &format!("small-{attempt}")).err()
    });
    assert!(error.contains("disk") && error.contains("full"), "{error}");
    let problem = wait_for_problem(&world, "a");
    assert!(problem.contains("full"), "{problem}");
    // Reads still succeed, also after a restart.
    assert!(world.config_map_names("a").unwrap().is_superset(&acknowledged));
    world.kill_daemon("a");
    let names = wait_until("the daemon starts with a full disk", || world.config_map_names("a"));
    assert!(names.is_superset(&acknowledged), "{names:?}");
    world.run_inside("a", &["mount", "-o", "remount,size=64m", store]).expect_ok();
    wait_for_write(&world, "a", "after");
    wait_for_recovery(&world, "a");
    let names = world.config_map_names("a").unwrap();
    assert!(names.is_superset(&acknowledged) && names.contains("after"), "{names:?}");
}
