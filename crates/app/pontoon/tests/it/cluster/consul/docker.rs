//! Two Docker engines with Consul's API as their cluster store share an overlay network, and
//! exchange images through a Pontoon node. A third one runs beside that node. The last engine with
//! this feature is Debian 11's. It must be unpacked beside that release's `consul`.

use std::path::PathBuf;

use super::{command, get};
use crate::cluster::kubectl::box_archive;
use crate::harness::{require, scenario, skip};
use crate::workload::{Exposure, Workload};
use crate::world::{
    CommandOutput, World, binary, machines_with_variable, pod_in_response, text, wait_until,
};

scenario!(engines: start_engines => [
    share_an_overlay_network,
    containers_reach_each_other (after share_an_overlay_network),
    exchange_images_through_a_node,
    a_firewall_lets_pods_through,
    a_network_is_removed_from_both (after share_an_overlay_network),
]);

/// The arguments of `docker` that create the overlay network.
const CREATE_NETWORK: &str =
    "network create --driver overlay --subnet 192.168.10.0/24 demo-network";

/// The directory to which the packages were unpacked. Skips the test if there is none.
fn unpacked_packages() -> PathBuf {
    let consul = command::require_consul();
    // `consul` is PACKAGES/usr/bin/consul.
    match consul.ancestors().nth(3) {
        Some(packages) if packages.join("usr/sbin/dockerd").exists() => packages.to_owned(),
        _ => skip(&format!("{} is not unpacked beside Debian 11's docker.io", consul.display())),
    }
}

/// Docker engines inside machines.
struct Engines {
    world: World,
    /// See [`unpacked_packages`].
    packages: PathBuf,
}

impl Engines {
    /// The URL of an engine's socket.
    fn socket_url(&self, machine: &str) -> String {
        format!("unix://{}", self.world.data_dir(machine).join("docker.sock").display())
    }

    /// The beginning of a shell command that runs an unpacked program with its libraries.
    fn program(&self, name: &str) -> String {
        let packages = self.packages.display();
        let path = format!("PATH={packages}/usr/sbin:{packages}/usr/bin:$PATH");
        format!("{path} LD_LIBRARY_PATH={packages}/lib/x86_64-linux-gnu exec {name}")
    }

    /// Starts an engine with these options. It is killed with its machine.
    fn start(&self, machine: &str, options: &str) {
        let dir = self.world.data_dir(machine).join("docker").display().to_string();
        // An engine writes to these directories, which machines share with the host.
        let overlays = ["etc", "opt"].map(|name| {
            let (upper, work) = (format!("{dir}-{name}/upper"), format!("{dir}-{name}/work"));
            format!(
                "mkdir -p {upper} {work} && mount -t overlay overlay \
                 -o lowerdir=/{name},upperdir={upper},workdir={work} /{name}"
            )
        });
        let command = format!(
            "exec > {dir}.log 2>&1; {} && mount -t tmpfs tmpfs /run && \
             {} --host {} --data-root {dir} --exec-root {dir}/run --pidfile {dir}.pid --storage-driver vfs {options}",
            overlays.join(" && "),
            self.program("dockerd"),
            self.socket_url(machine)
        );
        drop(self.world.spawn_inside(machine, &["unshare", "--mount", "sh", "-c", &command]));
    }

    /// Waits until an engine responds.
    fn wait_for(&self, machine: &str) {
        let log = self.world.data_dir(machine).join("docker.log");
        wait_until(&format!("the engine runs (log: {})", log.display()), || {
            self.docker(machine, "version").ok.then_some(())
        });
    }

    /// Runs the `docker` command with a machine's engine.
    fn docker(&self, machine: &str, args: &str) -> CommandOutput {
        let command =
            format!("{} --host {} {args}", self.program("docker"), self.socket_url(machine));
        self.world.run_inside(machine, &["sh", "-c", &command])
    }

    /// Whether an engine knows the overlay network `demo-network`.
    fn has_demo_network(&self, machine: &str) -> bool {
        let networks =
            self.docker(machine, "network ls --format '{{.Name}} {{.Driver}} {{.Scope}}'");
        networks.expect_ok().out.lines().any(|line| line == "demo-network overlay global")
    }
}

/// The node a, and engines in b and c that have the image `box:1`.
fn start_engines() -> Option<Engines> {
    let packages = unpacked_packages();
    require("busybox");
    let names = ["a", "b", "c"];
    // The engines in b and c use Consul's API of a, which by default is not open to other machines.
    let world = machines_with_variable(&names, "PONTOON_CLIENT_ADDR", "0.0.0.0")?;
    // By default, an engine drops what its host forwards, unless that was a router before.
    world.run_inside("a", &["sysctl", "-w", "net.ipv4.ip_forward=0"]).expect_ok();
    world.pontoon("a", &["init"]).expect_ok();
    world.pontoon("a", &["acl", "enable", "--default-policy", "allow"]).expect_ok();
    let cluster_store = format!("consul://{}:8500", text(&world.json("a", &["status"])["address"]));
    wait_until("there is a leader", || {
        let leader = get(&world, "a", "status/leader");
        leader.as_str().filter(|leader| !leader.is_empty()).map(drop)
    });
    let engines = Engines { world, packages };
    let options = format!(
        "--iptables=false --bridge none --cluster-store {cluster_store} --cluster-advertise eth0:2376"
    );
    for name in ["b", "c"] {
        engines.start(name, &options);
    }
    let archive = box_archive(&engines.world);
    for name in ["b", "c"] {
        engines.wait_for(name);
        engines.docker(name, &format!("import {archive} box:1")).expect_ok();
    }
    Some(engines)
}

fn share_an_overlay_network(engines: &Engines) {
    engines.docker("b", CREATE_NETWORK).expect_ok();
    wait_until("the other engine has the network", || engines.has_demo_network("c").then_some(()));
    let error = engines.docker("c", CREATE_NETWORK).expect_error();
    assert!(error.contains("already exists"), "{error}");
}

fn a_network_is_removed_from_both(engines: &Engines) {
    // An engine that cannot read the list of networks in time does not find the network.
    wait_until("the network is removed", || {
        engines.docker("c", "network rm demo-network").ok.then_some(())
    });
    wait_until("the network is removed from the other engine", || {
        (!engines.has_demo_network("b")).then_some(())
    });
}

/// Containers of different engines reach each other by name. They run busybox.
fn containers_reach_each_other(engines: &Engines) {
    let busybox = "--network demo-network box:1 /bin/busybox";
    engines.docker("b", &format!("run --detach --name one {busybox} sleep 600")).expect_ok();
    wait_until("the other engine's container responds", || {
        engines.docker("c", &format!("run --rm {busybox} ping -c 1 -W 2 one")).ok.then_some(())
    });
    engines.docker("b", "rm --force one").expect_ok();
}

/// The Pontoon node a loads an archive of one engine, and saves an archive for the other.
fn exchange_images_through_a_node(engines: &Engines) {
    let world = &engines.world;
    let file = |name: &str| world.machine_dir("a").join(name).display().to_string();
    let (docker_archive, pontoon_archive) = (file("docker.tar"), file("pontoon.tar"));
    engines.docker("b", "tag box:1 box:2").expect_ok();
    engines.docker("b", &format!("save --output {docker_archive} box:1 box:2")).expect_ok();
    world.pontoon("a", &["image", "load", &docker_archive]).expect_ok();
    world
        .pontoon("a", &["image", "save", "box:1", "box:2", "--file", &pontoon_archive])
        .expect_ok();
    engines.docker("c", "rmi box:1").expect_ok();
    engines.docker("c", &format!("load --input {pontoon_archive}")).expect_ok();
    engines.docker("c", "run --rm --network none box:2 /bin/busybox true").expect_ok();
}

/// The firewall of an engine on the node a does not drop the packets of the node's pods.
fn a_firewall_lets_pods_through(engines: &Engines) {
    require("iptables");
    let world = &engines.world;
    world.run_app(
        "a",
        "hello",
        &Workload::hello().port(80, 8080).replicas(2).exposed(Exposure::Published),
    );
    let pods = world.wait_for_pods("a", "hello", 2);
    let default_options = "";
    engines.start("a", default_options);
    engines.wait_for("a");
    let rules = world.run_inside("a", &["iptables", "-S", "FORWARD"]).expect_ok().out;
    assert!(rules.starts_with("-P FORWARD DROP\n"), "{rules}");
    for (pod, _) in &pods {
        wait_until(&format!("{pod} reaches a service"), || {
            world.responding_pod("a", pod, "http://hello/")
        });
    }
    let url = format!("http://{}/", world.address("a"));
    let get = [binary().to_str().unwrap(), "hello", "get", &url];
    wait_until("the pods can be reached from outside", || {
        world.run_inside("b", &get).out.lines().find_map(pod_in_response)
    });
    wait_until("the node has no problem", || {
        world.json("a", &["status"])["problem"].is_null().then_some(())
    });
}
