//! Encryption between nodes on one network. The lab tests the kernel's WireGuard.

pub(super) mod homes;
mod ipv6;
pub(super) mod mesh;
mod public;
mod translated;

use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use crate::harness::{require, scenario};
use crate::world::{PodConnection, machines, text, wait_until};
use mesh::{Capture, Mesh};

const NODES: [&str; 3] = ["a", "b", "c"];

scenario!(encryption: set_up => [
    a_direct_connection_survives_a_provider_that_drops_foreign_sources,
    the_setting_hides_traffic_and_restarts_no_pod,
    an_encrypted_network_alone_uses_the_tunnel,
    nothing_leaves_in_plain_text_without_the_tunnel,
    a_taken_port_is_named,
    wireguard_go_can_take_the_place_of_a_node,
    a_removed_node_is_locked_out,
]);

fn set_up() -> Option<Mesh> {
    require("tcpdump");
    let world = machines(&NODES)?;
    world.form_cluster(&["a"]);
    for name in &NODES[1..] {
        world.join(name, "a", "worker").expect_ok();
    }
    Some(Mesh::new(world, &NODES).with_pods())
}

fn a_direct_connection_survives_a_provider_that_drops_foreign_sources(mesh: &Mesh) {
    let world = &mesh.world;
    let connection = PodConnection::open(world, "a", "b");
    wait_until("the connection is direct", || connection.is_direct(world, "a").then_some(()));

    // On the switch, where no node can read it. Indexes are not reused, so a leftover is harmless.
    let link = mesh.shell("b", "ip -json link show eth0").expect_ok().out;
    let port = serde_json::from_str::<Value>(&link).unwrap()[0]["link_index"].take();
    let table = format!("bridge provider-{port}");
    let nft = |script: String| {
        assert!(Command::new(require("nft")).arg(script).status().unwrap().success());
    };
    nft(format!(
        "add table {table}; add chain {table} pass {{ type filter hook forward priority 0; }}
         add rule {table} pass iif {port} ip saddr 10.244.0.0/16 drop
         add rule {table} pass oif {port} ip saddr 10.244.0.0/16 drop"
    ));

    connection.exchange();
    assert!(!connection.is_direct(world, "a"));
    nft(format!("delete table {table}"));
}

fn the_setting_hides_traffic_and_restarts_no_pod(mesh: &Mesh) {
    let starts = mesh.world.container_starts("a", "hello");
    // The daemon that changes the MTU need not be the one that has started the pod.
    mesh.world.kill_daemon("b");

    for (is_encrypted, mtu) in [(false, 1450), (true, 1370), (false, 1450)] {
        mesh.set_encryption(is_encrypted);
        for node in NODES {
            wait_until("the pod has its MTU", || (mesh.mtu(node, "eth0") == mtu).then_some(()));
        }
        let capture = Capture::start(mesh);
        mesh.wait_until_all_reach_all();
        assert_eq!(capture.shows_marker(), !is_encrypted);
    }

    assert_eq!(mesh.world.container_starts("a", "hello"), starts);
    let left = "pgrep -x pontoon-tunnel; ip link | grep pontoon-wg; nft list tables | grep tunnel";
    for node in NODES {
        wait_until("the tunnel is gone", || mesh.shell(node, left).out.is_empty().then_some(()));
    }
}

fn an_encrypted_network_alone_uses_the_tunnel(mesh: &Mesh) {
    let world = &mesh.world;
    mesh.set_encryption(false);
    let create =
        ["network", "create", "--driver=overlay", "--attachable", "--opt=encrypted", "safe"];
    world.docker("a", &create).expect_ok();
    let options = ["network", "inspect", "--format={{json .Options}}", "safe"];
    assert!(world.docker("a", &options).expect_ok().out.contains(r#""encrypted":"""#));

    let annotate = |node: &str, annotation: &str| {
        world.kubectl("a", &["annotate", "pod", &mesh.pod(node).0, annotation]).expect_ok();
    };
    for node in ["a", "b"] {
        annotate(node, "k8s.v1.cni.cncf.io/networks=safe@safe0");
    }
    let pod = world.kubectl_get("a", &["pod", &mesh.pod("b").0]);
    let joined = text(&pod["metadata"]["annotations"]["pontoon.io/network-attachments"]);
    let joined: Value = serde_json::from_str(&joined).unwrap();

    let capture = Capture::start(mesh);
    wait_until("the pods meet", || {
        mesh.reaches_at("a", &text(&joined[0]["address"])).then_some(())
    });
    assert!(!capture.shows_marker());
    assert_eq!([mesh.mtu("b", "eth0"), mesh.mtu("b", "safe0")], [1450, 1370]);
    assert_eq!(mesh.tunnel("c"), Value::Null);

    for node in ["a", "b"] {
        annotate(node, "k8s.v1.cni.cncf.io/networks-");
    }
}

fn nothing_leaves_in_plain_text_without_the_tunnel(mesh: &Mesh) {
    mesh.set_encryption(true);
    mesh.wait_until_all_reach_all();
    let capture = Capture::start(mesh);

    mesh.world.keep_daemon_down("b");
    assert!(mesh.reaches("b", "c"), "the tunnel outlives the daemon");
    // After each of these, the default route would take the packets.
    for damage in ["ip link set pontoon-wg down", "ip link delete pontoon-vx"] {
        mesh.shell("b", damage).expect_ok();
        mesh.send_datagram("b", "c");
    }
    mesh.world.let_daemon_restart("b");
    mesh.shell("c", "pkill -KILL -x pontoon-tunnel").expect_ok();
    mesh.send_datagram("c", "b");

    mesh.wait_until_all_reach_all();
    assert!(!capture.shows_marker());
}

fn a_taken_port_is_named(mesh: &Mesh) {
    mesh.set_encryption(false);
    let port = crate::world::in_network(mesh.world.pid("c"), || {
        wait_until("the port is free", || std::net::UdpSocket::bind("0.0.0.0:51877").ok())
    });
    let refusal = mesh.world.pontoon("a", &["settings", "set", "encryption=true"]).expect_error();
    assert!(refusal.contains("node c cannot") && refusal.contains("open 51877/udp"), "{refusal}");
    wait_until("the trial has ended", || mesh.tunnel("b").is_null().then_some(()));
    mesh.world.pontoon("a", &["settings", "set", "encryption=true", "--force"]).expect_ok();

    wait_until("the node says why it is not ready", || {
        let node = mesh.world.api_get("a", "/api/v1/nodes/c")?;
        node["status"]["conditions"].to_string().contains("open 51877/udp").then_some(())
    });
    drop(port);
    mesh.wait_until_all_reach_all();
    mesh.world.wait_for_nodes("a", NODES.len());
}

fn wireguard_go_can_take_the_place_of_a_node(mesh: &Mesh) {
    let (world, foreign, wg) = (&mesh.world, require("wireguard-go"), require("wg"));
    mesh.set_encryption(true);
    mesh.wait_until_all_reach_all();
    let [ours, theirs] = ["a", "c"].map(|node| mesh.tunnel(node));
    let keys = std::fs::read(world.data_dir("c").join("tunnel-key.json")).unwrap();
    let keys: Value = serde_json::from_slice(&keys).unwrap();
    let key: Vec<u8> = serde_json::from_value(keys["current"]["private"].clone()).unwrap();

    world.keep_daemon_down("c");
    let script = format!(
        "pkill -x pontoon-tunnel; while ip link show pontoon-wg > /dev/null; do sleep 0.1; done
         mount -t tmpfs tmpfs /run; {foreign} foreign > /dev/null 2>&1
         echo {key} | {wg} set foreign listen-port 51877 private-key /dev/stdin \
             peer {peer} endpoint {endpoint}:51877 allowed-ips {address}
         nft delete table ip pontoon-tunnel
         ip address add {own}/16 dev foreign; ip link set foreign up
         {wg} show foreign public-key",
        foreign = foreign.display(),
        wg = wg.display(),
        key = BASE64_STANDARD.encode(key),
        peer = text(&ours["publicKey"]),
        endpoint = world.address("a"),
        address = text(&ours["address"]),
        own = text(&theirs["address"]),
    );
    let shown = world.run_inside("c", &["unshare", "--mount", "sh", "-ec", &script]).expect_ok();
    assert_eq!(json!(shown.out.trim()), theirs["publicKey"]);
    wait_until("the pods meet", || {
        (mesh.reaches("c", "a") && mesh.reaches("a", "c")).then_some(())
    });

    mesh.shell("c", "pkill -x wireguard-go").expect_ok();
    world.let_daemon_restart("c");
    mesh.wait_until_all_reach_all();
}

fn a_removed_node_is_locked_out(mesh: &Mesh) {
    let world = &mesh.world;
    mesh.set_encryption(true);
    mesh.wait_until_all_reach_all();
    let api = format!("{}:10250", text(&mesh.tunnel("b")["address"]));
    let connects = || {
        let api = api.parse().unwrap();
        let timeout = std::time::Duration::from_secs(3);
        let connect = move || std::net::TcpStream::connect_timeout(&api, timeout).is_ok();
        crate::world::in_network(world.pid("c"), connect)
    };

    // Its tunnel goes on, with all its keys.
    world.keep_daemon_down("c");
    wait_until("the member connects", || connects().then_some(()));
    world.pontoon("a", &["node", "rm", "c", "--force", "--yes"]).expect_ok();
    wait_until("the peer is gone", || mesh.tunnel("b")["links"]["c"].is_null().then_some(()));
    assert!(!connects());

    world.let_daemon_restart("c");
    let data_dir = world.data_dir("c");
    let left = format!("pgrep -x pontoon-tunnel; ls {} | grep tunnel", data_dir.display());
    wait_until("the node has cleaned up", || mesh.shell("c", &left).out.is_empty().then_some(()));
}
