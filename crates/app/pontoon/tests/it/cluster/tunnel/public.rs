//! A server with a public address joins a cluster on a private network.

use serde_json::Value;

use super::mesh::{Capture, Mesh};
use crate::harness::{require, tests};
use crate::world::{machines, text, wait_until};

const NODES: [&str; 2] = ["private", "public"];
/// From a retired range, so that no server on the internet has it.
const ADDRESS: &str = "192.88.99.2";

tests![encryption_starts_once_the_tunnel_works];

fn encryption_starts_once_the_tunnel_works() {
    require("nft");
    require("tcpdump");
    let Some(world) = machines(&NODES) else { return };
    let mesh = Mesh::new(world, &NODES);
    let manager = mesh.world.address("private").to_string();
    let setup = format!(
        "ip address add {ADDRESS}/32 dev eth0 && ip route add {manager} dev eth0 src {ADDRESS} &&
         nft 'table ip closed {{ chain c {{ type filter hook prerouting priority -500;
             udp dport 51877 drop; }}; }}'"
    );
    mesh.shell("public", &setup).expect_ok();
    mesh.shell("private", &format!("ip route add {ADDRESS} dev eth0")).expect_ok();

    mesh.world.form_cluster(&["private"]);
    let token = text(&mesh.world.json("private", &["join-token", "worker"])["token"]);
    let join = ["join", "--token", &token, "--advertise-addr", ADDRESS, &manager];
    mesh.world.pontoon("public", &join).expect_ok();
    mesh.world.wait_for_nodes("private", NODES.len());
    let mesh = mesh.with_pods();
    let world = &mesh.world;
    let is_overheard = || {
        let capture = Capture::start(&mesh);
        mesh.wait_until_all_reach_all();
        capture.shows_marker()
    };

    let status = wait_until("the closed port is reported", || {
        let status = world.json("private", &["status"]);
        status["warning"].as_str()?.contains("isn't encrypted yet").then_some(status)
    });
    assert!(text(&status["warning"]).contains("51877/udp do not arrive"), "{status}");
    assert_eq!(status["problem"], Value::Null);
    assert!(is_overheard());

    mesh.shell("public", "nft delete table ip closed").expect_ok();
    world.run_leader_job("encryption");
    for node in NODES {
        wait_until("the overlay is in the tunnel", || {
            let overlay = mesh.shell(node, "ip -details link show pontoon-vx").out;
            overlay.contains("local 241.76.").then_some(())
        });
    }
    assert!(!is_overheard());

    mesh.set_encryption(false);
    world.run_leader_job("encryption");
    assert!(is_overheard());
}
