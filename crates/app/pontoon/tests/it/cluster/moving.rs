//! Nodes whose servers change their address, while they run or while they are off. Each machine has
//! an address in the same /24 network, so the tests change its last byte.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use serde_json::Value;

use super::etcd::{address, etcdctl, machines_with_etcd, member_id};
use crate::harness::{require, scenario, tests};
use crate::workload::Workload;
use crate::world::{CommandOutput, World, machines, text, wait_until};

tests![nodes_follow_address_changes];

scenario!(three_managers: set_up => [
    an_update_to_a_foreign_address_is_refused,
    etcdctl_updates_the_address,
    a_clone_does_not_take_over,
    a_manager_restarts_with_another_address,
]);

/// An IPv4 address with another last byte.
fn with_last_byte(address: &str, last_byte: u8) -> String {
    let (network, _) = address.rsplit_once('.').unwrap();
    format!("{network}.{last_byte}")
}

/// Replaces the address of a running machine.
fn change_address(world: &World, machine: &str, address: &str) {
    let gateway = with_last_byte(address, 1);
    let change = format!(
        "ip address flush dev eth0 && ip address add {address}/24 dev eth0 && ip route add default via {gateway}"
    );
    world.run_inside(machine, &["sh", "-c", &change]).expect_ok();
}

/// Changes the last byte of a stopped machine's address, and returns the new address.
pub(super) fn change_address_of_stopped(world: &World, machine: &str, last_byte: u8) -> String {
    let file = world.machine_dir(machine).join("machine.json");
    let mut machine_record: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    // The record has the address with the length of its prefix, as in `10.200.3.2/24`.
    let address = with_last_byte(&text(&machine_record["address"]), last_byte);
    machine_record["address"] = format!("{address}/24").into();
    fs::write(&file, machine_record.to_string()).unwrap();
    address
}

/// Waits until a manager lists the node as ready at an address.
fn wait_for_address(world: &World, manager: &str, node: &str, address: &str) {
    wait_until(&format!("{node} is ready at {address}"), || {
        let listed = world.json_or_null(manager, &["node", "ls"]);
        let nodes = listed["nodes"].as_array().cloned().unwrap_or_default();
        let is_ready_there =
            |n: &Value| n["name"] == node && n["address"] == address && n["status"] == "Ready";
        nodes.iter().any(is_ready_there).then_some(())
    });
}

fn nodes_follow_address_changes() {
    require("ip");
    let Some(world) = machines(&["a", "b"]) else { return };
    world.pontoon("a", &["init"]).expect_ok();
    world.join("b", "a", "worker").expect_ok();
    world.wait_for_nodes("a", 2);
    world.run_app("a", "before", &Workload::hello().replicas(2));
    world.wait_for_pods("a", "before", 2);
    let counter_of_b = world.data_dir("b").join("disk-counter.json");
    let old_counter = wait_until("b has a disk counter", || fs::read(&counter_of_b).ok());
    // Change the address of the only manager first. The worker must find the new one.
    let new_address_of_a = with_last_byte(&address(&world, "a"), 201);
    change_address(&world, "a", &new_address_of_a);
    wait_for_address(&world, "a", "a", &new_address_of_a);
    wait_for_address(&world, "a", "b", &address(&world, "b"));
    let kubeconfig = fs::read_to_string(world.data_dir("a").join("admin.kubeconfig")).unwrap();
    assert!(kubeconfig.contains(&new_address_of_a), "{kubeconfig}");
    // b moves at once: it may not have saved the new address of a yet.
    let new_address_of_b = with_last_byte(&address(&world, "b"), 202);
    change_address(&world, "b", &new_address_of_b);
    wait_for_address(&world, "a", "b", &new_address_of_b);
    // Old and new pods work.
    world.wait_for_pods("a", "before", 2);
    world.run_app("a", "hello", &Workload::hello().replicas(4).port(80, 8080));
    for (client_pod, node) in world.wait_for_pods("a", "hello", 4) {
        wait_until(&format!("{client_pod} on {node} reaches all four"), || {
            // The service balances over its pods in turn, so that each gets two requests.
            let request_count = 8;
            let responders =
                world.responding_pods("a", &client_pod, "http://hello/", request_count);
            (responders.into_iter().collect::<BTreeSet<_>>().len() == 4).then_some(())
        });
    }
    wait_until("the disk counter of b has advanced", || {
        let read = |file: &[u8], field| {
            serde_json::from_slice::<Value>(file).ok()?.pointer(field)?.as_u64()
        };
        let confirmed = read(&fs::read(&counter_of_b).ok()?, "/counter/confirmed/value")?;
        (confirmed > read(&old_counter, "/counter/proposed")?).then_some(())
    });
    assert_eq!(world.json("a", &["node", "resume-deletions"])["wereHeld"], false);
    // Swap the addresses of both machines while they are off. Neither finds the other until
    // `pontoon join` tells b the address of a.
    for name in ["a", "b"] {
        world.kill(name);
    }
    // b also comes back from a VM snapshot.
    fs::write(&counter_of_b, old_counter).unwrap();
    let swapped_address_of_a = change_address_of_stopped(&world, "a", 202);
    let swapped_address_of_b = change_address_of_stopped(&world, "b", 201);
    for name in ["a", "b"] {
        world.start(name);
    }
    wait_for_address(&world, "a", "a", &swapped_address_of_a);
    wait_until("b has its new address", || {
        let status = world.json_or_null("b", &["status"]);
        (status["address"] == swapped_address_of_b.as_str()).then_some(())
    });
    world.join("b", "a", "worker").expect_ok();
    wait_for_address(&world, "a", "b", &swapped_address_of_b);
    a_restored_disk_is_reported_until_deletions_resume(&world);
}

fn a_restored_disk_is_reported_until_deletions_resume(world: &World) {
    let is_reported = || world.pontoon("b", &["status"]).out.contains("disk of b went back");
    wait_until("the restored disk is a problem", || is_reported().then_some(()));
    assert_eq!(world.json("a", &["node", "resume-deletions", "--yes"])["wereHeld"], true);
    wait_until("the problem has ended", || (!is_reported()).then_some(()));
}

/// Copies the identity and the store of a node to another machine, like a cloned disk.
fn clone_disk(world: &World, node: &str, to: &str) {
    world.kill(to);
    for entry in ["node.json", "store"] {
        let (from, to) = (world.data_dir(node).join(entry), world.data_dir(to).join(entry));
        assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
    }
    world.start(to);
}

/// Three managers, of which b changes its address. The machine d only serves as a clone of b.
fn set_up() -> Option<World> {
    let world = machines_with_etcd(&["a", "b", "c", "d"])?;
    world.pontoon("a", &["init"]).expect_ok();
    for name in ["b", "c"] {
        world.join(name, "a", "manager").expect_ok();
    }
    world.wait_for_nodes("a", 3);
    for name in ["a", "b", "c"] {
        wait_until(&format!("{name} is a member"), || member_id(&world, name));
    }
    Some(world)
}

fn update_address_of_b(world: &World, address: &str) -> CommandOutput {
    let id_of_b = member_id(world, "b").unwrap();
    let url = format!("--peer-urls=https://{address}:2377");
    etcdctl(world, &["a"], &["member", "update", &id_of_b, &url])
}

fn an_update_to_a_foreign_address_is_refused(world: &World) {
    let old_address = address(world, "b");
    let new_address = with_last_byte(&old_address, 203);
    let error = update_address_of_b(world, &new_address).expect_error();
    assert!(error.contains("its machine does not have that address"), "{error}");
    let taken_error = update_address_of_b(world, &address(world, "c")).expect_error();
    assert!(taken_error.contains("is the address of node c"), "{taken_error}");
    assert_eq!(address(world, "b"), old_address);
}

/// b gets a second address, and is updated.
fn etcdctl_updates_the_address(world: &World) {
    let new_address = with_last_byte(&address(world, "b"), 203);
    world
        .run_inside("b", &["ip", "address", "add", &format!("{new_address}/24"), "dev", "eth0"])
        .expect_ok();
    update_address_of_b(world, &new_address).expect_ok();
    wait_for_address(world, "a", "b", &new_address);
    let listed = etcdctl(world, &["a"], &["member", "list"]).expect_ok().out;
    assert!(listed.contains(&format!("https://{new_address}:2377")), "{listed}");
}

fn a_clone_does_not_take_over(world: &World) {
    let listed = etcdctl(world, &["a"], &["member", "list"]).expect_ok().out;
    clone_disk(world, "b", "d");
    wait_until("the clone reports the conflict", || {
        let status = world.json_or_null("d", &["status"]);
        status["problem"].as_str()?.contains("has a copy of its disk").then_some(())
    });
    let listed_later = etcdctl(world, &["a"], &["member", "list"]).expect_ok().out;
    assert_eq!(listed_later, listed, "the clone has not taken the address of b over");
    world.kill("d");
}

/// c is off, so a needs b for the quorum that stores the new address. Therefore a must find b there
/// before it is stored.
fn a_manager_restarts_with_another_address(world: &World) {
    world.kill("b");
    let new_address = change_address_of_stopped(world, "b", 204);
    world.kill("c");
    world.start_with_variable("b", "PONTOON_ADVERTISE_ADDR", &new_address);
    wait_for_address(world, "a", "b", &new_address);
    etcdctl(world, &["a"], &["put", "k", "v"]).expect_ok();
    assert_eq!(text(&world.json("b", &["status"])["role"]), "manager");
}
