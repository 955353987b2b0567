//! Networks with faults that are drawn from a seed. In each, large transfers work between two pods,
//! or a problem names the true cause. `PONTOON_PATH_SEEDS` has the seeds, such as `0..40`.

mod provider;

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use pontoon_network::Netns;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::tunnel::homes::Router;
use super::tunnel::mesh::Mesh;
use crate::harness::{require, tests};
use crate::world::{machines, text, wait_until};
use provider::Provider;

const MANAGER: &str = "a";
/// The node that may be behind NAT.
const HOME: &str = "c";
const NODES: [&str; 3] = [MANAGER, "b", HOME];
const PAIRS: [[&str; 2]; 3] = [["a", "b"], ["a", "c"], ["b", "c"]];
const TRANSFER_BYTES: usize = 1 << 20;
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer than a node needs to report a cut.
const STRAIN: Duration = Duration::from_secs(14);

tests![a_drawn_fault_heals_or_is_named, loss_and_stalled_daemons_raise_no_problem];

#[derive(Debug)]
struct Faults {
    is_encrypted: bool,
    has_nat: bool,
    closed: Option<ClosedPort>,
    narrow: Option<NarrowLink>,
}

#[derive(Debug)]
struct ClosedPort {
    from: Vec<&'static str>,
    to: &'static str,
    is_mutual: bool,
}

#[derive(Debug)]
struct NarrowLink {
    node: &'static str,
    mtu: u32,
    sends_icmp: bool,
    passes_fragments: bool,
    is_older_than_cluster: bool,
}

impl Faults {
    /// Any three seeds in a row have a plain cluster, an encrypted one, and one with NAT.
    fn draw(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let mut nodes = NODES;
        nodes.shuffle(&mut random);

        let closed = random.random_bool(0.7).then(|| ClosedPort {
            from: nodes[1..random.random_range(2..=3)].to_vec(),
            to: nodes[0],
            is_mutual: random.random_bool(0.4),
        });
        let narrow = (closed.is_none() || random.random()).then(|| NarrowLink {
            node: NODES[random.random_range(0..NODES.len())],
            mtu: random.random_range(1_200..1_480),
            sends_icmp: random.random(),
            passes_fragments: random.random_bool(0.3),
            is_older_than_cluster: random.random(),
        });
        Self { is_encrypted: !seed.is_multiple_of(3), has_nat: seed % 3 == 2, closed, narrow }
    }

    fn port(&self) -> u16 {
        if self.is_encrypted { 51_877 } else { 4_789 }
    }

    fn inflict(&self, provider: &Provider) {
        let close = |from: &str, to: &str| {
            // A NAT may have changed one of the tunnel's ports.
            for end in ["sport", "dport"] {
                let port = self.port();
                provider
                    .drop_packets(&format!("iifname to-{from} oifname to-{to} udp {end} {port}"));
            }
        };
        if let Some(ClosedPort { from, to, is_mutual }) = &self.closed {
            for from in from {
                close(from, to);
                if *is_mutual {
                    close(to, from);
                }
            }
        }

        self.narrow_link(provider, false);
    }

    fn narrow_link(&self, provider: &Provider, is_before_join: bool) {
        if let Some(link) = &self.narrow
            && link.is_older_than_cluster == is_before_join
        {
            provider.narrow(link.node, link.mtu, link.sends_icmp, link.passes_fragments);
        }
    }

    /// Whether the problem has the nodes, the port, the direction and the owner of the firewall.
    fn are_named_by(&self, problem: &Value) -> bool {
        let Some(ClosedPort { from, to, is_mutual }) = &self.closed else { return false };
        let mut nodes = [&from[..], &[to]].concat();
        nodes.sort_unstable();

        let cause = text(&problem["cause"]);
        if problem["topic"] == "ports" {
            // A node behind NAT without any tunnel is lost, and only its manager tells of it.
            let [sender, receiver] = if *is_mutual { [HOME, MANAGER] } else { [MANAGER, HOME] };
            let words = format!("from {sender} to {receiver} on 51877/udp");
            return self.has_nat && *to == HOME && from.len() == 2 && cause.contains(&words);
        }

        let has_direction = match is_mutual {
            _ if problem["topic"] == "relays" => true,
            true => cause.contains("other direction is lost too"),
            false => {
                cause.contains(&format!(" to {to} "))
                    && cause.contains("other direction works")
                    && !cause.contains("lost too")
            }
        };
        let has_place =
            cause.contains(&format!("{}/udp", self.port())) && cause.contains("provider");
        problem["nodes"] == json!(nodes) && has_direction && has_place
    }

    fn close(&self, pair: [&str; 2]) -> bool {
        self.closed.as_ref().is_some_and(|closed| {
            pair.contains(&closed.to) && closed.from.iter().any(|from| pair.contains(from))
        })
    }
}

struct Network {
    mesh: Mesh,
    provider: Provider,
    _router: Option<Router>,
}

impl Network {
    fn new(faults: &Faults) -> Option<Self> {
        require("nft");
        let mesh = Mesh::new(machines(&NODES)?, &NODES);
        let world = &mesh.world;
        let provider = Provider::between(world, &NODES);
        let router = faults.has_nat.then(|| Router::in_front_of(world, HOME));
        faults.narrow_link(&provider, true);

        world.form_cluster(&[MANAGER]);
        let encryption = format!("encryption={}", faults.is_encrypted);
        world.pontoon(MANAGER, &["settings", "set", &encryption]).expect_ok();
        for node in &NODES[1..] {
            world.join(node, MANAGER, "worker").expect_ok();
        }

        let network = Self { mesh: mesh.with_pods(), provider, _router: router };
        for node in NODES {
            wait_until("all paths are measured", || network.has_whole_paths(node).then_some(()));
        }
        Some(network)
    }

    fn has_whole_paths(&self, node: &str) -> bool {
        let status = self.mesh.world.json_or_null(node, &["status"]);
        NODES.iter().filter(|other| **other != node).all(|other| {
            let path = &status["paths"][other];
            path["mtu"].is_number() && path["relay"].is_null()
        })
    }

    fn path_problems(&self) -> Vec<Value> {
        let listed = self.mesh.world.pontoon(MANAGER, &["problems", "--output", "json"]);
        let listed: Value = serde_json::from_str(&listed.out).unwrap();
        let mut problems = listed["problems"].as_array().unwrap().clone();
        problems.retain(|problem| {
            let names_tunnel = text(&problem["cause"]).contains("51877/udp");
            problem["topic"] == "paths" || problem["topic"] == "relays" || names_tunnel
        });
        problems.retain(|problem| problem["isRecovering"] != true);
        problems
    }

    fn pod_namespace(&self, node: &str) -> io::Result<Netns> {
        let pod = self.mesh.shell(node, "pgrep -of '^/pontoon hello'").out;
        let path = format!("/proc/{}/root/proc/{}/ns/net", self.mesh.world.pid(node), pod.trim());
        Netns::open(Path::new(&path)).map_err(io::Error::other)
    }

    /// Sends a mebibyte from one pod to the other, and one back.
    fn transfer(&self, [from, to]: [&str; 2]) -> io::Result<()> {
        let address = (self.mesh.pod(to).1.as_str(), 0);
        let listener = self.pod_namespace(to)?.run(|| TcpListener::bind(address)).unwrap()?;
        let address = listener.local_addr()?;
        let connect = || TcpStream::connect_timeout(&address, TRANSFER_TIMEOUT);
        let client = self.pod_namespace(from)?.run(connect).unwrap()?;

        let timeout = rustix::net::sockopt::Timeout::Recv;
        rustix::net::sockopt::set_socket_timeout(&listener, timeout, Some(TRANSFER_TIMEOUT))?;
        let (server, _) = listener.accept()?;
        send(&client, &server).and_then(|()| send(&server, &client))
    }
}

fn send(sender: &TcpStream, mut receiver: &TcpStream) -> io::Result<()> {
    receiver.set_read_timeout(Some(TRANSFER_TIMEOUT))?;
    thread::scope(|scope| {
        let mut writer = sender;
        scope.spawn(move || writer.write_all(&vec![0; TRANSFER_BYTES]));
        let received = receiver.read_exact(&mut vec![0; TRANSFER_BYTES]);
        sender.shutdown(Shutdown::Write).and(received)
    })
}

fn a_drawn_fault_heals_or_is_named() {
    let seeds = std::env::var("PONTOON_PATH_SEEDS").unwrap_or_else(|_| "0..3".to_owned());
    let (first, end) = seeds.split_once("..").expect("a range such as 0..40");

    for seed in first.parse::<u64>().unwrap()..end.parse().unwrap() {
        let faults = Faults::draw(seed);
        println!("seed {seed}: {faults:?}");
        let Some(network) = Network::new(&faults) else { return };
        faults.inflict(&network.provider);

        let (began, mut last_seen) = (Instant::now(), String::new());
        wait_until("each pair works, or one problem names its fault", || {
            let problems = network.path_problems();
            let seen =
                format!("{:?}", Vec::from_iter(problems.iter().map(|found| &found["cause"])));
            if seen != std::mem::replace(&mut last_seen, seen.clone()) {
                println!("  after {:.0?}: {seen}", began.elapsed());
            }

            let problem = match &problems[..] {
                [] => &Value::Null,
                [problem] if faults.are_named_by(problem) => problem,
                _ => return None,
            };
            let is_settled = |pair: [&str; 2]| match problem["topic"].as_str() {
                Some("paths" | "ports") if faults.close(pair) => true,
                // Only NAT excuses a relay without a warning.
                None if faults.close(pair) && !(faults.has_nat && pair.contains(&HOME)) => false,
                _ => network.transfer(pair).is_ok(),
            };
            PAIRS.into_iter().all(is_settled).then_some(())
        });
        println!("  settled after {:.0?}", began.elapsed());
    }
}

fn loss_and_stalled_daemons_raise_no_problem() {
    let faults = Faults { is_encrypted: true, has_nat: false, closed: None, narrow: None };
    let Some(network) = Network::new(&faults) else { return };
    let world = &network.mesh.world;
    network.provider.drop_packets("numgen random mod 100 == 0");
    // A hardened host, and pods that nobody may reach.
    let firewall = "table ip own { chain input { type filter hook input priority 0; \
                    icmp type echo-request drop; }; }";
    world.run_inside(MANAGER, &["nft", firewall]).expect_ok();
    let policy = json!({"metadata": {"name": "closed"}, "spec": {"podSelector": {}}});
    world.api_create(
        MANAGER,
        "/apis/networking.k8s.io/v1/namespaces/default/networkpolicies",
        &policy,
    );

    // The daemon of b gets no CPU, and that of c is gone. Then both are back.
    let signal = |name: &str| world.run_inside("b", &["pkill", name, "-f", "pontoon daemon"]);
    signal("-STOP").expect_ok();
    world.keep_daemon_down(HOME);
    stay_whole(&network, &[MANAGER]);

    signal("-CONT").expect_ok();
    world.let_daemon_restart(HOME);
    wait_until("the new daemon has measured", || network.has_whole_paths(HOME).then_some(()));
    stay_whole(&network, &NODES);
}

fn stay_whole(network: &Network, observers: &[&str]) {
    let began = Instant::now();
    wait_until("a fault would have been reported", || {
        assert_eq!(network.path_problems(), Vec::<Value>::new());
        for node in observers {
            let paths = network.mesh.world.json(node, &["status"])["paths"].take();
            for path in paths.as_object().unwrap().values() {
                let is_whole = path["state"] != "down" && path["isNarrow"] == false;
                assert!(is_whole && path["relay"].is_null(), "{node}: {paths}");
            }
        }
        (began.elapsed() > STRAIN).then_some(())
    });
}
