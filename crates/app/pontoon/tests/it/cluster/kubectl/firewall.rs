//! The host's firewall and its programs come before the ports that pods publish.

use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::time::Duration;

use super::nodes::pod_on_b;
use super::{Kubectl, assert_contains};
use crate::world::{in_network, text, wait_until};

const PUBLISHED: u16 = 18084;
const OF_HOST: u16 = 18085;
const ON_LOOPBACK: u16 = 18086;
/// A closed port doesn't answer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The test's own process is a client from outside of the cluster.
pub(super) fn it_closes_a_host_port_unless_that_has_an_exception(kubectl: &Kubectl) {
    let world = &kubectl.world;
    let address = (world.address("b"), PUBLISHED).into();
    let is_open = || TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok();
    let firewall = |args: &[&str]| world.pontoon("b", &[&["firewall"], args].concat()).expect_ok();
    kubectl.apply(&pod_on_b("guarded", &format!("{{containerPort: 8080, hostPort: {PUBLISHED}}}")));
    wait_until("the port is open", || is_open().then_some(()));

    let rule = format!("tcp dport {{ {PUBLISHED}, {OF_HOST} }} drop");
    let chain = format!("type filter hook input priority 0; iifname pontoon0 accept; {rule};");
    let table = format!("table inet own {{ chain input {{ {chain} }}; }}");
    world.run_inside("b", &["nft", &table]).expect_ok();
    wait_until("the firewall applies", || (!is_open()).then_some(()));
    assert_contains(&firewall(&["ports"]).out, "nft insert rule inet own input tcp dport 18084");

    // Without this file, the node looks like one that was just upgraded.
    let _program = in_network(world.pid("b"), || TcpListener::bind(("0.0.0.0", OF_HOST)).unwrap());
    std::fs::remove_file(world.data_dir("b").join("firewall-exceptions.json")).unwrap();
    world.kill_daemon("b");
    // Until the node has tried its firewall, every published port has an exception.
    let expected = "published port 18084/tcp, and containers can reach the host's port 18085/tcp;";
    let status = wait_until("only the closed ports have exceptions", || {
        let status = world.json_or_null("b", &["status"]);
        status["warning"].as_str()?.contains(expected).then_some(status)
    });
    assert_contains(&text(&status["warning"]), "pontoon firewall ports");
    assert!(!status["problem"].to_string().contains("firewall"), "{status}");
    assert!(is_open());

    firewall(&["close", "18084"]);
    assert!(!is_open());
    firewall(&["close", "--containers", "18085"]);
    world.run_inside("b", &["nft", "delete table inet own"]).expect_ok();
    wait_until("the port is open again", || is_open().then_some(()));
    kubectl.run("delete pod guarded");
}

pub(super) fn a_program_that_starts_later_gets_a_loopback_port(kubectl: &Kubectl) {
    let node = kubectl.world.pid("b");
    let address = (Ipv4Addr::LOCALHOST, ON_LOOPBACK);
    let connect = || in_network(node, move || TcpStream::connect(address).ok());
    let port = format!("{{containerPort: 8080, hostIP: 127.0.0.1, hostPort: {ON_LOOPBACK}}}");
    kubectl.apply(&pod_on_b("local", &port));
    wait_until("the pod has the port", connect);

    let program = in_network(node, move || TcpListener::bind(address).unwrap());
    program.set_nonblocking(true).unwrap();
    wait_until("the program gets its clients", || connect().and_then(|_| program.accept().ok()));
    kubectl.run("delete pod local");
}
