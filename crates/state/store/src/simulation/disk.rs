//! A simulated disk. A power loss discards some or all unsynced writes. The disk can be full, and
//! the process can run out of file descriptors.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use super::dice::Dice;

const SECTOR: usize = 512;

/// With less free space than this, changing a directory can fail.
const BLOCK: u64 = 4096;

/// A disk; it survives the processes that use it.
#[derive(Debug)]
pub(crate) struct Disk {
    inner: Mutex<DiskState>,
}

#[derive(Debug)]
struct DiskState {
    /// Directory entries as programs see them: inode numbers by path.
    names: BTreeMap<PathBuf, usize>,
    /// Directory entries that survive a power loss.
    durable: BTreeMap<PathBuf, usize>,
    /// Changes of directory entries that were not synced.
    unsynced: Vec<NameChange>,
    inodes: Vec<Inode>,
    dice: Dice,
    /// Capacity in bytes; `None` is unlimited.
    capacity: Option<u64>,
    /// How many more files and directories can be opened; `None` is unlimited.
    handles: Option<u64>,
    /// The number of changes until the process crashes, and the function that kills it.
    crash: Option<(u64, fn())>,
    /// The process has died, so writes fail.
    frozen: bool,
    /// Syncs report success without syncing.
    skips_syncs: bool,
    /// Number of file syncs.
    syncs: u64,
}

/// The content of a file.
#[derive(Debug, Default)]
struct Inode {
    /// The content as programs see it.
    data: Vec<u8>,
    /// The synced content.
    durable: Vec<u8>,
    /// Changes since the last sync.
    unsynced: Vec<FileChange>,
}

#[derive(Debug)]
enum FileChange {
    Write { at: usize, bytes: Vec<u8> },
    Len(usize),
}

#[derive(Clone, Debug)]
enum NameChange {
    Add(PathBuf, usize),
    Remove(PathBuf),
    Rename(PathBuf, PathBuf),
}

impl NameChange {
    fn dir(&self) -> Option<&Path> {
        match self {
            NameChange::Add(path, _) | NameChange::Remove(path) | NameChange::Rename(path, _) => {
                path.parent()
            }
        }
    }

    fn apply(&self, names: &mut BTreeMap<PathBuf, usize>) {
        match self {
            NameChange::Add(path, inode) => {
                names.insert(path.clone(), *inode);
            }
            NameChange::Remove(path) => {
                names.remove(path);
            }
            NameChange::Rename(from, to) => {
                if let Some(inode) = names.remove(from) {
                    names.insert(to.clone(), inode);
                }
            }
        }
    }
}

/// Cuts the content of a file, or extends it with zeros. Copies those, since `Vec::resize` writes
/// one by one in a debug build, which takes milliseconds for a segment.
fn set_len(data: &mut Vec<u8>, len: usize) {
    match len.checked_sub(data.len()) {
        Some(added) => data.extend_from_slice(&vec![0; added]),
        None => data.truncate(len),
    }
}

impl FileChange {
    fn apply(&self, data: &mut Vec<u8>) {
        match self {
            FileChange::Len(len) => set_len(data, *len),
            FileChange::Write { at, bytes } => {
                if data.len() < at + bytes.len() {
                    set_len(data, at + bytes.len());
                }
                data[*at..at + bytes.len()].copy_from_slice(bytes);
            }
        }
    }
}

impl Inode {
    /// Applies a power loss: some sectors of the unsynced writes survive, or all, or none.
    fn after_power_loss(&mut self, dice: &mut Dice) {
        let percent = [0, 50, 90, 100][usize::try_from(dice.between(0..4)).unwrap_or(0)];
        let mut data = std::mem::take(&mut self.durable);
        for change in self.unsynced.drain(..) {
            match &change {
                FileChange::Len(_) if dice.chance(percent) => change.apply(&mut data),
                // If a change of length is lost, all later writes are lost as well.
                FileChange::Len(_) => break,
                FileChange::Write { at, bytes } => {
                    let mut from = *at;
                    while from < at + bytes.len() {
                        let to = ((from / SECTOR + 1) * SECTOR).min(at + bytes.len());
                        if dice.chance(percent) {
                            let bytes = bytes[from - at..to - at].to_vec();
                            FileChange::Write { at: from, bytes }.apply(&mut data);
                        }
                        from = to;
                    }
                }
            }
        }
        self.durable.clone_from(&data);
        self.data = data;
    }
}

impl DiskState {
    fn used(&self) -> u64 {
        self.names.values().map(|inode| self.inodes[*inode].data.len() as u64).sum()
    }

    fn free(&self) -> u64 {
        self.capacity.map_or(u64::MAX, |all| all.saturating_sub(self.used()))
    }

    /// Called before every change.
    fn before_change(&mut self) -> io::Result<()> {
        if let Some((changes, kill)) = &mut self.crash {
            *changes = changes.saturating_sub(1);
            if *changes == 0 {
                kill();
                self.crash = None;
                self.frozen = true;
            }
        }
        if self.frozen { Err(io::Error::other("the process has died")) } else { Ok(()) }
    }

    /// Called before a file or directory is opened.
    fn before_open(&mut self) -> io::Result<()> {
        match &mut self.handles {
            None => Ok(()),
            Some(0) => Err(rustix::io::Errno::MFILE.into()),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
        }
    }

    /// Called before a directory entry is created, and before a directory is synced.
    fn before_naming(&mut self) -> io::Result<()> {
        let full = self.free() < BLOCK && self.dice.chance(30);
        if full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn change_names(&mut self, change: NameChange) {
        change.apply(&mut self.names);
        self.unsynced.push(change);
    }
}

impl Disk {
    pub(crate) fn new(dice: Dice) -> Arc<Disk> {
        Arc::new(Disk {
            inner: Mutex::new(DiskState {
                names: BTreeMap::new(),
                durable: BTreeMap::new(),
                unsynced: Vec::new(),
                inodes: Vec::new(),
                dice,
                capacity: None,
                handles: None,
                crash: None,
                frozen: false,
                skips_syncs: false,
                syncs: 0,
            }),
        })
    }

    fn inner(&self) -> MutexGuard<'_, DiskState> {
        self.inner.lock()
    }

    /// Calls `kill`, which must kill the process, at its `changes`th change of the disk from now
    /// on.
    pub(crate) fn crash_after(&self, changes: u64, kill: fn()) {
        self.inner().crash = Some((changes.max(1), kill));
    }

    /// Cancels [`Disk::crash_after`].
    pub(crate) fn cancel_crash(&self) {
        self.inner().crash = None;
    }

    /// Accepts writes again, for the next process on the machine.
    pub(crate) fn unfreeze(&self) {
        self.inner().frozen = false;
    }

    /// Limits the free space to `bytes`; `None` removes the limit.
    pub(crate) fn leave_space(&self, bytes: Option<u64>) {
        let mut inner = self.inner();
        inner.capacity = bytes.map(|bytes| inner.used() + bytes);
    }

    /// Limits how many more files the process can open; `None` removes the limit. Open files stay
    /// usable.
    pub(crate) fn leave_handles(&self, handles: Option<u64>) {
        self.inner().handles = handles;
    }

    /// Free bytes.
    pub(crate) fn free_space(&self) -> u64 {
        self.inner().free()
    }

    /// Number of file syncs.
    pub(crate) fn syncs(&self) -> u64 {
        self.inner().syncs
    }

    /// From now on syncs succeed without syncing.
    pub(crate) fn skip_syncs(&self) {
        self.inner().skips_syncs = true;
    }

    /// Applies a power loss. No process may be using the disk.
    pub(crate) fn lose_power(&self) {
        let mut inner = self.inner();
        let inner = &mut *inner;
        inner.crash = None;
        inner.frozen = false;
        if inner.skips_syncs {
            // Everything since the last real sync is lost. If only a part were, the files would not
            // match, and the store would not open.
            inner.unsynced.clear();
            inner.inodes.iter_mut().for_each(|inode| inode.unsynced.clear());
        }
        let dirs: BTreeSet<PathBuf> =
            inner.unsynced.iter().filter_map(|change| change.dir().map(Path::to_owned)).collect();
        for dir in dirs {
            let changes = inner.unsynced.iter().filter(|change| change.dir() == Some(&dir));
            let changes: Vec<NameChange> = changes.cloned().collect();
            let survivors = inner.dice.between(0..changes.len() as u64 + 1);
            for change in changes.iter().take(usize::try_from(survivors).unwrap_or(0)) {
                change.apply(&mut inner.durable);
            }
        }
        inner.unsynced.clear();
        inner.names = inner.durable.clone();
        for inode in &mut inner.inodes {
            inode.after_power_loss(&mut inner.dice);
        }
    }

    pub(crate) fn create(self: &Arc<Disk>, path: &Path) -> io::Result<SimulatedFile> {
        let mut inner = self.inner();
        inner.before_open()?;
        inner.before_change()?;
        let inode = match inner.names.get(path) {
            Some(inode) => {
                let inode = *inode;
                inner.inodes[inode].data.clear();
                inner.inodes[inode].unsynced.push(FileChange::Len(0));
                inode
            }
            None => {
                inner.before_naming()?;
                let inode = inner.inodes.len();
                inner.inodes.push(Inode::default());
                inner.change_names(NameChange::Add(path.to_owned(), inode));
                inode
            }
        };
        drop(inner);
        Ok(SimulatedFile { disk: Arc::clone(self), inode, at: 0 })
    }

    pub(crate) fn open(self: &Arc<Disk>, path: &Path) -> io::Result<SimulatedFile> {
        let mut inner = self.inner();
        inner.before_open()?;
        let inode = inner.names.get(path).copied();
        drop(inner);
        let inode = inode.ok_or(io::ErrorKind::NotFound)?;
        Ok(SimulatedFile { disk: Arc::clone(self), inode, at: 0 })
    }

    pub(crate) fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let mut inner = self.inner();
        inner.before_open()?;
        let inode = inner.names.get(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(inner.inodes[*inode].data.clone())
    }

    pub(crate) fn exists(&self, path: &Path) -> io::Result<bool> {
        Ok(self.inner().names.contains_key(path))
    }

    pub(crate) fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut inner = self.inner();
        inner.before_change()?;
        if !inner.names.contains_key(from) {
            return Err(io::ErrorKind::NotFound.into());
        }
        inner.before_naming()?;
        inner.change_names(NameChange::Rename(from.to_owned(), to.to_owned()));
        Ok(())
    }

    pub(crate) fn remove(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.inner();
        inner.before_change()?;
        if !inner.names.contains_key(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        inner.change_names(NameChange::Remove(path.to_owned()));
        Ok(())
    }

    pub(crate) fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let mut inner = self.inner();
        inner.before_open()?;
        Ok(inner.names.keys().filter(|path| path.parent() == Some(dir)).cloned().collect())
    }

    pub(crate) fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut inner = self.inner();
        inner.before_open()?;
        inner.before_change()?;
        inner.before_naming()?;
        if inner.skips_syncs {
            return Ok(());
        }
        let inner = &mut *inner;
        let (synced, left) = std::mem::take(&mut inner.unsynced)
            .into_iter()
            .partition(|change| change.dir() == Some(dir));
        inner.unsynced = left;
        let synced: Vec<NameChange> = synced;
        synced.iter().for_each(|change| change.apply(&mut inner.durable));
        Ok(())
    }
}

/// An open file of a simulated disk.
#[derive(Debug)]
pub(crate) struct SimulatedFile {
    disk: Arc<Disk>,
    inode: usize,
    /// Offset of the next sequential read or write.
    at: u64,
}

impl SimulatedFile {
    pub(crate) fn write_all_at(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        let mut inner = self.disk.inner();
        inner.before_change()?;
        let at = usize::try_from(at).map_err(io::Error::other)?;
        let end = at + bytes.len();
        let grows = end.saturating_sub(inner.inodes[self.inode].data.len()) as u64;
        let missing = usize::try_from(grows.saturating_sub(inner.free())).unwrap_or(0);
        let fits = bytes.len().saturating_sub(missing);
        let change = FileChange::Write { at, bytes: bytes[..fits].to_vec() };
        let inode = &mut inner.inodes[self.inode];
        if fits > 0 {
            change.apply(&mut inode.data);
            inode.unsynced.push(change);
        }
        if missing > 0 { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    pub(crate) fn read_exact_at(&self, bytes: &mut [u8], at: u64) -> io::Result<()> {
        let inner = self.disk.inner();
        let at = usize::try_from(at).map_err(io::Error::other)?;
        let data = &inner.inodes[self.inode].data;
        let found = data.get(at..at + bytes.len()).ok_or(io::ErrorKind::UnexpectedEof)?;
        bytes.copy_from_slice(found);
        Ok(())
    }

    pub(crate) fn set_len(&self, len: u64) -> io::Result<()> {
        let mut inner = self.disk.inner();
        inner.before_change()?;
        let change = FileChange::Len(usize::try_from(len).map_err(io::Error::other)?);
        let inode = &mut inner.inodes[self.inode];
        change.apply(&mut inode.data);
        inode.unsynced.push(change);
        Ok(())
    }

    pub(crate) fn len(&self) -> io::Result<u64> {
        Ok(self.disk.inner().inodes[self.inode].data.len() as u64)
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        let mut inner = self.disk.inner();
        inner.before_change()?;
        inner.syncs += 1;
        if inner.skips_syncs {
            return Ok(());
        }
        let inode = &mut inner.inodes[self.inode];
        for change in std::mem::take(&mut inode.unsynced) {
            change.apply(&mut inode.durable);
        }
        Ok(())
    }

    pub(crate) fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let inner = self.disk.inner();
        let data = &inner.inodes[self.inode].data;
        let at = usize::try_from(self.at).map_err(io::Error::other)?.min(data.len());
        let len = bytes.len().min(data.len() - at);
        bytes[..len].copy_from_slice(&data[at..at + len]);
        drop(inner);
        self.at += len as u64;
        Ok(len)
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all_at(bytes, self.at)?;
        self.at += bytes.len() as u64;
        Ok(bytes.len())
    }
}
