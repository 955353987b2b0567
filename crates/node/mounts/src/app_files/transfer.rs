//! Copies an ended container's data into a volume, and links a new container to it.
//!
//! The copy is made in a directory of the volume, and moved up when it's complete. The source stays
//! until then, so an interrupted copy starts over. Nothing in the volume is deleted.

use std::ffi::{CString, OsStr};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use jiff::Timestamp;
use pontoon_files::{is_safe_file_name, remove_tree};
use pontoon_tree::{
    Confinement, CopyJob, FileTree, LocalSource, SourceUser, copy_tree, describe_handle,
    open_handle, open_in, path_of, set_handle_attributes,
};
use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, Stat, Uid, fchmod, fchown, fstat, mkdirat, openat,
    renameat, statat, symlinkat, syncfs, unlinkat,
};
use rustix::io::Errno;
use rustix::path::Arg;

use super::{MovedFiles, OWN_DIRECTORY, SQLITE_SUFFIXES};
use crate::fill::{names, open_below};

/// The directory for the copy, and in there its files and its temporary links.
const STAGING: &str = ".pontoon-moving";
const FILES: &str = "files";
const LINKS: &str = "links";
/// Begins the name of a directory with the volume's files that a copy has replaced.
const REPLACED: &str = ".pontoon-replaced-";
/// In the root of a container that has its links. It may have replaced them since.
const LINKED: &str = ".pontoon-linked";
const DIRECTORY: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY);
/// For the directories that the container didn't have. SQLite creates its logs beside the database,
/// and an entrypoint may start the app as any user. The files keep their own permissions.
const FOR_ALL_USERS: Mode = Mode::RWXU.union(Mode::RWXG).union(Mode::RWXO);

impl MovedFiles {
    /// Durably copies the files from the root filesystem of an ended container. `was_mounted` says
    /// whether that container already had a volume at the directory. Blocking.
    ///
    /// # Errors
    /// If a file can't be read or written.
    pub fn copy(&self, root: &Path, volume: &Path, was_mounted: bool) -> io::Result<()> {
        let root = OwnedFd::from(File::open(root)?);
        let volume = OwnedFd::from(File::open(volume)?);
        remove(&volume, OsStr::new(STAGING))?;
        let files = match self.stage(&root, &volume, was_mounted) {
            Ok(files) => files,
            Err(error) => {
                // A partial copy would keep the disk full.
                drop(remove(&volume, OsStr::new(STAGING)));
                return Err(error);
            }
        };

        publish(&files, &volume)?;
        if !was_mounted || self.directory == OWN_DIRECTORY {
            give_to(&volume, &fstat(&files)?)?;
        }
        remove(&volume, OsStr::new(STAGING))?;
        Ok(syncfs(&volume)?)
    }

    /// Makes the copy, and returns its directory.
    fn stage(&self, root: &OwnedFd, volume: &OwnedFd, was_mounted: bool) -> io::Result<OwnedFd> {
        let staging = create_directory(volume, STAGING)?;
        let files = create_directory(&staging, FILES)?;
        fchmod(&files, FOR_ALL_USERS)?;
        match open_in(root, self.directory.as_str(), DIRECTORY, Confinement::InRoot) {
            _ if was_mounted => {}
            Err(Errno::NOENT | Errno::NOTDIR) => {}
            source => copy_directory(source?, &staging, FILES, &staging)?,
        }
        if self.directory == OWN_DIRECTORY {
            // The copy has given it the permissions of an image's directory.
            fchmod(&files, FOR_ALL_USERS)?;
        }

        for (path, name) in self.valid_links() {
            match handle(root, path)? {
                Some((source, FileType::Directory)) => {
                    drop(create_directory(&files, name)?);
                    copy_directory(source, &files, name, &staging)?;
                }
                Some((_, FileType::RegularFile)) => copy_database(root, path, &files, name)?,
                // A link must not lead nowhere, unless SQLite creates its target.
                None if !self.databases.contains(path) && !exists(volume, name.as_str()) => {
                    fchmod(create_directory(&files, name)?, FOR_ALL_USERS)?;
                }
                // An earlier move has left a link here.
                _ => {}
            }
        }
        syncfs(volume)?;
        Ok(files)
    }

    /// Replaces the former paths with symlinks, in the root filesystem of a container that hasn't
    /// started. Blocking.
    ///
    /// # Errors
    /// If the filesystem can't be changed.
    pub fn link(&self, root: &Path) -> io::Result<()> {
        let root = OwnedFd::from(File::open(root)?);
        if self.links.is_empty() || exists(&root, LINKED) {
            return Ok(());
        }
        for (path, name) in self.valid_links() {
            let path = Path::new(path);
            let Some((parent, file)) = path.parent().zip(path.file_name()) else { continue };
            let parent = create_parents(&root, parent)?;
            remove(&parent, file)?;
            symlinkat(Path::new(&self.directory).join(name), &parent, file)?;
        }
        Ok(symlinkat(self.directory.as_str(), &root, LINKED)?)
    }

    /// Anybody who may deploy can write the label.
    fn valid_links(&self) -> impl Iterator<Item = (&String, &String)> {
        self.links.iter().filter(|(_, name)| is_safe_file_name(name))
    }
}

fn exists(directory: &OwnedFd, name: impl Arg) -> bool {
    statat(directory, name, AtFlags::SYMLINK_NOFOLLOW).is_ok()
}

/// The file at a path in a container, without following a last symlink.
fn handle(root: &OwnedFd, path: &str) -> io::Result<Option<(OwnedFd, FileType)>> {
    let handle = match open_in(root, path, OFlags::PATH | OFlags::NOFOLLOW, Confinement::InRoot) {
        Err(Errno::NOENT | Errno::NOTDIR) => return Ok(None),
        handle => handle?,
    };
    let kind = FileType::from_raw_mode(fstat(&handle)?.st_mode);
    Ok(Some((handle, kind)))
}

fn remove(directory: &OwnedFd, name: &OsStr) -> io::Result<()> {
    match unlinkat(directory, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(Errno::ISDIR) => remove_tree(&path_of(directory).join(name)),
        Err(error) => Err(error.into()),
    }
}

/// Opens a directory, which is created if it's missing.
fn create_directory(parent: &OwnedFd, name: impl AsRef<OsStr>) -> io::Result<OwnedFd> {
    let name = name.as_ref();
    match mkdirat(parent, name, Mode::RWXU) {
        Ok(()) | Err(Errno::EXIST) => {}
        Err(error) => return Err(error.into()),
    }
    open_below(parent, name)?.ok_or_else(|| io::ErrorKind::NotADirectory.into())
}

/// Opens a directory of a container. Those that its image lacks get the owner of their parent.
fn create_parents(root: &OwnedFd, path: &Path) -> io::Result<OwnedFd> {
    let mut directory = root.try_clone()?;
    for path in Vec::from_iter(path.ancestors()).into_iter().rev() {
        let Some(name) = path.file_name() else { continue };
        directory = match open_in(root, path, DIRECTORY, Confinement::InRoot) {
            Err(Errno::NOENT) => {
                let created = create_directory(&directory, name)?;
                give_to(&created, &fstat(&directory)?)?;
                created
            }
            opened => opened?,
        };
    }
    Ok(directory)
}

/// Gives a directory the owner and the permissions of another.
fn give_to(directory: &OwnedFd, like: &Stat) -> io::Result<()> {
    fchown(directory, Some(Uid::from_raw(like.st_uid)), Some(Gid::from_raw(like.st_gid)))?;
    Ok(fchmod(directory, Mode::from_raw_mode(like.st_mode & 0o7777))?)
}

fn copy_directory(
    source: OwnedFd,
    parent: &OwnedFd,
    name: &str,
    staging: &OwnedFd,
) -> io::Result<()> {
    let (copy, links) = (path_of(parent).join(name), path_of(staging).join(LINKS));
    let job = CopyJob { tree: &copy, scratch: &links, basis: None, is_quiesced: true };
    let tree = FileTree::new(source, Confinement::Strict);
    copy_tree(&mut LocalSource { tree, user: SourceUser::Stopped }, &job, &mut |_| Ok(())).map(drop)
}

/// An app that was killed has left a part of its database in a log.
fn copy_database(root: &OwnedFd, path: &str, files: &OwnedFd, name: &str) -> io::Result<()> {
    for suffix in ["", SQLITE_SUFFIXES[0], SQLITE_SUFFIXES[1]] {
        let name = format!("{name}{suffix}");
        remove(files, OsStr::new(&name))?;
        let Some((source, _)) = handle(root, &format!("{path}{suffix}"))? else { continue };
        let Some(mut content) = open_handle(&source, OFlags::RDONLY)? else { continue };

        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let mut copy = File::from(openat(files, name.as_str(), flags, Mode::RUSR | Mode::WUSR)?);
        io::copy(&mut content, &mut copy)?;
        if let Some(entry) = describe_handle(source.as_fd(), name.as_bytes())? {
            set_handle_attributes(copy.as_fd(), &entry)?;
        }
    }
    Ok(())
}

/// Moves a complete copy to the top of the volume. What has the same name there is set aside first,
/// with its logs, because SQLite would apply them to the wrong database.
fn publish(files: &OwnedFd, volume: &OwnedFd) -> io::Result<()> {
    let copied = names(files)?.collect::<io::Result<Vec<CString>>>()?;
    let replaced = format!("{REPLACED}{}", Timestamp::now().as_millisecond());
    for name in &copied {
        for suffix in [""].into_iter().chain(SQLITE_SUFFIXES) {
            let name = [name.as_bytes(), suffix.as_bytes()].concat();
            if exists(volume, name.as_slice()) {
                let replaced = create_directory(volume, &replaced)?;
                renameat(volume, name.as_slice(), &replaced, name.as_slice())?;
            }
        }
    }
    for name in &copied {
        renameat(files, name.as_c_str(), volume, name.as_c_str())?;
    }
    Ok(())
}
