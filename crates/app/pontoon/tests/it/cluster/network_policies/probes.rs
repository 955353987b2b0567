//! Pods with sockets of the test in their network namespaces, and probes between all of them.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsFd;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::json;

use crate::harness::require;
use crate::world::{World, is_ready, run, text, wait_until};

/// How long a probe waits. Tests poll, so a slow connection only costs another round.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_millis(300);
/// The first has the name `web`, the last the name `echo`.
pub(super) const PORTS: [&str; 3] = ["9000/tcp", "9001/tcp", "9000/udp"];

/// A connection that is tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Probe {
    pub from: &'static str,
    pub to: &'static str,
    pub port: &'static str,
    pub by_service: bool,
}

/// A pod with a Service of its own.
pub(super) struct Member {
    /// `NAMESPACE/NAME`
    pub id: &'static str,
    pub address: Ipv4Addr,
    service: Ipv4Addr,
    namespace: File,
    pub tcp: [TcpListener; 2],
    udp: UdpSocket,
}

impl Member {
    /// Creates the pod on this node. Its label `pod` has its name.
    pub(super) fn create(world: &World, id: &str, node: &str) {
        let (namespace, name) = id.split_once('/').unwrap();
        let ports = json!([
            {"name": "web", "containerPort": 9000},
            {"name": "echo", "containerPort": 9000, "protocol": "UDP"},
        ]);
        let env = json!([{"name": "MEMBER", "value": id}]);
        let container =
            json!({"name": "c", "image": "pontoon.local/hello", "ports": ports, "env": env});
        let metadata = json!({"name": name, "labels": {"pod": name}});
        let spec = json!({"nodeName": node, "containers": [container]});
        let path = format!("/api/v1/namespaces/{namespace}");
        world.api_create(
            "a",
            &format!("{path}/pods"),
            &json!({"metadata": metadata, "spec": spec}),
        );
        let ports = json!([
            {"name": "a", "port": 9000},
            {"name": "b", "port": 9001},
            {"name": "c", "port": 9000, "protocol": "UDP"},
            {"name": "http", "port": 80, "targetPort": 8080},
        ]);
        let service =
            json!({"metadata": metadata, "spec": {"selector": {"pod": name}, "ports": ports}});
        world.api_create("a", &format!("{path}/services"), &service);
    }

    /// Waits until the pod runs, and opens its ports.
    pub(super) fn find(world: &World, id: &'static str, node: &str) -> Self {
        let (namespace, name) = id.split_once('/').unwrap();
        let get = |kind: &str| {
            world.api_get("a", &format!("/api/v1/namespaces/{namespace}/{kind}/{name}"))
        };
        let pod = wait_until(&format!("{id} is ready"), || get("pods").filter(is_ready));
        let variable = format!("MEMBER={id}");
        let processes = fs::read_dir(format!("/proc/{}/root/proc", world.pid(node))).unwrap();
        let namespace = processes.flatten().find_map(|process| {
            let variables = fs::read_to_string(process.path().join("environ")).ok()?;
            variables.split('\0').find(|found| *found == variable)?;
            File::open(process.path().join("ns/net")).ok()
        });
        let namespace = namespace.expect("the pod has a process");
        let (tcp, udp) = inside(&namespace, || {
            let tcp = [9000, 9001].map(|port| TcpListener::bind(("0.0.0.0", port)).unwrap());
            (tcp, UdpSocket::bind("0.0.0.0:9000").unwrap())
        });
        tcp.iter().for_each(|listener| listener.set_nonblocking(true).unwrap());
        udp.set_nonblocking(true).unwrap();
        let address = text(&pod["status"]["podIP"]).parse().unwrap();
        let service = text(&get("services").unwrap()["spec"]["clusterIP"]).parse().unwrap();
        Self { id, address, service, namespace, tcp, udp }
    }

    /// The address of its node in the pod network.
    pub(super) fn gateway(&self) -> Ipv4Addr {
        let [a, b, c, _] = self.address.octets();
        Ipv4Addr::new(a, b, c, 1)
    }

    /// Whether a connection works, whatever else may be the error.
    pub(super) fn reaches(&self, address: Ipv4Addr, port: u16) -> bool {
        let connect = || TcpStream::connect_timeout(&(address, port).into(), PROBE_TIMEOUT);
        inside(&self.namespace, connect).is_ok()
    }

    /// Asks a name server for the address of a name, with `+tcp` or `+notcp`.
    pub(super) fn dig(&self, server: Ipv4Addr, transport: &str, name: &str) -> Option<Ipv4Addr> {
        let mut dig = Command::new(require("dig"));
        dig.args(["+short", "+tries=1", "+time=1", transport, &format!("@{server}"), name]);
        inside(&self.namespace, || run(dig)).out.trim().parse().ok()
    }

    /// Opens a TCP connection from the pod.
    pub(super) fn connect(&self, address: Ipv4Addr, port: u16) -> Option<TcpStream> {
        let connect = || TcpStream::connect_timeout(&(address, port).into(), PROBE_TIMEOUT);
        match inside(&self.namespace, connect) {
            Ok(stream) => Some(stream),
            Err(error) => {
                // A Service refuses connections until it has its endpoint.
                let is_service = address.octets()[..2] == self.service.octets()[..2];
                assert!(is_service || error.kind() == std::io::ErrorKind::TimedOut, "{error}");
                None
            }
        }
    }
}

fn inside<T: Send>(namespace: &File, work: impl FnOnce() -> T + Send) -> T {
    let enter = || {
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
        work()
    };
    std::thread::scope(|scope| scope.spawn(enter).join().unwrap())
}

/// From each pod to each other one, on all ports, directly and through its Service.
pub(super) fn all_probes(members: &[Member]) -> Vec<Probe> {
    let mut probes = Vec::new();
    for from in members {
        for to in members.iter().filter(|to| to.id != from.id) {
            for port in PORTS {
                let probe = |by_service| Probe { from: from.id, to: to.id, port, by_service };
                probes.extend([false, true].map(probe));
            }
        }
    }
    probes
}

/// Tries all probes at once, and returns those that get through.
pub(super) fn reached(members: &[Member]) -> BTreeSet<Probe> {
    static ROUNDS: AtomicU64 = AtomicU64::new(0);
    let (probes, round) = (all_probes(members), ROUNDS.fetch_add(1, Ordering::Relaxed));
    let datagram = |probe: &Probe| format!("{round} {probe:?}");
    let member = |id: &str| members.iter().find(|member| member.id == id).unwrap();
    let connects = |probe: &Probe| {
        let (from, to) = (member(probe.from), member(probe.to));
        let address = if probe.by_service { to.service } else { to.address };
        if let Some(port) = probe.port.strip_suffix("/tcp") {
            return from.connect(address, port.parse().unwrap()).is_some();
        }
        let socket = inside(&from.namespace, || UdpSocket::bind("0.0.0.0:0").unwrap());
        socket.send_to(datagram(probe).as_bytes(), (address, 9000)).unwrap();
        false
    };
    let connected: Vec<bool> = std::thread::scope(|scope| {
        let threads: Vec<_> = probes.iter().map(|probe| scope.spawn(|| connects(probe))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    let (mut received, mut bytes) = (BTreeSet::new(), [0; 256]);
    for member in members {
        member.tcp.iter().for_each(|listener| while listener.accept().is_ok() {});
        while let Ok(length) = member.udp.recv(&mut bytes) {
            received.insert(String::from_utf8_lossy(&bytes[..length]).into_owned());
        }
    }
    let passed = probes.iter().zip(connected);
    let passed =
        passed.filter(|(probe, connected)| *connected || received.contains(&datagram(probe)));
    passed.map(|(probe, _)| *probe).collect()
}
