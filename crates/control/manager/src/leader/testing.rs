//! A leader on a real store, for tests. None of its tasks runs.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_apiserver::Objects;
use pontoon_cache::ClusterSettings;
use pontoon_cluster::dialer::{AddressSource, NodeDialer};
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::identity::ca::CertificateAuthority;
use pontoon_cluster::records::ClusterRecords;
use pontoon_cluster::testing;
use pontoon_cluster::tls::Tls;
use pontoon_metrics::usage;
use pontoon_store::StoreConfig;
use tempfile::TempDir;
use tokio::sync::watch;

use super::context::Leader;
use crate::events::Recorder;
use crate::view::View;

struct NoSamples;

impl usage::UsageSource for NoSamples {
    fn nodes(&self) -> BoxFuture<'_, BTreeMap<String, usage::Usage>> {
        Box::pin(std::future::pending())
    }

    fn pods(&self, _: Vec<String>) -> BoxFuture<'_, Vec<usage::PodUsage>> {
        Box::pin(std::future::pending())
    }

    fn history(&self, _: usage::Subject) -> BoxFuture<'_, Result<usage::History, String>> {
        Box::pin(std::future::pending())
    }
}

/// The leader, and the directory of its store.
pub(super) async fn leader() -> (Leader, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let store = testing::store(StoreConfig::new(dir.path(), 1)).await;
    let objects = Objects::new(store.clone());
    objects.bootstrap().await.unwrap();
    let ca = CertificateAuthority::create("c").unwrap();
    let tls = Tls::new(testing::credentials(&ca, &ca, NodeRole::Manager)).unwrap();
    let records = ClusterRecords::new(store);
    let leader = Leader {
        slowdown: 1,
        cluster: "c".to_owned(),
        view: View::new(ClusterSettings::default()),
        recorder: Arc::new(Recorder::new(objects.clone())),
        usage: Arc::new(NoSamples),
        objects,
        gossip_members: watch::channel(Arc::default()).1,
        dialer: NodeDialer::new(&tls, AddressSource::Records(records.clone())),
        records,
        gossip_keys: watch::channel(None).1,
        token_keys: watch::channel(None).1,
    };
    (leader, dir)
}
