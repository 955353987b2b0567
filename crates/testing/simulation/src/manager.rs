//! A manager, made of the production code: its view, the controllers, the scheduler and the jobs.

use std::collections::HashSet;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::{Arc, LazyLock};

use futures::FutureExt;
use futures::future::BoxFuture;
use jiff::Timestamp;
use pontoon_apiserver::{Objects, ServiceRanges};
use pontoon_build_wire::{BuildGuest, BuildSummary};
use pontoon_cache::ClusterSettings;
use pontoon_cluster::dialer::{AddressSource, NodeDialer};
use pontoon_cluster::records::ClusterRecords;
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
use pontoon_volumes::{VolumeCoordinator, VolumeMove, VolumeRestore, run_schedules};
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::cluster::{ManagerNetwork, SimulatedCluster, spawn_in};

pub(crate) struct SimulatedManager {
    pub volumes: VolumeCoordinator,
    pub reports: ReportHandler,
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
        Self { volumes, reports, process }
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
                lead::<VolumeRestore>(volumes.objects.store(), volumes).boxed(),
            ];
            futures::future::join_all(jobs).await;
        });
        process.drop_guard()
    }

    fn controllers(&self) -> Leader {
        let VolumeCoordinator { objects, view, records, dialer, gossip_members, .. } =
            self.volumes.clone();
        Leader {
            cluster: "c".to_owned(),
            slowdown: 1,
            usage: ClusterUsage::new("leader", &dialer, &view, &watch::channel(Arc::default()).1),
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
        let view = &self.volumes.view;
        let names = ImageNames { default_registry: Default::default(), api_port: 6443 };
        Arc::new(StackHost {
            objects: self.volumes.objects.clone(),
            view: Arc::clone(view),
            reader: StackReader { view: Arc::clone(view), names },
            node: "leader".to_owned(),
            address: Ipv4Addr::LOCALHOST.into(),
            images: Arc::new(NoEngine),
            volumes: self.volumes.clone(),
            services: Box::new(NoEngine),
            stop: self.process.clone(),
        })
    }
}

/// The stack uses a built-in image, so nothing is pulled or built.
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
