//! Additional overlay networks. A network has a segment on each node with members: a network
//! namespace with a bridge for the pods, a VXLAN device for members on other nodes, and a table of
//! the network's services.
//!
//! Segments share only the VXLAN port with the host and each other. So networks are isolated, and
//! their subnets may overlap with each other and with the servers' own network.
//!
//! To inspect a segment, run `nsenter --net=/run/pontoon/networks/UID` with `ip -4 route` for the
//! members on other nodes, or with `nft list ruleset` for the Services. `UID` is the network's.

pub(crate) mod mounts;
mod state;

pub use crate::nft::{PodGuard, PodGuardRules};

use crate::{
    Netns, NetworkError, PeerPaths, PolicyGuard, PolicyTable, Result, ServiceRules, ServiceTable,
    SyncResult, network,
};
use ipnet::Ipv4Net;
use state::SegmentTable;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

/// VXLAN identifiers have 24 bits.
const VNI_END: u32 = 1 << 24;

/// The parameters of a segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentSpec {
    /// VXLAN network identifier, the same on all nodes; 0 for a network of this node alone.
    pub vni: u32,
    pub subnet: Ipv4Net,
    /// An address of the subnet, which the segment has on every node.
    pub gateway: Ipv4Addr,
    /// The MTU: the underlay's less [`crate::Vxlan::OVERHEAD`].
    pub mtu: u32,
    /// This node's underlay address.
    pub local: Ipv4Addr,
    /// UDP port, the same on all nodes (4789).
    pub port: u16,
    pub paths: PeerPaths,
}

/// The connection of a pod to a segment.
#[derive(Debug, Clone)]
pub struct SegmentPort {
    /// The pod's network namespace. A path could lead to another one by the time of the connection.
    pub netns: Arc<Netns>,
    /// Name of the pod's interface, such as `eth1`.
    pub interface: String,
    /// The pod's address in the subnet.
    pub address: Ipv4Addr,
    /// An opaque tag, at most 180 bytes (a pod's uid), returned by [`Segments::attachments`].
    pub tag: String,
}

/// The segments of this node, by an id (the uid of the network: letters, digits, `-`). Cheap to
/// clone. Their namespaces are bind-mounted on files in a directory, and so outlive the daemon.
///
/// Repeated calls change nothing. They restore what another program has removed.
#[derive(Debug, Clone)]
pub struct Segments(Arc<Mutex<SegmentTable>>);

impl Segments {
    /// Finds the segments in `dir`, which need not exist. The host's namespace is that of the
    /// calling thread. `owner` (1 to 40 letters, digits, `-`, beginning with a letter) marks the
    /// links, and begins the name of an nftables table of the host.
    pub fn new(owner: &str, dir: &Path) -> Result<Self> {
        Ok(Self(Arc::new(Mutex::new(SegmentTable::open(owner, dir)?))))
    }

    /// Creates or corrects a segment: its devices, its members on this node and on others. Call
    /// [`Segments::sync_services`], too, to restore its services.
    pub async fn ensure(&self, id: &str, spec: SegmentSpec) -> Result<()> {
        check(&spec)?;
        self.run("create a segment", id, move |table, id| table.ensure(id, &spec)).await
    }

    /// The ids of all segments, including those of an earlier process.
    pub async fn list(&self) -> Result<Vec<String>> {
        self.lock("list the segments", |table| Ok(table.list())).await
    }

    /// Deletes a segment, and with it the pods' interfaces; false if there was none.
    pub async fn remove(&self, id: &str) -> Result<bool> {
        self.run("remove a segment", id, SegmentTable::remove).await
    }

    /// Connects a pod, which may be running. If the pod has another address or interface in this
    /// segment, that one is replaced.
    pub async fn attach(&self, id: &str, port: SegmentPort) -> Result<()> {
        self.run("connect a pod", id, move |table, id| table.segment(id)?.attach(&port)).await
    }

    /// Disconnects the pod with this tag; false if it was not connected.
    pub async fn detach(&self, id: &str, tag: &str) -> Result<bool> {
        let tag = tag.to_owned();
        self.run("disconnect a pod", id, move |table, id| match table.find(id) {
            Some(segment) => segment.detach(&tag),
            None => Ok(false),
        })
        .await
    }

    /// The addresses of the connected pods by their tags.
    pub async fn attachments(&self, id: &str) -> Result<BTreeMap<String, Ipv4Addr>> {
        self.run("list a segment's pods", id, |table, id| match table.find(id) {
            Some(segment) => segment.attachments(),
            None => Ok(BTreeMap::new()),
        })
        .await
    }

    /// Sets the members on other nodes, each with its node's underlay address. Packets are accepted
    /// from these nodes only. Connections to members that have left are reset: see
    /// [`crate::ServiceRules::set_unreachable`].
    pub async fn set_members(&self, id: &str, remote: BTreeMap<Ipv4Addr, Ipv4Addr>) -> Result<()> {
        let what = "set the members of a segment";
        let left = self.run(what, id, move |table, id| table.set_members(id, remote)).await?;
        if !left.is_empty() {
            self.services(id)
                .await?
                .set_unreachable(left.into_iter().map(Into::into).collect())
                .await?;
        }
        Ok(())
    }

    /// Sets the services of a segment, whose addresses are in its subnet, and so are the backends.
    /// `cluster_cidr` is the subnet, too, and there is no `service_cidr`.
    pub async fn sync_services(&self, id: &str, table: Arc<ServiceTable>) -> Result<SyncResult> {
        let services = self.services(id).await?;
        let synced = services.sync(table).await?;
        // The connections to members that have left are reset now. Others may get their addresses.
        services.set_unreachable(BTreeSet::new()).await?;
        let what = "forget the former members of a segment";
        self.run(what, id, |table, id| {
            table.segment(id)?.forget_left();
            Ok(())
        })
        .await?;
        Ok(synced)
    }

    /// Filters the members of a segment by NetworkPolicies; `None` ends that. The table's `subnet`
    /// is the segment's.
    pub async fn set_policies(&self, id: &str, table: Option<Arc<PolicyTable>>) -> Result<()> {
        let is_needed = table.is_some();
        let find = move |table: &mut SegmentTable, id: &str| table.segment(id)?.policies(is_needed);
        let guard: PolicyGuard = self.run("find the policies of a segment", id, find).await?;
        match table {
            Some(table) => guard.set(table).await,
            None if guard.exists().await? => guard.remove().await.map(drop),
            None => Ok(()),
        }
    }

    async fn services(&self, id: &str) -> Result<ServiceRules> {
        let what = "find the services of a segment";
        self.run(what, id, |table, id| Ok(table.segment(id)?.services())).await
    }

    /// Deletes all segments and what belongs to them; returns their number.
    pub async fn cleanup(&self) -> Result<usize> {
        self.lock("remove all segments", SegmentTable::cleanup).await
    }

    /// Runs `f` with the id after checking it: it becomes a file's name.
    async fn run<T: Send + 'static>(
        &self,
        what: &'static str,
        id: &str,
        f: impl FnOnce(&mut SegmentTable, &str) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        mounts::check_id(id)?;
        let id = id.to_owned();
        self.lock(what, move |table| f(table, &id)).await
    }

    /// Runs `f` on the runtime's blocking pool.
    fn lock<T: Send + 'static>(
        &self,
        what: &'static str,
        f: impl FnOnce(&mut SegmentTable) -> Result<T> + Send + 'static,
    ) -> impl Future<Output = Result<T>> {
        let table = Arc::clone(&self.0);
        let locked = move || f(&mut table.lock());
        network::blocking(what, locked)
    }
}

fn check(spec: &SegmentSpec) -> Result<()> {
    let SegmentSpec { vni, subnet, gateway, .. } = spec;
    if !subnet.contains(gateway) {
        let problem = format!("{gateway} is not in the subnet {}", subnet.trunc());
        return Err(NetworkError::Invalid { field: "gateway", problem });
    }
    if *vni >= VNI_END {
        let problem = format!("{vni} does not fit in 24 bits");
        return Err(NetworkError::Invalid { field: "vni", problem });
    }
    Ok(())
}
