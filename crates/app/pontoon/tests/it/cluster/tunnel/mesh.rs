//! A pod on each node, whose requests carry a marker, and captures of the network between the nodes.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};

use crate::harness::require;
use crate::world::{CommandOutput, World, binary, in_network, text, wait_until};

const MARKER: &str = "only-pods-may-read-this";
/// Requests and responses fill several packets, so a wrong MTU shows.
const MARKERS_PER_REQUEST: usize = 200;

pub(crate) struct Mesh {
    pub(crate) world: World,
    /// The first is the manager.
    nodes: Vec<&'static str>,
    /// The machines' ports on the host's bridge.
    ports: Vec<String>,
    /// The name and the address of the pod on each node.
    pods: BTreeMap<String, (String, String)>,
}

impl Mesh {
    pub(crate) fn new(world: World, nodes: &[&'static str]) -> Self {
        let links = Command::new(require("ip")).args(["-json", "link"]).output().unwrap();
        let links: Vec<Value> = serde_json::from_slice(&links.stdout).unwrap();
        let port = |node: &&str| {
            let own = world.run_inside(node, &["ip", "-json", "link", "show", "eth0"]).expect_ok();
            let own: Value = serde_json::from_str(&own.out).unwrap();
            text(
                &links.iter().find(|link| link["ifindex"] == own[0]["link_index"]).unwrap()["ifname"],
            )
        };
        let ports = nodes.iter().map(port).collect();
        Self { world, nodes: nodes.to_vec(), ports, pods: BTreeMap::new() }
    }

    pub(crate) fn with_pods(mut self) -> Self {
        let (at, labels) = (self.nodes[0], json!({"app": "hello"}));
        let pod = json!({"containers": [{"name": "hello", "image": "pontoon.local/hello"}]});
        let template = json!({"metadata": {"labels": labels}, "spec": pod});
        let spec = json!({"selector": {"matchLabels": labels}, "template": template});
        let set = json!({"metadata": {"name": "hello"}, "spec": spec});
        self.world.api_create(at, "/apis/apps/v1/namespaces/default/daemonsets", &set);

        for (name, node) in self.world.wait_for_pods(at, "hello", self.nodes.len()) {
            let pod = self.world.api_get(at, &format!("/api/v1/namespaces/default/pods/{name}"));
            self.pods.insert(node, (name, text(&pod.unwrap()["status"]["podIP"])));
        }
        self
    }

    pub(crate) fn pod(&self, node: &str) -> &(String, String) {
        &self.pods[node]
    }

    /// Changes the setting, and waits until all nodes have followed.
    pub(crate) fn set_encryption(&self, is_on: bool) {
        let setting = format!("encryption={is_on}");
        self.world.pontoon(self.nodes[0], &["settings", "set", &setting]).expect_ok();
        for node in &self.nodes {
            wait_until("the overlay has moved", || {
                let overlay = self.shell(node, "ip -details link show pontoon-vx");
                (overlay.ok && overlay.out.contains("local 241.76.") == is_on).then_some(())
            });
        }
    }

    /// The node's view of the tunnel; null if it has none.
    pub(super) fn tunnel(&self, node: &str) -> Value {
        self.world.json_or_null(node, &["status"])["tunnel"].take()
    }

    pub(crate) fn shell(&self, node: &str, script: &str) -> CommandOutput {
        self.world.run_inside(node, &["sh", "-c", script])
    }

    /// Runs a program of the machine in the network of its pod. This needs no daemon.
    pub(super) fn in_pod(&self, node: &str, command: &str) -> CommandOutput {
        self.shell(
            node,
            &format!("nsenter --net --target $(pgrep -of '^/pontoon hello') {command}"),
        )
    }

    pub(super) fn mtu(&self, node: &str, interface: &str) -> u64 {
        let link = self.in_pod(node, &format!("ip -json link show {interface}")).expect_ok();
        serde_json::from_str::<Value>(&link.out).unwrap()[0]["mtu"].as_u64().unwrap()
    }

    /// Whether the pod of one node gets a response from that of another.
    pub(super) fn reaches(&self, from: &str, to: &str) -> bool {
        self.reaches_at(from, &self.pod(to).1)
    }

    pub(super) fn reaches_at(&self, from: &str, address: &str) -> bool {
        let path = MARKER.repeat(MARKERS_PER_REQUEST);
        let get = format!(
            "{} hello get --timeout-ms 5000 http://{address}:8080/{path}",
            binary().display()
        );
        self.in_pod(from, &get).out.contains(&path)
    }

    /// Sends the marker from a node to the pod of another, which needs no connection.
    pub(super) fn send_datagram(&self, from: &str, to: &str) {
        let target = format!("{}:9", self.pod(to).1);
        in_network(self.world.pid(from), move || {
            // The filter may refuse it.
            drop(
                std::net::UdpSocket::bind("0.0.0.0:0").unwrap().send_to(MARKER.as_bytes(), target),
            );
        });
    }

    pub(super) fn wait_until_all_reach_all(&self) {
        for (index, from) in self.nodes.iter().enumerate() {
            for to in &self.nodes[index + 1..] {
                wait_until(&format!("{from} reaches {to}"), || {
                    self.reaches(from, to).then_some(())
                });
            }
        }
    }
}

/// All packets that the machines send and receive.
pub(super) struct Capture(Vec<(Child, PathBuf)>);

impl Capture {
    pub(super) fn start(mesh: &Mesh) -> Self {
        let start = |(node, port): (&&str, &String)| {
            let file = mesh.world.machine_dir(node).join("capture");
            drop(fs::remove_file(&file));
            let mut tcpdump = Command::new(require("tcpdump"));
            tcpdump.args(["--immediate-mode", "--packet-buffered", "-Z", "root", "-i", port, "-w"]);
            let child = tcpdump.arg(&file).stderr(Stdio::null()).spawn().unwrap();
            wait_until("tcpdump listens", || file.exists().then_some(()));
            (child, file)
        };
        Self(mesh.nodes.iter().zip(&mesh.ports).map(start).collect())
    }

    pub(super) fn shows_marker(self) -> bool {
        let size = |file: &PathBuf| fs::metadata(file).unwrap().len();
        self.0.iter().any(|(_, file)| {
            // Gossip never stops, and packets are written in their order.
            let before = size(file);
            wait_until("the capture has caught up", || (size(file) > before + 500).then_some(()));
            String::from_utf8_lossy(&fs::read(file).unwrap()).contains(MARKER)
        })
    }
}

impl Drop for Capture {
    fn drop(&mut self) {
        for (child, _) in &mut self.0 {
            drop(child.kill().and_then(|()| child.wait()));
        }
    }
}
