//! The checks of `pontoon doctor`: whether a server can be a node. They need no daemon, and change
//! nothing.

mod cluster;
pub mod firewall;
mod host;
pub mod probe;
mod reflinks;

use std::path::PathBuf;

use ipnet::Ipv4Net;
use pontoon_cluster::identity::NodeRole;
use pontoon_config::{ClusterPorts, Ports};
use pontoon_model::tunnel::TunnelStatus;
use serde::Serialize;

/// What to check.
#[derive(Debug)]
pub struct DoctorOptions {
    /// The node's data directory, which need not exist yet.
    pub data_dir: PathBuf,
    /// The ports that the node would use.
    pub ports: Ports,
    pub tunnel_port: u16,
    /// Those of a new cluster. A manager's answer replaces them.
    pub cluster_ports: ClusterPorts,
    /// The address range of pods, if the server is in a cluster.
    pub cluster_cidr: Option<Ipv4Net>,
    /// Whether the server is a node already, whose daemon has the ports.
    pub is_member: bool,
    /// What this server's daemon finds wrong with the clock.
    pub clock_fault: Option<String>,
    /// The daemon's view of the tunnel, if the node uses it.
    pub tunnel: Option<TunnelStatus>,
    /// The cluster to check the connections with.
    pub join: Option<JoinTarget>,
}

/// A cluster, as `--join` names it.
#[derive(Debug)]
pub struct JoinTarget {
    /// A join token.
    pub token: String,
    /// A manager's name or address.
    pub manager: String,
}

/// The result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    Ok,
    /// The node would work, with a limit.
    Warning,
    Failed,
    Skipped,
}

/// One check.
#[derive(Debug, Serialize)]
pub struct Finding {
    /// What was checked.
    pub check: String,
    pub result: Verdict,
    /// What was found, and what to do about it.
    pub detail: String,
}

impl Finding {
    fn new(check: impl Into<String>, result: Verdict, detail: impl Into<String>) -> Self {
        Self { check: check.into(), result, detail: detail.into() }
    }

    /// A check that fails with an error.
    fn of(check: impl Into<String>, outcome: Result<String, String>) -> Self {
        match outcome {
            Ok(detail) => Self::new(check, Verdict::Ok, detail),
            Err(detail) => Self::new(check, Verdict::Failed, detail),
        }
    }
}

/// A finding for the tunnel, and one for the path to each node.
fn links(tunnel: &TunnelStatus) -> impl Iterator<Item = Finding> {
    let place = if tunnel.is_in_kernel { "the kernel" } else { "user space" };
    let detail = format!("WireGuard in {place}, at {} and {}/udp", tunnel.address, tunnel.port);

    let paths = tunnel.links.iter().map(|(node, link)| {
        let outcome = match (link.round_trip_ms, link.endpoint) {
            (Some(_), _) => Ok(link.to_string()),
            (None, None) => Err("no answer: the node is behind NAT, and has not called".to_owned()),
            (None, Some(at)) => Err(format!("no answer: the node is down, or {at}/udp is blocked")),
        };
        Finding::of(format!("tunnel to {node}"), outcome)
    });
    std::iter::once(Finding::new("tunnel", Verdict::Ok, detail)).chain(paths)
}

/// Runs all checks.
pub async fn examine(mut options: DoctorOptions) -> Vec<Finding> {
    let contact = match &options.join {
        Some(target) => cluster::contact(target).await,
        None => Err(Finding::new(
            "cluster",
            Verdict::Skipped,
            "--join TOKEN@MANAGER also checks the clock, the MTU and the ports of other nodes",
        )),
    };
    let mut role = NodeRole::Manager;
    if let Ok(contact) = &contact {
        (role, options.cluster_ports) = (contact.answer.role, contact.answer.cluster_ports);
    }
    let mut findings = host::examine(&options, role).await;
    findings.extend(reflinks::examine(&options.data_dir));
    match options.clock_fault.take() {
        Some(fault) => findings.push(Finding::new("clock", Verdict::Warning, fault)),
        None if options.is_member && options.join.is_none() => {
            let detail = "has not jumped, and agrees with the managers that answer";
            findings.push(Finding::new("clock", Verdict::Ok, detail));
        }
        None => {}
    }
    findings.extend(options.tunnel.iter().flat_map(links));
    match contact {
        Ok(contact) => findings.extend(cluster::examine(&options, contact).await),
        Err(finding) => findings.push(finding),
    }
    findings
}
