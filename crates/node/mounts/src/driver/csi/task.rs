//! The task of a volume. It makes all calls about the volume, one at a time, so a driver that
//! hangs holds up nothing but that volume.

mod mount;
mod unmount;
mod upkeep;

use std::io;
use std::sync::Arc;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::drivers::Driver;
use super::node::CsiNode;
use super::records::Record;
use super::state::{Next, Setback, Step, VolumeState};
use super::volume::{CsiCluster, SecretName, VolumeKey};

pub(super) struct VolumeTask {
    pub key: VolumeKey,
    pub node: Arc<CsiNode>,
    pub cluster: Arc<dyn CsiCluster>,
    pub woken: Arc<Notify>,
}

impl VolumeTask {
    /// Runs until nothing of the volume is left on the node.
    pub(super) async fn run(self) {
        let mut drivers = self.node.drivers.subscribe();
        loop {
            match self.next() {
                Next::End => return,
                Next::Step(Step::Publish(pod)) => self.publish(&pod).await,
                Next::Step(Step::Unpublish(pod)) => self.unpublish(&pod).await,
                Next::Step(Step::Unstage) => self.unstage().await,
                Next::Step(Step::Expand(volume)) => self.expand(&volume).await,
                Next::Step(Step::Measure(volume)) => self.measure(&volume).await,
                Next::Wait(until) => tokio::select! {
                    () = self.woken.notified() => self.with(|state| state.hurry(false)),
                    // This cannot fail: the node owns the sender.
                    _ = drivers.changed() => self.with(|state| state.hurry(true)),
                    () = sleep_until(until.unwrap_or_else(Instant::now)), if until.is_some() => {}
                },
            }
        }
    }

    fn next(&self) -> Next {
        let mut volumes = self.node.lock();
        let next = volumes.get(&self.key).map_or(Next::End, |it| it.state.next(Instant::now()));
        if next == Next::End {
            // Under the lock, so that it comes before the next task's claim on the volume.
            self.cluster.set_in_use(self.key.id(), false);
            volumes.remove(&self.key);
        }
        next
    }

    /// Reads or changes the volume's state. `access` must not call the cluster.
    fn with<T>(&self, access: impl FnOnce(&mut VolumeState) -> T) -> T {
        match self.node.lock().get_mut(&self.key) {
            Some(entry) => access(&mut entry.state),
            None => access(&mut VolumeState::default()),
        }
    }

    fn driver(&self) -> Result<Driver, Setback> {
        self.node.drivers.get(&self.key.driver).map_err(Setback::Waiting)
    }

    fn secret(&self, name: Option<&SecretName>) -> Result<pontoon_csi::messages::Texts, Setback> {
        let secret = name.map(|name| self.cluster.secret(name)).transpose();
        Ok(secret.map_err(Setback::Waiting)?.unwrap_or_default())
    }

    /// The staging path for a driver; empty if the volume has none.
    fn staging_path(&self, driver: &Driver) -> String {
        let stage = self.with(|state| state.stage.clone()).filter(Record::is_staged);
        stage.map(|record| path_for(driver, &record)).unwrap_or_default()
    }

    async fn write(&self, record: &Record) -> Result<(), Setback> {
        let record = record.clone();
        let written = self.node.on_disk(move |root| record.write(root));
        written.await.map_err(|error| failed("record the volume", &error))
    }

    /// Fails while the volume is mounted at the record's path.
    async fn remove(&self, record: &Record) -> Result<(), Setback> {
        let record = record.clone();
        let removed = self.node.on_disk(move |root| record.remove(root)).await;
        removed.map_err(|error| failed("clean up after the driver", &error))
    }
}

/// A record's path, as the driver knows it.
fn path_for(driver: &Driver, record: &Record) -> String {
    record.path(&driver.kubelet_dir).to_string_lossy().into_owned()
}

fn failed(action: &str, error: &io::Error) -> Setback {
    Setback::Failed(format!("cannot {action}: {error}"))
}
