//! The proxy's ports, which it has only while nothing else wants them: a program of the host, a pod
//! with a host port, or a Service.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{ContainerPort, Pod};
use pontoon_agent_state::pod_spec::{all_containers, uses_host_network};
use pontoon_agent_state::{Assignments, ObjectMap, ProblemKind, Problems};
use pontoon_model::pod_state::PodExt;
use pontoon_network::TransportProtocol;
use pontoon_proxy::{HTTP_PORT, HTTPS_PORT, LISTENERS_MAX, Listeners};
use pontoon_routes::gateway::NAMESPACE_PORTS_MAX;
use pontoon_routes::table::GatewayPorts;

use crate::network::NodeNetwork;
use crate::ports::program_at;
use crate::published_ports::describe;

/// The ports that the proxy always has. Gateways may add others.
const USUAL_PORTS: [u16; 2] = [HTTP_PORT, HTTPS_PORT];
/// The most ports beyond the limits that the node's condition names.
const EXCESS_NAMED_MAX: usize = 512;
/// How long the port of a host's program must have been free, so that the program can restart.
const RESTART_TIME: Duration = Duration::from_secs(10);
/// How often such a program is looked for.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);
/// How long a port may be taken by no listener before that is reported: its last holder, such as a
/// draining proxy or a removed Service, may still be releasing it.
const RELEASE_TIME: Duration = Duration::from_secs(3);

/// Why the proxy lacks ports, a clause each.
#[derive(Default)]
pub(super) struct PortProblems {
    usual: Vec<String>,
    /// These must not make the node count as one without a proxy.
    others: Vec<String>,
}

impl PortProblems {
    /// Makes them the node's problems. Returns whether there are any.
    pub(super) fn set(&self, problems: &Problems) -> bool {
        let text = |all: &[String]| {
            (!all.is_empty())
                .then(|| format!("{}, so the proxy lacks that port", all.join(", and ")))
        };
        problems.set(ProblemKind::Ingress, text(&self.usual));
        problems.set(ProblemKind::GatewayPorts, text(&self.others));
        !(self.usual.is_empty() && self.others.is_empty())
    }
}

#[derive(Default)]
pub(super) struct ProxyPorts {
    /// The ports that it should have, the usual ones first.
    wanted: Vec<u16>,
    pub listeners: Listeners,
    /// The programs of the host that have a port, each with when it was last seen.
    programs: BTreeMap<u16, (String, Instant)>,
    /// Since when a port cannot be bound for another reason.
    failing: BTreeMap<u16, Instant>,
    /// The node's pods, and those of them that have a port.
    pods: (ObjectMap<Pod>, BTreeMap<u16, String>),
}

impl ProxyPorts {
    /// Opens and closes listeners. Returns who has the other ports, and what to do.
    pub(super) async fn update(
        &mut self,
        network: &NodeNetwork,
        assignments: &Assignments,
        of_gateways: &GatewayPorts,
        published: &BTreeMap<u16, String>,
    ) -> PortProblems {
        let mut wanted = Vec::from_iter(USUAL_PORTS.iter().chain(&of_gateways.wanted).copied());
        let beyond = wanted.split_off(wanted.len().min(LISTENERS_MAX));
        if !self.pods.0.ptr_eq(&assignments.pods) || self.wanted != wanted {
            let holder = |port: &u16| {
                Some((*port, describe(assignments.pods.values().find(|pod| wants(pod, *port))?)))
            };
            self.pods = (assignments.pods.clone(), wanted.iter().filter_map(holder).collect());
            self.wanted.clone_from(&wanted);
        }
        self.listeners.retain(|port, _| wanted.contains(port));
        self.programs.retain(|port, _| wanted.contains(port));
        self.failing.retain(|port, _| wanted.contains(port));
        let mut problems = PortProblems::default();
        for port in wanted {
            let is_usual = USUAL_PORTS.contains(&port);
            let problems = if is_usual { &mut problems.usual } else { &mut problems.others };
            if let Some(holder) = self.pods.1.get(&port).or(published.get(&port)) {
                self.listeners.remove(&port);
                self.failing.remove(&port);
                problems.push(format!("{port}/tcp is in use by {holder}"));
            } else if !self.listeners.contains_key(&port) {
                problems.extend(self.open(network, port).await.err());
            }
        }
        let excess = beyond.iter().chain(&of_gateways.excess).take(EXCESS_NAMED_MAX);
        let excess = Vec::from_iter(excess.map(|port| format!("{port}/tcp"))).join(" ");
        problems.others.extend((!excess.is_empty()).then(|| {
            let limits = format!("{NAMESPACE_PORTS_MAX} for a namespace or {LISTENERS_MAX} in all");
            format!("{excess} is beyond the limit of {limits}")
        }));
        problems
    }

    /// Whether a port that is not reported as taken has yet to be opened.
    pub(super) fn is_waiting(&self) -> bool {
        !self.failing.is_empty()
    }

    async fn open(&mut self, network: &NodeNetwork, port: u16) -> Result<(), String> {
        let look_up =
            || program_at(network.kernel(), Ipv4Addr::UNSPECIFIED, (TransportProtocol::Tcp, port));
        if let Some((program, seen_at)) = self.programs.get_mut(&port) {
            if seen_at.elapsed() >= LOOKUP_INTERVAL
                && let Some(newest) = look_up().await
            {
                (*program, *seen_at) = (newest.to_string(), Instant::now());
            }
            if seen_at.elapsed() < RESTART_TIME {
                return Err(program.clone());
            }
            self.programs.remove(&port);
        }
        let error = match pontoon_proxy::listen(port) {
            Ok(socket) => {
                self.failing.remove(&port);
                self.listeners.insert(port, Arc::new(socket));
                return Ok(());
            }
            Err(error) => error,
        };
        if error.kind() == ErrorKind::AddrInUse
            && let Some(program) = look_up().await
        {
            self.programs.insert(port, (program.to_string(), Instant::now()));
            return Err(program.to_string());
        }
        let is_lasting =
            self.failing.entry(port).or_insert_with(Instant::now).elapsed() > RELEASE_TIME;
        if is_lasting { Err(format!("cannot listen on {port}/tcp: {error}")) } else { Ok(()) }
    }
}

/// Whether a pod has a port of the node, or will. A host port on one address leaves the others to
/// the proxy, unless the pod listens itself.
fn wants(pod: &Pod, number: u16) -> bool {
    let is_it = |port: &ContainerPort| {
        let is_everywhere =
            port.host_ip.as_deref().is_none_or(|ip| ["", "0.0.0.0", "::"].contains(&ip));
        port.host_port == Some(number.into())
            && port.protocol.as_deref().is_none_or(|protocol| protocol == "TCP")
            && (is_everywhere || uses_host_network(pod))
    };
    !pod.is_finished()
        && all_containers(pod).flat_map(|container| container.ports.iter().flatten()).any(is_it)
}
