//! Managers in a cloud that translates each server's public address, as AWS, Google Cloud and Azure
//! do. No other node reaches their private ones.

use super::homes::Router;
use super::mesh::Mesh;
use crate::harness::{require, tests};
use crate::world::{machines, text, wait_until};

const NODES: [&str; 3] = ["cloud1", "cloud2", "plain"];

tests![managers_advertise_addresses_that_no_device_has, a_closed_firewall_counts_as_nat];

fn managers_advertise_addresses_that_no_device_has() {
    require("nft");
    let Some(world) = machines(&NODES) else { return };
    let public = ["cloud1", "cloud2"].map(|node| world.address(node).to_string());
    let refusal = world.pontoon("plain", &["init", "--advertise-addr", &public[0]]).expect_error();
    assert!(refusal.contains("also give it as --public-addr"), "{refusal}");

    for (node, address) in NODES.iter().zip(&public) {
        world.kill(node);
        world.start_with_variable(node, "PONTOON_PUBLIC_ADDR", address);
    }
    let mesh = Mesh::new(world, &NODES);
    let world = &mesh.world;
    let routers = ["cloud1", "cloud2"].map(|node| Router::in_front_of(world, node));
    routers.iter().for_each(Router::translate_one_to_one);

    world.pontoon("cloud1", &["init", "--advertise-addr", &public[0]]).expect_ok();
    let token = text(&world.json("cloud1", &["join-token", "manager"])["token"]);
    let join = ["join", "--token", &token, "--advertise-addr", &public[1], &public[0]];
    world.pontoon("cloud2", &join).expect_ok();
    world.join("plain", "cloud1", "worker").expect_ok();
    world.wait_for_nodes("cloud1", NODES.len());

    let mesh = mesh.with_pods();
    mesh.wait_until_all_reach_all();
    mesh.world.kill_daemon("cloud1");
    for node in NODES {
        let call = ["exec", &mesh.pod(node).0, "--", "/pontoon", "hello", "api", "/version"];
        wait_until("the pod reaches the API", || {
            mesh.world.pontoon("cloud1", &call).ok.then_some(())
        });
    }
}

fn a_closed_firewall_counts_as_nat() {
    require("nft");
    let Some(world) = machines(&["open", "closed"]) else { return };
    let firewall = "table inet router { chain input { type filter hook input priority 0;
        iifname eth0 ct state new drop; }; }";
    world.run_inside("closed", &["nft", firewall]).expect_ok();
    world.form_cluster(&["open"]);
    world.pontoon("open", &["settings", "set", "encryption=true"]).expect_ok();

    world.join("closed", "open", "worker").expect_ok();
    world.wait_for_nodes("open", 2);
    let node = world.api_get("open", "/api/v1/nodes/closed").unwrap();
    let address = text(&node["status"]["addresses"][0]["address"]);
    assert!(address.starts_with("241.76."), "{address}");
}
