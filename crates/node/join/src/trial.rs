//! The trial of the network that precedes a join, and that `doctor --join` runs, too.
//!
//! 1. The server gets a plan from a manager: the cluster's ranges, and a few nodes.
//! 2. It compares the ranges and the manager's address with its own addresses and routes.
//! 3. It sends datagrams to those nodes, on the port that pods will use. Meanwhile the manager has
//!    each node listen, and send datagrams in the other direction.
//! 4. In a join, the server and the manager also try each other's TCP ports.
//!
//! Only a node that has listened and sent can fail the trial, so a dead, busy or old one cannot. The
//! datagrams are small, since members heal a narrow path. Nothing is stored on either side.

pub mod addresses;
pub mod closures;
mod connections;
mod diagnosis;
pub mod knock;
pub mod manager;
pub mod member;
mod messages;
mod paths;
pub mod ports;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use http::{Method, StatusCode};
use pontoon_cluster::identity::token::JoinToken;
use pontoon_cluster::rpc::{RpcError, client};
use pontoon_config::Ports;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};

use crate::host;
use knock::{PortState, knock};
pub(crate) use messages::Plan;

/// Lets the daemon skip the trial in all joins. `docker swarm join` has no flag for that.
pub const SKIP_VARIABLE: &str = "PONTOON_SKIP_NETWORK_CHECK";
const CALL_TIMEOUT: Duration = Duration::from_secs(8);
/// The pauses before a request is repeated that a manager was too busy for.
const RETRY_PAUSES_MS: [u64; 5] = [100, 200, 400, 800, 1600];

/// How much of the network a join checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NetworkCheck {
    Nothing,
    /// For a member that joins again.
    Ranges,
    All,
}

impl NetworkCheck {
    /// Everything, unless the user or the daemon's environment says otherwise.
    #[must_use]
    pub fn unless(is_skipped: bool) -> Self {
        let variable = std::env::var(SKIP_VARIABLE);
        match is_skipped || variable.is_ok_and(|value| value == "true") {
            true => Self::Nothing,
            false => Self::All,
        }
    }
}

/// What a trial has found, in sentences that say what to do.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Outcome {
    pub faults: Vec<String>,
    pub warnings: Vec<String>,
    /// The nodes with which datagrams pass in both directions.
    pub reached: Vec<String>,
    /// Whether one of the faults is about a port.
    pub has_closed_port: bool,
}

impl Outcome {
    pub(crate) fn untried(why: &str) -> Self {
        let warning = format!("the paths to the other nodes were not tried: {why}");
        Self { warnings: vec![warning], ..Self::default() }
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.faults.extend(other.faults);
        self.warnings.extend(other.warnings);
        self.reached.extend(other.reached);
        self.has_closed_port |= other.has_closed_port;
    }

    /// The warnings, or the refusal of the join.
    pub(crate) fn verdict(self) -> Result<Vec<String>, RpcError> {
        if self.faults.is_empty() {
            return Ok(self.warnings);
        }

        let lines = [self.faults, self.warnings].concat().join("\n  - ");
        Err(RpcError::conflict(format!(
            "join: this server has not joined, because its network is not ready for the cluster:\n  \
             - {lines}\nFix that and join again, or join anyway with --skip-network-check (for `docker \
             swarm join`, start the daemon with {SKIP_VARIABLE}=true)"
        )))
    }
}

/// The side of the server that wants to join.
pub(crate) struct Trial<'a> {
    /// The address that the user has given.
    pub manager: SocketAddr,
    pub ca_pem: &'a str,
    pub token: &'a JoinToken,
    /// The address that the server will advertise.
    pub address: IpAddr,
    /// Its `--listen-addr`.
    pub listen: Option<Ipv4Addr>,
    pub tunnel_port: u16,
}

impl Trial<'_> {
    pub(crate) async fn plan(&self) -> Result<Plan, RpcError> {
        self.call(manager::PLAN_PATH, self.token).await
    }

    /// Tries the manager's address, and the paths of pods.
    pub(crate) async fn run(&self, plan: &Plan) -> Result<Outcome, RpcError> {
        // The manager refuses another family, and explains it.
        if plan.manager_address.is_ipv4() != self.address.is_ipv4() {
            return Ok(Outcome::untried("the nodes use another version of IP"));
        }

        let own = host::addresses_like(self.address).await?;
        let link_of = |wanted: IpAddr| {
            own.iter().find(|(address, _)| *address == wanted).map(|(_, link)| link.as_str())
        };
        let (dialled, advertised) = (self.manager.ip(), plan.manager_address.ip());
        let mut outcome = Outcome::default();
        if dialled != advertised && link_of(dialled).is_none() {
            let duplicate = link_of(advertised);
            let is_open =
                duplicate.is_none() && knock(plan.manager_address).await == PortState::Open;
            outcome = addresses::judge_manager(plan, dialled, duplicate, is_open);
        }

        // The same goes for NAT without the tunnel.
        let is_translated = link_of(plan.seen_as).and(link_of(self.address)).is_none();
        if is_translated && !plan.is_encrypted {
            outcome.merge(Outcome::untried("this server is behind NAT, and encryption is off"));
        } else if outcome.faults.is_empty() {
            let tried = paths::try_all(self, plan).await;
            outcome.merge(tried.unwrap_or_else(|error| Outcome::untried(&error.message)));
        }
        Ok(outcome)
    }

    /// The same, and the TCP ports. `is_pinned` says whether the user has chosen the address.
    pub(crate) async fn run_with_ports(
        &self,
        plan: &Plan,
        own: Ports,
        is_pinned: bool,
    ) -> Result<Outcome, RpcError> {
        let connections = Box::pin(connections::try_all(self, plan, own, is_pinned));
        let (paths, connections) = tokio::join!(self.run(plan), connections);
        let mut outcome = paths?;
        match connections {
            Ok(found) => outcome.merge(found),
            Err(error) => {
                outcome.warnings.push(format!("TCP ports were not tried: {}", error.message))
            }
        }

        if outcome.has_closed_port {
            outcome.warnings.push(connections::describe_all(plan, own, self.port(plan)));
        }
        Ok(outcome)
    }

    /// The port at which this server will receive pods' packets.
    pub(crate) fn port(&self, plan: &Plan) -> u16 {
        if plan.is_encrypted { self.tunnel_port } else { plan.vxlan_port }
    }

    async fn call<Q: Serialize, A: DeserializeOwned>(
        &self,
        path: &str,
        request: &Q,
    ) -> Result<A, RpcError> {
        let ca = Some(self.ca_pem);
        let send =
            || client::call_without_certificate(self.manager, ca, Method::POST, path, request);
        let attempts = async {
            for pause in RETRY_PAUSES_MS.map(Duration::from_millis) {
                match send().await {
                    Err(error) if error.status == StatusCode::SERVICE_UNAVAILABLE => {}
                    result => return result,
                }
                sleep(pause).await;
            }
            send().await
        };

        let result = timeout(CALL_TIMEOUT, attempts).await;
        result.map_err(|_| RpcError::unavailable("the manager does not answer in time"))?
    }
}
