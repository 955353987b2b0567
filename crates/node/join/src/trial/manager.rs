//! A manager's part in a trial: it chooses the nodes, and passes the server's requests on to them.

use std::net::{IpAddr, SocketAddr};

use futures::future::join_all;
use jiff::Timestamp;
use pontoon_cluster::dialer::NodeDialer;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::identity::token::JoinToken;
use pontoon_cluster::records::{ClusterRecord, ClusterRecords, NodeRecord, no_such_node};
use pontoon_cluster::rpc::RpcError;
use pontoon_store::Read;
use rand::seq::SliceRandom;
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::member::{self, NODE_TIMEOUT};
use super::messages::{Exchange, Plan, RoundRequest, RoundResponse};
use super::ports::{self, End, PORTS_MAX, Port, Reading};

/// The paths on the manager port, for anybody with a join token.
pub const PLAN_PATH: &str = "/v1/trial";
pub const ROUND_PATH: &str = "/v1/trial/round";
pub const PORTS_PATH: &str = "/v1/trial/ports";
/// How many nodes a server tries.
pub(super) const NODES_MAX: usize = 8;
/// How many rounds run at the same time.
const ROUNDS_MAX: usize = 64;

/// Asks a manager to try the server's TCP ports, and to evaluate its own firewall.
#[derive(Serialize, Deserialize)]
pub struct PortsRequest {
    pub token: JoinToken,
    pub listening: Vec<Port>,
    /// How the manager's ports have answered the server.
    pub outbound: Vec<Reading>,
}

/// Both directions as the server sees them, with the findings of the manager's firewall.
#[derive(Serialize, Deserialize)]
pub struct PortsResponse {
    pub outbound: Vec<Reading>,
    pub inbound: Vec<Reading>,
}

/// Serves the trials of servers.
pub struct TrialHost {
    records: ClusterRecords,
    dialer: NodeDialer,
    /// This manager's name, and the port that its tunnel has or will have.
    name: String,
    tunnel_port: u16,
    rounds: Semaphore,
}

impl TrialHost {
    #[must_use]
    pub fn new(records: ClusterRecords, dialer: NodeDialer, name: &str, tunnel_port: u16) -> Self {
        let rounds = Semaphore::new(ROUNDS_MAX);
        Self { records, dialer, name: name.to_owned(), tunnel_port, rounds }
    }

    /// Chooses this manager, then other managers, then random workers, among the nodes that
    /// `is_sound` accepts. `from` is the source address of the request.
    ///
    /// # Errors
    /// When the token is not valid.
    pub async fn plan(
        &self,
        token: &JoinToken,
        from: Option<IpAddr>,
        is_encrypted: bool,
        is_sound: impl Fn(&str) -> bool,
    ) -> Result<Plan, RpcError> {
        let (cluster, role, seen_as) = self.authorize(token, from).await?;
        let mut records = self.records.nodes(Read::Local).await?;
        records.shuffle(&mut rand::rng());
        records.sort_by_key(|node| (node.name != self.name, node.role != NodeRole::Manager));
        let own = records.first().filter(|node| node.name == self.name);
        let own = own.ok_or_else(|| no_such_node(&self.name))?;

        let sound = records.iter().filter(|node| node.name == self.name || is_sound(&node.name));
        let nodes = sound.filter_map(|node| {
            Some((node.name.clone(), self.endpoint(node, &cluster, is_encrypted)?))
        });
        let own_ports = Port::all_of(own, cluster.ports.kube).into_iter();
        let public = own_ports.filter(|port| port.address.ip() == own.addresses().public);
        Ok(Plan {
            manager: self.name.clone(),
            manager_address: own.manager_address(),
            manager_ports: public.map(|port| (port.purpose, port.address.port())).collect(),
            role,
            seen_as,
            cluster_cidr: cluster.cluster_cidr,
            service_cidr: cluster.service_cidr,
            vxlan_port: cluster.ports.vxlan,
            kube_port: cluster.ports.kube,
            is_encrypted,
            nodes: nodes.take(NODES_MAX).collect(),
        })
    }

    /// Runs a round. The `permit` of anonymous requests is returned once the token is verified, so
    /// that a slow round keeps nobody from joining.
    ///
    /// # Errors
    /// When the token is not valid, or a limit is exceeded.
    pub async fn round(
        &self,
        request: RoundRequest,
        from: Option<IpAddr>,
        permit: SemaphorePermit<'_>,
    ) -> Result<RoundResponse, RpcError> {
        let RoundRequest { token, endpoint: server, is_encrypted, marks } = request;
        let (cluster, _, seen_as) = self.authorize(&token, from).await?;
        if marks.len() > NODES_MAX {
            return Err(RpcError::bad_request(format!("a trial has at most {NODES_MAX} nodes")));
        }
        let _turn = self.take_turn()?;
        drop(permit);

        let cluster = &cluster;
        let ask = |(name, mark): (String, u64)| async move {
            let record = self.records.node(&name, Read::Local).await.ok()??;
            let node = self.endpoint(&record, cluster, is_encrypted)?;
            let exchange = Exchange { mark, node, server, seen_as, is_symmetric: is_encrypted };
            let observation = match name == self.name {
                true => member::exchange(exchange).await,
                false => self.dialer.post(&name, member::PATH, &exchange, NODE_TIMEOUT).await,
            };
            Some((name, observation.ok()?))
        };
        Ok(join_all(marks.into_iter().map(ask)).await.into_iter().flatten().collect())
    }

    /// Connects to the server, and only at the source of its request. `permit` is as for a round.
    ///
    /// # Errors
    /// When the token is not valid, or a limit is exceeded.
    pub async fn try_ports(
        &self,
        request: PortsRequest,
        from: Option<IpAddr>,
        permit: SemaphorePermit<'_>,
    ) -> Result<PortsResponse, RpcError> {
        let PortsRequest { token, mut listening, outbound } = request;
        let (_, _, seen_as) = self.authorize(&token, from).await?;
        if listening.len().max(outbound.len()) > PORTS_MAX {
            return Err(RpcError::bad_request(format!("a trial has at most {PORTS_MAX} ports")));
        }
        let _turn = self.take_turn()?;
        drop(permit);

        listening.retain(|port| port.address.ip() == seen_as);
        Ok(PortsResponse {
            outbound: ports::judge(outbound, End::ReceiverFrom(seen_as)).await,
            inbound: ports::judge(ports::read(listening).await, End::Sender).await,
        })
    }

    fn take_turn(&self) -> Result<SemaphorePermit<'_>, RpcError> {
        self.rounds.try_acquire().map_err(|_| RpcError::unavailable("too many nodes join at once"))
    }

    async fn authorize(
        &self,
        token: &JoinToken,
        from: Option<IpAddr>,
    ) -> Result<(ClusterRecord, NodeRole, IpAddr), RpcError> {
        let cluster = self.records.cluster().await?;
        let role = cluster.role_of(token, Timestamp::now().as_second());
        let (role, from) =
            role.zip(from).ok_or_else(|| RpcError::bad_request("this token is not valid"))?;
        Ok((cluster, role, from))
    }

    /// Where a node receives pods' packets. Behind NAT it receives none from strangers.
    fn endpoint(
        &self,
        node: &NodeRecord,
        cluster: &ClusterRecord,
        is_encrypted: bool,
    ) -> Option<SocketAddr> {
        let port = match is_encrypted {
            false => cluster.ports.vxlan,
            true if node.name == self.name => self.tunnel_port,
            true => node.tunnel.as_ref()?.offer.port,
        };
        (!node.is_behind_nat()).then(|| SocketAddr::new(node.addresses().public, port))
    }
}
