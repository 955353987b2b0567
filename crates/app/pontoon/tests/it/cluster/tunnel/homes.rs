//! Two servers in a cloud, and two in homes behind different routers, 40 ms apart and with loss.

use std::net::Ipv4Addr;
use std::process::Command;

use pontoon_network::Netns;
use serde_json::{Value, json};

use super::mesh::{Capture, Mesh};
use crate::cluster::slow_link::SlowLinks;
use crate::harness::{require, scenario};
use crate::world::{CommandOutput, World, machines, text, wait_until};

const MANAGER: &str = "cloud1";
const HOMES: [&str; 2] = ["home1", "home2"];
const NODES: [&str; 4] = [MANAGER, "cloud2", HOMES[0], HOMES[1]];
const ROUND_TRIP_MS: u32 = 40;
/// A NAT that keeps a sender's port for all receivers, and one that gives each another port.
const KEEPS_PORTS: &str = "masquerade";
const SCATTERS_PORTS: &str = "masquerade fully-random";

scenario!(behind_nat: set_up => [
    an_application_runs_across_all_four,
    homes_are_workers_and_need_encryption,
    a_new_mapping_heals_and_the_direct_path_follows_the_nat,
    keys_rotate,
    daemons_restart,
    a_worker_does_not_replace_the_relay,
    a_silent_home_is_lost_and_returns,
    a_copy_of_a_home_stays_out,
]);

struct Sites {
    /// First, so that it ends before the machines do.
    _internet: SlowLinks,
    mesh: Mesh,
    routers: [Router; 2],
}

/// Takes a machine's address and link, and gives it 192.168.1.2 instead.
pub(crate) struct Router(Netns, Ipv4Addr);

impl Router {
    pub(crate) fn in_front_of(world: &World, machine: &str) -> Self {
        let router = Self(Netns::create().unwrap(), world.address(machine));
        let (home, own) =
            (format!("/proc/{}/ns/net", world.pid(machine)), router.0.path_for_others());
        router.run(&format!(
            "nsenter --net={home} ip link set eth0 netns {own}
             ip link set eth0 up
             ip link add lan up type veth peer name home netns {home}
             ip address add 192.168.1.1/24 dev lan
             echo 1 > /proc/sys/net/ipv4/ip_forward
             nsenter --net={home} sh -ec 'ip link set home name eth0 up
                 ip address add 192.168.1.2/24 dev eth0; ip route add default via 192.168.1.1'",
            own = own.display(),
        ));
        router.translate(KEEPS_PORTS);
        router
    }

    /// Changes the NAT, and forgets its mappings.
    fn translate(&self, how: &str) {
        self.run(&format!(
            "ip -4 address flush dev eth0
             nft 'flush ruleset; table ip router {{
                 chain leaving {{ type nat hook postrouting priority 100; oifname eth0 {how}; }}
                 chain input {{ type filter hook input priority 0; iifname eth0 drop; }}; }}'
             ip address add {}/24 dev eth0",
            self.1
        ));
    }

    /// Also lets everything in.
    pub(super) fn translate_one_to_one(&self) {
        self.run(
            "nft 'table ip router { chain arriving { type nat hook prerouting priority -100;
                 iifname eth0 dnat to 192.168.1.2; }; }'",
        );
    }

    fn run(&self, script: &str) {
        let mut command = Command::new(require("nsenter"));
        command.arg(format!("--net={}", self.0.path_for_others().display()));
        CommandOutput::from(command.args(["sh", "-ec", script]).output().unwrap()).expect_ok();
    }
}

fn set_up() -> Option<Sites> {
    require("tcpdump");
    require("nft");
    let mesh = Mesh::new(machines(&NODES)?, &NODES);
    let world = &mesh.world;
    let internet = SlowLinks::with_round_trip(world, &NODES, ROUND_TRIP_MS);
    let routers = HOMES.map(|home| Router::in_front_of(world, home));
    // As on a hardened server.
    mesh.shell(HOMES[1], "echo 1 > /proc/sys/net/ipv4/icmp_echo_ignore_all").expect_ok();
    world.form_cluster(&[MANAGER]);

    let refusal = world.join(HOMES[0], MANAGER, "worker").expect_error();
    assert!(refusal.contains("`pontoon settings set encryption=true`"), "{refusal}");
    world.pontoon(MANAGER, &["settings", "set", "encryption=true"]).expect_ok();
    let refusal = world.join(HOMES[0], MANAGER, "manager").expect_error();
    assert!(refusal.contains("only as a worker"), "{refusal}");

    for node in &NODES[1..] {
        world.join(node, MANAGER, "worker").expect_ok();
    }
    world.wait_for_nodes(MANAGER, NODES.len());
    Some(Sites { mesh: mesh.with_pods(), routers, _internet: internet })
}

impl Sites {
    /// Waits until both homes reach each other through this relay, or directly.
    fn wait_for_path(&self, relay: Option<&str>) {
        wait_until(&format!("the homes' relay is {relay:?}"), || {
            let has_path = |from, to: &str| {
                let link = &self.mesh.tunnel(from)["links"][to];
                link["relay"] == json!(relay) && link["roundTripMs"].is_number()
            };
            let agree = has_path(HOMES[0], HOMES[1]) && has_path(HOMES[1], HOMES[0]);
            (agree && self.mesh.reaches(HOMES[0], HOMES[1])).then_some(())
        });
    }

    /// After the event, all pods reach each other again. None was restarted, or could be overheard.
    fn survive(&self, event: impl FnOnce()) {
        let starts = || self.mesh.world.container_starts(MANAGER, "hello");
        let (before, capture) = (starts(), Capture::start(&self.mesh));
        event();
        self.mesh.wait_until_all_reach_all();
        assert!(!capture.shows_marker());

        self.mesh.world.wait_for_nodes(MANAGER, NODES.len());
        wait_until("the same containers run", || (starts() == before).then_some(()));
    }
}

fn an_application_runs_across_all_four(sites: &Sites) {
    let (mesh, world) = (&sites.mesh, &sites.mesh.world);
    let spec = json!({"selector": {"app": "hello"}, "ports": [{"port": 80, "targetPort": 8080}]});
    let service = json!({"metadata": {"name": "hello"}, "spec": spec});
    world.api_create(MANAGER, "/api/v1/namespaces/default/services", &service);
    let backend = json!({"defaultBackend": {"service": {"name": "hello", "port": {"number": 80}}}});
    let site = json!({"metadata": {"name": "hello"}, "spec": backend});
    world.api_create(MANAGER, "/apis/networking.k8s.io/v1/namespaces/default/ingresses", &site);
    let home_pod = &mesh.pod(HOMES[0]).0;

    sites.survive(|| {
        wait_until("exec and the Service reach all pods from a home", || {
            let mut pods = world.responding_pods(MANAGER, home_pod, "http://hello/", NODES.len());
            pods.sort();
            pods.dedup();
            (pods.len() == NODES.len()).then_some(())
        });
        wait_until("the cloud serves the home's site", || {
            let page = mesh.shell("cloud2", "curl -sk --max-time 5 https://127.0.0.1/");
            page.out.contains(home_pod).then_some(())
        });
        wait_until("the logs come", || {
            world.pontoon(MANAGER, &["logs", home_pod]).ok.then_some(())
        });
    });

    wait_until("the site is published at the cloud's addresses alone", || {
        let path = "/apis/networking.k8s.io/v1/namespaces/default/ingresses/hello";
        let published = world.api_get(MANAGER, path)?["status"]["loadBalancer"]["ingress"].take();
        let expected = NODES[..2].iter().map(|node| json!({"ip": world.address(node)}));
        (published == Value::from_iter(expected)).then_some(())
    });
}

fn homes_are_workers_and_need_encryption(sites: &Sites) {
    let refusal = |args: &[&str]| sites.mesh.world.pontoon(MANAGER, args).expect_error();
    let promotion = refusal(&["node", "promote", HOMES[0]]);
    assert!(promotion.contains("home1 is behind NAT"), "{promotion}");
    for change in [["settings", "set", "encryption=false"], ["settings", "unset", "encryption"]] {
        assert!(
            refusal(&change).contains("is behind NAT or on IPv6, and needs encryption"),
            "{change:?}"
        );
    }
}

fn a_new_mapping_heals_and_the_direct_path_follows_the_nat(sites: &Sites) {
    let (mesh, world) = (&sites.mesh, &sites.mesh.world);
    sites.wait_for_path(None);
    let endpoint = || mesh.tunnel(MANAGER)["links"][HOMES[0]]["endpoint"].take();
    let before = endpoint();

    sites.survive(|| {
        sites.routers[0].translate(SCATTERS_PORTS);
        sites.wait_for_path(Some(MANAGER));
    });
    assert_ne!(endpoint(), before);
    wait_until("doctor and the list of nodes show the paths", || {
        let doctor = world.run_inside(HOMES[0], &["pontoon", "doctor"]).out;
        let nodes = world.pontoon(MANAGER, &["node", "ls", "-o", "wide"]).out;
        (doctor.contains("relayed by cloud1") && nodes.matches("direct, ").count() == 3)
            .then_some(())
    });

    sites.survive(|| {
        sites.routers[0].translate(KEEPS_PORTS);
        sites.wait_for_path(None);
    });
}

fn keys_rotate(sites: &Sites) {
    let settings = |args: &[&str]| sites.mesh.world.pontoon(MANAGER, args).expect_ok();
    let key = |node| {
        text(&wait_until("the node has a key", || {
            Some(sites.mesh.tunnel(node)["publicKey"].take()).filter(Value::is_string)
        }))
    };
    let before = NODES.map(key);

    sites.survive(|| {
        settings(&["settings", "set", "encryption-key-lifetime=10s"]);
        for (node, old) in NODES.into_iter().zip(before) {
            wait_until("the node has a new key", || (key(node) != old).then_some(()));
        }
        settings(&["settings", "unset", "encryption-key-lifetime"]);
    });
}

fn daemons_restart(sites: &Sites) {
    let (mesh, world) = (&sites.mesh, &sites.mesh.world);
    sites.survive(|| {
        sites.routers[0].translate(SCATTERS_PORTS);
        sites.wait_for_path(Some(MANAGER));
        NODES.into_iter().for_each(|node| world.keep_daemon_down(node));
        mesh.wait_until_all_reach_all();

        // As after a reboot, and while no manager answers.
        mesh.shell(HOMES[0], "pkill -KILL -x pontoon-tunnel").expect_ok();
        NODES[1..].iter().for_each(|node| world.let_daemon_restart(node));
        mesh.wait_until_all_reach_all();
        world.let_daemon_restart(MANAGER);
    });
}

fn a_worker_does_not_replace_the_relay(sites: &Sites) {
    let mesh = &sites.mesh;
    sites.survive(|| {
        sites.routers[0].translate(SCATTERS_PORTS);
        sites.wait_for_path(Some(MANAGER));

        let cut = "nft 'table ip cut { chain c { type filter hook prerouting priority -500; \
                   iifname eth0 udp dport 51877 drop; }; }'";
        mesh.shell(MANAGER, cut).expect_ok();
        wait_until("the home has given up on the manager", || {
            let links = mesh.tunnel(HOMES[0])["links"].take();
            assert_ne!(links[HOMES[1]]["relay"], "cloud2");
            let is_silent =
                |peer: &str| links[peer].is_object() && links[peer]["roundTripMs"].is_null();
            (is_silent(MANAGER) && is_silent(HOMES[1])).then_some(())
        });
        assert_eq!(mesh.tunnel(HOMES[0])["links"][HOMES[1]]["relay"], MANAGER);
        mesh.shell(MANAGER, "nft delete table ip cut").expect_ok();
        sites.wait_for_path(Some(MANAGER));
    });
}

fn a_silent_home_is_lost_and_returns(sites: &Sites) {
    let world = &sites.mesh.world;
    sites.routers[1].run("ip link set lan down");
    wait_until("the node is lost", || {
        let node = world.api_get(MANAGER, "/api/v1/nodes/home2")?;
        node["status"]["conditions"].to_string().contains("NodeStatusUnknown").then_some(())
    });
    world.wait_for_nodes(MANAGER, NODES.len() - 1);

    sites.routers[1].run("ip link set lan up");
    world.wait_for_nodes(MANAGER, NODES.len());
    sites.mesh.wait_until_all_reach_all();
}

/// The second home, which was admitted later, gets the identity of the first.
fn a_copy_of_a_home_stays_out(sites: &Sites) {
    let (mesh, world) = (&sites.mesh, &sites.mesh.world);
    let [original, copy] = HOMES;
    let wait_for_status = |node: &str, text: &str| {
        wait_until(&format!("the status of {node} says {text:?}"), || {
            world.json_or_null(node, &["status"]).to_string().contains(text).then_some(())
        });
    };

    world.keep_daemon_down(copy);
    let [from, to] = HOMES.map(|home| world.data_dir(home).join("node.json"));
    std::fs::copy(from, to).unwrap();
    world.let_daemon_restart(copy);
    wait_for_status(copy, "another machine was already running as home1");
    wait_for_status(original, "also has this node's identity");
    let links = mesh.shell(copy, "ip link").expect_ok().out;
    assert!(!links.contains("pontoon"), "the pods and the tunnel are gone: {links}");

    let marker = world.data_dir(copy).join("copy-of-node");
    std::fs::remove_file(&marker).unwrap();
    wait_until("the next start is refused, too", || marker.exists().then_some(()));

    world.pontoon(copy, &["leave"]).expect_ok();
    let nodes = world.pontoon(MANAGER, &["node", "ls"]).expect_ok().out;
    assert!(nodes.contains(original), "{nodes}");
}
