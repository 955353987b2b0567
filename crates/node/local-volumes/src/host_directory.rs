//! Reads and replaces a directory that belongs to the host. None of its files is ever deleted.
//!
//! ```text
//! /srv/photos                             the directory
//! /srv/.photos.pontoon-restore/OPERATION  its new files, until they are complete
//! /srv/photos.before-restore-TIME         its former files
//! ```
//!
//! A mount point cannot be renamed, so it has the last two inside. All of this is blocking.

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, chown};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use pontoon_data_wire::binds::{FORMER_PREFIX, former_name};
use pontoon_data_wire::host_directory::resolve;
use pontoon_files::{is_safe_file_name, remove_tree, sync_dir};
use rustix::fs::{AtFlags, CWD, RenameFlags, StatxAttributes, StatxFlags, renameat_with, statx};

/// Exists in the staging directory while the files change places in several steps.
const UNFINISHED: &str = "unfinished";
const STAGING_SUFFIX: &str = ".pontoon-restore";

/// The replacement of a directory's files.
pub(crate) struct Replacement {
    pub directory: PathBuf,
    name: String,
    /// The directory that has the new and the former files.
    beside: PathBuf,
}

impl Replacement {
    /// `directory` has no symbolic links.
    pub(crate) fn of(directory: PathBuf) -> Self {
        let found = statx(CWD, &directory, AtFlags::empty(), StatxFlags::empty());
        let is_mount_point =
            found.is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT));
        let beside = directory.parent().filter(|_| !is_mount_point).unwrap_or(&directory).into();
        let name = directory.file_name().unwrap_or_default().to_string_lossy().into_owned();
        Self { directory, name, beside }
    }

    fn staging(&self) -> PathBuf {
        self.beside.join(format!(".{}{STAGING_SUFFIX}", self.name))
    }

    fn tree(&self, operation: &str) -> io::Result<PathBuf> {
        let tree = self.staging().join(operation);
        if !is_safe_file_name(operation) || resolve(&tree)? != tree {
            return Err(io::Error::other(format!(
                "{} is not a safe path: it contains a symbolic link or an invalid name",
                tree.display()
            )));
        }
        Ok(tree)
    }

    /// The paths in a directory, without those that stay in a mount point.
    fn entries(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let entries = match fs::read_dir(directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?.collect::<io::Result<Vec<_>>>()?,
        };
        let is_moved = |entry: &&fs::DirEntry| {
            let name = entry.file_name();
            let stays = name == "lost+found" || self.staging().ends_with(&name);
            self.beside != self.directory || !stays
        };
        Ok(entries.iter().filter(is_moved).map(fs::DirEntry::path).collect())
    }

    pub(crate) fn has_files(&self) -> io::Result<bool> {
        Ok(!self.entries(&self.directory)?.is_empty())
    }

    /// Whether a crash has left the directory with a part of its files.
    pub(crate) fn is_unfinished(&self) -> bool {
        self.staging().join(UNFINISHED).exists()
    }

    /// Makes an empty directory for the new files, and removes those of an earlier attempt.
    pub(crate) fn prepare(&self, operation: &str) -> io::Result<PathBuf> {
        self.prepare_staging()?;
        let tree = self.tree(operation)?;
        fs::create_dir(&tree).map(|()| tree)
    }

    fn prepare_staging(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o755).create(&self.beside)?;
        if self.staging().symlink_metadata().is_ok() {
            remove_tree(&self.staging())?;
        }
        DirBuilder::new().mode(0o700).create(self.staging())
    }

    /// Removes the new files of this operation.
    pub(crate) fn discard(&self, operation: &str) -> io::Result<()> {
        let is_unneeded = self.tree(operation)?.exists() && !self.is_unfinished();
        if is_unneeded { remove_tree(&self.staging()) } else { Ok(()) }
    }

    /// Gives the directory its new files, durably. Returns where the former files are, if any.
    pub(crate) fn finish(&self, operation: &str, overwrites: bool) -> io::Result<Option<PathBuf>> {
        let (tree, has_files) = (self.tree(operation)?, self.has_files()?);
        if !tree.is_dir() {
            return Err(io::Error::other(
                "another restore of the directory started while this restore was running",
            ));
        } else if has_files && !overwrites {
            let directory = self.directory.display();
            return Err(io::Error::other(format!("{directory} has got files meanwhile")));
        }

        let root = fs::metadata(&tree)?;
        let former = self.swap(&tree)?;
        if self.beside == self.directory {
            chown(&self.directory, Some(root.uid()), Some(root.gid()))?;
            fs::set_permissions(&self.directory, root.permissions())?;
        }
        Ok(former)
    }

    fn former(&self, name: &str) -> PathBuf {
        self.beside.join(format!("{}.{name}", self.name))
    }

    /// The names of the files that earlier restores have moved aside, the oldest first.
    pub(crate) fn formers(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.beside).into_iter().flatten().flatten();
        let directories = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        let own_name = |path: PathBuf| {
            former_name(&path).filter(|name| self.former(name) == path).map(str::to_owned)
        };
        let mut names = Vec::from_iter(directories.map(|entry| entry.path()).filter_map(own_name));
        names.sort();
        names
    }

    /// Like [`Self::finish`], with former files instead of downloaded ones.
    pub(crate) fn revert(&self, name: &str) -> io::Result<Option<PathBuf>> {
        let tree = self.former(name);
        if !self.formers().iter().any(|former| former == name) {
            return Err(io::Error::other(format!("{} is not a directory", tree.display())));
        }
        self.prepare_staging()?;
        self.swap(&tree)
    }

    fn swap(&self, tree: &Path) -> io::Result<Option<PathBuf>> {
        let time = Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string();
        let former = self.former(&format!("{FORMER_PREFIX}{time}"));
        if former.symlink_metadata().is_ok() {
            return Err(io::Error::other(format!("{} exists; try again", former.display())));
        }
        if self.beside == self.directory {
            self.move_entries(tree, &former)?;
        } else if self.has_files()? {
            self.exchange(tree, &former)?;
        } else {
            fs::rename(tree, &self.directory)?;
        }

        remove_tree(&self.staging())?;
        sync_dir(&self.beside)?;
        Ok(former.exists().then_some(former))
    }

    fn move_entries(&self, tree: &Path, former: &Path) -> io::Result<()> {
        let mut present = self.entries(&self.directory)?;
        present.retain(|path| path != tree);
        if !present.is_empty() {
            DirBuilder::new().mode(0o700).create(former)?;
        }

        let into = |directory: &Path, path: PathBuf| {
            let target = directory.join(path.file_name().unwrap_or_default());
            (path, target)
        };
        let aside = present.into_iter().map(|path| into(former, path));
        let new = self.entries(tree)?.into_iter().map(|path| into(&self.directory, path));
        let moved = self.rename_all(&Vec::from_iter(aside.chain(new)));
        moved.inspect_err(|_| drop(fs::remove_dir(former)))?;
        // Fails if it has a `lost+found`, which stays where it is.
        fs::remove_dir(tree).ok();
        Ok(())
    }

    /// The former files are never in the staging directory, which the next attempt removes.
    fn exchange(&self, tree: &Path, former: &Path) -> io::Result<()> {
        let directory = &self.directory;
        fs::rename(tree, former)?;
        if renameat_with(CWD, former, CWD, directory, RenameFlags::EXCHANGE).is_ok() {
            return Ok(());
        }

        // NFS cannot exchange.
        fs::rename(former, tree)?;
        self.rename_all(&[(directory.clone(), former.into()), (tree.into(), directory.clone())])
    }

    /// If one path cannot be renamed, such as a mount, the others go back.
    fn rename_all(&self, moves: &[(PathBuf, PathBuf)]) -> io::Result<()> {
        let marker = self.staging().join(UNFINISHED);
        fs::File::create_new(&marker)?;
        sync_dir(&self.staging())?;

        for (done, (from, to)) in moves.iter().enumerate() {
            if let Err(error) = fs::rename(from, to) {
                moves[..done].iter().rev().try_for_each(|(from, to)| fs::rename(to, from))?;
                fs::remove_file(marker)?;
                return Err(io::Error::other(format!("move {}: {error}", from.display())));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use pontoon_data_wire::host_directory::{HostDirectory, configures_host};

    use super::*;

    #[test]
    fn files_are_replaced_only_with_consent_and_stay_on_the_host() {
        for is_mount_point in [false, true] {
            let root = tempfile::tempdir().unwrap();
            let photos = root.path().canonicalize().unwrap().join("srv/photos");
            let mut replacement = Replacement::of(photos.clone());
            if is_mount_point {
                replacement.beside.clone_from(&photos);
            }
            let stage = |operation: &str| {
                fs::write(replacement.prepare(operation).unwrap().join("a"), operation).unwrap();
            };
            let content = |directory: &Path| fs::read_to_string(directory.join("a")).unwrap();

            stage("first");
            assert_eq!(replacement.finish("first", false).unwrap(), None);

            stage("overtaken");
            stage("second");
            replacement.finish("overtaken", true).unwrap_err();
            replacement.discard("overtaken").unwrap();
            replacement.finish("second", false).unwrap_err();
            assert_eq!(content(&photos), "first");

            let former = replacement.finish("second", true).unwrap().unwrap();
            assert_eq!([content(&photos), content(&former)], ["second", "first"]);
            assert!(!replacement.staging().exists());

            // A name has the time to the second.
            let name = "before-restore-1";
            fs::rename(former, replacement.former(name)).unwrap();
            assert_eq!(replacement.formers(), [name]);
            replacement.revert("before-restore-2").unwrap_err();
            let undone = replacement.revert(name).unwrap().unwrap();
            assert_eq!([content(&photos), content(&undone)], ["first", "second"]);
            assert_eq!(replacement.formers(), [former_name(&undone).unwrap()]);
        }
    }

    #[test]
    fn a_swap_that_fails_is_undone() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().canonicalize().unwrap().join(name);
        let replacement = Replacement::of(path("photos"));
        replacement.prepare("operation").unwrap();
        fs::create_dir(path("photos")).unwrap();

        let moves = [(path("photos"), path("former")), (path("missing"), path("photos"))];
        replacement.rename_all(&moves).unwrap_err();
        assert!(path("photos").exists() && !replacement.is_unfinished());
    }

    #[test]
    fn settings_of_the_host_are_told_from_data() {
        assert!(["/etc/cron.d", "/root/.ssh"].into_iter().all(configures_host));
        assert!(!["/root/app/data", "/library"].into_iter().any(configures_host));
    }

    #[test]
    fn a_path_leads_only_where_it_led_at_first() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        fs::create_dir(root.join("disk")).unwrap();
        symlink("disk", root.join("link")).unwrap();
        let locate = |path: &str, resolved: &str| {
            let [path, resolved] =
                [path, resolved].map(|path| root.join(path).display().to_string());
            let found = HostDirectory { path, resolved }.locate(&root.join("lib/pontoon"));
            found.map_err(|error| error.to_string())
        };

        assert_eq!(locate("link/new", "disk/new"), Ok(root.join("disk/new")));
        for (path, why) in
            [("link/new", "symbolic link"), ("lib", "data directory"), ("a,b", "has a comma")]
        {
            assert!(locate(path, path).unwrap_err().contains(why), "{path}");
        }
    }
}
