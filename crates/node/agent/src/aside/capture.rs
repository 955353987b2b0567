//! Makes the recipe of a running container, with copies of the small files that it mounts.

use std::fs::{self, File, Metadata};
use std::io::{self, Cursor};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use pontoon_image::ImageReference;
use pontoon_mounts::disk_usage::disk_usage;
use pontoon_tree::{Confinement, open_in, pack_container_files};
use rustix::fs::OFlags;
use tokio::sync::oneshot;

use super::directory::blocking;
use super::observe;
use super::recipe::{ARCHIVE_TOP, Content, Recipe, RecipeMount, archive_name};
use crate::agent::Agent;
use crate::agent::containers::ContainerKey;
use crate::pod::worker::{Original, OriginalMount, PodEvent};

/// The largest mount that is copied, and the sum after which no further one is.
const COPY_BYTES_MAX: usize = 16 << 20;
const COPIES_BYTES_MAX: u64 = 64 << 20;
/// The directories of the host that hold no files.
const OF_KERNEL: [&str; 3] = ["/dev", "/proc", "/sys"];
/// Where programs keep the sockets and locks of one run.
const TRANSIENT: [&str; 4] = ["/dev/shm", "/run", "/tmp", "/var/run"];

impl Agent {
    /// The recipe of a running container. Its verification containers get other directories in the
    /// place of `volumes`. The files that belong to the recipe are written to `directory`.
    ///
    /// # Errors
    /// When the container does not run, or could not be started again.
    pub async fn recipe_of(
        &self,
        key: &ContainerKey,
        volumes: Vec<PathBuf>,
        directory: PathBuf,
    ) -> io::Result<Recipe> {
        let (reply, answer) = oneshot::channel();
        let container = key.container.clone();
        self.send_pod_event(&key.pod, PodEvent::Describe { container, reply });
        let original = answer.await.map_err(|_| io::Error::other("the pod has stopped"))?;
        let Original { mut recipe, mounts, keychain, sandbox } =
            *original.map_err(io::Error::other)?;

        if let Ok(name) = recipe.image.parse::<ImageReference>() {
            let name = self.images().fully_qualified(&name);
            for login in keychain.matching(name.registry().unwrap_or_default(), name.repository()) {
                recipe.logins.push((login.username.clone(), login.password.clone()));
            }
        }

        let (containers, key) = (self.containers(), key.clone());
        let first = containers.container_info(&key).await.map_err(io::Error::other)?.pid;
        blocking(move || {
            let processes = containers.processes(&key).map_err(io::Error::other)?;
            let netns = PathBuf::from(format!("/proc/{sandbox}/ns/net"));
            recipe.listeners = observe::listeners(&netns, Some(&processes));
            recipe.first_process = first.map(observe::process_name).unwrap_or_default();
            recipe.processes = processes.into_iter().map(observe::process_name).collect();
            let memory = containers.container_usage(&key).unwrap_or_default().memory;
            recipe.memory_bytes =
                ["anon", "rss", "shmem"].into_iter().filter_map(|name| memory.get(name)).sum();

            let root = File::open(format!("/proc/{sandbox}/root"))?;
            let volumes = volumes.iter().map(|path| fs::metadata(path).ok()).collect();
            let sources = Sources { root, volumes, directory };
            mounts.iter().try_for_each(|mount| sources.add(mount, &mut recipe))?;
            Ok(recipe)
        })
        .await
    }
}

/// Finds what a container has mounted.
struct Sources {
    /// The root of its sandbox.
    root: File,
    volumes: Vec<Option<Metadata>>,
    directory: PathBuf,
}

impl Sources {
    fn open(&self, path: &Path) -> io::Result<File> {
        Ok(open_in(&self.root, path, OFlags::PATH, Confinement::InRoot)?.into())
    }

    fn add(&self, mount: &OriginalMount, recipe: &mut Recipe) -> io::Result<()> {
        let target = mount.target.clone();
        let source = self.open(&mount.source).and_then(|source| source.metadata());
        let is_directory = source.is_ok_and(|source| source.is_dir());
        let is_written = is_directory && !mount.read_only;

        let content = if let Some(index) = self.position(&mount.volume) {
            Content::Volume { index, path: mount.sub_path.clone(), filled: mount.is_filled }
        } else if is_written && is_transient(&target) {
            Content::Empty
        } else if is_written && mount.is_persistent {
            recipe.other_volumes.push(target.clone());
            Content::Empty
        } else if let Some(archive) = self.pack(&mount.source) {
            fs::write(self.directory.join(archive_name(recipe.mounts.len())), archive)?;
            Content::Copy
        } else if is_directory {
            recipe.other_volumes.push(target.clone());
            Content::Empty
        } else {
            recipe.lacks.push(target);
            return Ok(());
        };
        recipe.mounts.push(RecipeMount { target, read_only: mount.read_only, content });
        Ok(())
    }

    /// Which of the caller's volumes this is, whichever path leads to it.
    fn position(&self, volume: &Path) -> Option<usize> {
        let found = self.open(volume).ok()?.metadata().ok()?;
        let is_same = |other: &Metadata| (other.dev(), other.ino()) == (found.dev(), found.ino());
        self.volumes.iter().position(|other| other.as_ref().is_some_and(is_same))
    }

    /// `None` for what is large, cannot be read, or is a socket or a device.
    fn pack(&self, path: &Path) -> Option<Vec<u8>> {
        let source = self.open(path).ok()?;
        let found = source.metadata().ok()?;
        let is_on = |path: &&str| fs::metadata(path).is_ok_and(|top| top.dev() == found.dev());
        if !(found.is_dir() || found.is_file()) || OF_KERNEL.iter().any(is_on) {
            return None;
        }

        if disk_usage(&self.directory) >= COPIES_BYTES_MAX {
            return None;
        }

        let mut archive = vec![0; COPY_BYTES_MAX];
        let mut output = Cursor::new(&mut archive[..]);
        pack_container_files(source.as_fd(), ARCHIVE_TOP.as_bytes(), false, &mut output).ok()?;
        let length = usize::try_from(output.position()).ok()?;
        archive.truncate(length);
        Some(archive)
    }
}

fn is_transient(target: &str) -> bool {
    TRANSIENT.iter().any(|top| Path::new(target).starts_with(top)) && !target.contains("secret")
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn only_small_files_that_are_no_data_are_copied() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        for name in ["data", "cache", "config", "large", "run"] {
            fs::create_dir(path(name)).unwrap();
        }
        fs::write(path("large/file"), vec![1; COPY_BYTES_MAX]).unwrap();
        let _socket = UnixListener::bind(path("socket")).unwrap();
        let volumes = vec![None, fs::metadata(path("data")).ok()];
        let sources = Sources { root: File::open("/").unwrap(), volumes, directory: path("") };

        let mut recipe = Recipe::default();
        for name in ["data", "cache", "socket", "config", "large", "run"] {
            let mount = OriginalMount {
                target: format!("/{name}"),
                source: path(name),
                volume: path(name),
                is_persistent: ["data", "cache"].contains(&name),
                ..OriginalMount::default()
            };
            sources.add(&mount, &mut recipe).unwrap();
        }

        let volume = Content::Volume { index: 1, path: String::new(), filled: false };
        let contents = Vec::from_iter(recipe.mounts.into_iter().map(|mount| mount.content));
        assert_eq!(
            contents,
            [volume, Content::Empty, Content::Copy, Content::Empty, Content::Empty]
        );
        assert!(path(&archive_name(2)).exists());
        assert_eq!(recipe.other_volumes, ["/cache", "/large"]);
        assert_eq!(recipe.lacks, ["/socket"]);
    }
}
