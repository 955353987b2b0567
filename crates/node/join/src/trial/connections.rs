//! The server and its manager try each other's TCP ports. Other nodes take no part: only this
//! manager is known to be alive.

use std::net::IpAddr;

use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::listen;
use pontoon_cluster::rpc::RpcError;
use pontoon_config::Ports;

use super::closures::{Closure, describe};
use super::diagnosis::SERVER;
use super::knock::PortState;
use super::manager::{PORTS_PATH, PortsRequest, PortsResponse};
use super::ports::{self, End, Port, Purpose, Reading};
use super::{Outcome, Plan, Trial};

/// `is_pinned` says whether the user has chosen the server's address.
pub(super) async fn try_all(
    trial: &Trial<'_>,
    plan: &Plan,
    own: Ports,
    is_pinned: bool,
) -> Result<Outcome, RpcError> {
    // The admission deals with NAT, and with an address that is taken.
    let (is_direct, manager) = (plan.seen_as == trial.address, plan.manager_address.ip());
    if (plan.is_encrypted && !is_direct) || manager == trial.address {
        return Ok(Outcome::default());
    }

    let (mut listeners, mut listening) = (Vec::new(), Vec::new());
    for port in if is_direct { own_ports(plan, trial.address, own) } else { Vec::new() } {
        if let Ok(listener) = listen::bind(port.address).await {
            listeners.push(listener);
            listening.push(port);
        }
    }

    let outbound =
        plan.manager_ports.iter().map(|&(purpose, port)| Port::new(purpose, manager, port));
    let outbound = ports::judge(ports::read(outbound.collect()).await, End::Sender).await;
    let request = PortsRequest { token: trial.token.clone(), listening, outbound };
    let PortsResponse { outbound, inbound } = trial.call(PORTS_PATH, &request).await?;
    let inbound = ports::judge(inbound, End::ReceiverFrom(manager)).await;

    let may_use_tunnel = plan.is_encrypted && plan.role == NodeRole::Worker && !is_pinned;
    Ok(diagnose(&plan.manager, &outbound, &inbound, may_use_tunnel))
}

fn own_ports(plan: &Plan, host: IpAddr, own: Ports) -> Vec<Port> {
    let mut ports = vec![(Purpose::NodeApi, own.node_api), (Purpose::Gossip, own.gossip)];
    if plan.role == NodeRole::Manager {
        ports.extend([(Purpose::Manager, own.manager), (Purpose::Kube, plan.kube_port)]);
    }
    ports.into_iter().map(|(purpose, port)| Port::new(purpose, host, port)).collect()
}

fn diagnose(
    manager: &str,
    outbound: &[Reading],
    inbound: &[Reading],
    may_use_tunnel: bool,
) -> Outcome {
    // A worker that the manager cannot reach joins as if it were behind NAT, and needs no port.
    let uses_tunnel = may_use_tunnel && !ports::is_open(inbound, Purpose::NodeApi);
    // The manager's own port has just worked. If it fails now, the failures of others mean nothing.
    if uses_tunnel || !ports::is_open(outbound, Purpose::Manager) {
        return Outcome::default();
    }

    let outbound = outbound.iter().map(|reading| Closure { from: SERVER, to: manager, reading });
    let inbound = inbound.iter().map(|reading| Closure { from: manager, to: SERVER, reading });
    let closed = outbound.chain(inbound).filter(|closure| !closure.reading.is_open());
    let (faults, warnings): (Vec<_>, Vec<_>) =
        closed.partition(|&Closure { to, reading, .. }| {
            // A manager that is starting refuses connections, too. This server is known to listen.
            let is_certain =
                reading.state == PortState::Blocked || reading.is_dropped() || to == SERVER;
            is_certain && reading.port.purpose != Purpose::Kube
        });
    let [faults, warnings] = [faults, warnings].map(|closed| Vec::from_iter(describe(&closed)));
    Outcome { has_closed_port: !faults.is_empty(), faults, warnings, ..Outcome::default() }
}

/// Lists all ports, so that a user need not find them one refusal at a time.
pub(super) fn describe_all(plan: &Plan, own: Ports, pods_port: u16) -> String {
    let (manager, Ports { gossip, node_api, .. }) = (plan.manager_address.port(), own);
    format!(
        "nodes need {gossip}/tcp+udp, {node_api}/tcp and {pods_port}/udp between each other, and \
         {manager}/tcp and {}/tcp to the managers",
        plan.kube_port
    )
}

#[cfg(test)]
mod tests {
    use PortState::{Blocked, Failing, Open};

    use super::*;

    /// The numbers of faults and warnings, for the states of 2377, 6443, 7946 and 10250.
    fn count(
        outbound: [PortState; 4],
        inbound: [PortState; 4],
        may_use_tunnel: bool,
    ) -> [usize; 2] {
        let purposes = [Purpose::Manager, Purpose::Kube, Purpose::Gossip, Purpose::NodeApi];
        let ports = purposes.map(|purpose| Port::new(purpose, [192, 0, 2, 1].into(), 1));
        let [outbound, inbound] = [outbound, inbound].map(|states| {
            let pairs = ports.into_iter().zip(states);
            pairs.map(|(port, state)| Reading::new(port, state)).collect::<Vec<_>>()
        });
        let outcome = diagnose("a", &outbound, &inbound, may_use_tunnel);
        [outcome.faults.len(), outcome.warnings.len()]
    }

    #[test]
    fn a_port_that_nodes_need_refuses_in_either_direction() {
        assert_eq!(count([Open; 4], [Open; 4], false), [0, 0]);
        assert_eq!(count([Open, Open, Blocked, Open], [Open; 4], true), [1, 0]);
        assert_eq!(count([Open; 4], [Open, Open, Open, Failing], false), [1, 0]);
        assert_eq!(count([Open, Blocked, Open, Open], [Open; 4], false), [0, 1]);
    }

    #[test]
    fn the_tunnel_an_outage_and_a_starting_manager_refuse_nothing() {
        assert_eq!(count([Open, Blocked, Blocked, Blocked], [Blocked; 4], true), [0, 0]);
        assert_eq!(count([Blocked; 4], [Blocked; 4], false), [0, 0]);
        assert_eq!(count([Open, Open, Failing, Failing], [Open; 4], false), [0, 1]);
    }
}
