//! What earlier releases stored is still there: daemons of this version open their data directories
//! and backups, and every item is read through its API. `tests/data/README.md` describes the data.

mod first;
mod pod_traffic;
mod protocol_10;
mod protocol_6;
mod protocol_7;
mod protocol_8;
mod protocol_9;
mod upgrade;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::{fs, io};

use futures::future::BoxFuture;
use pontoon_store::{BoxedStream, PROTOCOL, Store, StoreConfig, StoreMember, Transport};
use serde_json::{Value, json};

use super::consul::get;
use crate::harness::require;
use crate::world::{CommandOutput, World, binary, machines, text, wait_until};

/// The name of the node in all data.
const NODE: &str = "n1";
/// Where the data directory was. It exists only in the machine's mount namespace.
const DATA_DIR: &str = "/var/lib/pontoon-compat/data1";
/// The directory beside it that the stack `wiki` mounts.
const PHOTOS_DIR: &str = "/var/lib/pontoon-compat/photos";
/// The variables with which a manager serves etcd's API to [`etcdctl`].
const LOCAL_ETCD: [(&str, &str); 2] =
    [("PONTOON_ETCD_LISTEN", "127.0.0.1"), ("PONTOON_ETCD_INSECURE", "true")];

/// The path of a file in `tests/data`.
fn data_file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data").join(name)
}

/// Unpacks `NAME.tgz`, such as the data directory of a release.
fn unpack(name: &str, dir: &Path) {
    let mut tar = Command::new("tar");
    tar.args(["--xattrs", "--xattrs-include=*", "-xzf"]).arg(data_file(&format!("{name}.tgz")));
    CommandOutput::from(tar.arg("-C").arg(dir).output().unwrap()).expect_ok();
}

/// The command that restores a backup into a data directory, for the node with this name.
fn restore_command(binary: &Path, backup: &Path, node: &str, data_dir: &Path) -> Command {
    // The restore contacts the backup's managers, whose addresses aren't those of this test.
    let mut command = Command::new(require("unshare"));
    command.arg("--net").arg(binary);
    command.args(["store", "snapshot", "restore"]).arg(backup).args(["--node-name", node]);
    command.arg("--data-dir").arg(data_dir);
    command
}

/// Runs a command, which must succeed.
#[track_caller]
fn run(command: &mut Command) {
    CommandOutput::from(command.output().unwrap()).expect_ok();
}

/// A machine like the server that wrote the data, and its cluster. `fill` writes the data directory.
fn original_server(fill: impl FnOnce(&Path)) -> Option<World> {
    let world = server_at_original_address(fill)?;
    world.wait_for_nodes(NODE, 1);
    Some(world)
}

/// A machine with the address 10.91.0.1 and no route to any other network. Its data directory is at
/// [`DATA_DIR`], and `fill` writes it.
fn server_at_original_address(fill: impl FnOnce(&Path)) -> Option<World> {
    let ip = require("ip");
    let world = machines(&[NODE])?;
    world.kill(NODE);
    let (dir, data_dir) = (world.machine_dir(NODE), world.data_dir(NODE));
    // The daemon runs outside of any cluster until the machine has its address.
    fs::rename(&data_dir, dir.join("unused")).unwrap();
    fs::create_dir(&data_dir).unwrap();
    fill(&data_dir);
    start_with_private_data_dir(&world);
    world.keep_daemon_down(NODE);
    let ip = ip.to_str().unwrap();
    world.run_inside(NODE, &[ip, "address", "flush", "dev", "eth0"]).expect_ok();
    world.run_inside(NODE, &[ip, "address", "add", "10.91.0.1/24", "dev", "eth0"]).expect_ok();
    assert_eq!(world.run_inside(NODE, &[ip, "route", "show", "default"]).expect_ok().out, "");
    world.run_inside(NODE, &["mount", "--bind", data_dir.to_str().unwrap(), DATA_DIR]).expect_ok();
    world.let_daemon_restart(NODE);
    Some(world)
}

/// Starts the machine in a mount namespace in which its directory `unused` is at [`DATA_DIR`].
/// Nothing else may start it afterwards, or its daemon would create that directory on the host.
fn start_with_private_data_dir(world: &World) {
    let dir = world.machine_dir(NODE);
    let record_file = dir.join("machine.json");
    let mut record: Value = serde_json::from_slice(&fs::read(&record_file).unwrap()).unwrap();
    // This also drops `--default-registry`, which would give loaded images other full names.
    record["args"] = json!(["--data-dir", DATA_DIR]);
    fs::write(&record_file, record.to_string()).unwrap();
    let script = format!(
        "mkdir upper work
         mount -t overlay -o lowerdir=/var/lib,upperdir=upper,workdir=work overlay /var/lib
         mkdir -p {DATA_DIR} {PHOTOS_DIR}
         mount --bind unused {DATA_DIR}
         exec \"$0\" \"$@\""
    );
    let start = world.pontoon_on_host_command(&["machine", "start", NODE]);
    let mut command = Command::new(require("unshare"));
    command.args(["--mount", "--propagation", "private", "sh", "-ec", &script]).arg(binary());
    run(command.args(start.get_args()).envs(LOCAL_ETCD).current_dir(dir));
}

/// Does what the leader does an hour after the upgrade, while the daemon is down.
fn raise_protocol(world: &World) {
    struct NoPeers;
    impl Transport for NoPeers {
        fn connect<'a>(&'a self, _: &'a StoreMember) -> BoxFuture<'a, io::Result<BoxedStream>> {
            Box::pin(async { Err(io::ErrorKind::NotConnected.into()) })
        }
    }

    let data_dir = world.data_dir(NODE);
    let node: Value =
        serde_json::from_slice(&fs::read(data_dir.join("node.json")).unwrap()).unwrap();
    let config = StoreConfig::new(data_dir.join("store"), node["store"].as_u64().unwrap());
    world.keep_daemon_down(NODE);

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let store = wait_until("the daemon has left its store", || {
        runtime.block_on(Store::open(config.clone(), Arc::new(NoPeers))).ok()
    });
    wait_until("the store has the next protocol", || {
        runtime.block_on(store.upgrade(PROTOCOL)).then_some(())
    });
    runtime.block_on(store.shutdown());
    drop((store, runtime));

    world.let_daemon_restart(NODE);
    wait_until("the daemon uses the next protocol", || {
        let status = world.json_or_null(NODE, &["status"]);
        (status["clusterProtocol"] == PROTOCOL).then_some(())
    });
    world.wait_for_nodes(NODE, 1);
}

/// The migrations that wait for the end of the rollback window succeed, and start no rollout.
fn the_next_protocol_replaces_no_pod(world: &World) {
    // A rollout begins with a new generation of its workload.
    let generations = || {
        let list = object(world, "/apis/apps/v1/deployments");
        let metadata = list["items"].as_array().unwrap().iter().map(|item| &item["metadata"]);
        // A preview can go to sleep or expire at any time.
        let lasting = metadata.filter(|meta| !text(&meta["name"]).starts_with("notes-cart"));
        Value::from_iter(lasting.map(|meta| json!([meta["name"], meta["generation"]])))
    };
    let before = generations();

    raise_protocol(world);

    no_migration_has_failed(world, "after-the-window");
    assert_eq!(generations(), before);
}

/// `probe` is the name of a namespace that this creates.
fn no_migration_has_failed(world: &World, probe: &str) {
    // A controller creates the account, and controllers start after the migrations.
    world.api_create(NODE, "/api/v1/namespaces", &json!({"metadata": {"name": probe}}));
    wait_until("the controllers run", || {
        let path = format!("/api/v1/namespaces/{probe}/serviceaccounts/default");
        world.api_get(NODE, &path).filter(|account| account["kind"] == "ServiceAccount")
    });
    let status = world.json(NODE, &["status"]).to_string();
    assert!(!status.contains("the migration"), "{status}");
}

fn wait_for_site(world: &World, url: &str, body: &str) {
    let curl = ["curl", "-sk", "-m5", "--noproxy", "*", "--connect-to", "::10.91.0.1:", url];
    wait_until(&format!("{url} serves `{body}`"), || {
        (world.run_inside(NODE, &curl).out.trim_end() == body).then_some(())
    });
}

/// Reads an object or a list of Kubernetes' API.
#[track_caller]
fn object(world: &World, path: &str) -> Value {
    let (code, response) = world.api_request(NODE, "GET", path, &Value::Null).unwrap();
    assert_eq!(code, 200, "{path}: {response}");
    response
}

/// Reads a key of Consul's API, which starts after the other APIs.
fn consul_key(world: &World, key: &str) -> Value {
    wait_until(&format!("Consul's API has the key {key}"), || {
        get(world, NODE, &format!("kv/{key}")).as_array()?.first().cloned()
    })
}

/// Runs etcdctl on a manager that has [`LOCAL_ETCD`]. `None` if it fails.
fn etcdctl(world: &World, at: &str, args: &[&str]) -> Option<String> {
    let result = world.run_inside(at, &[&["etcdctl"], args].concat());
    result.ok.then_some(result.out)
}

/// Waits until an application has this number of pods that run since the daemon's start. The stored
/// status says that they are ready, whether they run or not.
fn wait_for_running_pods(world: &World, namespace: &str, prefix: &str, count: usize) {
    wait_until(&format!("{count} pods of {prefix} run"), || {
        let pods = world.api_get(NODE, &format!("/api/v1/namespaces/{namespace}/pods"))?;
        let names = pods["items"].as_array()?.iter().filter_map(|p| p["metadata"]["name"].as_str());
        let runs = |pod: &&str| {
            world.pontoon(NODE, &["exec", "-n", namespace, pod, "--", "/pontoon", "--version"]).ok
        };
        (names.filter(|name| name.starts_with(prefix)).filter(runs).count() == count).then_some(())
    });
}

/// The Secret and the key that all releases have.
fn secret_and_consul_key(world: &World) {
    let secret = object(world, "/api/v1/namespaces/shop/secrets/login");
    assert_eq!(secret["data"], json!({"password": "czNjcmV0"}), "`s3cret` in base64");
    assert_eq!(consul_key(world, "group1/key1")["Value"], "dmFsdWUx", "`value1` in base64");
}

fn the_store_is_intact_and_writable(world: &World) {
    no_migration_has_failed(world, "in-the-window");
    world.create_config_map(NODE, "new").unwrap();
    assert!(world.config_map_names(NODE).unwrap().contains("new"));
    let report = world.json(NODE, &["store", "verify"]);
    assert_eq!(report["good"], true, "{report}");
}
