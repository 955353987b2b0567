//! A cluster whose ports are open at one address, and whose store fills up.

use std::collections::BTreeSet;
use std::fs;
use std::net::{Ipv4Addr, TcpStream};

use serde_json::Value;

use super::etcd::{etcdctl, machines_with_etcd};
use crate::api::send_request;
use crate::harness::{require, scenario};
use crate::workload::Workload;
use crate::world::{World, in_network, wait_until};

scenario!(one_address: start => [
    the_ports_are_open_only_at_the_listen_address,
    a_full_store_refuses_growth_and_stays_alive,
]);

/// The manager a and the worker b, with a pod on each.
fn start() -> Option<World> {
    require("docker");
    let world = machines_with_etcd(&["a", "b"])?;
    for name in ["a", "b"] {
        let address = world.address(name).to_string();
        world.kill(name);
        world.start_with_variable(name, "PONTOON_LISTEN_ADDR", &address);
    }
    let refusal = world.pontoon("a", &["init", "--advertise-addr", "192.0.2.1"]).expect_error();
    assert!(refusal.contains("--listen-addr"), "{refusal}");

    world.pontoon("a", &["init"]).expect_ok();
    world.join("b", "a", "worker").expect_ok();
    world.wait_for_nodes("a", 2);
    world.run_app("a", "web", &Workload::hello().replicas(2).port(8080, 8080));
    world.wait_for_pods("a", "web", 2);
    Some(world)
}

/// The local addresses of a machine's listening TCP sockets and unconnected UDP sockets at a port.
fn bound_addresses(world: &World, machine: &str, port: u16) -> BTreeSet<Ipv4Addr> {
    let read = |table| fs::read_to_string(format!("/proc/{}/net/{table}", world.pid(machine)));
    let sockets = read("tcp").unwrap() + &read("udp").unwrap();
    let bound = sockets.lines().filter_map(|line| {
        let [_, local, "00000000:0000", ..] = Vec::from_iter(line.split_whitespace())[..] else {
            return None;
        };
        let address = local.strip_suffix(&format!(":{port:04X}"))?;
        Some(Ipv4Addr::from(u32::from_str_radix(address, 16).ok()?.to_ne_bytes()))
    });
    bound.collect()
}

fn the_ports_are_open_only_at_the_listen_address(world: &World) {
    for (machine, ports) in [("a", &[2377, 6443, 6444, 7946, 10250][..]), ("b", &[7946, 10250])] {
        for &port in ports {
            let bound = wait_until(&format!("{machine} listens on {port}"), || {
                Some(bound_addresses(world, machine, port)).filter(|all| !all.is_empty())
            });
            assert_eq!(bound, BTreeSet::from([world.address(machine)]), "{machine}:{port}");
        }
    }

    for (pod, _) in world.ready_pods("a", "web") {
        wait_until("the pod reaches both pods", || {
            let responders = world.responding_pods("a", &pod, "http://web:8080/", 4);
            (BTreeSet::from_iter(responders).len() == 2).then_some(())
        });
        let ask_api = ["exec", &pod, "--", "/pontoon", "hello", "api", "/version"];
        // The API's endpoints reach a node independently of those of `web`.
        wait_until("the pod reaches the API", || world.pontoon("a", &ask_api).ok.then_some(()));
    }
}

/// Sends a request for a key to Consul's API as root on the manager. Other clients without a token
/// can only fill a part of the store.
fn consul(world: &World, method: &str, key: &str, value: &str) -> (u16, String) {
    let stream = in_network(world.pid("a"), || TcpStream::connect("127.0.0.1:8500").unwrap());
    send_request(stream, "localhost", method, &format!("/v1/kv/{key}"), value).unwrap()
}

fn a_full_store_refuses_growth_and_stays_alive(world: &World) {
    const REFUSAL: &str = "database space exceeded";
    let set = |value: &str| world.pontoon("a", &["settings", "set", value]).expect_ok();
    let status_says =
        |field: &str| world.json("a", &["status"])[field].to_string().contains("quota");
    let alarms = || etcdctl(world, &["a"], &["alarm", "list"]).expect_ok().out;
    set("store-quota=4Mi");

    let (value, mut has_warned) = ("x".repeat(400_000), false);
    let refused = (0..20).find_map(|number| {
        has_warned |= status_says("warning");
        Some(consul(world, "PUT", &format!("fill/{number}"), &value))
            .filter(|(code, _)| *code != 200)
    });
    let (code, message) = refused.expect("the store is full");
    assert!(code == 500 && message.contains(REFUSAL), "{code}: {message}");
    assert!(has_warned && status_says("problem") && alarms().contains("NOSPACE"));
    for refusal in [
        world.create_config_map("a", "more").unwrap_err(),
        etcdctl(world, &["a"], &["put", "more", "x"]).expect_error(),
        world
            .docker(
                "a",
                &["service", "create", "--detach", "--no-resolve-image", "pontoon.local/hello"],
            )
            .expect_error(),
    ] {
        assert!(refusal.contains(REFUSAL), "{refusal}");
    }

    let (deleted, _) = world.ready_pods("a", "web").remove(0);
    let path = format!("/api/v1/namespaces/default/pods/{deleted}");
    assert_eq!(world.api_request("a", "DELETE", &path, &Value::Null).unwrap().0, 200);
    assert!(world.wait_for_pods("a", "web", 2).iter().all(|(pod, _)| *pod != deleted));
    world.pontoon("a", &["ui"]).expect_ok();

    set("store-quota=8Mi");
    wait_until("the quota is higher", || world.create_config_map("a", "raised").ok());
    set("store-quota=2Mi");
    wait_until("the quota is lower", || status_says("problem").then_some(()));
    assert_eq!(consul(world, "DELETE", "fill?recurse", "").0, 200);
    world.create_config_map("a", "freed").unwrap();
    assert!(!status_says("problem") && alarms().is_empty());
    set("store-quota=2Gi");
}
