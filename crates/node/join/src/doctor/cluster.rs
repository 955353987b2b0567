//! The checks of the network between the server and a cluster.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::time::Duration;

use futures::StreamExt as _;
use http::{Method, StatusCode};
use jiff::{SignedDuration, Timestamp};
use pontoon_cluster::clock;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::identity::token::JoinToken;
use pontoon_cluster::rpc::{RpcError, client};
use pontoon_config::{DEFAULT_ROUND_TRIP_MS, Ports};
use pontoon_http::site_check::is_private;
use pontoon_network::HostAddress;

use super::probe::{self, MARK, ProbeRequest, ProbeResponse, ProbedNode};
use super::{DoctorOptions, Finding, JoinTarget, Verdict};
use crate::joiner::{fetch_ca, local_address_towards, stable};
use crate::trial::addresses::check_ranges;
use crate::trial::{Outcome, Trial};
use crate::{host, resolve};

/// The headers of IPv4 and UDP.
const HEADER_BYTES: usize = 28;
/// From this difference on, logs and the lifetimes of tokens mislead.
const CLOCK_WARNING: SignedDuration = SignedDuration::from_secs(2);
const NODES_AT_ONCE: usize = 64;
/// How long a datagram may arrive after the manager's response.
const LATE_DATAGRAMS: Duration = Duration::from_millis(200);

/// A manager of the token's cluster, and its first answer.
pub(super) struct Contact {
    manager: Manager,
    pub(super) answer: ProbeResponse,
    clock: Finding,
}

/// Asks the manager about its cluster. The error is the finding that takes the place of all others.
pub(super) async fn contact(target: &JoinTarget) -> Result<Contact, Finding> {
    let token: JoinToken =
        target.token.parse().map_err(|e| failure(&RpcError::bad_request(format!("{e}"))))?;
    let address = resolve::manager(&target.manager).await.map_err(|e| failure(&e))?;
    let ca = fetch_ca(address, &token).await.map_err(|error| {
        let mut finding = failure(&error);
        if error.status == StatusCode::SERVICE_UNAVAILABLE {
            finding.detail += &format!(" {}", firewall_advice(address));
        }
        finding
    })?;
    let manager = Manager { address, ca, token };
    let before = Timestamp::now();
    let answer = manager.probe(None, 0).await;
    // A clock that is far off makes the manager's certificate invalid.
    if answer.is_err()
        && let Some(ahead) = clock::ahead_of(address).await
        && ahead.abs() >= clock::DIFFERENCE_MAX
    {
        return Err(judge_clock(ahead));
    }

    let answer = answer.map_err(|error| failure(&error))?;
    let time = Timestamp::from_millisecond(answer.time_ms).unwrap_or_default();
    let clock = judge_clock(clock::difference(before, time, Timestamp::now()));
    Ok(Contact { manager, answer, clock })
}

/// How to let this server through the firewall of the node at `target`.
fn firewall_advice(target: SocketAddr) -> String {
    let own = local_address_towards(target).ok();
    format!(
        "If the existing nodes have a firewall, run this on each of them: pontoon firewall allow \
         --node {}",
        address_to_allow(own, target.ip())
    )
}

/// A placeholder if the node doesn't see this server's own address, because NAT is in between.
fn address_to_allow(own: Option<IpAddr>, node: IpAddr) -> String {
    let seen = own.filter(|own| !is_private(*own) || is_private(node));
    seen.map_or_else(|| "THIS_SERVERS_PUBLIC_ADDRESS".to_owned(), |own| own.to_string())
}

fn failure(error: &RpcError) -> Finding {
    Finding::new("cluster", Verdict::Failed, error.message.trim_start_matches("join: "))
}

pub(super) async fn examine(options: &DoctorOptions, contact: Contact) -> Vec<Finding> {
    examine_ways(options, contact).await.unwrap_or_else(|error| vec![failure(&error)])
}

async fn examine_ways(options: &DoctorOptions, contact: Contact) -> Result<Vec<Finding>, RpcError> {
    let Contact { manager, answer, clock } = contact;
    let mut findings = vec![clock];
    let own = host::local_addresses().await?;
    match own.into_iter().find(|own| own.address.addr() == answer.seen_as) {
        _ if options.is_member => {}
        _ if answer.seen_as.is_ipv6() => {
            findings.push(inbound_on_ipv6(&manager, options.ports, &answer).await?);
        }
        Some(own) => findings.extend(inbound(&manager, options.ports, &answer, &own).await?),
        None => findings.push(behind_nat(&answer)),
    }
    if !options.is_member {
        findings.extend(rehearse_join(&manager, options.tunnel_port).await?);
    }
    let nodes = futures::stream::iter(&answer.nodes).map(outbound).buffered(NODES_AT_ONCE);
    findings.extend(nodes.collect::<Vec<_>>().await);
    Ok(findings)
}

/// What the trial of a join would find.
async fn rehearse_join(manager: &Manager, tunnel_port: u16) -> Result<Vec<Finding>, RpcError> {
    let address = stable(local_address_towards(manager.address)?).await?;
    let (ca_pem, token) = (manager.ca.as_str(), &manager.token);
    let trial =
        Trial { manager: manager.address, ca_pem, token, address, listen: None, tunnel_port };
    let plan = match trial.plan().await {
        Ok(plan) => plan,
        Err(error) => return Ok(vec![Finding::new("paths", Verdict::Skipped, error.message)]),
    };

    let (pods, services) = (plan.cluster_cidr, plan.service_cidr);
    let are_free = format!("no network of this server is in {pods} or {services}");
    let mut findings = findings_of("ranges", check_ranges(pods, services).await?, are_free);

    let paths = trial.run(&plan).await?;
    let (port, nodes) = (trial.port(&plan), paths.reached.join(", "));
    findings.extend(findings_of("paths", paths, format!("{port}/udp is open to and from {nodes}")));
    Ok(findings)
}

fn findings_of(check: &str, outcome: Outcome, success: String) -> Vec<Finding> {
    let faults = outcome.faults.into_iter().map(|fault| (Verdict::Failed, fault));
    let warnings = outcome.warnings.into_iter().map(|warning| (Verdict::Warning, warning));
    let mut results: Vec<_> = faults.chain(warnings).collect();
    if results.is_empty() {
        results.push((Verdict::Ok, success));
    }
    results.into_iter().map(|(result, detail)| Finding::new(check, result, detail)).collect()
}

fn behind_nat(answer: &ProbeResponse) -> Finding {
    let (result, advice) = match answer.role {
        NodeRole::Worker if answer.is_encrypted => (Verdict::Ok, "it joins through the tunnel"),
        NodeRole::Worker => (Verdict::Failed, "run `pontoon settings set encryption=true` there"),
        NodeRole::Manager if answer.is_encrypted => (
            Verdict::Warning,
            "to be a manager, it must be reached there; give that as --advertise-addr and --public-addr",
        ),
        NodeRole::Manager => (Verdict::Failed, "it can join only as a worker"),
    };
    let detail =
        format!("the manager sees this server behind NAT, as {}: {advice}", answer.seen_as);
    Finding::new("inbound", result, detail)
}

struct Manager {
    address: SocketAddr,
    ca: String,
    token: JoinToken,
}

impl Manager {
    async fn probe(
        &self,
        ports: Option<Ports>,
        datagram_bytes: usize,
    ) -> Result<ProbeResponse, RpcError> {
        let request = ProbeRequest { token: self.token.clone(), ports, datagram_bytes };
        let ca = Some(self.ca.as_str());
        client::call_without_certificate(self.address, ca, Method::POST, probe::PATH, &request)
            .await
    }
}

/// The finding for a clock that is this far ahead of the manager's.
fn judge_clock(ahead: SignedDuration) -> Finding {
    if ahead.abs() < CLOCK_WARNING {
        return Finding::new("clock", Verdict::Ok, "agrees with the manager's");
    }

    let result =
        if ahead.abs() < clock::DIFFERENCE_MAX { Verdict::Warning } else { Verdict::Failed };
    let difference = clock::describe(ahead);
    let detail = format!("{difference} the manager's: run `timedatectl set-ntp true` on both");
    Finding::new("clock", result, detail)
}

/// Listens as a node would, and lets the manager try the ports.
async fn inbound(
    manager: &Manager,
    ports: Ports,
    answer: &ProbeResponse,
    own: &HostAddress,
) -> Result<Vec<Finding>, RpcError> {
    let (any, vxlan) = (Ipv4Addr::UNSPECIFIED, answer.cluster_ports.vxlan);
    let listen = || -> io::Result<_> {
        let tcp = probe::tcp_ports(answer.role, ports, answer.cluster_ports).into_iter();
        let streams =
            tcp.map(|port| TcpListener::bind((any, port))).collect::<io::Result<Vec<_>>>()?;
        Ok((streams, UdpSocket::bind((any, ports.gossip))?, UdpSocket::bind((any, vxlan))?))
    };
    let Ok((_streams, gossip_socket, vxlan_socket)) = listen() else {
        return Ok(vec![Finding::new("inbound", Verdict::Failed, "a port of the node is in use")]);
    };
    let full_bytes = (own.mtu as usize).saturating_sub(HEADER_BYTES);
    let closed = manager.probe(Some(ports), full_bytes).await?.closed;
    tokio::time::sleep(LATE_DATAGRAMS).await;
    let mut closed: Vec<String> = closed.iter().map(|port| format!("{port}/tcp")).collect();
    let largest = [
        (ports.gossip, largest_datagram(&gossip_socket)),
        (vxlan, largest_datagram(&vxlan_socket)),
    ];
    // In the tunnel, VXLAN needs no open port.
    let needed = if answer.is_encrypted { &largest[..1] } else { &largest[..] };
    closed.extend(
        needed.iter().filter(|(_, size)| size.is_none()).map(|(port, _)| format!("{port}/udp")),
    );
    let reached = match closed.is_empty() {
        true => {
            Ok(format!("the manager reaches {} on all TCP ports, and by gossip", answer.seen_as))
        }
        false => Err(format!(
            "the manager cannot reach {} on {}: open that between all nodes, in the firewalls of \
             servers and cloud",
            answer.seen_as,
            closed.join(", ")
        )),
    };
    let HostAddress { mtu, link, .. } = own;
    let fits = largest[1].1.map(|size| match size > MARK.len() {
        true => (Verdict::Ok, format!("packets of {mtu} bytes arrive")),
        false => (Verdict::Warning, format!("packets of {mtu} bytes are lost on the way. Nodes cope with paths down to 1200 bytes; for a narrower one, and for other programs, lower the MTU of {link}")),
    });
    let fits = fits.map(|(result, detail)| Finding::new("MTU", result, detail));
    Ok([Finding::of("inbound", reached)].into_iter().chain(fits).collect())
}

/// The same for TCP alone. Pods' packets travel in the tunnel, which has its own check.
async fn inbound_on_ipv6(
    manager: &Manager,
    ports: Ports,
    answer: &ProbeResponse,
) -> Result<Finding, RpcError> {
    let tcp = probe::tcp_ports(answer.role, ports, answer.cluster_ports).into_iter();
    let listeners = tcp.map(|port| TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)));
    let Ok(_listeners) = listeners.collect::<io::Result<Vec<_>>>() else {
        return Ok(Finding::new("inbound", Verdict::Failed, "a port of the node is in use"));
    };

    let closed = manager.probe(Some(ports), 0).await?.closed;
    let (result, detail) = match (closed.first(), answer.role) {
        (None, _) => (Verdict::Ok, "the manager reaches this server on all TCP ports".to_owned()),
        (Some(_), NodeRole::Worker) if closed.contains(&ports.node_api) => {
            (Verdict::Ok, "a firewall keeps the manager out, so it joins through the tunnel".into())
        }
        (Some(port), _) => {
            (Verdict::Failed, format!("the manager cannot reach {} on {port}/tcp", answer.seen_as))
        }
    };
    Ok(Finding::new("inbound", result, detail))
}

/// The size of the largest datagram of the manager that has arrived.
fn largest_datagram(socket: &UdpSocket) -> Option<usize> {
    /// Others may send to this port, too.
    const MOST_DATAGRAMS: usize = 1000;
    socket.set_nonblocking(true).ok()?;
    let mut buffer = vec![0; usize::from(u16::MAX)];
    let receive =
        || socket.recv(&mut buffer).ok().map(|size| (size, buffer[..size].starts_with(MARK)));
    let received = std::iter::from_fn(receive).take(MOST_DATAGRAMS);
    received.filter(|(_, is_marked)| *is_marked).map(|(size, _)| size).max()
}

async fn outbound(node: &ProbedNode) -> Finding {
    let check = format!("node {}", node.name);
    let tried = probe::try_ports(node.address, &node.ports).await;
    let closed = tried
        .iter()
        .filter_map(|(port, result)| Some(format!("{port}/tcp ({})", result.as_ref().err()?)));
    let closed: Vec<String> = closed.collect();
    if let Some((port, _)) = tried.iter().find(|(_, result)| result.is_err()) {
        let advice = firewall_advice(SocketAddr::new(node.address, *port));
        let detail = format!("cannot reach {} on {}. {advice}", node.address, closed.join(", "));
        return Finding::new(check, Verdict::Failed, detail);
    }
    let round_trip =
        tried.into_iter().filter_map(|(_, result)| result.ok()).min().unwrap_or_default();
    let found =
        format!("{} answers on all TCP ports in {} ms", node.address, round_trip.as_millis());
    match round_trip.as_millis() > u128::from(DEFAULT_ROUND_TRIP_MS) {
        true => Finding::new(
            check,
            Verdict::Warning,
            format!("{found}: set --max-round-trip on all nodes"),
        ),
        false => Finding::new(check, Verdict::Ok, found),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_firewall_advice_has_no_address_that_nat_hides() {
        let advised = |own: [u8; 4], node: [u8; 4]| address_to_allow(Some(own.into()), node.into());
        assert_eq!(advised([10, 0, 0, 2], [10, 0, 0, 1]), "10.0.0.2");
        assert_eq!(advised([203, 0, 113, 2], [203, 0, 113, 1]), "203.0.113.2");
        assert_eq!(advised([10, 0, 0, 2], [203, 0, 113, 1]), "THIS_SERVERS_PUBLIC_ADDRESS");
    }

    #[test]
    fn a_clock_fails_the_check_when_certificates_would() {
        let judge = |seconds| judge_clock(SignedDuration::from_secs(seconds));
        assert_eq!(judge(1).result, Verdict::Ok);
        let behind = judge(-60);
        assert_eq!(behind.result, Verdict::Warning);
        assert!(behind.detail.starts_with("60 s behind the manager's"), "{behind:?}");
        assert_eq!(judge(100_000).result, Verdict::Failed);
    }
}
