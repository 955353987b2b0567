//! How the containers of Compose stacks refer to each other: by names, links and shared networks.

use super::{Cluster, assert_refused};
use crate::world::wait_until;

const GATE: &str = "services:
  vpn: {SERVER}
  setup: {image: 'box:1', command: 'true', restart: 'no', network_mode: 'container:gate-vpn-1'}
  web:
    {SERVER, external_links: ['gate-vpn-1:tunnel'],
     depends_on: {setup: {condition: service_completed_successfully, restart: true}}}
";
const GUEST: &str = "services:
  app: {SERVER, command: sleep 3600, network_mode: 'container:gate-vpn-1'}
";
const SERVER: &str = "image: 'box:1', init: true, restart: always, stop_grace_period: 1s, \
    deploy: {update_config: {monitor: 1ms}, placement: {constraints: [node.hostname == a]}}";

pub(super) fn containers_find_and_follow_each_other(cluster: &Cluster) {
    let listens = format!("{SERVER}, command: 'nc -ll -p 80 -e hostname'");
    let gate = cluster.write("gate", &[("compose.yaml", &GATE.replace("SERVER", &listens))]);
    let guest = cluster.write("guest", &[("compose.yaml", &GUEST.replace("SERVER", SERVER))]);
    let host_of = |container: &str| cluster.docker(&format!("exec {container} hostname"));
    let wait_for_vpn = |container: &str, name: &str| {
        wait_until(&format!("{container} reaches the VPN at {name}"), || {
            let answer = cluster.world.docker("a", &["exec", container, "nc", name, "80"]).out;
            (answer == host_of("gate-vpn-1")).then_some(())
        });
    };

    cluster.dev(&gate, "deploy").expect_ok();
    wait_for_vpn("gate-web-1", "gate-vpn-1");
    wait_for_vpn("gate-web-1", "tunnel");
    let state = "inspect --format {{.State.Status}},{{.RestartCount}} gate-setup-1";
    assert_eq!(cluster.docker(state), "exited,0\n");

    assert_refused(cluster.dev(&guest, "deploy"), &["network=container:gate-vpn-1"]);
    cluster.root(&format!("deploy {}", guest.display()));
    wait_for_vpn("guest-app-1", "127.0.0.1");

    let web = host_of("gate-web-1");
    cluster.root("restart vpn --stack gate");
    assert_ne!(host_of("gate-web-1"), web);
    wait_for_vpn("guest-app-1", "127.0.0.1");

    cluster.root("stack rm guest");
    cluster.remove("gate");
}
