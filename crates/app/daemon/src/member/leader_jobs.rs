//! The list of the leader's jobs.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use pontoon_backup::offsite::{BackupCoordinator, run_schedule};
use pontoon_backup::restore_cluster::finish_restores;
use pontoon_notify::NotifyHost;
use pontoon_stacks::StackHost;
use pontoon_store::while_leading;
use pontoon_volumes::{VolumeCoordinator, run_schedules};

use super::{ClusterMember, tunnel};

/// The work of one term. It starts with a synced view, and is dropped when the term ends.
type Job = fn(&JobParts) -> BoxFuture<'_, ()>;

const JOBS: &[Job] = &[
    |parts| pontoon_stacks::run(Arc::clone(&parts.stacks)).boxed(),
    |parts| pontoon_notify::run(&parts.notify).boxed(),
    |parts| run_schedules(&parts.volumes, &parts.backups.recorder).boxed(),
    |parts| run_schedule(&parts.backups).boxed(),
    |parts| finish_restores(&parts.backups.volumes).boxed(),
    |parts| tunnel::note_sightings(parts.member.clone()).boxed(),
];

/// What the jobs use of a manager.
struct JobParts {
    member: ClusterMember,
    stacks: Arc<StackHost>,
    notify: NotifyHost,
    volumes: VolumeCoordinator,
    backups: BackupCoordinator,
}

impl ClusterMember {
    /// Runs each job in a task of its own whenever this manager leads, until the member stops.
    pub(super) fn start_leader_jobs(&self, stacks: Arc<StackHost>) {
        let (Ok(manager), Some(notify), Ok(volumes), Ok(backups)) =
            (self.manager(), self.notify_host(), self.volumes(), self.backups())
        else {
            return;
        };
        let parts = Arc::new(JobParts { member: self.clone(), stacks, notify, volumes, backups });

        for &job in JOBS {
            let parts = Arc::clone(&parts);
            self.spawn_until_stop(while_leading(manager.store.leadership(), move || {
                run(job, Arc::clone(&parts))
            }));
        }
    }
}

async fn run(job: Job, parts: Arc<JobParts>) {
    parts.volumes.view.wait_until_synced().await;
    job(&parts).await;
}
