//! Gives the host's programs precedence at the ports that pods publish on 127.0.0.1. No socket
//! reserves such a port, so a program can always start there, and then gets its clients.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use pontoon_agent_state::Assignments;
use pontoon_agent_state::pod_spec::is_docker_container;
use pontoon_network::TransportProtocol;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::host_ports::host_ports;
use crate::network::NodeNetwork;

/// The kernel doesn't announce that a program has begun to listen.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long a program keeps its port while it's down, so that it can restart.
const RESTART_TIME: Duration = Duration::from_secs(60);

pub(super) type Ports = BTreeSet<(TransportProtocol, u16)>;

/// Sends the ports that programs have. It rests while no pod wants one, and never returns.
pub(super) async fn watch_programs(
    network: &NodeNetwork,
    mut assignments: watch::Receiver<Arc<Assignments>>,
    of_programs: &watch::Sender<Ports>,
) {
    let mut sightings = Sightings::default();
    loop {
        let wanted = loopback_ports(&assignments.borrow_and_update());
        let listening = match wanted.is_empty() {
            true => Ports::new(),
            false => network.kept_ports(|port| wanted.contains(port)).await.unwrap_or_default(),
        };
        let kept = sightings.update(&wanted, listening, Instant::now());
        of_programs.send_if_modified(|old| std::mem::replace(old, kept.clone()) != kept);

        if !wanted.is_empty() {
            sleep(CHECK_INTERVAL).await;
        } else if assignments.changed().await.is_err() {
            // The agent is shutting down, which ends this task, too.
            std::future::pending::<()>().await;
        }
    }
}

/// Includes pods that wait for their port, which must not get it while its program restarts.
fn loopback_ports(assignments: &Assignments) -> Ports {
    let pods = assignments.pods.values().filter(|pod| !is_docker_container(pod));
    let ports = pods.flat_map(|pod| host_ports(pod, Ipv4Addr::UNSPECIFIED));
    let ports = ports.filter(|port| port.host_ip == Some(Ipv4Addr::LOCALHOST));
    ports.map(|port| (port.protocol, port.host_port)).collect()
}

/// When a program was last seen at each port.
#[derive(Default)]
struct Sightings(BTreeMap<(TransportProtocol, u16), Instant>);

impl Sightings {
    fn update(&mut self, wanted: &Ports, listening: Ports, now: Instant) -> Ports {
        self.0.extend(listening.into_iter().map(|port| (port, now)));
        self.0.retain(|port, seen| wanted.contains(port) && now - *seen < RESTART_TIME);
        self.0.keys().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_keeps_its_port_while_it_restarts() {
        let port = Ports::from([(TransportProtocol::Tcp, 5432)]);
        let mut sightings = Sightings::default();
        let start = Instant::now();
        assert_eq!(sightings.update(&port, Ports::new(), start), Ports::new());
        assert_eq!(sightings.update(&port, port.clone(), start), port);
        assert_eq!(sightings.update(&port, Ports::new(), start + RESTART_TIME / 2), port);
        assert_eq!(sightings.update(&port, Ports::new(), start + RESTART_TIME), Ports::new());
    }
}
