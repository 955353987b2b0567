//! What a manager gives the page for its rows, and what these give the leader's history.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use pontoon_apiserver::{ObjectWatch, WatchEvent, WatchOptions};
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::quorum::is_alive;
use pontoon_cluster::records::{ClusterRecords, NodeRecord};
use pontoon_dialect::{DialectContext, ManagerContext};
use pontoon_manager::view::View;
use pontoon_metrics::usage::UsageSource;
use pontoon_model::resource::EVENTS;
use pontoon_model::selector::FieldSelector;
use pontoon_notify::problem::{Observer, ProblemSource};
use pontoon_store::Store;
use pontoon_volumes::{CopyPurpose, VolumeCoordinator};

use crate::live::{CopyOfVolume, Live, Manager, Managers, Source};

pub(super) struct ManagerSource {
    pub(super) context: DialectContext,
    pub(super) manager: ManagerContext,
}

async fn next_event(mut watch: ObjectWatch) -> Option<(Bytes, ObjectWatch)> {
    loop {
        if let WatchEvent::Added(event) | WatchEvent::Modified(event) = watch.next().await?.ok()? {
            return Some((event.stored(), watch));
        }
    }
}

impl Source for ManagerSource {
    fn view(&self) -> &View {
        &self.manager.view
    }

    fn synced(&self) -> BoxFuture<'_, ()> {
        self.manager.view.wait_until_synced().boxed()
    }

    fn warnings(&self) -> BoxStream<'_, Bytes> {
        let fields = FieldSelector::parse("type=Warning").ok();
        // Version 0 is this manager's own copy, which needs no quorum.
        let options = WatchOptions { resource_version: Some(0), fields, ..WatchOptions::default() };
        let watch = self.manager.objects.watch(EVENTS, None, options).boxed().into_stream();
        let watch = watch.flat_map(stream::iter);
        watch.flat_map(|watch| stream::unfold(watch, next_event)).boxed()
    }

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
        Managers { all: all.collect(), no_quorum }
    }

    fn usage(&self) -> &dyn UsageSource {
        &*self.manager.usage
    }

    fn copies(&self) -> BoxFuture<'_, Vec<CopyOfVolume>> {
        let Self { context, manager } = self;
        let volumes = VolumeCoordinator {
            objects: manager.objects.clone(),
            view: manager.view.clone(),
            records: ClusterRecords::new(manager.store.clone()),
            dialer: manager.dialer.clone(),
            gossip_members: context.gossip.members(),
        };
        Box::pin(async move {
            let all = volumes.all_copies().await.into_iter();
            let describe = all.map(|(node, copy)| CopyOfVolume {
                namespace: copy.namespace,
                claim: copy.claim,
                node,
                name: copy.name,
                is_former: copy.purpose == CopyPurpose::Former,
                at: copy.created.as_second(),
            });
            describe.collect()
        })
    }
}

pub(super) struct PageProblems {
    pub(super) live: Arc<Live>,
    pub(super) store: Store,
    /// This manager's name.
    pub(super) node: String,
}

impl ProblemSource for PageProblems {
    fn observe(&self, reads_counters: bool) -> Box<dyn Observer> {
        self.live.observe(reads_counters)
    }

    fn page_url(&self) -> BoxFuture<'_, Option<String>> {
        crate::sessions::page_url(&self.store, &self.node).boxed()
    }
}
