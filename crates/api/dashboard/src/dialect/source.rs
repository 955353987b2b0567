//! What a manager gives the dashboard besides its index.

use futures::future::BoxFuture;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::quorum::is_alive;
use pontoon_cluster::records::{ClusterRecords, NodeRecord};
use pontoon_data_wire::CopyPurpose;
use pontoon_dialect::{DialectContext, ManagerContext};
use pontoon_model::rehearsal::Rehearsal;
use pontoon_volumes::{Snapshots, VolumeCoordinator};

use crate::live::{CopyOfVolume, Manager, Managers, Source};

pub(super) struct ManagerSource {
    pub(super) context: DialectContext,
    pub(super) manager: ManagerContext,
}

impl Source for ManagerSource {
    fn managers(&self) -> Managers {
        let no_quorum = self.manager.quorum.problem_with_advice();
        let leader = self.manager.store.members().into_iter().find(|member| member.is_leader);
        let leader = leader.filter(|_| no_quorum.is_none()).map(|leader| leader.member.id);
        let records = self.manager.node_records.borrow().clone();
        let members = self.context.gossip.members().borrow().clone();
        let describe = |record: &NodeRecord| Manager {
            name: record.name.clone(),
            is_up: members.iter().any(|member| member.name == record.name && is_alive(member)),
            is_leader: leader == Some(record.raft_id),
        };
        let all = records.iter().filter(|record| record.role == NodeRole::Manager).map(describe);
        let rehearsal = Rehearsal::of(self.manager.view.read().setting_annotations());
        let rehearsal = rehearsal.as_ref().map(Rehearsal::summary);
        Managers { all: all.collect(), no_quorum, rehearsal }
    }

    fn copies(&self) -> BoxFuture<'_, Vec<CopyOfVolume>> {
        let Self { context, manager } = self;
        let volumes = VolumeCoordinator {
            objects: manager.objects.clone(),
            view: manager.view.clone(),
            records: ClusterRecords::new(manager.store.clone()),
            dialer: manager.dialer.clone(),
            gossip_members: context.gossip.members(),
            operation: None,
        };
        Box::pin(async move {
            let all = Snapshots::new(&volumes).all_copies().await.into_iter();
            let describe = all.map(|(node, copy)| CopyOfVolume {
                namespace: copy.namespace,
                claim: copy.claim,
                node: node.clone(),
                name: copy.name,
                // A manual snapshot on the volume's own node is no second copy.
                is_former: matches!(copy.purpose, CopyPurpose::Former | CopyPurpose::Migration)
                    || (copy.purpose == CopyPurpose::Manual && copy.source == node),
                at: copy.created.as_second(),
            });
            describe.collect()
        })
    }
}
