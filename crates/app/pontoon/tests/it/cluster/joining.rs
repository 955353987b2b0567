//! Joining a cluster: with which tokens, and again after something went wrong. Also what a node
//! leaves behind on a host, for other tests.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};
use serde_json::Value;

use super::up::{CreatedByUp, assert_second_daemon_joins, join_target};
use crate::harness::{require, scenario};
use crate::terminal::Background;
use crate::workload::Workload;
use crate::world::{CommandOutput, World, in_network, machines, text, wait_until};

scenario!(tokens: two_clusters => [
    a_machine_without_cluster_has_no_token,
    invalid_tokens_are_refused,
    addresses_without_a_manager_are_refused,
    only_the_newest_token_joins,
    a_worker_stays_a_worker_of_its_cluster (after only_the_newest_token_joins),
    up_joins_a_cluster (after only_the_newest_token_joins),
    the_daemon_continues_what_up_created,
]);

// The machine b joins again after each of these interruptions.
scenario!(rejoining: one_manager => [
    after_a_lost_response,
    after_a_lost_disk,
    after_an_interrupted_cleanup,
    under_the_old_name,
]);

/// The token and the address with which a machine joins the cluster of a manager.
fn join_token(world: &World, manager: &str, role: &str) -> (String, String) {
    let response = world.json(manager, &["join-token", role]);
    (text(&response["token"]), text(&response["address"]))
}

/// The machines a and `other` each have a cluster, and b has none.
struct TwoClusters {
    world: World,
    /// What runs the node a, until its own daemon takes over.
    up: Option<CreatedByUp>,
}

fn two_clusters() -> Option<TwoClusters> {
    require("pkill");
    let world = machines(&["a", "b", "other"])?;
    let up = Some(CreatedByUp::start(&world, "a"));
    world.pontoon("other", &["init"]).expect_ok();
    Some(TwoClusters { world, up })
}

fn a_machine_without_cluster_has_no_token(TwoClusters { world, .. }: &TwoClusters) {
    let error = world.pontoon("b", &["join-token", "worker"]).expect_error();
    assert!(error.contains("pontoon init"), "{error}");
}

/// The tokens of each role are rotated separately. At the end, b is a worker in the cluster of a.
fn only_the_newest_token_joins(TwoClusters { world, .. }: &TwoClusters) {
    let (old_worker_token, address) = join_token(world, "a", "worker");
    let (old_manager_token, _) = join_token(world, "a", "manager");
    let worker_token = world.json("a", &["join-token", "worker", "--rotate"]);
    world.pontoon("a", &["join-token", "manager", "--rotate"]).expect_ok();
    let join = |token: &str| world.pontoon("b", &["join", "--token", token, &address]);
    for token in [old_worker_token, old_manager_token] {
        let error = join(&token).expect_error();
        assert!(error.contains("rotated"), "{error}");
    }
    join(&text(&worker_token["token"])).expect_ok();
    world.wait_for_nodes("a", 2);
}

fn up_joins_a_cluster(TwoClusters { world, .. }: &TwoClusters) {
    world.pontoon("b", &["leave"]).expect_ok();
    assert_second_daemon_joins(world, &join_target(world, "other", "worker"));
}

fn the_daemon_continues_what_up_created(TwoClusters { world, up }: &mut TwoClusters) {
    up.take().unwrap().replace_by_daemon(world);
}

fn invalid_tokens_are_refused(TwoClusters { world, .. }: &TwoClusters) {
    let (token, address) = join_token(world, "a", "worker");
    let (token_of_other_cluster, _) = join_token(world, "other", "worker");
    // The last 25 characters of a token are its secret.
    let with_wrong_secret = format!("{}{}", &token[..token.len() - 25], "0".repeat(25));
    for (token, reason) in [
        (token[..token.len() - 3].to_owned(), "cut off"),
        ("hello".to_owned(), "must begin with"),
        (with_wrong_secret, "not valid"),
        (token_of_other_cluster, "another cluster"),
    ] {
        let error = world.pontoon("b", &["join", "--token", &token, &address]).expect_error();
        assert!(error.contains(reason), "{reason}: {error}");
        let status = world.json("b", &["status"]);
        assert!(status["cluster"].is_null(), "partly joined after {reason}: {status}");
    }
}

fn addresses_without_a_manager_are_refused(TwoClusters { world, .. }: &TwoClusters) {
    let (token, address) = join_token(world, "a", "worker");
    let unreachable_error =
        world.pontoon("b", &["join", "--token", &token, "127.0.0.1:1"]).expect_error();
    assert!(unreachable_error.contains("no manager answers"), "{unreachable_error}");
    let kubernetes_api = address.replace(":2377", ":6443");
    let wrong_port_error =
        world.pontoon("b", &["join", "--token", &token, &kubernetes_api]).expect_error();
    assert!(wrong_port_error.contains("managers have that at 2377"), "{wrong_port_error}");
}

fn a_worker_stays_a_worker_of_its_cluster(TwoClusters { world, .. }: &TwoClusters) {
    let second_join = world.join("b", "a", "manager").expect_ok();
    assert!(second_join.out.contains("already a worker of that cluster"), "{}", second_join.out);
    let other_cluster_error = world.join("b", "other", "worker").expect_error();
    assert!(
        other_cluster_error.contains("another cluster's")
            && other_cluster_error.contains("pontoon leave"),
        "{other_cluster_error}"
    );
    let worker_error = world.pontoon("b", &["ps"]).expect_error();
    assert!(worker_error.contains("run this command on a manager"), "{worker_error}");
    let members = world.json("b", &["members"]);
    assert_eq!(members["members"].as_array().unwrap().len(), 2, "{members}");
}

fn one_manager() -> Option<World> {
    let world = machines(&["a", "b"])?;
    world.pontoon("a", &["init"]).expect_ok();
    Some(world)
}

/// Makes b a worker in the cluster of a, unless it is one already.
fn join_b(world: &World) {
    world.join("b", "a", "worker").expect_ok();
    world.wait_for_nodes("a", 2);
}

/// A node saves its certificate request in a file before it joins. If the response is lost, it
/// sends the same request again, by which the manager recognizes the node: the name is not taken by
/// another.
fn after_a_lost_response(world: &World) {
    let (old_token, address) = join_token(world, "a", "worker");
    world.pontoon("a", &["join-token", "worker", "--rotate"]).expect_ok();
    // This attempt fails because of the old token, and its request stays in the file.
    let error = world.pontoon("b", &["join", "--token", &old_token, &address]).expect_error();
    assert!(error.contains("rotated"), "{error}");
    let request_file = world.data_dir("b").join("joining.json");
    let request = fs::read(&request_file).expect("the request is saved until joining succeeds");
    join_b(world);
    assert!(!request_file.exists(), "the file is deleted after success");
    // Simulate a daemon that crashed before it saved the response: it has no membership, but the
    // request.
    world.kill("b");
    fs::remove_file(world.data_dir("b").join("node.json")).unwrap();
    fs::write(&request_file, request).unwrap();
    world.start("b");
    join_b(world);
}

/// A node that lost its disk must be removed first.
fn after_a_lost_disk(world: &World) {
    join_b(world);
    world.kill("b");
    fs::remove_dir_all(world.data_dir("b")).unwrap();
    world.start("b");
    let error = world.join("b", "a", "worker").expect_error();
    assert!(error.contains("a node named b is in the cluster already"), "{error}");
    assert!(error.contains("pontoon node rm b --force"), "{error}");
    // Nor can the machine join under another name, since its address belongs to node b. The name is
    // an option of the daemon, so run `pontoon up` instead of the machine's own daemon.
    world.keep_daemon_down("b");
    wait_until("the daemon is down", || (!world.is_up("b")).then_some(()));
    let join_target = join_target(world, "a", "worker");
    let mut up = world.pontoon_on_host_command(&["machine", "ssh", "b", "--", "pontoon", "up"]);
    up.args(["--node-name", "z", "--cgroup-parent", "unused", "--join", &join_target]);
    let error = Background::spawn(&mut up).finish().expect_error();
    assert!(error.contains("is the address of node b"), "{error}");
    world.let_daemon_restart("b");
    wait_until("its daemon is back", || world.is_up("b").then_some(()));
    assert!(world.json("b", &["status"])["cluster"].is_null(), "the node has not partly joined");
    world.pontoon("a", &["node", "rm", "b", "--force", "--yes"]).expect_ok();
    join_b(world);
}

/// Nobody can delete a directory until this is dropped.
struct Immutable(fs::File);

impl Immutable {
    fn new(dir: &Path) -> Self {
        let dir = fs::File::open(dir).unwrap();
        ioctl_setflags(&dir, ioctl_getflags(&dir).unwrap() | IFlags::IMMUTABLE).unwrap();
        Self(dir)
    }
}

impl Drop for Immutable {
    fn drop(&mut self) {
        if let Ok(flags) = ioctl_getflags(&self.0) {
            ioctl_setflags(&self.0, flags - IFlags::IMMUTABLE).ok();
        }
    }
}

/// The cleanup of a node that has left continues until it is complete.
fn after_an_interrupted_cleanup(world: &World) {
    join_b(world);
    world.run_app("a", "hello", &Workload::hello().replicas(4));
    world.wait_for_pods("a", "hello", 4);
    assert!(!world.pod_processes("b").is_empty(), "b has pods");
    // The daemon cannot delete an immutable directory. So b leaves the cluster, but its cleanup
    // fails.
    let stuck_dir = world.data_dir("b").join("pods/stuck");
    fs::create_dir(&stuck_dir).unwrap();
    let immutable = Immutable::new(&stuck_dir);
    let error = world.pontoon("b", &["leave"]).expect_error();
    assert!(error.contains("pods") && error.contains("`pontoon leave`"), "{error}");
    assert!(world.pod_processes("b").is_empty(), "everything else is removed");
    let nodes = world.json("a", &["node", "ls"]);
    assert_eq!(nodes["nodes"].as_array().unwrap().len(), 1, "{nodes}");
    let second_error = world.pontoon("b", &["leave"]).expect_error();
    assert!(second_error.contains("pods"), "{second_error}");
    world.kill_daemon("b");
    wait_until("the next daemon continues leaving", || {
        let status = world.json_or_null("b", &["status"]);
        status["problem"].as_str()?.contains("has left").then_some(())
    });
    // Without the attribute, the cleanup succeeds. The daemon also retries it, and if that was
    // earlier, this command fails, because b is in no cluster.
    drop(immutable);
    world.pontoon("b", &["leave"]);
    wait_until("the node has left", || {
        world.json_or_null("b", &["status"]).get("cluster")?.is_null().then_some(())
    });
    assert!(!stuck_dir.exists());
    join_b(world);
}

/// b leaves as a worker, as a manager, and directly after its demotion. At last it is removed while
/// it is off. That also deletes its Lease.
fn under_the_old_name(world: &World) {
    let node_count =
        || world.json("a", &["node", "ls"])["nodes"].as_array().map(Vec::len).unwrap_or_default();
    for (role, is_demoted_first) in [("worker", false), ("manager", false), ("manager", true)] {
        world.join("b", "a", role).expect_ok();
        world.wait_for_nodes("a", 2);
        if is_demoted_first {
            world.pontoon("a", &["node", "demote", "b"]).expect_ok();
        }
        world.pontoon("b", &["leave"]).expect_ok();
        assert_eq!(node_count(), 1);
    }
    join_b(world);
    let lease = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/b";
    wait_until("b has a Lease", || world.api_get("a", lease).map(drop));
    let error = world.pontoon("a", &["node", "rm", "b", "--yes"]).expect_error();
    assert!(error.contains("alive"), "{error}");
    world.kill("b");
    wait_until("the dead node is removed", || {
        world.pontoon("a", &["node", "rm", "b", "--yes"]).ok.then_some(())
    });
    assert_eq!(node_count(), 1);
    wait_until("its Lease is deleted", || {
        let (code, _) = world.api_request("a", "GET", lease, &Value::Null).ok()?;
        (code == 404).then_some(())
    });
    world.start("b");
    wait_until("b has noticed its removal", || {
        world.json_or_null("b", &["status"]).get("cluster")?.is_null().then_some(())
    });
    join_b(world);
    world.run_app("a", "last", &Workload::hello().replicas(2));
    let pods = world.wait_for_pods("a", "last", 2);
    assert!(pods.iter().any(|(_, node)| node == "b"), "{pods:?}");
}

/// The paths of a node's cgroups on a machine, one in each hierarchy. Terminating processes keep
/// them for a moment.
pub(super) fn cgroups(world: &World, machine: &str) -> Vec<String> {
    let parent = world.cgroup_parent(machine);
    // A line is `ID PARENT MAJOR:MINOR ROOT MOUNT-POINT … - FILE-SYSTEM …`.
    let mount_table = fs::read_to_string("/proc/self/mountinfo").unwrap();
    let mounts = mount_table.lines().filter(|line| line.contains(" - cgroup"));
    let paths = mounts.map(|mount| Path::new(mount.split(' ').nth(4).unwrap()).join(&parent));
    paths.filter(|path| path.exists()).map(|path| path.display().to_string()).collect()
}

/// The nftables tables of a node.
pub(super) const NFTABLES_TABLES: [&str; 4] =
    ["ip pontoon", "ip pontoon-forward", "ip pontoon-overlay", "bridge pontoon-ports"];

/// Which of [`NFTABLES_TABLES`] exist on a machine.
pub(super) fn nftables_tables(world: &World, machine: &str) -> Vec<&'static str> {
    let nft = require("nft");
    let list = || Command::new(nft).args(["list", "tables"]).output().unwrap();
    let listed = CommandOutput::from(in_network(world.pid(machine), list)).expect_ok().out;
    let is_listed = |name: &&str| listed.lines().any(|line| line == format!("table {name}"));
    NFTABLES_TABLES.into_iter().filter(is_listed).collect()
}

/// Everything on a machine that a node could leave behind: network, mounts, processes, files,
/// cgroups. An entry is a line of a command's output after the name of the command, as in
/// `ip: default via 10.200.3.1 dev eth0`, the name of a link or an nftables table, or a path.
pub(super) fn host_state(world: &World, machine: &str) -> BTreeSet<String> {
    let output_lines = |args: &[&str]| {
        let out = world.run_inside(machine, args).expect_ok().out;
        let lines = out.lines().map(|line| format!("{}: {line}", args[0]));
        lines.collect::<Vec<_>>()
    };
    let mut state = BTreeSet::new();
    // Of `ip: 2: eth0@if5: <BROADCAST,…`, only the device's name stays the same.
    let links = output_lines(&["ip", "-o", "link"]);
    state.extend(links.iter().filter_map(|line| Some(line.split(": ").nth(2)?.to_owned())));
    // The kernel assigns link-local addresses shortly after the start.
    let routes = output_lines(&["ip", "route", "show", "table", "all"]);
    state.extend(routes.into_iter().filter(|route| !route.contains("fe80:")));
    state.extend(output_lines(&["ip", "neigh", "show", "nud", "permanent"]));
    state.extend(output_lines(&["cat", "/proc/sys/net/ipv4/conf/eth0/forwarding"]));
    state.extend(nftables_tables(world, machine).into_iter().map(str::to_owned));
    // Mounts of the host are visible in the machine and change.
    let mounts = output_lines(&["cat", "/proc/mounts"]);
    state.extend(mounts.into_iter().filter(|mount| mount.contains("pontoon")));
    let processes = output_lines(&["ps", "-e", "-o", "args="]);
    let belongs_to_pod = |line: &&String| line.contains("shim") || line.contains("pontoon hello");
    state.extend(processes.iter().filter(belongs_to_pod).cloned());
    for dir in [world.data_dir(machine), world.run_dir(machine)] {
        let files = fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path());
        state.extend(files.map(|path| path.display().to_string()));
    }
    state.extend(cgroups(world, machine));
    state
}
