//! A manager, made of the production code: its view, the controllers, the scheduler and the jobs.

use std::collections::HashSet;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::{Arc, LazyLock};

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use jiff::Timestamp;
use pontoon_apiserver::{Objects, ServiceRanges};
use pontoon_backup::offsite::{BackupCoordinator, run_archives, run_schedule};
use pontoon_build_wire::{BuildGuest, BuildSummary};
use pontoon_cache::ClusterSettings;
use pontoon_cluster::dialer::{AddressSource, NodeDialer};
use pontoon_cluster::records::ClusterRecords;
use pontoon_databases::{DatabaseHost, DatabaseOperation};
use pontoon_distribution::Images;
use pontoon_distribution::changes::{ImageMember, ImageNode, LayerReader};
use pontoon_http::BoxedStream;
use pontoon_image::{ImageStore, Keychain, RegistryConfig};
use pontoon_manager::events::Recorder;
use pontoon_manager::leader::Leader;
use pontoon_manager::report::ReportHandler;
use pontoon_manager::usage::ClusterUsage;
use pontoon_manager::view::View;
use pontoon_model::stack::StackName;
use pontoon_operations::lead;
use pontoon_services::tasks::Task;
use pontoon_stacks::{
    FailedBuild, HostServices, ImageNames, ServedRequest, StackHost, StackReader, StackWrite,
};
use pontoon_volumes::{DataReplacement, RecoverNode, VolumeCoordinator, VolumeMove, run_schedules};
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::cluster::{ManagerNetwork, SimulatedCluster, spawn_in};

/// The ID in the test cluster's record.
const CLUSTER_ID: &str = "c";
const NAME: &str = "leader";

pub(crate) struct SimulatedManager {
    pub volumes: VolumeCoordinator,
    pub backups: BackupCoordinator,
    pub databases: DatabaseHost,
    pub reports: ReportHandler,
    stacks: Arc<StackHost>,
    process: CancellationToken,
}

impl SimulatedManager {
    pub(crate) fn start(cluster: &Arc<SimulatedCluster>) -> Self {
        let process = CancellationToken::new();
        let objects = Objects::with_config(cluster.store.clone(), ServiceRanges::default());
        let view = View::new(ClusterSettings::default());
        spawn_in(&process, Arc::clone(&view).run(objects.clone(), process.clone()));
        let recorder = Arc::new(Recorder::new(objects.clone()));
        let reports = ReportHandler::new(objects.clone(), Arc::clone(&view), recorder, &[]);

        let records = ClusterRecords::new(cluster.store.clone());
        let network = ManagerNetwork { cluster: Arc::clone(cluster), process: process.clone() };
        let dialer = NodeDialer::new(&cluster.tls, AddressSource::Records(records.clone()));
        let volumes = VolumeCoordinator {
            objects,
            view,
            records,
            dialer: dialer.on(Arc::new(network)),
            gossip_members: cluster.gossip.subscribe(),
            operation: None,
        };
        let backups = BackupCoordinator {
            cluster: CLUSTER_ID.to_owned(),
            node: NAME.to_owned(),
            data_dir: std::env::current_dir().unwrap(),
            volumes: volumes.clone(),
            images: NoEngine.images().clone(),
            recorder: Arc::clone(&reports.recorder),
        };
        let stacks = stack_host(&volumes, &process);
        let databases = DatabaseHost::new(Arc::clone(&stacks), backups.clone());
        Self { volumes, backups, databases, reports, stacks, process }
    }

    /// Leads until the result is dropped.
    pub(crate) fn lead(self) -> DropGuard {
        let process = self.process.clone();
        let leadership = self.volumes.objects.store().leadership();
        spawn_in(&process, self.controllers().run(leadership, process.clone()));
        spawn_in(&process, async move {
            let volumes = &self.volumes;
            volumes.view.wait_until_synced().await;
            let jobs = [
                pontoon_stacks::run(self.stack_host()).boxed(),
                run_schedules(volumes, &self.reports.recorder).boxed(),
                lead::<VolumeMove>(volumes.objects.store(), volumes).boxed(),
                lead::<RecoverNode>(volumes.objects.store(), volumes).boxed(),
                lead::<DataReplacement>(volumes.objects.store(), volumes).boxed(),
                run_schedule(&self.backups).boxed(),
                run_archives(&self.backups).boxed(),
                lead::<DatabaseOperation>(volumes.objects.store(), &self.databases).boxed(),
            ];
            FuturesUnordered::from_iter(jobs).collect::<()>().await;
        });
        process.drop_guard()
    }

    fn controllers(&self) -> Leader {
        let VolumeCoordinator { objects, view, records, dialer, gossip_members, .. } =
            self.volumes.clone();
        Leader {
            cluster: CLUSTER_ID.to_owned(),
            slowdown: 1,
            usage: ClusterUsage::new(NAME, &dialer, &view, &watch::channel(Arc::default()).1),
            recorder: Arc::clone(&self.reports.recorder),
            objects,
            view,
            gossip_members,
            dialer,
            records,
            gossip_keys: watch::channel(None).1,
            token_keys: watch::channel(None).1,
        }
    }

    pub(crate) fn stack_host(&self) -> Arc<StackHost> {
        Arc::clone(&self.stacks)
    }
}

fn stack_host(volumes: &VolumeCoordinator, process: &CancellationToken) -> Arc<StackHost> {
    let view = &volumes.view;
    let names = ImageNames { default_registry: Default::default(), api_port: 6443 };
    Arc::new(StackHost {
        objects: volumes.objects.clone(),
        view: Arc::clone(view),
        reader: StackReader { view: Arc::clone(view), names },
        node: NAME.to_owned(),
        address: Ipv4Addr::LOCALHOST.into(),
        images: Arc::new(NoEngine),
        volumes: volumes.clone(),
        services: Box::new(NoEngine),
        stop: process.clone(),
    })
}

/// The stacks use images of the built-in registry, so nothing is pulled or built.
struct NoEngine;

impl ImageNode for NoEngine {
    fn images(&self) -> &Images {
        static IMAGES: LazyLock<Images> = LazyLock::new(|| {
            let store = ImageStore::open(std::env::current_dir().unwrap().join("images"));
            Images::new(store.unwrap(), RegistryConfig::default())
        });
        &IMAGES
    }

    fn data_dir(&self) -> &Path {
        Path::new(".")
    }

    fn recorded_layers(&self) -> LayerReader {
        Box::new(|| Ok(HashSet::new()))
    }

    fn image_member(&self) -> BoxFuture<'_, Option<ImageMember>> {
        async { None }.boxed()
    }
}

impl HostServices for NoEngine {
    fn serve_build(
        &self,
        _stream: BoxedStream,
        _guest: BuildGuest,
        _logins: Keychain,
    ) -> BoxFuture<'static, Result<BuildSummary, FailedBuild>> {
        unreachable!("the simulated stack has no build")
    }

    fn last_output<'a>(&'a self, _: &'a Task, _: u32) -> BoxFuture<'a, Vec<u8>> {
        async { Vec::new() }.boxed()
    }

    fn requests<'a>(
        &'a self,
        _: &'a StackName,
        _: Timestamp,
        _: Option<Timestamp>,
    ) -> BoxFuture<'a, Vec<ServedRequest>> {
        async { Vec::new() }.boxed()
    }

    fn audit(&self, _: &StackWrite<'_>) {}
}
