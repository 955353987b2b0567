//! The server's exchange of datagrams with the nodes of its plan.

use std::net::{SocketAddr, UdpSocket};
use std::pin::pin;

use pontoon_agent_network::HostAddresses;
use pontoon_cluster::address::unspecified;
use pontoon_cluster::rpc::RpcError;
use pontoon_network::{Opener, PortTap, TransportProtocol};
use tokio::time::{sleep, timeout};

use super::addresses::host_addresses;
use super::diagnosis::{Path, ROUNDS, diagnose};
use super::manager::{NODES_MAX, ROUND_PATH};
use super::member::{LATE_TICKS, TICK, judge_firewall, source_port};
use super::messages::{Plan, RoundRequest, RoundResponse};
use super::{Outcome, Trial};

pub(super) async fn try_all(trial: &Trial<'_>, plan: &Plan) -> Result<Outcome, RpcError> {
    let endpoint = SocketAddr::new(trial.address, trial.port(plan));
    let anywhere = SocketAddr::new(unspecified(trial.address), endpoint.port());
    // WireGuard leaves the source to the route.
    let source = if plan.is_encrypted { anywhere } else { endpoint };
    let tap = PortTap::open(source).map_err(|error| RpcError::internal(&error))?;
    // Without a socket, the kernel would answer with errors, for which a NAT may end its mapping.
    let _socket = UdpSocket::bind(anywhere);

    // The manager refuses an address that a node has, and explains it.
    let others = plan.nodes.iter().filter(|(_, node)| node.ip() != trial.address).take(NODES_MAX);
    let paths = others.map(|(name, node)| Path::new(name, *node, rand::random())).collect();
    let own = host_addresses(trial.address, trial.listen).await?;
    let mut rounds = Rounds { tap, endpoint, is_encrypted: plan.is_encrypted, own, paths };
    for round in 0..ROUNDS {
        rounds.run(trial, round).await?;
    }

    let opener = if plan.is_encrypted { Opener::Local } else { Opener::Both };
    for path in &mut rounds.paths {
        if !path.is_complete() {
            let findings =
                judge_firewall(TransportProtocol::Udp, source, path.endpoint, opener).await;
            path.own_firewall = findings.unwrap_or_default();
        }
    }
    Ok(diagnose(&rounds.paths, endpoint, plan.is_encrypted))
}

struct Rounds {
    tap: PortTap,
    endpoint: SocketAddr,
    is_encrypted: bool,
    own: HostAddresses,
    paths: Vec<Path>,
}

impl Rounds {
    async fn run(&mut self, trial: &Trial<'_>, round: usize) -> Result<(), RpcError> {
        let request = RoundRequest {
            token: trial.token.clone(),
            endpoint: self.endpoint,
            is_encrypted: self.is_encrypted,
            marks: self.due(round).map(|path| (path.node.clone(), path.mark)).collect(),
        };
        if request.marks.is_empty() {
            return Ok(());
        }

        let mut call = pin!(trial.call(ROUND_PATH, &request));
        let mut response: RoundResponse = loop {
            self.send(round);
            self.receive();
            if let Ok(response) = timeout(TICK, &mut call).await {
                break response?;
            }
        };
        for path in &mut self.paths {
            let Some(observation) = response.remove(&path.node) else { continue };
            // Members take such a way by themselves.
            let detours = self.own.alternatives(&observation.other_addresses);
            path.observe(observation, detours);
        }

        for _ in 0..LATE_TICKS {
            self.receive();
            if self.due(round + 1).all(|path| path.heard_from.is_some() || !path.theirs.has_sent) {
                break;
            }
            sleep(TICK).await;
        }
        Ok(())
    }

    /// The paths that lack a direction, and whose nodes have taken part in all earlier rounds.
    fn due(&self, round: usize) -> impl Iterator<Item = &Path> {
        self.paths.iter().filter(move |path| path.rounds == round && !path.is_complete())
    }

    fn send(&self, round: usize) {
        for path in self.due(round) {
            let port = source_port(self.endpoint, self.is_encrypted, path.mark);
            self.tap.send(port, path.endpoint, path.mark);
            for detour in &path.detours {
                self.tap.send(port, (*detour, path.endpoint.port()).into(), path.mark);
            }
        }
    }

    fn receive(&mut self) {
        for (mark, source) in self.tap.receive() {
            if let Some(path) = self.paths.iter_mut().find(|path| path.mark == !mark) {
                path.heard_from = Some(source.ip());
            }
        }
    }
}
