//! A repository in a directory, which may be on a network's file system.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use pontoon_files::sync_dir;
use pontoon_tree::path_of;
use rustic_core::Id;
use rustix::fs::{Mode, OFlags};
use sha2::{Digest, Sha256};
use tempfile::{NamedTempFile, TempPath};

use super::pace::{PIECE, Pace};
use super::{Listed, READ_BYTES_MAX, Storage};
use crate::error::{Error, Reason, Result};

/// Where files are until they are whole. restic does not look there.
const TEMPORARY: &str = "tmp";
/// No write takes this long.
const TEMPORARY_AGE_MAX: Duration = Duration::from_mins(60);

pub(super) struct Directory {
    path: PathBuf,
    /// Opened once, so that nothing is written to the mount point if its disk is unmounted.
    root: Arc<OnceLock<File>>,
    pace: Pace,
    stall_time: Duration,
}

impl Directory {
    pub(super) fn new(path: &Path, pace: Pace, stall_time: Duration) -> Self {
        Self { path: path.to_owned(), root: Arc::default(), pace, stall_time }
    }

    /// Runs `work` on a thread that is left behind if the file system hangs.
    fn watched<T: Send + 'static>(
        &self,
        action: &str,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let (sender, receiver) = mpsc::channel();
        thread::Builder::new().spawn(move || sender.send(work()).ok()).map_err(Error::crashed)?;

        let result = receiver.recv_timeout(self.stall_time);
        let result = result.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()));
        result.map_err(|cause| {
            let (reason, advice) = diagnose(cause.kind());
            Error::new(reason, format!("{action} {}: {cause}; {advice}", self.path.display()))
        })
    }

    /// Like `watched`, and gives `work` a path to the open root.
    fn in_root<T: Send + 'static>(
        &self,
        action: &str,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let (path, root) = (self.path.clone(), Arc::clone(&self.root));
        self.watched(action, move || {
            if let Some(root) = root.get() {
                return work(&path_of(root));
            }
            let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
            let opened = rustix::fs::open(&path, flags, Mode::empty())?;
            work(&path_of(root.get_or_init(|| opened.into())))
        })
    }

    fn put(&self, path: &str, content: Bytes, replace: bool) -> Result<()> {
        for piece in content.chunks(PIECE) {
            thread::sleep(self.pace.delay(piece.len(), Instant::now()));
        }

        let path = path.to_owned();
        self.in_root("write to", move |root| {
            let (path, temporary) = (root.join(path), root.join(TEMPORARY));
            let parent = path.parent().unwrap_or(root);
            make_directories(&temporary)?;
            make_directories(parent)?;

            let mut file = NamedTempFile::new_in(temporary)?;
            file.as_file_mut().write_all(&content)?;
            file.as_file().sync_all()?;
            let moved = if replace { file.persist(&path) } else { file.persist_noclobber(&path) };
            match moved {
                Err(failed) if failed.error.kind() != ErrorKind::AlreadyExists => Err(failed.error),
                _ => sync_dir(parent),
            }
        })
    }

    pub(super) fn temporary_path(name: &str) -> String {
        format!("{TEMPORARY}/{name}")
    }

    /// Adds a piece to a temporary file. The offset 0 starts the file again.
    pub(super) fn append(&self, temporary: &str, offset: u64, piece: Vec<u8>) -> Result<()> {
        if offset >= READ_BYTES_MAX {
            return Err(Error::new(Reason::Invalid, "an uploaded file is over the limit of 1 GiB"));
        }
        let temporary = temporary.to_owned();
        let length = self.in_root("write to", move |root| {
            make_directories(&root.join(TEMPORARY))?;
            let mut options = File::options();
            options.write(true).create(true).truncate(offset == 0).mode(0o600);
            let file = options.open(root.join(temporary))?;
            let length = file.metadata()?.len();
            if length == offset {
                file.write_all_at(&piece, offset)?;
            }
            Ok(length)
        })?;
        if length == offset {
            return Ok(());
        }
        let message = format!(
            "an upload continues at byte {offset}, but the target has {length} bytes of the file; \
             run the backup again"
        );
        Err(Error::new(Reason::Invalid, message))
    }

    /// Gives a temporary file its path, durably, if its content has this hash. A file that is
    /// already there stays as it is. Returns whether there was none.
    pub(super) fn commit(&self, temporary: &str, path: &str, id: Id) -> Result<bool> {
        let (temporary, path) = (temporary.to_owned(), path.to_owned());
        let is_new = self.in_root("write to", move |root| {
            let temporary = TempPath::try_from_path(root.join(temporary))?;
            let mut file = File::open(&temporary)?;
            if hash_of(&mut file)? != id {
                return Ok(None);
            }
            file.sync_all()?;

            let path = root.join(path);
            let parent = path.parent().unwrap_or(root);
            make_directories(parent)?;
            let is_new = match temporary.persist_noclobber(&path) {
                Ok(()) => true,
                Err(failed) if failed.error.kind() == ErrorKind::AlreadyExists => false,
                Err(failed) => return Err(failed.error),
            };
            sync_dir(parent).map(|()| Some(is_new))
        })?;
        is_new.ok_or_else(|| Error::new(Reason::Invalid, "an upload doesn't match its hash"))
    }
}

impl Storage for Directory {
    fn prepare(&self) -> Result<()> {
        let path = self.path.clone();
        self.watched("create", move || make_directory(&path))
    }

    fn list(&self, directory: &str, limit: usize) -> Result<Vec<Listed>> {
        let (mut files, mut directories) = (Vec::new(), vec![directory.to_owned()]);
        while let Some(directory) = directories.pop().filter(|_| files.len() < limit) {
            let (found, below) = self.in_root("list", move |root| list_one(root, &directory))?;
            files.extend(found);
            directories.extend(below);
        }
        files.truncate(limit);
        Ok(files)
    }

    /// As in a bucket, a directory without files doesn't count. A prune leaves such directories.
    fn children(&self, directory: &str) -> Result<BTreeSet<String>> {
        let listed = directory.to_owned();
        let (files, directories) = self.in_root("list", move |root| list_one(root, &listed))?;
        let mut paths = Vec::from_iter(files.into_iter().map(|file| file.path));
        for path in directories {
            if !self.list(&path, 1)?.is_empty() {
                paths.push(path);
            }
        }
        Ok(paths.iter().filter_map(|path| path.rsplit('/').next()).map(str::to_owned).collect())
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        let (path, range) = (path.to_owned(), range.unwrap_or(0..READ_BYTES_MAX));
        self.in_root("read from", move |root| {
            let Some(mut file) = if_found(File::open(root.join(path)))? else { return Ok(None) };
            let length = range.end.min(file.metadata()?.len()).saturating_sub(range.start);
            let mut content = Vec::with_capacity(length as usize);
            file.seek(SeekFrom::Start(range.start))?;
            file.take(length).read_to_end(&mut content)?;
            Ok(Some(content.into()))
        })
    }

    fn write(&self, path: &str, content: Bytes) -> Result<()> {
        self.put(path, content, true)
    }

    fn create(&self, path: &str, content: Bytes) -> Result<()> {
        self.put(path, content, false)
    }

    fn remove(&self, path: &str) -> Result<()> {
        let path = path.to_owned();
        self.in_root("remove from", move |root| {
            let path = root.join(path);
            if_found(fs::remove_file(&path))?;
            if_found(sync_dir(path.parent().unwrap_or(root))).map(drop)
        })
    }

    fn sweep(&self) -> Result<()> {
        let is_old =
            |file: &Listed| file.modified.elapsed().is_ok_and(|age| age > TEMPORARY_AGE_MAX);
        let files = self.list(TEMPORARY, usize::MAX)?;
        files.into_iter().filter(is_old).try_for_each(|file| self.remove(&file.path))
    }
}

fn hash_of(file: &mut File) -> io::Result<Id> {
    let mut hasher = Sha256::new();
    let mut buffer = vec![0; 256 << 10];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(Id::new(hasher.finalize().into())),
            count => hasher.update(&buffer[..count]),
        }
    }
}

fn diagnose(kind: ErrorKind) -> (Reason, &'static str) {
    match kind {
        ErrorKind::NotFound | ErrorKind::NotADirectory => {
            (Reason::NoRepository, "check the path, and that its disk is mounted")
        }
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
            (Reason::Full, "make room there, or keep fewer backups and run `pontoon backup prune`")
        }
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => {
            (Reason::Denied, "check its permissions, and the options of its mount")
        }
        ErrorKind::TimedOut => (Reason::Stalled, "check its disk or its server"),
        _ => (Reason::Unreachable, "check its disk or its server"),
    }
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// The files and the directories in a directory, without what file systems keep there.
fn list_one(root: &Path, directory: &str) -> io::Result<(Vec<Listed>, Vec<String>)> {
    let (mut files, mut directories) = (Vec::new(), Vec::new());
    for entry in if_found(fs::read_dir(root.join(directory)))?.into_iter().flatten() {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with('.') && directory != TEMPORARY || name == "lost+found" {
            continue;
        }

        let Some(about) = if_found(entry.metadata())? else { continue };
        let path = if directory.is_empty() { name } else { format!("{directory}/{name}") };
        if about.is_dir() {
            directories.push(path);
        } else {
            files.push(Listed { path, size: about.len(), modified: about.modified()? });
        }
    }
    Ok((files, directories))
}

/// Makes a directory of the repository, and those above it.
fn make_directories(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    path.parent().map_or(Ok(()), make_directories)?;
    make_directory(path)
}

fn make_directory(path: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        made => made.and_then(|()| sync_dir(path.parent().unwrap_or(path))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejected_upload_names_its_cause() {
        let dir = tempfile::tempdir().unwrap();
        let directory = Directory::new(dir.path(), Pace::new(None).unwrap(), TEMPORARY_AGE_MAX);
        let append = |offset| directory.append(&Directory::temporary_path("a"), offset, vec![0; 4]);

        append(0).unwrap();
        assert!(append(8).unwrap_err().message.contains("byte 8, but the target has 4 bytes"));
        assert!(append(READ_BYTES_MAX).unwrap_err().message.contains("1 GiB"));
        append(4).unwrap();
    }
}
