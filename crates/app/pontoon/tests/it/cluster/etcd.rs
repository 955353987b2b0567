//! Etcd's API of real daemons: TLS, authentication and membership, also compared with a real etcd.
//!
//! `etcdctl member list` prints a line for each member:
//! `ID, STATUS, NAME, PEER-URLS, CLIENT-URLS, IS-LEARNER`. Both `etcdctl` and the tests address
//! members by this id.

use std::process::Child;

use crate::harness::{require, scenario};
use crate::world::{CommandOutput, World, machines_with_variables, text, wait_until};

/// Machines whose managers serve etcd's API; `None` if the test is skipped.
pub(super) fn machines_with_etcd(names: &[&str]) -> Option<World> {
    machines_with_etcd_and(names, &[])
}

/// The same as [`machines_with_etcd`], with further environment variables for the daemons.
pub(super) fn machines_with_etcd_and(names: &[&str], variables: &[(&str, &str)]) -> Option<World> {
    require("etcdctl");
    let listen = ("PONTOON_ETCD_LISTEN", "0.0.0.0");
    machines_with_variables(names, &[&[listen], variables].concat())
}

/// Runs etcdctl inside machine a, with these managers as endpoints.
pub(super) fn etcdctl(world: &World, managers: &[&str], args: &[&str]) -> CommandOutput {
    // `pontoon etcd-env` prints the variables for etcdctl, and creates the files that they name.
    let environment = world.json("a", &["etcd-env", "--dir", &certificate_dir(world)]);
    let mut command_line: Vec<String> = vec!["env".to_owned()];
    let variables = environment.as_object().unwrap().iter();
    command_line.extend(variables.map(|(name, value)| format!("{name}={}", text(value))));
    let urls: Vec<String> =
        managers.iter().map(|name| format!("https://{}:2379", address(world, name))).collect();
    command_line.push(format!("ETCDCTL_ENDPOINTS={}", urls.join(",")));
    command_line.push("etcdctl".to_owned());
    command_line.extend(args.iter().map(|word| (*word).to_owned()));
    let command_line: Vec<&str> = command_line.iter().map(String::as_str).collect();
    world.run_inside("a", &command_line)
}

/// The directory with the files of `pontoon etcd-env`: the CA, and the client's certificate and
/// key.
fn certificate_dir(world: &World) -> String {
    world.machine_dir("a").join("etcd-client").display().to_string()
}

/// The address of a node that is in a cluster.
pub(super) fn address(world: &World, name: &str) -> String {
    text(&world.json_or_null(name, &["status"])["address"])
}

/// The names and ids of the members that serve clients, which therefore have a client URL.
fn members(world: &World) -> Vec<(String, String)> {
    let result = etcdctl(world, &["a"], &["member", "list"]);
    let lines = result.out.lines().map(|line| line.split(", ").collect::<Vec<_>>());
    let serving = lines.filter(|fields| fields.len() == 6 && fields[4].starts_with("https://"));
    serving.map(|fields| (fields[2].to_owned(), fields[0].to_owned())).collect()
}

scenario!(members: start_cluster => [
    clients_see_only_kubernetes_objects,
    clients_need_a_certificate,
    errors_are_those_of_etcd,
    only_a_node_can_become_a_member,
    a_voter_is_added_leads_and_is_removed,
    a_learner_is_promoted_and_removes_itself,
    an_unreachable_manager_is_removed,
    a_manager_follows_a_leader_that_it_knows_as_a_worker (after an_unreachable_manager_is_removed),
]);

/// The manager a and the worker b. The machine c is not in the cluster.
fn start_cluster() -> Option<World> {
    let world = machines_with_etcd(&["a", "b", "c"])?;
    world.pontoon("a", &["init"]).expect_ok();
    // Wait until the cluster accepts writes.
    world.create_config_map("a", "first").unwrap();
    wait_until("a serves", || etcdctl(&world, &["a"], &["get", "k"]).ok.then_some(()));
    world.join("b", "a", "worker").expect_ok();
    world.wait_for_nodes("a", 2);
    etcdctl(&world, &["a"], &["put", "k", "v"]).expect_ok();
    Some(world)
}

/// Clients see the Kubernetes objects, but not Pontoon's own data.
fn clients_see_only_kubernetes_objects(world: &World) {
    let keys = etcdctl(world, &["a"], &["get", "--prefix", "/", "--keys-only"]).expect_ok().out;
    assert!(keys.contains("/registry/") && !keys.contains("/pontoon/"), "{keys}");
}

fn only_a_node_can_become_a_member(world: &World) {
    let add_unknown = ["member", "add", "c", "--peer-urls", "https://192.0.2.77:2380"];
    let error = etcdctl(world, &["a"], &add_unknown).expect_error();
    assert!(error.contains("join-token manager"), "{error}");
}

/// b becomes a member, gets the leadership, and is removed.
fn a_voter_is_added_leads_and_is_removed(world: &World) {
    let id_of_b = add_b_as_voter(world);
    let status = etcdctl(world, &["a", "b"], &["endpoint", "status"]).expect_ok().out;
    assert_eq!(status.lines().count(), 2, "{status}");
    // A line is `ENDPOINT, HASH`.
    let output = etcdctl(world, &["a", "b"], &["endpoint", "hashkv", "--rev", "5"]).expect_ok().out;
    let hashes: Vec<&str> = output.lines().filter_map(|line| line.split(", ").nth(1)).collect();
    assert!(hashes.len() == 2 && hashes[0] == hashes[1], "{output}");
    let moved = etcdctl(world, &["a", "b"], &["move-leader", &id_of_b]).expect_ok().out;
    assert!(moved.contains("Leadership transferred"), "{moved}");
    etcdctl(world, &["a"], &["member", "remove", &id_of_b]).expect_ok();
    wait_for_worker(world, "b");
    etcdctl(world, &["a"], &["put", "k", "w"]).expect_ok();
}

/// b becomes a learner, and is promoted. The removal is requested from b itself.
fn a_learner_is_promoted_and_removes_itself(world: &World) {
    let id_of_b = add_as_learner(world, "b");
    let promote = ["member", "promote", &id_of_b];
    etcdctl(world, &["a"], &promote).expect_ok();
    let second_promotion = etcdctl(world, &["a"], &promote).expect_error();
    assert!(second_promotion.contains("can only promote a learner member"), "{second_promotion}");
    assert_eq!(manager_status(world, "b"), "Reachable");
    etcdctl(world, &["b"], &["member", "remove", &id_of_b]).expect_ok();
    wait_for_worker(world, "b");
    etcdctl(world, &["a"], &["put", "k", "x"]).expect_ok();
    let missing = etcdctl(world, &["a"], &["member", "remove", &id_of_b]).expect_error();
    assert!(missing.contains("etcdserver: member not found"), "{missing}");
}

/// Clients need a certificate, for gRPC and for `/health`. Only managers issue them.
fn clients_need_a_certificate(world: &World) {
    let files = certificate_dir(world);
    let [ca, cert, key] = ["ca", "cert", "key"].map(|name| format!("{files}/{name}.pem"));
    let endpoint = format!("https://{}:2379", address(world, "a"));
    let url = format!("{endpoint}/health");
    for version in ["--http1.1", "--http2"] {
        let curl = ["curl", "-sf", version, "--cacert", &ca, "--cert", &cert, "--key", &key, &url];
        let health = world.run_inside("a", &curl).expect_ok().out;
        assert_eq!(health, r#"{"health":"true","reason":""}"#);
    }
    let curl = ["curl", "-s", "-w", "%{http_code}", "--cacert", &ca, &url];
    let refusal = world.run_inside("a", &curl).out;
    assert!(refusal.contains("etcd-env") && refusal.ends_with("401"), "{refusal}");
    let get =
        ["env", "ETCDCTL_API=3", "etcdctl", "--cacert", &ca, "--endpoints", &endpoint, "get", "k"];
    let error = world.run_inside("a", &get).expect_error();
    assert!(error.contains("etcd-env"), "{error}");
    let worker_error = world.pontoon("b", &["etcd-env"]).expect_error();
    assert!(worker_error.contains("manager with --etcd-listen"), "{worker_error}");
}

/// Makes the worker b a manager with `etcdctl member add`, and returns its member id.
fn add_b_as_voter(world: &World) -> String {
    // The client gives the port that etcd usually has for peers. The response has the one that
    // managers really use.
    let url = format!("https://{}:2380", address(world, "b"));
    let added = etcdctl(world, &["a"], &["member", "add", "b", "--peer-urls", &url]).expect_ok();
    assert!(added.out.contains(&format!("b={}", url.replace(":2380", ":2377"))), "{}", added.out);
    let listed = etcdctl(world, &["a"], &["member", "list"]).expect_ok().out;
    assert!(listed.contains(", b, "), "an added manager is a member at once: {listed}");
    wait_until("b serves", || etcdctl(world, &["b"], &["get", "k"]).ok.then_some(()));
    wait_until("both are members", || member_id(world, "b").filter(|_| members(world).len() == 2))
}

/// Makes a worker a learner, and returns its member id.
fn add_as_learner(world: &World, name: &str) -> String {
    let url = format!("https://{}:2380", address(world, name));
    let add = ["member", "add", name, "--learner", "--peer-urls", &url];
    etcdctl(world, &["a"], &add).expect_ok();
    wait_until("the learner serves", || etcdctl(world, &[name], &["get", "k"]).ok.then_some(()));
    wait_until(&format!("{name} is a learner"), || {
        (manager_status(world, name) == "Learner").then_some(())
    });
    let listed = etcdctl(world, &["a"], &["member", "list"]).expect_ok().out;
    let is_learner = |line: &str| line.contains(&format!(", {name},")) && line.ends_with("true");
    assert!(listed.lines().any(is_learner), "{listed}");

    // The learner does not vote, so a is the only voter and cannot be removed.
    let id_of_a = member_id(world, "a").expect("a is a member");
    let error = etcdctl(world, &["a"], &["member", "remove", &id_of_a]).expect_error();
    assert!(error.contains("not enough started members"), "{error}");
    member_id(world, name).expect("the learner is a member")
}

/// A node's manager status in `pontoon node ls`, such as `Reachable` or `Learner`. It is empty for
/// a worker.
fn manager_status(world: &World, name: &str) -> String {
    let listed = world.json_or_null("a", &["node", "ls"]);
    let nodes = listed["nodes"].as_array().cloned().unwrap_or_default();
    let node = nodes.iter().find(|node| node["name"] == name);
    node.and_then(|node| node["managerStatus"].as_str()).unwrap_or_default().to_owned()
}

/// The id of the member with this name.
pub(super) fn member_id(world: &World, name: &str) -> Option<String> {
    members(world).into_iter().find(|(member, _)| member == name).map(|(_, id)| id)
}

/// Waits until a node is a worker.
fn wait_for_worker(world: &World, name: &str) {
    wait_until(&format!("{name} is a worker"), || {
        (world.json_or_null(name, &["status"])["role"] == "worker").then_some(())
    });
}

/// The worker b becomes a manager, and is removed while its daemon is down.
fn an_unreachable_manager_is_removed(world: &World) {
    world.pontoon("a", &["node", "promote", "b"]).expect_ok();
    world.join("c", "a", "manager").expect_ok();
    world.wait_for_nodes("a", 3);
    let id_of_b = wait_until("all managers are members", || {
        member_id(world, "b").filter(|_| members(world).len() == 3)
    });
    world.keep_daemon_down("b");
    wait_until("b is unreachable", || (manager_status(world, "b") == "Unreachable").then_some(()));
    // Without c, the reachable manager a would be one of two.
    let id_of_c = member_id(world, "c").unwrap();
    let error = etcdctl(world, &["a"], &["member", "remove", &id_of_c]).expect_error();
    assert!(error.contains("not enough started members"), "{error}");
    etcdctl(world, &["a"], &["member", "remove", &id_of_b]).expect_ok();
    let mut names: Vec<String> = members(world).into_iter().map(|(name, _)| name).collect();
    names.sort();
    assert_eq!(names, ["a", "c"]);
    world.let_daemon_restart("b");
    wait_for_worker(world, "b");
    world.wait_for_nodes("a", 3);
    etcdctl(world, &["c"], &["put", "k", "v"]).expect_ok();
}

/// The manager c is down while the worker b becomes a manager and the leader. Only b can replicate
/// that promotion to c.
fn a_manager_follows_a_leader_that_it_knows_as_a_worker(world: &World) {
    // As a learner, c is not needed for the quorum.
    world.pontoon("a", &["node", "demote", "c"]).expect_ok();
    wait_for_worker(world, "c");
    add_as_learner(world, "c");
    world.keep_daemon_down("c");

    world.pontoon("a", &["node", "promote", "b"]).expect_ok();
    wait_until("b votes", || (manager_status(world, "b") == "Reachable").then_some(()));
    let id_of_b = wait_until("b serves clients", || member_id(world, "b"));
    etcdctl(world, &["a", "b"], &["move-leader", &id_of_b]).expect_ok();
    etcdctl(world, &["b"], &["put", "k", "written-without-c"]).expect_ok();

    world.let_daemon_restart("c");
    wait_until("c is back", || world.json_or_null("c", &["status"])["address"].as_str().map(drop));
    wait_until("c has caught up", || {
        etcdctl(world, &["c"], &["get", "k"]).out.contains("written-without-c").then_some(())
    });
}

/// A real etcd server inside machine a.
struct RealEtcd<'w> {
    world: &'w World,
    server: Child,
}

/// The URL for clients of the real etcd.
const CLIENT_URL: &str = "http://127.0.0.1:12379";
/// The URL for its peers.
const PEER_URL: &str = "http://127.0.0.1:12380";

impl<'w> RealEtcd<'w> {
    /// Starts etcd in machine a, and waits until it responds.
    fn start(world: &'w World) -> Self {
        let dir = world.machine_dir("a").join("etcd").display().to_string();
        let initial_cluster = format!("default={PEER_URL}");
        let args = [
            ["etcd", "--data-dir"].as_slice(),
            &[&dir, "--listen-client-urls", CLIENT_URL, "--advertise-client-urls", CLIENT_URL],
            &["--listen-peer-urls", PEER_URL, "--initial-advertise-peer-urls", PEER_URL],
            &["--initial-cluster", &initial_cluster],
            &["--logger", "zap", "--log-outputs", "/dev/null"],
        ];
        let etcd = RealEtcd { world, server: world.spawn_inside("a", &args.concat()) };
        wait_until("etcd serves", || etcd.etcdctl(&["get", "k"]).ok.then_some(()));
        etcd
    }

    /// Runs etcdctl with this server.
    fn etcdctl(&self, args: &[&str]) -> CommandOutput {
        let client = ["env", "ETCDCTL_API=3", "etcdctl", "--endpoints", CLIENT_URL];
        self.world.run_inside("a", &[&client, args].concat())
    }
}

impl Drop for RealEtcd<'_> {
    fn drop(&mut self) {
        self.server.kill().ok();
        self.server.wait().ok();
    }
}

/// The last line of a failed command's error message; `None` if it succeeded.
fn error_line(result: &CommandOutput) -> Option<String> {
    (!result.ok).then(|| result.err.lines().last().unwrap_or_default().to_owned())
}

/// Runs the same commands with Pontoon and with a real etcd, each with one member. Both must print
/// the same error, or succeed.
fn errors_are_those_of_etcd(world: &World) {
    let etcd = RealEtcd::start(world);
    let with_pontoon = |args: &[&str]| etcdctl(world, &["a"], args);
    let our_member = ListedMember::from_list(with_pontoon(&["member", "list"]));
    let their_member = ListedMember::from_list(etcd.etcdctl(&["member", "list"]));
    assert_eq!(our_member.status, their_member.status);
    assert_eq!(our_member.is_learner, their_member.is_learner);
    // `ID` and `URL` stand for the member's id and peer URL.
    for args in [
        ["member", "remove", "77"].as_slice(),
        &["member", "remove", "ID"],
        &["member", "promote", "77"],
        &["member", "promote", "ID"],
        &["member", "update", "77", "--peer-urls", "https://192.0.2.9:2380"],
        &["member", "update", "ID", "--peer-urls", "URL"],
        &["member", "update", "ID", "--peer-urls", "nonsense"],
        &["member", "add", "x", "--peer-urls", "nonsense"],
        &["member", "add", "x", "--peer-urls", "ftp://192.0.2.9:2380"],
        &["member", "add", "x", "--peer-urls", "URL"],
        &["move-leader", "77"],
        &["move-leader", "ID"],
    ] {
        let (our_args, their_args) = (our_member.fill_in(args), their_member.fill_in(args));
        let our_result = with_pontoon(&our_args.iter().map(String::as_str).collect::<Vec<_>>());
        let their_result = etcd.etcdctl(&their_args.iter().map(String::as_str).collect::<Vec<_>>());
        assert_eq!(
            error_line(&our_result),
            error_line(&their_result),
            "{args:?}: Pontoon's error, and etcd's"
        );
    }
    // Unlike in etcd, a member cannot change its port in this way.
    let with_other_port = our_member.peer_url.replace(":2377", ":2380");
    let update = ["member", "update", &our_member.id, "--peer-urls", &with_other_port];
    let error = with_pontoon(&update).expect_error();
    assert!(error.contains("at port 2377"), "{error}");
}

/// A member, as `etcdctl member list` prints it.
struct ListedMember {
    id: String,
    status: String,
    peer_url: String,
    is_learner: String,
}

impl ListedMember {
    /// The only member in the output of `etcdctl member list`, see the top of this file.
    fn from_list(list: CommandOutput) -> Self {
        let line = list.expect_ok().out;
        let fields: Vec<&str> = line.trim().split(", ").collect();
        let [id, status, _name, peer_url, _client_url, is_learner] = fields[..] else {
            panic!("{line}")
        };
        let [id, status, peer_url, is_learner] =
            [id, status, peer_url, is_learner].map(str::to_owned);
        ListedMember { id, status, peer_url, is_learner }
    }

    /// Replaces the placeholders `ID` and `URL` in arguments by those of this member.
    fn fill_in(&self, args: &[&str]) -> Vec<String> {
        let replace = |word: &&str| word.replace("ID", &self.id).replace("URL", &self.peer_url);
        args.iter().map(replace).collect()
    }
}
