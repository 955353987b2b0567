//! Finds the sockets in the registry, and learns of changes from inotify.

use std::collections::BTreeSet;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use tokio::net::unix::pipe::Receiver;
use tracing::warn;

use crate::KubeletDir;

/// How many entries of the registry are looked at, and how many levels of directories.
const ENTRIES_MAX: usize = 1024;
const DEPTH_MAX: usize = 4;
/// The pause after a change, so that a plugin which makes many cannot keep the node busy.
const PAUSE: Duration = Duration::from_millis(20);
/// The interval between two looks if inotify cannot be used: a host allows few instances.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

const CHANGES: WatchFlags = WatchFlags::CREATE
    .union(WatchFlags::DELETE)
    .union(WatchFlags::MOVED_FROM)
    .union(WatchFlags::MOVED_TO)
    .union(WatchFlags::DELETE_SELF)
    .union(WatchFlags::MOVE_SELF);

/// Tells a socket from an earlier one at its path, whose inode it may have got.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SocketId {
    pub path: PathBuf,
    inode: u64,
    modified: (i64, i64),
}

/// Watches the registry of a kubelet's directory.
pub(super) struct SocketWatch {
    dir: KubeletDir,
    /// Its events are read like the bytes of a pipe.
    inotify: Option<Arc<Receiver>>,
    /// Whether inotify watches all directories.
    is_complete: bool,
    has_warned: bool,
}

impl SocketWatch {
    pub(super) fn new(dir: KubeletDir) -> Self {
        let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok();
        let inotify =
            inotify.and_then(|fd| Receiver::from_owned_fd_unchecked(fd).ok()).map(Arc::new);
        Self { dir, inotify, is_complete: false, has_warned: false }
    }

    /// The sockets that exist now.
    pub(super) async fn list(&mut self) -> BTreeSet<SocketId> {
        let (dir, inotify) = (self.dir.clone(), self.inotify.clone());
        let scan = move || {
            if !dir.registry().exists() {
                dir.create()?;
            }
            scan(&dir.registry(), inotify.as_deref())
        };

        let found = pontoon_blocking::spawn(scan).await.unwrap_or_else(|error| Err(error.into()));
        if let Err(error) = &found
            && !std::mem::replace(&mut self.has_warned, true)
        {
            warn!(path = %self.dir.registry().display(), %error, "cannot look for plugins");
        }
        let (sockets, is_complete) = found.unwrap_or_default();
        self.is_complete = is_complete;
        sockets
    }

    /// Waits until the sockets may differ from the last list.
    pub(super) async fn changed(&self) {
        let Some(inotify) = self.inotify.as_ref().filter(|_| self.is_complete) else {
            return tokio::time::sleep(POLL_INTERVAL).await;
        };
        if inotify.readable().await.is_err() {
            return tokio::time::sleep(POLL_INTERVAL).await;
        }

        tokio::time::sleep(PAUSE).await;
        // The next list makes up for all events, so they need not be parsed.
        let mut events = vec![0_u8; 4096];
        while inotify.try_read(&mut events).is_ok_and(|n| n > 0) {}
    }
}

/// Lists the sockets, and says whether inotify watches every directory. A directory is watched
/// before it is read, so no socket is missed. Blocking.
fn scan(registry: &Path, inotify: Option<&Receiver>) -> io::Result<(BTreeSet<SocketId>, bool)> {
    let (mut sockets, mut is_complete, mut budget) = (BTreeSet::new(), true, ENTRIES_MAX);
    let mut directories = vec![(registry.to_owned(), 1)];
    while let Some((directory, depth)) = directories.pop() {
        is_complete &=
            inotify.is_some_and(|fd| inotify::add_watch(fd, &directory, CHANGES).is_ok());
        let entries = match fs::read_dir(&directory) {
            Err(_) if depth > 1 => continue,
            entries => entries?,
        };

        for entry in entries.flatten().take(budget) {
            budget -= 1;
            let is_hidden = entry.file_name().as_encoded_bytes().starts_with(b".");
            let Some(found) = entry.metadata().ok().filter(|_| !is_hidden) else { continue };
            if found.file_type().is_socket() {
                let modified = (found.mtime(), found.mtime_nsec());
                sockets.insert(SocketId { path: entry.path(), inode: found.ino(), modified });
            } else if found.is_dir() && depth < DEPTH_MAX {
                directories.push((entry.path(), depth + 1));
            }
        }
    }
    Ok((sockets, is_complete))
}
