//! `DockerRootDir`: the files that tools look for on a host with Docker.
//!
//! ```text
//! DATA_DIR/docker/containers/ID/ID-json.log
//! DATA_DIR/docker/containers/ID/hostname, hosts, resolv.conf
//! DATA_DIR/docker/volumes/NAME/_data
//! ```
//!
//! It is not the data directory itself, whose `containers` and `volumes` belong to pods. Tools
//! mount only one of the two directories, so nothing in them is a symbolic link.
//!
//! The directory of a `docker run` container lasts as long as the container. For a task, a symbolic
//! link takes the place of its log among those of its pod, and the directory lasts as long as that
//! link, wherever it is moved. `DATA_DIR/task-logs/ID` is a hard link to the symbolic one, so the
//! kernel's count of links tells when it is gone.

use std::collections::HashSet;
use std::ffi::OsString;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::{fs, io};

use pontoon_files::{remove_tree, sync_dir};
use pontoon_model::names::{DOCKER_CONTAINERS_DIRECTORY, DOCKER_VOLUMES_DIRECTORY};

/// The name of the root in the data directory.
const DOCKER: &str = "docker";
/// The name of the root if that one is taken.
const SPARE: &str = "docker-root";
const VOLUMES: &str = "volumes";
const TASK_LOGS: &str = "task-logs";
/// The length of a container's ID in hexadecimal digits.
const ID_LENGTH: usize = 64;

/// Docker's root directory on a node.
#[derive(Clone, Debug)]
pub struct DockerRoot {
    data_dir: PathBuf,
    name: &'static str,
}

impl DockerRoot {
    #[must_use]
    pub fn new(data_dir: &Path) -> Self {
        let data_dir = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        // Where a dockerd keeps its data in `DATA_DIR/docker`, that has a directory `network`.
        let is_taken =
            data_dir.join(SPARE).exists() || data_dir.join(DOCKER).join("network").exists();
        Self { data_dir, name: if is_taken { SPARE } else { DOCKER } }
    }

    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.data_dir.join(self.name)
    }

    fn containers(&self) -> PathBuf {
        self.path().join("containers")
    }

    /// The directory of the container with this ID.
    #[must_use]
    pub fn container(&self, id: &str) -> PathBuf {
        self.containers().join(id)
    }

    /// The newest file of a container's log.
    #[must_use]
    pub fn log(&self, id: &str) -> PathBuf {
        self.container(id).join(format!("{id}-json.log"))
    }

    /// The files of a named volume, by the path that clients get.
    #[must_use]
    pub fn volume(&self, name: &str) -> PathBuf {
        self.path().join(VOLUMES).join(name).join("_data")
    }

    /// Creates the directories, durably. The volumes are also at `DATA_DIR/docker-volumes`, where
    /// an administrator may have mounted a disk. Volumes never move: whichever of the two paths
    /// exists stays as it is, and the other one becomes a link.
    ///
    /// # Errors
    /// If something cannot be written, or both paths have volumes of their own.
    pub fn create(&self) -> io::Result<()> {
        fs::create_dir_all(self.containers())?;
        let (old, new) = (self.data_dir.join(DOCKER_VOLUMES_DIRECTORY), self.path().join(VOLUMES));
        if fs::canonicalize(&old)
            .is_ok_and(|old| fs::canonicalize(&new).is_ok_and(|new| new == old))
        {
            return Ok(());
        }

        // An administrator has removed the directory, but not our link to it.
        let (to_old, to_new) =
            (Path::new("..").join(DOCKER_VOLUMES_DIRECTORY), Path::new(self.name).join(VOLUMES));
        for (link, target) in [(&old, &to_new), (&new, &to_old)] {
            if fs::read_link(link).is_ok_and(|found| found == *target) {
                fs::remove_file(link)?;
            }
        }

        if old.symlink_metadata().is_ok() {
            // This fails unless the directory is empty.
            or_missing(fs::remove_dir(&new))?;
            symlink(to_old, &new)?;
        } else {
            fs::create_dir_all(&new)?;
            symlink(to_new, &old)?;
        }
        sync_dir(&self.path())?;
        sync_dir(&self.data_dir)
    }

    /// Removes the directory of a container, if it has one.
    ///
    /// # Errors
    /// If something cannot be removed.
    pub fn remove_container(&self, id: &str) -> io::Result<()> {
        or_missing(remove_tree(&self.container(id)))
    }

    /// Makes `link` lead to the log of a task.
    pub(crate) fn add_task(&self, id: &str, link: &Path) -> io::Result<()> {
        let (tasks, log) = (self.data_dir.join(TASK_LOGS), self.log(id));
        // An earlier attempt to start the task has created it.
        if fs::read_link(link).is_ok_and(|target| target == log) && tasks.join(id).is_symlink() {
            return Ok(());
        }

        fs::create_dir_all(&tasks)?;
        or_missing(fs::remove_file(tasks.join(id)))?;
        or_missing(fs::remove_file(link))?;
        symlink(log, link)?;
        fs::hard_link(link, tasks.join(id)).inspect_err(|_| drop(fs::remove_file(link)))
    }

    /// Removes the directories of the tasks whose logs nothing keeps any more.
    pub(crate) fn remove_forgotten_tasks(&self) -> io::Result<()> {
        let tasks = self.data_dir.join(TASK_LOGS);
        for id in names(&tasks)? {
            if tasks.join(&id).symlink_metadata().is_ok_and(|link| link.nlink() == 1) {
                or_missing(remove_tree(&self.containers().join(&id)))?;
                or_missing(fs::remove_file(tasks.join(id)))?;
            }
        }
        Ok(())
    }

    /// Removes all directories that belong to no container and no task, as after a power failure.
    pub(crate) fn remove_leftovers(&self) -> io::Result<()> {
        self.remove_forgotten_tasks()?;

        // Read these first: the owner of a directory exists before it.
        let mut unowned = names(&self.containers())?;
        // In a data directory such as `/srv`, other names are the administrator's.
        unowned.retain(|name| name.to_str().is_some_and(is_container_id));
        for owners in [TASK_LOGS, DOCKER_CONTAINERS_DIRECTORY] {
            unowned = &unowned - &names(&self.data_dir.join(owners))?;
        }
        unowned.into_iter().try_for_each(|id| or_missing(remove_tree(&self.containers().join(id))))
    }
}

/// Whether the text is the full ID of a container.
pub(crate) fn is_container_id(text: &str) -> bool {
    text.len() == ID_LENGTH && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// The names in a directory, which need not exist.
fn names(directory: &Path) -> io::Result<HashSet<OsString>> {
    match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(HashSet::new()),
        entries => entries?.map(|entry| Ok(entry?.file_name())).collect(),
    }
}

/// The result of a removal, for which a missing file is no error.
pub(crate) fn or_missing(removed: io::Result<()>) -> io::Result<()> {
    removed
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_have_both_paths_and_never_move() {
        for present in [None, Some("docker-volumes"), Some("docker/volumes")] {
            let dir = tempfile::tempdir().unwrap();
            let root = DockerRoot::new(dir.path());
            let real = dir.path().join(present.unwrap_or("docker/volumes"));
            if present.is_none() {
                root.create().unwrap();
            }
            fs::create_dir_all(real.join("db/_data")).unwrap();
            fs::write(real.join("db/_data/row"), "1").unwrap();

            for _start in 0..2 {
                root.create().unwrap();
                assert!(!real.is_symlink(), "{present:?}");
                for path in [root.volume("db"), dir.path().join("docker-volumes/db/_data")] {
                    assert!(path.join("row").is_file(), "{present:?}");
                }
            }

            fs::remove_dir_all(real).unwrap();
            root.create().unwrap();
            assert!(dir.path().join("docker-volumes").is_dir(), "{present:?}");
        }
    }

    #[test]
    fn two_directories_with_volumes_are_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = ["docker-volumes/a", "docker/volumes/b"].map(|path| dir.path().join(path));
        volumes.iter().try_for_each(fs::create_dir_all).unwrap();

        let error = DockerRoot::new(dir.path()).create().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::DirectoryNotEmpty);
        assert!(volumes.iter().all(|volume| volume.is_dir()));
    }

    #[test]
    fn the_directory_of_a_dockerd_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let theirs =
            ["network", "containers/c", "volumes"].map(|name| dir.path().join("docker").join(name));
        theirs.iter().try_for_each(fs::create_dir_all).unwrap();

        let root = DockerRoot::new(dir.path());
        root.create().and_then(|()| root.remove_leftovers()).unwrap();
        assert!(theirs.iter().all(|path| path.is_dir() && !path.is_symlink()));
        assert!(root.path().ends_with("docker-root"));
    }

    #[test]
    fn the_directories_of_an_administrator_are_no_leftovers() {
        let dir = tempfile::tempdir().unwrap();
        let theirs = dir.path().join("docker/containers/nextcloud");
        fs::create_dir_all(&theirs).unwrap();

        DockerRoot::new(dir.path()).remove_leftovers().unwrap();
        assert!(theirs.is_dir());
    }

    #[test]
    fn directories_last_as_long_as_their_owners() {
        let dir = tempfile::tempdir().unwrap();
        let (root, link) = (DockerRoot::new(dir.path()), |name: &str| dir.path().join(name));
        let [old, new, own, lost] = ["a", "b", "c", "d"].map(|digit| digit.repeat(ID_LENGTH));
        let ids = [&old, &new, &own, &lost];
        ids.iter().try_for_each(|id| fs::create_dir_all(root.container(id))).unwrap();
        fs::create_dir_all(dir.path().join("docker-containers").join(&own)).unwrap();
        for (id, name) in [(&old, "0.log"), (&new, "1.log"), (&new, "1.log")] {
            root.add_task(id, &link(name)).unwrap();
        }
        let present = || ids.map(|id| root.container(id).exists());

        root.remove_leftovers().unwrap();
        assert_eq!(present(), [true, true, true, false]);

        fs::remove_file(link("0.log")).unwrap();
        fs::rename(link("1.log"), link("moved.log")).unwrap();
        root.remove_forgotten_tasks().unwrap();
        assert_eq!(present(), [false, true, true, false]);
    }
}
