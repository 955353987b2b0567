//! Gives Consul's API access to the cluster: the leader, the members, and their removal.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_audit::{AuditedClient, FinishedRequest};
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::quorum::Quorum;
use pontoon_cluster::records::NodeRecord;
use pontoon_cluster::tags;
use pontoon_dialect::{DialectContext, ManagerContext};
use pontoon_gossip::{GossipMember, GossipStatus};
use pontoon_manager::node_removal::NodeRemoval;
use pontoon_store::{Store, StoreRole};
use tokio::sync::watch;

use super::cluster_catalog::ClusterCatalogCache;
use super::leave::Leaving;
use super::names;
use super::reload::ReloadQueue;
use crate::cluster::{ClusterCatalog, ConsulMember, Coordinate, MemberState};
use crate::{AuditedWrite, ClusterBackend};

/// The cluster as Consul presents it: managers are servers, and workers are clients.
pub(super) struct ConsulCluster {
    context: DialectContext,
    removal: NodeRemoval,
    quorum: Quorum,
    leaving: Leaving,
    reloads: ReloadQueue,
    store: Store,
    node_records: watch::Receiver<Arc<Vec<NodeRecord>>>,
    catalog: Arc<ClusterCatalogCache>,
}

impl ConsulCluster {
    pub(super) fn new(
        context: &DialectContext,
        manager: &ManagerContext,
        catalog: &Arc<ClusterCatalogCache>,
        leaving: Leaving,
        reloads: ReloadQueue,
    ) -> ConsulCluster {
        ConsulCluster {
            context: context.clone(),
            removal: manager.removal.clone(),
            quorum: manager.quorum.clone(),
            leaving,
            reloads,
            store: manager.store.clone(),
            node_records: manager.node_records.clone(),
            catalog: Arc::clone(catalog),
        }
    }
}

impl ClusterBackend for ConsulCluster {
    fn leader(&self) -> Option<String> {
        let leader = self.store.status().leadership.leader?;
        let members = self.store.members();
        let found = members.iter().find(|status| status.member.id == leader)?;
        Some(found.member.address.to_string())
    }

    fn peers(&self) -> Vec<String> {
        let voters = self.store.members().into_iter().filter(|m| m.role == StoreRole::Voter);
        voters.map(|status| status.member.address.to_string()).collect()
    }

    fn members(&self) -> Vec<ConsulMember> {
        let gossip = self.context.gossip.members();
        members(&self.context.membership.cluster, &self.node_records.borrow(), &gossip.borrow())
    }

    fn servers(&self) -> Vec<ConsulMember> {
        let (records, gossip) = (self.node_records.borrow().clone(), self.context.gossip.members());
        let records = records.iter().filter(|record| record.role == NodeRole::Manager);
        let records: Vec<NodeRecord> = records.cloned().collect();
        let is_manager = |name: &str| records.iter().any(|record| record.name == name);
        let gossip = gossip.borrow();
        let gossip: Vec<_> = gossip.iter().filter(|one| is_manager(&one.name)).cloned().collect();
        members(&self.context.membership.cluster, &records, &gossip)
    }

    fn catalog(&self, revision: u64) -> BoxFuture<'_, Result<Arc<ClusterCatalog>, String>> {
        Box::pin(async move {
            let catalog = self.catalog.catalog(revision).await;
            catalog.map_err(|error| format!("read the cluster's own nodes and services: {error}"))
        })
    }

    fn catalog_changes(&self) -> watch::Receiver<u64> {
        self.catalog.changes()
    }

    fn coordinates(&self) -> BoxFuture<'_, BTreeMap<String, Coordinate>> {
        Box::pin(async move {
            // This fails only while the node stops.
            self.context.gossip.coordinates().await.unwrap_or_default()
        })
    }

    fn audit(&self, write: &AuditedWrite) {
        let user = write.accessor.map_or_else(|| "anonymous".to_owned(), |id| id.to_string());
        let (api, user) =
            write.user.clone().map_or(("consul", user), |user| (pontoon_audit::DASHBOARD, user));
        let address = write.address;
        let client = AuditedClient { api, user, groups: Vec::new(), certificate: None, address };
        if let Some(route) = write.key_route.filter(|_| write.status == Some(200)) {
            let key = write.object.get(route.len()..).unwrap_or_default().trim_ascii_start();
            if client.count_write(write.worker.as_deref(), write.method.as_str(), route, key) {
                return;
            }
        }
        client.log(&FinishedRequest {
            worker: write.worker.as_deref(),
            method: write.method.as_str(),
            path: String::from_utf8_lossy(&write.object),
            key: None,
            code: write.status,
            is_grpc: false,
            is_read: write.is_read,
        });
    }

    fn audits_reads(&self) -> bool {
        pontoon_audit::logs_reads()
    }

    fn reload(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(self.reloads.reload())
    }

    fn leave(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { self.leaving.leave(&self.context.leave).await })
    }

    fn remove<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            if !self.node_records.borrow().iter().any(|record| record.name == node) {
                // The node has left already, so only gossip has to forget it.
                let forgotten = self.context.gossip.force_leave(node).await;
                return forgotten.map_err(|error| format!("forget {node}: {error}"));
            }
            let (gossip, this_node) = (&self.context.gossip, &self.context.membership.node);
            // As in Consul, a live node is not removed.
            let force = false;
            let removed = async {
                self.quorum.check()?;
                self.removal.remove_by_name(gossip, this_node, node, force).await
            };
            removed.await.map(drop).map_err(|refusal| refusal.message)
        })
    }
}

/// All nodes with a record or known to gossip, sorted by name.
fn members(cluster: &str, records: &[NodeRecord], gossip: &[GossipMember]) -> Vec<ConsulMember> {
    let records: BTreeMap<&str, &NodeRecord> =
        records.iter().map(|record| (record.name.as_str(), record)).collect();
    let gossip: BTreeMap<&str, &GossipMember> =
        gossip.iter().map(|member| (member.name.as_str(), member)).collect();
    let all: BTreeSet<&str> = records.keys().chain(gossip.keys()).copied().collect();
    let member = |name: &str| match (records.get(name), gossip.get(name)) {
        (Some(record), gossiped) => Some(ConsulMember {
            name: name.to_owned(),
            id: names::node_id(cluster, record.node_id),
            address: record.gossip_address(),
            is_server: record.role == NodeRole::Manager,
            server_port: record.ports.manager,
            state: match gossiped.map(|member| member.status) {
                Some(GossipStatus::Alive | GossipStatus::Suspect) => MemberState::Alive,
                // The record is authoritative: a node that was not removed has not left.
                Some(GossipStatus::Failed | GossipStatus::Left) | None => MemberState::Failed,
            },
        }),
        (None, gossiped) => gossiped.map(|gossiped| ConsulMember {
            name: name.to_owned(),
            id: names::former_id(cluster, name),
            address: gossiped.address,
            is_server: gossiped.meta.role == NodeRole::Manager.to_string(),
            server_port: tags::manager_address(gossiped).port(),
            state: MemberState::Left,
        }),
    };
    all.into_iter().filter_map(member).collect()
}

#[cfg(test)]
mod tests {
    use pontoon_cluster::testing::node_record;
    use pontoon_gossip::MemberMeta;

    use super::*;

    fn gossiped(name: &str, status: GossipStatus, role: &str) -> GossipMember {
        GossipMember {
            name: name.to_owned(),
            address: ([192, 0, 2, 9], 7946).into(),
            status,
            meta: MemberMeta { role: role.to_owned(), ..MemberMeta::default() }.into(),
            incarnation: 1,
            since_ms: 0,
        }
    }

    #[test]
    fn members_come_from_records_and_gossip() {
        // Gossip does not know `n`, has outdated information about `b`, and remembers `x`, which
        // was removed.
        let records = [
            node_record("b", NodeRole::Worker),
            node_record("a", NodeRole::Manager),
            node_record("n", NodeRole::Worker),
        ];
        let gossip = [
            gossiped("a", GossipStatus::Suspect, "manager"),
            gossiped("b", GossipStatus::Left, "manager"),
            gossiped("x", GossipStatus::Failed, "manager"),
        ];
        let found: Vec<_> = members("c", &records, &gossip)
            .into_iter()
            .map(|member| (member.name, member.is_server, member.state))
            .collect();
        // Name, whether it is a server, and state.
        let expected = [
            ("a", true, MemberState::Alive),
            ("b", false, MemberState::Failed),
            ("n", false, MemberState::Failed),
            ("x", true, MemberState::Left),
        ];
        assert_eq!(found, expected.map(|(name, server, state)| (name.to_owned(), server, state)));
    }
}
