//! Brings volumes to rest, so that a manager can have their driver cut snapshots.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use pontoon_data_wire::backup::requests::JobError;
use pontoon_data_wire::volume_files::VolumeFiles;
use pontoon_data_wire::{ClaimName, ReportStep};

use super::LocalBackups;
use super::hook::Hook;
use super::volumes::{Located, used_volumes};

impl LocalBackups {
    /// Runs the hooks, and leaves the pods paused until the manager ends the pause with this id.
    pub(super) async fn stand_still(
        self: &Arc<Self>,
        id: String,
        volumes: Vec<(ClaimName, VolumeFiles)>,
        limit: Duration,
        report: &ReportStep,
    ) -> Result<(), JobError> {
        let volumes = self.block("find the volumes", |this| this.locate(volumes, &[])).await?;
        let used = used_volumes(&volumes);

        let wanted = used.clone();
        let pods =
            self.block("find the pods", move |this| this.agent.running_users(&wanted)).await?;
        for pod in &pods {
            let Some(hook) = Hook::of(pod, &used)? else { continue };
            report(format!("running the hook of {}", hook.owner));
            hook.run(&self.agent).await?;
        }

        // A snapshot lacks what is only in the page cache. The first flush keeps the second short.
        self.flush(volumes.clone()).await?;
        let paused = self.agent.pause_users_of(used, limit).await;
        let paused = paused.map_err(|error| JobError::local("pause the pods", &error))?;
        self.flush(volumes).await?;

        self.volumes.keep_paused(id, paused, limit);
        Ok(())
    }

    async fn flush(self: &Arc<Self>, volumes: Vec<Located>) -> Result<(), JobError> {
        let flush = |volume: &Located| -> io::Result<()> {
            Ok(rustix::fs::syncfs(File::open(&volume.path)?)?)
        };
        self.block("flush the volumes", move |_| volumes.iter().try_for_each(flush)).await
    }
}
