//! What a manager gives its index of problems.

mod expiries;

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use jiff::Timestamp;
use pontoon_apiserver::history::{self, HistoryUpdate};
use pontoon_apiserver::{ObjectWatch, Objects, WatchEvent, WatchOptions};
use pontoon_cache::Key;
use pontoon_cluster::dialer::NodeDialer;
use pontoon_diagnosis::cause::Reach;
use pontoon_diagnosis::node::Conditions;
use pontoon_index::route_errors::RouteSamples;
use pontoon_index::{Reports, Source};
use pontoon_manager::usage::ClusterUsage;
use pontoon_manager::view::View;
use pontoon_metrics::usage::UsageSource;
use pontoon_model::resource::{EVENTS, NODES};
use pontoon_model::selector::FieldSelector;
use tokio::sync::watch;

pub(super) use self::expiries::Expiries;
use super::traffic_source;

pub(super) struct IndexSource {
    pub node: String,
    pub objects: Objects,
    pub view: Arc<View>,
    pub usage: Arc<ClusterUsage>,
    pub dialer: NodeDialer,
    pub conditions: watch::Receiver<Conditions>,
    pub expiries: Expiries,
}

async fn next_event(mut watch: ObjectWatch) -> Option<(Bytes, ObjectWatch)> {
    loop {
        if let WatchEvent::Added(event) | WatchEvent::Modified(event) = watch.next().await?.ok()? {
            return Some((event.stored(), watch));
        }
    }
}

impl Source for IndexSource {
    fn view(&self) -> &View {
        &self.view
    }

    fn synced(&self) -> BoxFuture<'_, ()> {
        self.view.wait_until_synced().boxed()
    }

    fn warnings(&self) -> BoxStream<'_, Bytes> {
        let fields = FieldSelector::parse("type=Warning").ok();
        // Version 0 is this manager's own copy, which needs no quorum.
        let options = WatchOptions { resource_version: Some(0), fields, ..WatchOptions::default() };
        let watch = self.objects.watch(EVENTS, None, options).boxed().into_stream();
        let watch = watch.flat_map(stream::iter);
        watch.flat_map(|watch| stream::unfold(watch, next_event)).boxed()
    }

    fn history(&self, since: Timestamp) -> BoxStream<'_, HistoryUpdate> {
        history::follow(self.objects.store(), since)
    }

    fn usage(&self) -> &dyn UsageSource {
        &*self.usage
    }

    fn route_samples(&self) -> BoxFuture<'_, RouteSamples> {
        traffic_source::route_samples(&self.dialer, &self.view).boxed()
    }

    fn reports(&self) -> BoxFuture<'_, Reports> {
        Box::pin(async move {
            let mut objects =
                pontoon_notify::channel_findings(self.objects.store(), &self.view).await;
            let mut cluster = self.expiries.findings().await;

            let conditions = self.conditions.borrow();
            objects.insert(Key::new(NODES, None, &self.node), conditions.findings(Reach::Daemon));
            cluster.extend(conditions.findings(Reach::Cluster));
            Reports { cluster, objects }
        })
    }
}
