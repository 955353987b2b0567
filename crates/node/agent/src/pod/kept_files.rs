//! The files that a Compose container keeps when it restarts in its pod: its writable layer, its
//! image's volumes, and the image that they belong to. They are in the pod's directory, so they
//! survive a reboot, count as the pod's disk usage, and are removed with it.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use pontoon_files::remove_tree;
use pontoon_model::stack::StackReplica;
use pontoon_mounts::PodDirs;
use serde::{Deserialize, Serialize};

use super::compose;
use super::state::TrackedContainer;
use super::unhealthy::restarts_on_failure;
use crate::docker_root::or_missing;
use crate::images::LocalImage;

/// In the pod's directory, with a directory for each container.
const DIRECTORY: &str = "kept-files";
const IMAGE: &str = "image.json";

/// Whether a container's files outlive a restart. One that never restarts has no use for a durable
/// layer, whose unmount syncs the disk.
pub(crate) fn keeps_files(pod: &Pod, name: &str) -> bool {
    compose::settings(pod, name).is_some()
        && StackReplica::of(pod).is_none_or(|replica| !replica.starts_fresh.contains(name))
        && restarts_on_failure(pod, name, &TrackedContainer::default(), Timestamp::UNIX_EPOCH)
}

/// The image below a kept layer.
#[derive(Serialize, Deserialize)]
pub(crate) struct BaseImage {
    /// As the pod names it.
    pub name: String,
    pub image: LocalImage,
}

/// The directory of one container. It doesn't exist unless the container keeps its files.
pub(crate) struct KeptFiles(PathBuf);

impl KeptFiles {
    pub(crate) fn new(dirs: &PodDirs, container: &str) -> Self {
        Self(dirs.data.join(DIRECTORY).join(container))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// See [`pontoon_container::ContainerSpec::writable_layer`].
    pub(crate) fn layer(&self) -> PathBuf {
        self.0.join("layer")
    }

    /// The directory of one of the image's volumes, unless its files are in the writable layer.
    pub(crate) fn image_volume(&self, number: usize) -> Option<PathBuf> {
        Some(self.layer().join("volumes").join(number.to_string())).filter(|path| path.is_dir())
    }

    /// The image of the earlier runs, even if its name now refers to another image.
    pub(crate) fn image(&self, name: &str) -> Option<LocalImage> {
        let BaseImage { name: known, image } = self.base_image()?;
        (known == name && image.layers.iter().all(|layer| layer.exists())).then_some(image)
    }

    /// Prepares the directory for a run of this image, and discards the files of another image.
    /// Blocking, and not durable: files whose image was lost in a power failure are kept.
    pub(crate) fn prepare(&self, base: &BaseImage) -> io::Result<()> {
        match self.base_image() {
            Some(old) if old.image.layers != base.image.layers => self.remove()?,
            Some(old) if old.name == base.name => return Ok(()),
            _ => {}
        }
        fs::create_dir_all(&self.0)?;
        fs::write(self.0.join(IMAGE), serde_json::to_vec(base)?)
    }

    /// Moves another directory with a writable layer here. Its container may be running: mounts
    /// follow a renamed directory. Blocking.
    pub(crate) fn adopt(&self, layer: &Path, base: &BaseImage) -> io::Result<()> {
        // Any files here are from before a rollback, and so older.
        self.remove()?;
        self.prepare(base)?;
        fs::rename(layer, self.layer())
    }

    /// No container may use the files. Blocking.
    pub(crate) fn remove(&self) -> io::Result<()> {
        or_missing(remove_tree(&self.0))
    }

    fn base_image(&self) -> Option<BaseImage> {
        serde_json::from_slice(&fs::read(self.0.join(IMAGE)).ok()?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_only_kept_on_top_of_their_image() {
        let dir = tempfile::tempdir().unwrap();
        let kept = KeptFiles::new(&PodDirs::new(dir.path(), dir.path(), "u"), "web");
        let [old, new] = ["old", "new"].map(|name| {
            fs::create_dir(dir.path().join(name)).unwrap();
            let image = LocalImage { layers: vec![dir.path().join(name)], ..LocalImage::default() };
            BaseImage { name: "web:1".to_owned(), image }
        });
        let temporary = dir.path().join("web.0");
        fs::create_dir(&temporary).unwrap();
        kept.adopt(&temporary, &old).unwrap();
        assert_eq!(kept.image("web:1"), Some(old.image.clone()));
        assert_eq!(kept.image("web:2"), None);

        // A power failure has left an empty file.
        fs::write(kept.path().join(IMAGE), "").unwrap();
        kept.prepare(&old).unwrap();
        assert!(kept.layer().exists());

        fs::remove_dir(&old.image.layers[0]).unwrap();
        assert_eq!(kept.image("web:1"), None, "the image must be pulled again");
        kept.prepare(&new).unwrap();
        assert!(!kept.layer().exists());
    }
}
