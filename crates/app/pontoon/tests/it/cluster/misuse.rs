//! Ports and directories that are in use, and invalid address ranges: `pontoon init` and
//! `pontoon join` refuse them without side effects, and a running daemon reports and retries.

use std::fs;
use std::net::{TcpListener, UdpSocket};
use std::process::Command;

use crate::harness::{require, scenario};
use crate::terminal::Background;
use crate::workload::Workload;
use crate::world::{World, binary, in_network, machines, wait_until};

scenario!(two_machines: set_up => [
    a_second_daemon_is_refused,
    init_refuses_invalid_ranges,
    init_refuses_taken_ports,
    init_names_the_program_with_the_port,
    a_node_waits_for_dns_and_vxlan_ports,
    a_restarted_member_waits_for_its_port (after a_node_waits_for_dns_and_vxlan_ports),
    join_refuses_a_taken_port (after a_node_waits_for_dns_and_vxlan_ports),
]);

/// TCP ports that a manager needs.
const MANAGER_PORTS: [u16; 4] = [2377, 6443, 7946, 10250];

#[derive(Clone, Copy)]
pub(super) enum ListenerProtocol {
    Tcp,
    Udp,
}

/// A socket of another program, which occupies its port until this is dropped.
pub(super) enum OccupiedPort {
    Tcp(#[expect(dead_code, reason = "it occupies the port")] TcpListener),
    Udp(#[expect(dead_code, reason = "it occupies the port")] UdpSocket),
}

/// Binds a port in a machine's network namespace, as another program would. `None` if the port is
/// in use already.
pub(super) fn occupy_port(
    world: &World,
    machine: &str,
    port: u16,
    protocol: ListenerProtocol,
) -> Option<OccupiedPort> {
    in_network(world.pid(machine), move || match protocol {
        ListenerProtocol::Tcp => TcpListener::bind(("0.0.0.0", port)).map(OccupiedPort::Tcp).ok(),
        ListenerProtocol::Udp => UdpSocket::bind(("0.0.0.0", port)).map(OccupiedPort::Udp).ok(),
    })
}

/// A program inside a machine that uses a port, so that the machine's daemon can name it: `perl`.
struct OtherProgram<'w> {
    world: &'w World,
    machine: &'static str,
    port: &'static str,
    process: Background,
}

impl<'w> OtherProgram<'w> {
    /// Starts it with a port such as `53/udp`.
    fn start(world: &'w World, machine: &'static str, port: &'static str) -> Self {
        let script = "my ($port, $protocol) = split '/', $ARGV[0]; \
                      my @listen = $protocol eq 'tcp' ? (Listen => 1) : (); \
                      my $socket = IO::Socket::INET->new(Proto => $protocol, LocalPort => $port, \
                      @listen) or die $@; \
                      $| = 1; print qq(bound\\n); sleep";
        require("perl");
        require("pkill");
        let mut perl = world.pontoon_on_host_command(&["machine", "ssh", machine, "--", "perl"]);
        let process = Background::spawn(perl.args(["-MIO::Socket::INET", "-e", script, port]));
        assert!(process.out.next_line().is_some(), "{port}: {:?}", process.finish());
        Self { world, machine, port, process }
    }

    fn stop(self) {
        let command_line = format!("^perl .* {}$", self.port);
        self.world.run_inside(self.machine, &["pkill", "-f", &command_line]).expect_ok();
        self.process.finish();
    }
}

/// The sorted names of a directory's entries.
fn names_in(dir: &std::path::Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name());
    let mut names: Vec<String> = entries.map(|name| name.into_string().unwrap()).collect();
    names.sort();
    names
}

/// The problem in the status of machine a, if there is one.
fn reported_problem(world: &World) -> Option<String> {
    world.json_or_null("a", &["status"])["problem"].as_str().map(str::to_owned)
}

/// Waits until machine a is a ready node without a problem. The node list alone would not do: it
/// may show the state from before a restart.
fn wait_until_healthy(world: &World) {
    world.wait_for_nodes("a", 1);
    wait_until("there is no problem", || {
        let status = world.json_or_null("a", &["status"]);
        (status["cluster"].is_string() && status["problem"].is_null()).then_some(())
    });
}

fn set_up() -> Option<World> {
    machines(&["a", "b"])
}

/// `pontoon init` refuses a taken port, and changes nothing.
fn init_refuses_taken_ports(world: &World) {
    let files_before = names_in(&world.data_dir("a"));
    let tcp_ports = MANAGER_PORTS.map(|port| (port, ListenerProtocol::Tcp));
    // Gossip uses its port with both protocols.
    let gossip_udp_port = (7946, ListenerProtocol::Udp);
    for (port, protocol) in tcp_ports.into_iter().chain([gossip_udp_port]) {
        let occupied = occupy_port(world, "a", port, protocol).unwrap();
        let error = world.pontoon("a", &["init"]).expect_error();
        assert!(error.contains(&port.to_string()), "{port}: {error}");
        assert!(error.contains("taken") || error.contains("in use"), "{port}: {error}");
        assert!(world.json("a", &["status"])["cluster"].is_null(), "{port}");
        assert_eq!(names_in(&world.data_dir("a")), files_before, "{port}");
        drop(occupied);
    }
}

fn init_names_the_program_with_the_port(world: &World) {
    let program = OtherProgram::start(world, "a", "2377/tcp");
    let error = world.pontoon("a", &["init"]).expect_error();
    assert!(error.contains("in use by perl (process "), "{error}");
    program.stop();
}

fn join_refuses_a_taken_port(world: &World) {
    let occupied = occupy_port(world, "b", 10250, ListenerProtocol::Tcp).unwrap();
    let error = world.join("b", "a", "worker").expect_error();
    assert!(error.contains("10250"), "{error}");
    assert!(world.json("b", &["status"])["cluster"].is_null());
    let nodes = world.json("a", &["node", "ls"]);
    assert_eq!(nodes["nodes"].as_array().unwrap().len(), 1, "b is not a member: {nodes}");
    drop(occupied);
    world.join("b", "a", "worker").expect_ok();
    world.wait_for_nodes("a", 2);
}

fn a_restarted_member_waits_for_its_port(world: &World) {
    world.keep_daemon_down("a");
    // The kernel closes the killed daemon's sockets a moment later.
    let occupied =
        wait_until("the port is free", || occupy_port(world, "a", 6443, ListenerProtocol::Tcp));
    world.let_daemon_restart("a");
    let problem = wait_until("the daemon reports the problem", || reported_problem(world));
    assert!(problem.contains("6443") && problem.contains("in use"), "{problem}");
    drop(occupied);
    wait_until_healthy(world);
}

/// The node a creates its cluster, and names the programs that use these ports. It needs only one
/// of two ports for DNS.
fn a_node_waits_for_dns_and_vxlan_ports(world: &World) {
    let vxlan_program = OtherProgram::start(world, "a", "4789/udp");
    let dns_program = OtherProgram::start(world, "a", "53/udp");
    let second_dns_program = OtherProgram::start(world, "a", "20053/tcp");
    world.pontoon("a", &[&["init"][..], &VALID_RANGES].concat()).expect_ok();
    let wait_for_problem = |text: &str| {
        wait_until(&format!("the status reports {text:?}"), || {
            reported_problem(world).filter(|problem| problem.contains(text))
        });
    };
    wait_for_problem("cannot set up the node's network: host port 4789/udp is in use by perl");
    vxlan_program.stop();
    wait_for_problem(":53, retrying: 53/udp is in use by perl");
    // Pods can run without DNS, so the node is ready nevertheless.
    world.wait_for_nodes("a", 1);
    second_dns_program.stop();
    wait_until_healthy(world);
    // With these ranges, a pod reaches itself by the service. It finds the name although another
    // program has port 53.
    world.run_app("a", "hello", &Workload::hello().port(80, 8080));
    let (pod, _) = world.wait_for_pods("a", "hello", 1).remove(0);
    wait_until("the service answers", || {
        (world.responding_pod("a", &pod, "http://hello/")? == pod).then_some(())
    });
    dns_program.stop();
}

/// Two daemons cannot have the same directory, nor can one have a very long path.
fn a_second_daemon_is_refused(world: &World) {
    // Starts a second daemon, which must fail, and returns its error message.
    let daemon_error = |data_dir: &std::path::Path, run_dir: &std::path::Path| {
        let mut command = Command::new(binary());
        command.arg("--data-dir").arg(data_dir).arg("--run-dir").arg(run_dir);
        Background::spawn(command.args(["daemon", "--node-name", "second"])).finish().expect_error()
    };
    let free_dir = tempfile::tempdir().unwrap();
    for (data_dir, run_dir) in [
        (world.data_dir("a"), free_dir.path().join("run")),
        (free_dir.path().join("data"), world.run_dir("a")),
    ] {
        let error = daemon_error(&data_dir, &run_dir);
        assert!(error.contains("another daemon uses"), "{error}");
    }
    // The path of a Unix socket has at most 107 bytes.
    let long_run_dir = free_dir.path().join("x".repeat(100));
    let error = daemon_error(&free_dir.path().join("data"), &long_run_dir);
    assert!(error.contains("shorter --run-dir"), "{error}");
    assert!(!long_run_dir.exists(), "the directory is not created");
    assert!(world.is_up("a"), "the first daemon keeps running");
}

const VALID_RANGES: [&str; 4] =
    ["--cluster-cidr", "10.50.0.0/20", "--service-cidr", "10.51.0.0/24"];

fn init_refuses_invalid_ranges(world: &World) {
    let [first, second, third, _] = world.address("a").octets();
    let machine_network = format!("{first}.{second}.{third}.0/24");
    for (option, value, reason) in [
        ("--cluster-cidr", "hello", "not an IPv4 range"),
        ("--cluster-cidr", "10.244.0.0/33", "not an IPv4 range"),
        ("--cluster-cidr", "10.244.0.1/16", "host bits"),
        ("--cluster-cidr", "10.244.0.0/28", "/8 to /24"),
        ("--cluster-cidr", "10.96.0.0/12", "overlap"),
        ("--cluster-cidr", "127.0.0.0/16", "reserved"),
        ("--cluster-cidr", "224.0.0.0/8", "reserved"),
        ("--service-cidr", "fd00::/64", "not an IPv4 range"),
        ("--cluster-cidr", &machine_network, "an address of this machine"),
        ("--service-cidr", &machine_network, "an address of this machine"),
        ("--advertise-addr", "192.0.2.7", "not an address of this machine"),
    ] {
        let error = world.pontoon("a", &["init", option, value]).expect_error();
        assert!(error.contains(reason), "{option} {value}: {error}");
        assert!(world.json("a", &["status"])["cluster"].is_null(), "{option} {value}");
    }
}
