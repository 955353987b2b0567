//! The list of the leader's jobs.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};
use pontoon_admin::DrainNode;
use pontoon_api_kube::KubeApi;
use pontoon_backup::offsite::{
    BackupCoordinator, ManualBackup, run_archives, run_schedule, sweep_clones,
};
use pontoon_backup::restore_cluster::finish_restores;
use pontoon_databases::{DatabaseHost, DatabaseOperation};
use pontoon_notify::NotifyHost;
use pontoon_operations::StoredOperation;
use pontoon_stacks::StackHost;
use pontoon_store::while_leading;
use pontoon_supervisor::supervise;
use pontoon_volumes::{
    DataReplacement, ManualSnapshot, RecoverNode, VolumeCoordinator, VolumeMove, run_schedules,
};
use tokio::task::JoinSet;

use super::{ClusterMember, overlay_policies, tunnel};

/// The work of one term. It is dropped when the term ends, and restarted after a panic.
type Job = fn(&JobParts) -> BoxFuture<'_, ()>;

/// The names appear in the log, the metrics and the problem after a panic.
const JOBS: &[(&str, Job)] = &[
    ("stacks", |parts| parts.once_synced(pontoon_stacks::run(Arc::clone(&parts.stacks)).boxed())),
    ("image-copies", |parts| {
        let images = &parts.member.inner.images;
        parts.once_synced(pontoon_stacks::keep_image_copies(&parts.stacks, images).boxed())
    }),
    ("alerts", |parts| parts.once_synced(pontoon_notify::run(&parts.notify).boxed())),
    ("copy-schedules", |parts| {
        parts.once_synced(run_schedules(&parts.volumes, &parts.backups.recorder).boxed())
    }),
    ("backup-schedule", |parts| {
        let schedule = parts.backups.record_same_disk().then(|()| run_schedule(&parts.backups));
        parts.once_synced(schedule.boxed())
    }),
    ("wal-archive", |parts| parts.once_synced(run_archives(&parts.backups).boxed())),
    ("backup-clones", |parts| parts.once_synced(sweep_clones(&parts.volumes).boxed())),
    ("cluster-restore", |parts| parts.once_synced(finish_restores(&parts.backups.volumes).boxed())),
    ("volume-moves", |parts| parts.operations::<VolumeMove>(&parts.volumes)),
    ("volume-restores", |parts| parts.operations::<DataReplacement>(&parts.volumes)),
    ("volume-snapshots", |parts| parts.operations::<ManualSnapshot>(&parts.volumes)),
    ("node-drains", |parts| parts.operations::<DrainNode>(&parts.volumes.objects)),
    ("node-recoveries", |parts| parts.operations::<RecoverNode>(&parts.volumes)),
    ("manual-backups", |parts| parts.operations::<ManualBackup>(&parts.backups)),
    ("database-operations", |parts| parts.operations::<DatabaseOperation>(&parts.databases)),
    ("restored-standbys", |parts| {
        parts.once_synced(parts.databases.remove_restored_standbys().boxed())
    }),
    ("abandoned-standbys", |parts| {
        parts.once_synced(parts.databases.add_abandoned_standbys().boxed())
    }),
    ("tunnel-sightings", |parts| {
        parts.once_synced(tunnel::note_sightings(parts.member.clone()).boxed())
    }),
    ("encryption", |parts| {
        parts.once_synced(tunnel::encryption::decide(parts.member.clone()).boxed())
    }),
    ("overlay-exceptions", |parts| {
        parts.once_synced(overlay_policies::keep_exceptions(parts.member.clone()).boxed())
    }),
    // These read the store, so Consul's locks expire even if the view cannot be synced.
    ("kubernetes-api", |parts| parts.kube.lead()),
    ("dialects", |parts| lead_dialects(&parts.member).boxed()),
];

/// What the jobs use of a manager.
struct JobParts {
    member: ClusterMember,
    stacks: Arc<StackHost>,
    databases: Arc<DatabaseHost>,
    notify: NotifyHost,
    volumes: VolumeCoordinator,
    backups: BackupCoordinator,
    kube: KubeApi,
}

impl JobParts {
    fn operations<'a, O: StoredOperation + 'a>(&'a self, host: &'a O::Host) -> BoxFuture<'a, ()> {
        self.once_synced(pontoon_operations::lead::<O>(self.volumes.objects.store(), host).boxed())
    }

    /// Delays a job until the view has all objects.
    fn once_synced<'a>(&'a self, job: BoxFuture<'a, ()>) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            self.volumes.view.wait_until_synced().await;
            job.await;
        })
    }
}

impl ClusterMember {
    /// Runs each job in a task of its own whenever this manager leads, until the member stops.
    pub(super) fn start_leader_jobs(&self, stacks: Arc<StackHost>, databases: Arc<DatabaseHost>) {
        let (Ok(manager), Some(notify), Ok(volumes), Ok(backups)) =
            (self.manager(), self.notify_host(), self.volumes(), self.backups())
        else {
            return;
        };
        let (member, kube) = (self.clone(), manager.kube.clone());
        let parts =
            Arc::new(JobParts { member, stacks, databases, notify, volumes, backups, kube });

        for &(name, job) in JOBS {
            let parts = Arc::clone(&parts);
            self.spawn_until_stop(while_leading(manager.migrator.leadership(), move || {
                let parts = Arc::clone(&parts);
                supervise(name, move || run(job, Arc::clone(&parts)))
            }));
        }
    }
}

/// Runs the tasks of all dialects. One that is busy or panics does not stop the others.
async fn lead_dialects(member: &ClusterMember) {
    let mut running = JoinSet::new();
    for dialect in member.inner.dialects.iter() {
        for index in 0..dialect.leader_tasks().len() {
            let dialect = Arc::clone(dialect);
            running.spawn(supervise("dialects", move || {
                // A dialect that is stopping has no tasks.
                OptionFuture::from(dialect.leader_tasks().into_iter().nth(index)).map(drop)
            }));
        }
    }
    while running.join_next().await.is_some() {}
}

async fn run(job: Job, parts: Arc<JobParts>) {
    job(&parts).await;
}
