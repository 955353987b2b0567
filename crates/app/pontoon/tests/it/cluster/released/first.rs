//! The data of version 0.1.0. After a restore, a manager of the current version also
//! joins one with the protocol of the previous release.

use std::net::TcpStream;

use pontoon_store::OLDEST_PROTOCOL;
use serde_json::{Value, json};

use super::{
    LOCAL_ETCD, NODE, consul_key, data_file, etcdctl, object, original_server, restore_command,
    run, secret_and_consul_key, the_store_is_intact_and_writable, unpack, wait_for_running_pods,
};
use crate::api::send_request;
use crate::cluster::consul::get;
use crate::harness::scenario;
use crate::workload::Workload;
use crate::world::{
    WAIT_TIMEOUT, World, binary, in_network, machines_with_variables, text, wait_until,
};

scenario!(data_directory: open_data_directory => [
    the_protocol_is_raised_to_the_oldest,
    secret_and_consul_key,
    config_map,
    deployment_and_service,
    consul_lock_and_catalog,
    etcd_keys,
    the_store_is_intact_and_writable,
]);

scenario!(backup: restore_backup => [
    the_protocol_is_raised_to_the_oldest,
    secret_and_consul_key,
    config_map,
    deployment_and_service,
    consul_lock_and_catalog,
    etcd_keys,
    the_store_is_intact_and_writable,
    managers_of_two_protocols_work_together,
]);

fn open_data_directory() -> Option<World> {
    original_server(|dir| unpack("0.1.0", dir))
}

/// Restores the backup on a machine with another address. The machine `n2` is in no cluster.
fn restore_backup() -> Option<World> {
    let world = machines_with_variables(&[NODE, "n2"], &LOCAL_ETCD)?;
    let new_address = world.address(NODE).to_string();
    world.kill(NODE);
    let backup = data_file("0.1.0.snap");
    let mut restore = restore_command(binary(), &backup, NODE, &world.data_dir(NODE));
    run(restore.args(["--advertise-addr", &new_address]));
    // The daemon offers no newer protocol version than that of the previous release.
    world.start_with_variable(NODE, "PONTOON_PROTOCOL", &OLDEST_PROTOCOL.to_string());
    world.wait_for_nodes(NODE, 1);
    Some(world)
}

fn the_protocol_is_raised_to_the_oldest(world: &World) {
    let status = world.json(NODE, &["status"]);
    assert_eq!(status["clusterProtocol"], OLDEST_PROTOCOL, "{status}");
}

fn config_map(world: &World) {
    let settings = object(world, "/api/v1/namespaces/shop/configmaps/settings");
    assert_eq!(settings["data"], json!({"colour": "blue", "text": "zwei\nZeilen ü"}));
}

fn deployment_and_service(world: &World) {
    wait_for_running_pods(world, "shop", "hello-", 2);
    world.wait_for_pods(NODE, "hello", 2);
    let apps = "/apis/apps/v1/namespaces/shop";
    assert_eq!(object(world, &format!("{apps}/deployments/hello"))["spec"]["replicas"], 2);
    // A third one would mean that this version sees a change in the template.
    let sets = object(world, &format!("{apps}/replicasets"));
    assert_eq!(sets["items"].as_array().unwrap().len(), 2, "{sets}");
    let service = &object(world, "/api/v1/namespaces/shop/services/hello")["spec"];
    assert_eq!(service["type"], "NodePort");
    assert_eq!(service["ports"][0]["nodePort"], 32512);
    let address = format!("{}:32512", text(&world.json(NODE, &["status"])["address"]));
    wait_until("a pod responds at the node port", || {
        let address = address.parse().unwrap();
        let (_, body) = in_network(world.pid(NODE), move || {
            let stream = TcpStream::connect_timeout(&address, WAIT_TIMEOUT / 30)?;
            stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
            send_request(stream, "hello", "GET", "/", "")
        })
        .ok()?;
        body.contains("hello-").then_some(())
    });
}

/// These requests have no token, so access control is still off.
fn consul_lock_and_catalog(world: &World) {
    assert_eq!(consul_key(world, "bin")["Flags"], 42);
    let session = text(&consul_key(world, "lock")["Session"]);
    assert_eq!(get(world, NODE, &format!("session/info/{session}"))[0]["TTL"], "86400s");
    assert_eq!(get(world, NODE, "catalog/service/legacy")[0]["Node"], "outside");
    assert_eq!(get(world, NODE, "query")[0]["Name"], "near");
}

fn etcd_keys(world: &World) {
    let ask = |args: &[&str]| -> Value {
        let args = [args, &["--write-out", "json"]].concat();
        let output = wait_until("etcd's API responds", || etcdctl(world, NODE, &args));
        serde_json::from_str(&output).unwrap()
    };
    let key = &ask(&["get", "/mine/a"])["kvs"][0];
    assert_eq!((&key["value"], &key["version"]), (&json!("Mg=="), &json!(2)), "`2` in base64");
    let lease = ask(&["get", "/mine/leased"])["kvs"][0]["lease"].as_i64().expect("it has a lease");
    let lease = ask(&["lease", "timetolive", &format!("{lease:x}")]);
    assert_eq!(lease["granted-ttl"], 100 * 3600, "{lease}");
}

/// Managers with the previous and the newest protocol version work together, also after the upgrade
/// of the first one. They use the previous version for another hour.
fn managers_of_two_protocols_work_together(world: &World) {
    world.join("n2", "n1", "manager").expect_ok();
    let wait_for_managers = |have_same_version: bool| {
        wait_until(&format!("both are managers (same version: {have_same_version})"), || {
            let nodes = world.json_or_null("n2", &["node", "ls"]);
            let [one, other] = nodes["nodes"].as_array()?.as_slice() else { return None };
            let is_manager =
                |status: &str| [one, other].iter().any(|n| n["managerStatus"] == status);
            let has_same_version = one["protocol"] == other["protocol"];
            let are_managers = is_manager("Leader") && is_manager("Reachable");
            (are_managers && has_same_version == have_same_version).then_some(())
        });
        world.wait_for_nodes("n1", 2);
    };
    wait_for_managers(false);
    world.run_app("n2", "both", &Workload::hello().replicas(2).port(80, 8080));
    let pods = world.wait_for_pods("n1", "both", 2);
    assert_ne!(pods[0].1, pods[1].1, "each node has a pod");
    for (client, server) in [(0, 1), (1, 0)] {
        wait_until("the pod of the other node responds", || {
            let responding = world.responding_pods("n2", &pods[client].0, "http://both/", 10);
            responding.contains(&pods[server].0).then_some(())
        });
    }
    world.kill("n1");
    world.start("n1");
    wait_for_managers(true);
    world.wait_for_pods("n1", "both", 2);
    assert_eq!(world.json("n2", &["status"])["clusterProtocol"], OLDEST_PROTOCOL);
}
