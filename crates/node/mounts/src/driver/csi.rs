//! The driver of the volumes that CSI drivers provide.
//!
//! A CSI driver is a pod itself, so it can be missing, or hang, at any time. Nothing here waits for
//! it. A pod only states whether it wants a volume, and is told how far that has come. The volume's
//! [task](task) makes the calls, and wakes the pod's worker when there is news.

// Drivers' manifests name `/var/lib/kubelet`, but a host can have several nodes, so one has the
// real directory and the others translate paths. The layout is the kubelet's, because drivers and
// backup tools rely on it. A record is durable before the call that may mount, since a call that
// times out may still succeed. Each volume has its own task, so that nothing waits for a hanging
// driver. Nothing there is deleted recursively. Unlike the kubelet, we don't hold block devices
// open, because managers only detach a volume in use from a fenced node.

mod drivers;
mod marks;
mod node;
mod records;
mod requests;
mod sharing;
mod state;
mod task;
mod volume;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use futures::FutureExt;
use futures::future::BoxFuture;
use pontoon_model::volumes::Sharing;
use pontoon_plugins::KubeletDir;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::{Target, VolumeDriver, foreign};
use crate::error::Cause;
use crate::host_mounts;
use crate::prepared::PreparedVolume;
use crate::spec::Storage;
pub use drivers::CsiDrivers;
use marks::{Mark, Marked};
use node::{CsiNode, Entry};
use records::Record;
use state::{Attempts, Progress, Publication, Wish};
use task::VolumeTask;
use volume::VolumeKey;
pub use volume::{
    Attachment, ClaimSize, CsiCluster, CsiPod, CsiUsage, CsiVolume, DriverSettings, FsGroupPolicy,
    SecretName,
};

/// The CSI volumes of a node. Provides [`Storage::Csi`].
pub struct Csi(Arc<CsiNode>);

impl Csi {
    pub(crate) fn new(dir: KubeletDir, run_dir: &Path) -> Self {
        Self(Arc::new(CsiNode::new(dir, run_dir.to_owned())))
    }

    /// The same node's, with another kubelet's directory.
    pub(crate) fn with_dir(&self, dir: KubeletDir) -> Self {
        Self::new(dir, &self.0.run_dir)
    }

    /// The handler of the plugins that are CSI drivers.
    pub fn drivers(&self) -> &Arc<CsiDrivers> {
        &self.0.drivers
    }

    /// Reads the records of an earlier daemon, and tells the cluster which volumes are in use.
    /// This comes before any pod asks for a volume, and not during [`Self::run`].
    ///
    /// # Errors
    /// If the kubelet's directory cannot be read.
    pub async fn load(&self, cluster: &dyn CsiCluster) -> io::Result<()> {
        let mut volumes: BTreeMap<VolumeKey, Entry> = BTreeMap::new();
        for record in self.0.on_disk(records::read_all).await? {
            let state = &mut volumes.entry(record.key()).or_default().state;
            let Some(pod) = record.pod() else {
                cluster.set_in_use(record.key().id(), record.attachment().is_some());
                state.stage = Some(record);
                continue;
            };
            let (key, attempts) = ((pod.uid, record.name.clone()), Attempts::default());
            let (wish, progress) = (Wish::Unknown, Progress::Uncertain);
            state.publications.insert(key, Publication { record, wish, progress, attempts });
        }

        // An earlier run of the agent may have waited for attachments.
        let earlier = std::mem::replace(&mut *self.0.lock(), volumes);
        for key in earlier.keys().filter(|key| !self.0.lock().contains_key(*key)) {
            cluster.set_in_use(key.id(), false);
        }
        Ok(())
    }

    /// Runs the tasks of the volumes until this future is dropped, or a task panics.
    pub async fn run(&self, cluster: Arc<dyn CsiCluster>) {
        let mut tasks = JoinSet::new();
        loop {
            for (key, entry) in self.0.lock().iter_mut().filter(|(_, entry)| entry.task.is_none()) {
                let woken = entry.task.insert(Arc::new(Notify::new())).clone();
                let (key, node, cluster) = (key.clone(), self.0.clone(), cluster.clone());
                tasks.spawn(VolumeTask { key, node, cluster, woken }.run().boxed());
            }
            tokio::select! {
                () = self.0.added.notified() => {}
                Some(ended) = tasks.join_next() => if ended.is_err() { return },
            }
        }
    }

    /// Says that the answers of the [`CsiCluster`] may have changed.
    pub fn retry_waiting(&self) {
        self.0.lock().values().for_each(Entry::wake);
    }

    /// Whether nothing is staged, published or asked for.
    pub fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Whether a volume has yet to be taken from a pod, or from the node.
    pub fn is_releasing(&self) -> bool {
        self.0.lock().values().any(|entry| entry.state.is_releasing())
    }

    /// The uids of the pods that have volumes, or ask for some.
    pub fn pods(&self) -> BTreeSet<String> {
        let volumes = self.0.lock();
        let all = volumes.values().flat_map(|entry| &entry.state.publications);
        let staying = all.filter(|(_, one)| !matches!(one.wish, Wish::Unpublished));
        staying.map(|((uid, _), _)| uid.clone()).collect()
    }

    /// Begins to take the volumes from a pod that has no sandbox. Returns whether it has none left.
    pub fn release_pod(&self, uid: &str) -> bool {
        let mut is_released = true;
        for entry in self.0.lock().values_mut() {
            let mut is_changed = false;
            for (_, one) in entry.state.publications.iter_mut().filter(|((pod, _), _)| pod == uid) {
                if !matches!(one.wish, Wish::Unpublished) {
                    (one.wish, one.attempts) = (Wish::Unpublished, Attempts::default());
                    is_changed = true;
                }
                is_released &= one.progress == Progress::Absent;
            }
            is_released &= !entry.state.is_guarded_by(uid);
            if is_changed {
                entry.wake();
            }
        }
        is_released
    }

    /// Whether only the pod's place on this node keeps other nodes from one of its volumes.
    pub fn is_guard(&self, uid: &str) -> bool {
        self.0.lock().values().any(|entry| entry.state.is_guarded_by(uid))
    }

    /// Where the volume `name` of the pod `uid` is published, if a driver provides it.
    pub fn path_of(&self, uid: &str, name: &str) -> Option<PathBuf> {
        let volumes = self.0.lock();
        let mut users = volumes.values().flat_map(|entry| entry.state.users());
        let volume = users.find(|it| it.pod.uid == uid && it.name_in_pod == name)?;
        Some(Record::of_pod(volume).path(self.0.dir.root()))
    }

    /// The newest usage of the pods' volumes.
    pub fn usage(&self) -> Vec<(Arc<CsiVolume>, CsiUsage)> {
        let mut all = Vec::new();
        for Entry { state, .. } in self.0.lock().values() {
            all.extend(state.users().filter_map(|volume| Some((volume.clone(), state.usage?))));
        }
        all
    }

    /// Says which volumes their drivers do not release.
    pub fn warning(&self) -> Option<String> {
        let volumes = self.0.lock();
        let mut stuck = volumes.iter().filter_map(|(key, it)| Some((key, it.state.stuck()?)));
        let (VolumeKey { driver, handle }, problem) = stuck.next()?;
        let others = match stuck.count() {
            0 => String::new(),
            count => format!(", like {count} more"),
        };
        Some(format!("the volume {handle} of {driver} stays on this node{others}: {problem}"))
    }

    pub(crate) fn kubelet_root(&self) -> &Path {
        self.0.dir.root()
    }

    /// Lets a pod's mount of this path propagate, if it is in the kubelet's directory. Blocking.
    pub(crate) fn share_if_inside(&self, path: &Path) {
        let root = self.0.dir.root();
        // A container that needs the propagation says what is wrong.
        if path.starts_with(root)
            && let Err(error) = sharing::share(root)
        {
            tracing::debug!(path = %root.display(), %error, "cannot make a shared mount");
        }
    }

    /// Unmounts what the drivers have left, once no pod runs, and removes the records. No data is
    /// deleted.
    ///
    /// # Errors
    /// If a mount stays.
    pub async fn abandon(&self) -> io::Result<()> {
        let own = KubeletDir::in_data_dir(self.0.dir.data_dir());
        let abandon = move |root: &Path| {
            // Whoever deletes the data directory must not get into a volume, even of earlier days.
            if let Ok(own) = fs::canonicalize(own.root()) {
                for name in ["pods", "plugins"] {
                    host_mounts::unmount_below(&own.join(name))?;
                }
            }

            let Ok(real) = fs::canonicalize(root) else { return Ok(()) };
            let records = records::read_all(root)?;
            for record in &records {
                host_mounts::unmount_below(&record.path(&real))?;
            }
            records.iter().try_for_each(|record| record.remove(root))?;
            sharing::unshare(root)
        };
        self.0.on_disk(abandon).await
    }

    /// Notes that a pod wants a volume, and returns whether it has it.
    fn want(&self, volume: &CsiVolume, record: Record, marked: Marked) -> Result<(), Cause> {
        let (volume_key, key) = (record.key(), (volume.pod.uid.clone(), volume.name.clone()));
        let mut volumes = self.0.lock();
        let has_name = |entry: &Entry| entry.state.publications.contains_key(&key);
        if volumes.iter().any(|(other, entry)| *other != volume_key && has_name(entry)) {
            let name = &volume.name;
            return Err(Cause::Unavailable(format!("the pod has another CSI volume named {name}")));
        }

        let entry = volumes.entry(volume_key).or_default();
        entry.state.is_shared = Sharing::of(Some(&volume.access_modes)) == Sharing::Cluster;
        let (wish, progress, attempts) = (Wish::Unknown, Progress::Absent, Attempts::default());
        let new = Publication { record, wish, progress, attempts };
        let publication = entry.state.publications.entry(key).or_insert(new);
        if marked == Marked::Lost && publication.progress == Progress::Done {
            (publication.progress, entry.state.is_staged) = (Progress::Uncertain, false);
        }
        let is_new = marked == Marked::Lost || !matches!(publication.wish, Wish::Published(_));
        if is_new {
            let is_recovered = matches!(publication.wish, Wish::Unknown) && marked == Marked::Yes;
            if is_recovered && publication.progress == Progress::Uncertain {
                publication.progress = Progress::Done;
            }
            publication.attempts = Attempts::default();
        }
        // A PersistentVolume's mount options can be corrected while its pod waits.
        publication.wish = Wish::Published(Arc::new(volume.clone()));

        let result = match (publication.progress, publication.attempts.problem.clone()) {
            (Progress::Done, _) => Ok(()),
            (_, Some(problem)) => Err(Cause::Unavailable(problem)),
            (_, None) => Err(Cause::Pending),
        };
        if is_new {
            entry.wake();
            self.0.added.notify_one();
        }
        result
    }
}

impl VolumeDriver for Csi {
    /// The volume's task stages it.
    fn stage<'a>(&'a self, _storage: &'a Storage) -> BoxFuture<'a, Result<(), Cause>> {
        Box::pin(async { Ok(()) })
    }

    fn publish<'a>(
        &'a self,
        storage: &'a Storage,
        target: &'a Target,
    ) -> BoxFuture<'a, Result<PreparedVolume, Cause>> {
        Box::pin(async move {
            let Storage::Csi(volume) = storage else { return Err(foreign(storage)) };
            let record = Record::of_pod(volume);
            if !record.is_valid() {
                let names = format!("{:?} of {:?}", volume.name, volume.driver);
                return Err(Cause::Rejected(format!("the volume {names} has an invalid name")));
            }

            let path = record.path(self.0.dir.root());
            let (mark, checked) = (target.path.clone(), record.clone());
            let marked = self.0.on_disk(move |root| marks::check(&mark, &checked, root)).await;
            let marked = marked.map_err(Cause::file("read", &target.path))?;
            self.want(volume, record.clone(), marked)?;

            if marked != Marked::Yes {
                let mark = target.path.clone();
                let written = self.0.on_disk(move |root| {
                    let (path, is_mount) = (record.path(root), record.is_mounted(root)?);
                    marks::write(&mark, &Mark { path, is_mount })
                });
                written.await.map_err(Cause::file("write", &target.path))?;
            }
            Ok(PreparedVolume::directory(path, target.read_only))
        })
    }

    fn mount_in_sandbox<'a>(
        &'a self,
        _volume: &'a PreparedVolume,
        _sandbox: u32,
    ) -> BoxFuture<'a, io::Result<Option<String>>> {
        // A sandbox begins with the node's mounts.
        Box::pin(async { Ok(None) })
    }

    fn recover<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, io::Result<Option<PathBuf>>> {
        let mark = target.to_owned();
        Box::pin(async move {
            Ok(pontoon_blocking::spawn(move || marks::read(&mark)).await??.map(|found| found.path))
        })
    }

    /// Removes the mark. The volume lies outside of the pod's directories, and goes by
    /// [`Csi::release_pod`], which also finds it after a reboot.
    fn unpublish<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        let mark = target.to_owned();
        Box::pin(async move { pontoon_blocking::spawn(move || marks::remove(&mark)).await? })
    }

    /// The volume's task unstages it.
    fn unstage(&self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async { Ok(()) })
    }
}

#[cfg(test)]
mod tests;
