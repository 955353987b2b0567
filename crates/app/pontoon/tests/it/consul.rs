//! The commands `pontoon kv` and `pontoon lock`. Their server runs in the test itself: Consul's API
//! on a store with one member, without a cluster. Also the launcher of Consul's script checks.

use std::io::{self, BufRead, BufReader};
use std::net::SocketAddr;
use std::pin::Pin;
use std::process::{Child, Command, Output, Stdio};
use std::sync::{Arc, mpsc};

use pontoon_api_consul::cluster::{self, ClusterCatalog, ClusterNode};
use pontoon_api_consul::{AuditedWrite, Caller, ClusterBackend, ConsulServer, ConsulSettings};
use pontoon_store::{BoxedStream, Store, StoreConfig, StoreMember, Transport};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::watch;

use crate::harness::tests;
use crate::world::WAIT_TIMEOUT;

tests![
    watch_prints_each_new_value,
    kv_commands_read_and_write_keys,
    lock_runs_a_program_while_holding_the_lock,
    a_semaphore_has_a_limited_number_of_holders,
    losing_a_semaphore_slot_ends_the_program,
    losing_the_lock_ends_the_program,
    script_checks_do_not_inherit_the_daemons_limits,
];

type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The revision of the cluster's catalog, which never changes.
const CATALOG_INDEX: u64 = 1;

/// What the store and the API need from a cluster, for the single node `one`.
struct SingleNode {
    /// The API waits for changes of the catalog. There are none, but the channel must be open.
    catalog_changes: watch::Sender<u64>,
}

/// The store never connects to another member, since there is none.
impl Transport for SingleNode {
    fn connect<'a>(&'a self, to: &'a StoreMember) -> BoxFuture<'a, io::Result<BoxedStream>> {
        Box::pin(async move { Err(io::Error::new(io::ErrorKind::NotFound, to.name.clone())) })
    }
}

impl ClusterBackend for SingleNode {
    fn leader(&self) -> Option<String> {
        None
    }

    fn peers(&self) -> Vec<String> {
        Vec::new()
    }

    fn members(&self) -> Vec<cluster::ConsulMember> {
        Vec::new()
    }

    fn catalog(&self, _revision: u64) -> BoxFuture<'_, Result<Arc<ClusterCatalog>, String>> {
        Box::pin(async move {
            let node =
                cluster::ConsulNode { name: "one".to_owned(), ..cluster::ConsulNode::default() };
            let check = cluster::Check {
                id: cluster::NODE_CHECK.to_owned(),
                status: cluster::CheckStatus::Passing,
                ..cluster::Check::default()
            };
            let node = ClusterNode {
                node,
                checks: [check].into_iter().collect(),
                ..ClusterNode::default()
            };
            Ok(Arc::new(ClusterCatalog::new(CATALOG_INDEX, [node])))
        })
    }

    fn catalog_changes(&self) -> watch::Receiver<u64> {
        self.catalog_changes.subscribe()
    }

    fn audit(&self, _: &AuditedWrite) {}

    fn leave(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { Err("there is no cluster to leave".to_owned()) })
    }

    fn remove<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move { Err(format!("{node} cannot be removed")) })
    }
}

/// A running server of Consul's API.
struct ConsulApiServer {
    address: SocketAddr,
    _runtime: Runtime,
    /// The directory of the store. Tests put their own files there, too.
    dir: TempDir,
}

fn start_server() -> ConsulApiServer {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let address = runtime.block_on(async {
        let single_node = || SingleNode { catalog_changes: watch::Sender::new(CATALOG_INDEX) };
        let raft_id = 1;
        let config = StoreConfig::new(dir.path(), raft_id);
        let store = Store::open(config, Arc::new(single_node())).await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        store
            .bootstrap(StoreMember { id: raft_id, name: "one".to_owned(), address })
            .await
            .unwrap();
        let mut leadership = store.leadership();
        let elected = tokio::time::timeout(WAIT_TIMEOUT, leadership.wait_for(|now| now.is_me));
        drop(elected.await.expect("the only member becomes the leader").unwrap());
        let settings = ConsulSettings { datacenter: "dc1".to_owned(), node: "one".to_owned() };
        let server = ConsulServer::new(store, Arc::new(single_node()), settings);
        for task in server.leader_tasks() {
            tokio::spawn(task);
        }
        for task in server.background_tasks(watch::Sender::new(None)) {
            tokio::spawn(task);
        }
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(server.clone().serve(stream, Caller::unrestricted()));
            }
        });
        address
    });
    ConsulApiServer { address, _runtime: runtime, dir }
}

impl ConsulApiServer {
    /// A `pontoon` command that uses this server.
    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_pontoon"));
        command.args(args).env("CONSUL_HTTP_ADDR", self.address.to_string());
        command
    }

    fn run(&self, args: &[&str]) -> Output {
        self.command(args).output().unwrap()
    }

    /// The output of a `pontoon` command that must succeed.
    fn output(&self, args: &[&str]) -> String {
        let result = self.run(args);
        assert!(result.status.success(), "{args:?}: {}", String::from_utf8_lossy(&result.stderr));
        String::from_utf8(result.stdout).unwrap()
    }
}

fn watch_prints_each_new_value() {
    let server = start_server();
    server.output(&["kv", "put", "color", "blue"]);
    let mut command = server.command(&["kv", "watch", "color"]);
    let mut child = KillOnDrop(command.stdout(Stdio::piped()).spawn().unwrap());
    let mut lines = BufReader::new(child.0.stdout.take().unwrap()).lines();
    let (sender, printed) = mpsc::channel();
    std::thread::spawn(move || lines.try_for_each(|line| sender.send(line.unwrap())).is_ok());
    let next_line = || printed.recv_timeout(WAIT_TIMEOUT).expect("the command prints a line");
    assert_eq!(next_line(), "blue");
    // A change of another key prints nothing.
    server.output(&["kv", "put", "other", "1"]);
    for color in ["red", "green"] {
        server.output(&["kv", "put", "color", color]);
        assert_eq!(next_line(), color);
    }
}

/// A process that ends with the test, also after a panic.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

fn kv_commands_read_and_write_keys() {
    let server = start_server();
    // One key. Its name may begin with a slash, which is ignored.
    assert_eq!(server.output(&["kv", "put", "a/b", "<v>"]), "Success! Data written to: a/b\n");
    assert_eq!(server.output(&["kv", "get", "a/b"]), "<v>\n");
    let entry: Value =
        serde_json::from_str(&server.output(&["kv", "get", "-o", "json", "/a/b"])).unwrap();
    let value_in_base64 = "PHY+";
    assert_eq!((&entry["Key"], &entry["Value"]), (&json!("a/b"), &json!(value_in_base64)));
    assert!(server.output(&["kv", "get", "--detailed", "a/b"]).contains("LockIndex        0\n"));
    // Two keys. The name of the second has characters that a URL must escape.
    server.output(&["kv", "put", "ü x?", "--flags", "7"]);
    assert_eq!(server.output(&["kv", "ls"]), "a/\nü x?\n");
    assert_eq!(server.output(&["kv", "get", "--recurse", "a"]), "a/b:<v>\n");
    let export = server.output(&["kv", "export"]);
    assert!(export.starts_with("[\n\t{\n\t\t\"key\": \"a/b\",\n\t\t\"flags\": 0,\n"), "{export}");
    // Errors: the ModifyIndex of a check-and-set is outdated, and a key does not exist.
    let conflict = server.run(&["kv", "put", "--cas", "1", "a/b", "x"]);
    assert!(String::from_utf8_lossy(&conflict.stderr).contains("ModifyIndex has changed"));
    assert_eq!(server.output(&["kv", "delete", "a/b"]), "Success! Deleted key: a/b\n");
    let missing = server.run(&["kv", "get", "a/b"]);
    assert!(String::from_utf8_lossy(&missing.stderr).contains("no key exists at \"a/b\""));
    // After all keys are deleted, the export brings them back.
    let all_keys = "";
    for _ in 0..2 {
        let planned = server.output(&["kv", "delete", "--recurse", all_keys, "--dry-run"]);
        assert!(planned.contains("(1 found)"), "{planned}");
    }
    server.output(&["kv", "delete", "--recurse", all_keys]);
    assert_eq!(server.output(&["kv", "export"]), "[]\n");
    let file = server.dir.path().join("export.json");
    std::fs::write(&file, &export).unwrap();
    let output = server.output(&["kv", "import", file.to_str().unwrap()]);
    assert_eq!(output, "Imported: a/b\nImported: ü x?\n");
    assert_eq!(server.output(&["kv", "export"]), export);
}

/// Checks that `pontoon lock` has deleted the keys with which it held a lock.
fn assert_no_keys(server: &ConsulApiServer) {
    // Without a separator, `kv ls` lists the keys at all levels.
    assert_eq!(server.output(&["kv", "ls", "--separator", ""]), "");
}

fn lock_runs_a_program_while_holding_the_lock() {
    let server = start_server();
    let address = format!("http://{}", server.address);
    // `pontoon lock` holds the lock `a` while it runs this command. A second `pontoon lock` in it
    // times out.
    let inner_command = format!(
        "echo $CONSUL_LOCK_HELD; {} lock --http-addr {address} --timeout 1 a true; exit 3",
        env!("CARGO_BIN_EXE_pontoon")
    );
    let result = server.run(&["lock", "a", "sh", "-c", &inner_command]);
    assert_eq!(result.status.code(), Some(3));
    assert_eq!(String::from_utf8_lossy(&result.stdout), "true\n");
    let errors = String::from_utf8_lossy(&result.stderr).into_owned();
    assert!(errors.contains("held by another client"), "{errors}");
    assert_no_keys(&server);
    assert_eq!(server.output(&["lock", "a", "echo", "again"]), "again\n");
    // Unlike `consul lock`, it runs a program without a shell.
    let script = server.run(&["lock", "a", "echo one; echo two"]);
    assert!(
        String::from_utf8(script.stderr).unwrap().contains("sh -c"),
        "the error recommends a shell"
    );
}

fn a_semaphore_has_a_limited_number_of_holders() {
    let server = start_server();
    let lock = format!("{} lock --http-addr {}", env!("CARGO_BIN_EXE_pontoon"), server.address);
    // With `-n 2`, two commands can hold the semaphore `a`: the outer `pontoon lock`, and the first
    // one in this command. While both hold it, a third times out. Another limit is refused, and so
    // is `pontoon lock` without a limit, which would be an exclusive lock.
    let inner_command = format!(
        "{lock} -n 2 a sh -c '{lock} -n 2 --timeout 1 a true; {lock} -n 3 a true; {lock} a true; echo both'"
    );
    let result = server.run(&["lock", "-n", "2", "a", "sh", "-c", &inner_command]);
    let errors = String::from_utf8_lossy(&result.stderr).into_owned();
    assert_eq!(String::from_utf8_lossy(&result.stdout), "both\n", "{errors}");
    for expected in ["--timeout has expired", "a limit of 2: use -n 2", "is not an exclusive lock"]
    {
        assert!(errors.contains(expected), "{errors}");
    }
    assert_no_keys(&server);
}

/// Runs a program with `pontoon lock` and these arguments, the last of which is the lock `a`. The
/// program deletes the key that says who holds the lock. Checks that the program is ended then.
fn assert_lost_lock_ends_the_program(lock_args: &[&str]) {
    let server = start_server();
    let delete_key = format!(
        "{} kv delete a/.lock --http-addr {} >/dev/null
         for _ in $(seq 600); do sleep 0.1; done; echo survived",
        env!("CARGO_BIN_EXE_pontoon"),
        server.address
    );
    let result = server.run(&[&["lock"][..], lock_args, &["sh", "-c", &delete_key]].concat());
    assert_eq!(result.status.code(), Some(1));
    let errors = String::from_utf8_lossy(&result.stderr).into_owned();
    assert!(errors.contains("the lock was lost"), "{errors}");
    assert_eq!(String::from_utf8_lossy(&result.stdout), "", "the program is ended");
}

fn losing_a_semaphore_slot_ends_the_program() {
    assert_lost_lock_ends_the_program(&["-n", "2", "a"]);
}

fn losing_the_lock_ends_the_program() {
    assert_lost_lock_ends_the_program(&["a"]);
}

/// A daemon starts a script check by executing itself under the name `pontoon-check`, with the
/// check's command as arguments. That process resets the daemon's OOM score and its limit on open
/// files, and then executes the command. Here bash stands for the daemon.
fn script_checks_do_not_inherit_the_daemons_limits() {
    let with_daemon_limits =
        "echo 7 > /proc/self/oom_score_adj; ulimit -Sn 512; exec -a pontoon-check \"$0\" \"$@\"";
    let print_limits = "cat /proc/self/oom_score_adj; ulimit -Sn; exit 1";
    let run = |args: &[&str]| {
        let binary = env!("CARGO_BIN_EXE_pontoon");
        Command::new("bash").args(["-c", with_daemon_limits, binary]).args(args).output().unwrap()
    };
    let output = run(&["sh", "-c", print_limits]);
    let stdout = String::from_utf8(output.stdout).unwrap();
    assert_eq!(stdout, "0\n1024\n", "the usual OOM score and limit on open files");
    assert_eq!(output.status.code(), Some(1), "the exit code is that of the command");
    let missing = run(&["/no/such/program"]);
    assert_eq!(missing.status.code(), Some(2), "for Consul, this makes the check critical");
    let stderr = String::from_utf8(missing.stderr).unwrap();
    assert!(stderr.contains("run /no/such/program: No such file"), "{stderr}");
}
