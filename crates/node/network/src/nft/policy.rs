//! The policy guard: filters the connections of pods by a list of rules for each direction.

mod program;

use super::batch::{MapValues, NftBatch, SetSpec, TableFamily};
use super::element::ElementField;
use super::filter::{FilterTable, SetMembers};
use super::kernel::{NetfilterSocket, is_without_ipv6, with_lock};
use super::rule::{KEY, PacketEnd, RuleVerdict, SetRef};
use super::sync::MIN_COMMIT_INTERVAL;
use super::{forward, ports};
use crate::Result;
use imbl::{OrdMap, OrdSet};
use ipnet::{IpNet, Ipv4Net};
use pontoon_ip_family::{IpFamily, Ipv6Prefix, Stack, octets};
use program::PolicyProgram;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV4};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;

/// The connections to a pod, or those from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PolicyDirection {
    Ingress,
    Egress,
}

/// Allows connections with some peers to some ports of the server.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PolicyRule {
    pub peers: PolicyPeers,
    pub ports: PolicyPorts,
}

/// The clients of an ingress rule, or the servers of an egress rule.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PolicyPeers {
    Any,
    /// One of [`PolicyTable::sets`], whose ports are 0.
    Set(Arc<str>),
    /// The first and the last address. It counts only for connections of their family.
    Range(IpAddr, IpAddr),
}

/// Ports of a connection's server, with the number of their IP protocol.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PolicyPorts {
    /// Also protocols without ports.
    Any,
    /// The first and the last port.
    Range(u8, u16, u16),
    /// One of [`PolicyTable::sets`], which has the server's address with the port.
    Set(u8, Arc<str>),
}

/// What the pods of a node may do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicyTable {
    /// The address range of the node's pods.
    pub subnet: Ipv4Net,
    /// The rules of the pods that are filtered. A pod can always connect to itself, and the node to
    /// the pod.
    pub pods: BTreeMap<(PolicyDirection, Ipv4Addr), Arc<[PolicyRule]>>,
    /// A missing set is empty.
    pub sets: OrdMap<Arc<str>, OrdSet<SocketAddrV4>>,
    /// With dual stack, all of this also holds for the derived addresses.
    pub ipv6: Option<Ipv6Prefix>,
}

/// The tables that drop what no rule allows, also in established connections. One filters the
/// packets that the node forwards or receives. The other one filters frames on the bridge, which a
/// pod could send directly to another pod. The tables are in the namespace in which this was
/// created, whatever thread calls it. Cheap to clone.
#[derive(Debug, Clone)]
pub struct PolicyGuard(Arc<Mutex<[PolicyTables; 2]>>);

/// Those of one family.
#[derive(Debug)]
struct PolicyTables {
    family: IpFamily,
    kernel: NetfilterSocket,
    name: String,
    /// What the table of packets has, and its handle.
    applied: Option<(PolicyProgram, u64)>,
    last_commit: Option<Instant>,
    frames: FilterTable,
}

impl PolicyGuard {
    /// Opens the calling thread's namespace. The tables get this name (1 to 55 letters, digits,
    /// `-`, `_`).
    pub fn new(table: &str) -> Result<Self> {
        let [ipv4, ipv6] = IpFamily::BOTH.map(|family| PolicyTables::new(family, table));
        Ok(Self(Arc::new(Mutex::new([ipv4?, ipv6?]))))
    }

    /// Applies what has changed since the last call, atomically. The first call replaces the
    /// tables, and so does one that finds them missing. An empty state deletes the tables. Without
    /// nftables' family `bridge` in the kernel, frames are not filtered.
    pub async fn set(&self, desired: Arc<PolicyTable>) -> Result<()> {
        if desired.pods.is_empty() {
            return self.remove().await.map(drop);
        }
        with_lock(&self.0, "enforce network policies", move |both| {
            both.iter_mut().try_for_each(|tables| tables.sync(&desired))
        })
        .await
    }

    /// Whether the kernel filters any pod, for this process or an earlier one.
    pub async fn exists(&self) -> Result<bool> {
        let handle = with_lock(&self.0, "look for the policies' table", |[ipv4, _]| ipv4.handle());
        Ok(handle.await?.is_some())
    }

    /// Deletes the tables; false if there were none.
    pub async fn remove(&self) -> Result<bool> {
        with_lock(&self.0, "stop enforcing network policies", |[ipv4, ipv6]| {
            Ok(ipv4.remove()? | ipv6.remove()?)
        })
        .await
    }
}

impl PolicyTables {
    fn new(family: IpFamily, table: &str) -> Result<Self> {
        let frames = FilterTable::for_frames(family, table, ports::HOOK.chain)?;
        let (kernel, name) = (NetfilterSocket::open()?, table.to_owned());
        Ok(Self { family, kernel, name, applied: None, last_commit: None, frames })
    }

    fn sync(&mut self, desired: &PolicyTable) -> Result<()> {
        let Some(stack) = Stack::of(self.family, desired.ipv6) else { return Ok(()) };
        let synced = self.sync_packets(stack, desired);
        if is_without_ipv6(stack, &synced) {
            return Ok(());
        }
        synced.and_then(|()| self.sync_frames(stack, desired))
    }

    fn remove(&mut self) -> Result<bool> {
        self.applied = None;
        let packets = TableFamily::packets(self.family);
        Ok(self.frames.remove()? | self.kernel.remove(packets, &self.name)?)
    }

    fn handle(&mut self) -> Result<Option<u64>> {
        self.kernel.handle_if_intact(
            TableFamily::packets(self.family),
            &self.name,
            forward::HOOK.chain,
        )
    }

    fn commit(&mut self, batch: NftBatch) -> Result<()> {
        if batch.is_empty() {
            return Ok(());
        }
        let elapsed = self.last_commit.map_or(MIN_COMMIT_INTERVAL, |at| at.elapsed());
        std::thread::sleep(MIN_COMMIT_INTERVAL.saturating_sub(elapsed));
        let outcome = self.kernel.commit(batch);
        self.last_commit = Some(Instant::now());
        outcome
    }

    fn sync_packets(&mut self, stack: Stack, desired: &PolicyTable) -> Result<()> {
        let current = self.handle()?;
        // `applied` is set again only after a successful transaction.
        let intact = self.applied.take().filter(|(_, handle)| Some(*handle) == current);
        if let Some((mut program, handle)) = intact {
            let mut batch = NftBatch::new(TableFamily::packets(self.family), &self.name);
            program.update(desired, &mut batch);
            match self.commit(batch) {
                Ok(()) => {
                    self.applied = Some((program, handle));
                    return Ok(());
                }
                Err(error) => {
                    tracing::warn!(%error, table = self.name, "updating the policies' table failed; replacing it");
                }
            }
        }
        let mut batch = NftBatch::new(TableFamily::packets(self.family), &self.name);
        batch.replace_table();
        let mut program = PolicyProgram::new(stack, &mut batch);
        program.update(desired, &mut batch);
        self.commit(batch)?;
        self.applied = self.handle()?.map(|handle| (program, handle));
        Ok(())
    }

    fn sync_frames(&mut self, stack: Stack, desired: &PolicyTable) -> Result<()> {
        let mut members = SetMembers::new();
        for direction in PolicyDirection::BOTH {
            let pods = desired.pods.keys().filter(|(own, _)| *own == direction);
            members.insert(
                direction.pods(),
                pods.map(|(_, pod)| octets(stack.address(*pod))).collect(),
            );
        }
        match self.frames.sync(members, |batch| add_frame_rules(batch, stack.range(desired.subnet)))
        {
            Err(error) if error.is_unsupported() => {
                tracing::debug!(%error, "frames between pods are not filtered");
                Ok(())
            }
            result => result,
        }
    }
}

impl PolicyDirection {
    const BOTH: [Self; 2] = [Self::Ingress, Self::Egress];

    /// The name of the set of the pods that are filtered.
    fn pods(self) -> &'static str {
        match self {
            Self::Ingress => "ingress-pods",
            Self::Egress => "egress-pods",
        }
    }

    /// Where such a pod is in the first packet of a connection.
    fn end(self) -> PacketEnd {
        match self {
            Self::Ingress => PacketEnd::Destination,
            Self::Egress => PacketEnd::Source,
        }
    }
}

/// A pod has no route to others on its bridge except through the node. But with raw sockets it can
/// send them frames, and broadcasts and multicasts reach them all.
fn add_frame_rules(batch: &mut NftBatch, subnet: IpNet) {
    let multicast = match subnet {
        IpNet::V4(_) => IpNet::new_assert([224, 0, 0, 0].into(), 3),
        IpNet::V6(_) => IpNet::new_assert(Ipv6Addr::new(0xff00, 0, 0, 0, 0, 0, 0, 0).into(), 8),
    };

    batch.add_hook(ports::HOOK);
    for direction in PolicyDirection::BOTH {
        let (name, key) = (direction.pods(), &[ElementField::Address]);
        batch.add_set(SetSpec { name, key, values: MapValues::None, timeout: None });
        batch.add_rule(ports::HOOK.chain, |rule| {
            rule.if_not_to_bridge()
                .if_ip()
                .address(direction.end(), KEY)
                .if_member(SetRef::Named(name), KEY)
                .verdict(RuleVerdict::Drop);
        });
    }
    batch.add_rule(ports::HOOK.chain, |rule| {
        rule.if_not_to_bridge()
            .if_ip()
            .if_in(PacketEnd::Source, subnet)
            .if_in(PacketEnd::Destination, multicast)
            .verdict(RuleVerdict::Drop);
    });
}
