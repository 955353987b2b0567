//! The node's part of the volume manager: it knows the drivers, and chooses one for each call.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use parking_lot::Mutex;
use pontoon_plugins::KubeletDir;

use crate::dirs::PodDirs;
use crate::driver::VolumeDriver;
use crate::driver::csi::Csi;
use crate::driver::local::LocalDriver;
use crate::driver::nfs::{HostResolver, NfsDriver};
use crate::host_mounts::remove_tree;
use crate::named::NamedVolumes;
use crate::spec::Storage;
use crate::uploads::UploadSource;

/// The volume drivers of a node, which all pods share.
#[derive(Clone)]
pub struct VolumeManager {
    pub(crate) local: Arc<dyn VolumeDriver>,
    pub(crate) nfs: Arc<dyn VolumeDriver>,
    pub(crate) csi: Arc<Csi>,
    pub(crate) named: NamedVolumes,
    /// Set while the node is in a cluster.
    uploads: Arc<Mutex<Option<Arc<dyn UploadSource>>>>,
}

/// A volume that a driver has found in a pod's directory.
pub(crate) struct Published<'a> {
    pub driver: &'a dyn VolumeDriver,
    /// The path of the volume's files.
    pub path: PathBuf,
}

impl VolumeManager {
    /// The manager of the node with these directories. `resolver` looks up NFS servers.
    pub fn new(data_dir: &Path, run_dir: &Path, resolver: Option<Arc<dyn HostResolver>>) -> Self {
        let local = LocalDriver { data_dir: data_dir.to_owned(), run_dir: run_dir.to_owned() };
        Self {
            local: Arc::new(local),
            nfs: Arc::new(NfsDriver { resolver }),
            csi: Arc::new(Csi::new(KubeletDir::in_data_dir(data_dir), run_dir)),
            named: NamedVolumes::new(data_dir),
            uploads: Arc::default(),
        }
    }

    pub fn set_upload_source(&self, source: Arc<dyn UploadSource>) {
        *self.uploads.lock() = Some(source);
    }

    #[must_use]
    pub fn upload_source(&self) -> Option<Arc<dyn UploadSource>> {
        self.uploads.lock().clone()
    }

    /// The same with a kubelet's directory that need not be in the data directory.
    #[must_use]
    pub fn with_kubelet_dir(self, dir: KubeletDir) -> Self {
        Self { csi: Arc::new(self.csi.with_dir(dir)), ..self }
    }

    pub fn csi(&self) -> &Csi {
        &self.csi
    }

    pub(crate) fn driver(&self, storage: &Storage) -> Arc<dyn VolumeDriver> {
        match storage {
            Storage::Local(_) => self.local.clone(),
            Storage::Nfs(_) => self.nfs.clone(),
            Storage::Csi(_) => self.csi.clone(),
        }
    }

    fn drivers(&self) -> [&dyn VolumeDriver; 3] {
        [&*self.local, &*self.csi, &*self.nfs]
    }

    /// Asks the drivers which of them has published a volume at `target`.
    pub(crate) async fn recover(&self, target: &Path) -> io::Result<Option<Published<'_>>> {
        for driver in self.drivers() {
            if let Some(path) = driver.recover(target).await? {
                return Ok(Some(Published { driver, path }));
            }
        }
        Ok(None)
    }

    /// The driver is found by the pod's directory, because the claim may be gone.
    pub(crate) async fn unpublish(&self, target: &Path) -> io::Result<()> {
        match self.recover(target).await? {
            Some(published) => published.driver.unpublish(target).await,
            None => Ok(()),
        }
    }

    /// Deletes the directories of a pod that has no sandbox, without the pod's spec: the drivers
    /// are asked about every volume there. The volumes stay staged until the next
    /// [`Self::unstage_unused`]. No CSI driver is waited for: its volumes lie elsewhere.
    ///
    /// # Errors
    /// If a volume cannot be unpublished, and then nothing is deleted; or if the deletion fails.
    pub async fn remove_abandoned_pod(&self, dirs: PodDirs) -> io::Result<()> {
        let volumes = dirs.run.join("volumes");
        for target in pontoon_blocking::spawn(move || list(&volumes)).await?? {
            self.unpublish(&target).await.map_err(|error| at(&target, &error))?;
        }

        let remove = |directory: &PathBuf| match remove_tree(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(|error| at(directory, &error)),
        };
        pontoon_blocking::spawn(move || [dirs.run, dirs.data].iter().try_for_each(remove)).await?
    }

    /// Releases the staged volumes that no pod uses.
    ///
    /// # Errors
    /// The first error of a driver. The other drivers have been called nevertheless.
    pub async fn unstage_unused(&self) -> io::Result<()> {
        let mut result = Ok(());
        for driver in self.drivers() {
            result = result.and(driver.unstage().await);
        }
        result
    }
}

/// The error with the path at which it has occurred.
fn at(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// The entries of a directory that may be missing. Blocking.
fn list(directory: &Path) -> io::Result<Vec<PathBuf>> {
    use io::ErrorKind::{NotADirectory, NotFound};
    match fs::read_dir(directory) {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.path())).collect(),
    }
}
