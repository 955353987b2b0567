//! Writes what `COPY`, `ADD` and `WORKDIR` add to a root filesystem.

use std::io::{self, Read, Seek};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;

use jiff::Timestamp;
use pontoon_container::resolve_targets;
use pontoon_dockerfile::{CopyFiles, ModeChange};
use pontoon_tree::{EntryKind, Graft, TreeEntry, path_of, read_text};

use crate::archive;
use crate::disk::{Counted, ENTRY_BYTES, Tally};
use crate::select::{Selected, Selection, content};

/// Adds files at one destination of a root filesystem.
pub(crate) struct Copier<'a> {
    root: BorrowedFd<'a>,
    graft: Graft,
    /// Relative to the root, and without symlinks.
    destination: Vec<u8>,
    is_into_directory: bool,
    owner: Option<(u32, u32)>,
    mode: Option<&'a ModeChange>,
    tally: Tally<'a>,
    /// What the user should know.
    warnings: Vec<String>,
}

impl<'a> Copier<'a> {
    pub(crate) fn new(
        root: BorrowedFd<'a>,
        copy: &'a CopyFiles,
        tally: Tally<'a>,
    ) -> io::Result<Self> {
        let resolved =
            resolve_targets(&path_of(&root), &[&copy.destination])?.pop().unwrap_or_default();
        let destination = resolved.into_os_string().into_vec().into_iter().skip(1).collect();

        let mut warnings = Vec::new();
        let owner = copy.owner.as_ref().map(|owner| {
            owner_ids(
                owner,
                &read_text(root, "/etc/passwd"),
                &read_text(root, "/etc/group"),
                &mut warnings,
            )
        });

        let (graft, is_into_directory, mode) =
            (Graft::new(root)?, copy.is_into_directory, copy.mode.as_ref());
        Ok(Self { root, graft, destination, is_into_directory, owner, mode, tally, warnings })
    }

    /// Copies the files of a selection, and the content of its directories.
    pub(crate) fn copy(
        &mut self,
        from: BorrowedFd<'_>,
        selection: &Selection,
        unpacks: bool,
    ) -> io::Result<()> {
        selection.visit(from, &mut |selected| match selected {
            Selected::Top(entry, _) if entry.kind == EntryKind::Directory => {
                self.create_destination()
            }
            Selected::Top(_, handle) if unpacks && self.unpack(handle)? => Ok(()),
            Selected::Top(entry, handle) => {
                let path = self.place_of_file(&entry.path)?;
                self.add(path, entry, Some(handle))
            }
            Selected::Below(entry, handle) => {
                self.add(self.below(&entry.path), entry, Some(handle))
            }
            Selected::Parent(entry) if self.graft.is_directory(&self.below(&entry.path)) => Ok(()),
            Selected::Parent(entry) => self.add(self.below(&entry.path), entry, None),
        })
    }

    /// Copies what a path leads to, with its own attributes even if it is a directory.
    pub(crate) fn duplicate(&mut self, from: BorrowedFd<'_>, path: &str) -> io::Result<()> {
        Selection::of_path(path).visit(from, &mut |selected| match selected {
            Selected::Top(entry, handle) => self.add(self.destination.clone(), entry, Some(handle)),
            Selected::Below(entry, handle) => {
                self.add(self.below(&entry.path), entry, Some(handle))
            }
            Selected::Parent(_) => Ok(()),
        })
    }

    pub(crate) fn write(&mut self, name: &str, text: &str) -> io::Result<()> {
        let path = self.place_of_file(name.as_bytes())?;
        let entry =
            self.changed(new_entry(path, EntryKind::File { size: text.len() as u64 }, 0o644));
        self.graft.add(&entry, &mut text.as_bytes())
    }

    /// Creates the destination as a directory.
    pub(crate) fn create_destination(&mut self) -> io::Result<()> {
        self.create_directories(self.destination.clone(), self.mode)
    }

    /// Returns the warnings.
    pub(crate) fn finish(self) -> io::Result<Vec<String>> {
        self.graft.finish().map(|()| self.warnings)
    }

    fn create_directories(&mut self, path: Vec<u8>, mode: Option<&ModeChange>) -> io::Result<()> {
        let mode = mode.and_then(ModeChange::number).unwrap_or(0o755);
        let (uid, gid) = self.owner.unwrap_or_default();
        let entry = TreeEntry { uid, gid, ..new_entry(path, EntryKind::Directory, mode) };
        self.graft.create_directories(&entry, self.owner.is_some())
    }

    fn below(&self, path: &[u8]) -> Vec<u8> {
        if self.destination.is_empty() {
            path.to_vec()
        } else {
            [&self.destination, &b"/"[..], path].concat()
        }
    }

    /// The path of a single file, whose directory is created.
    fn place_of_file(&mut self, name: &[u8]) -> io::Result<Vec<u8>> {
        let is_directory = self.is_into_directory || self.graft.is_directory(&self.destination);
        let path = if is_directory { self.below(name) } else { self.destination.clone() };

        let parent = path.iter().rposition(|byte| *byte == b'/').unwrap_or(0);
        self.create_directories(path[..parent].to_vec(), self.mode).map(|()| path)
    }

    /// An entry with the owner and the mode that the instruction wants.
    fn changed(&self, mut entry: TreeEntry) -> TreeEntry {
        (entry.uid, entry.gid) = self.owner.unwrap_or((entry.uid, entry.gid));
        if let Some(change) = self.mode {
            entry.mode = change.apply(entry.mode, entry.kind == EntryKind::Directory);
        }
        entry
    }

    fn add(
        &mut self,
        path: Vec<u8>,
        source: &TreeEntry,
        handle: Option<&OwnedFd>,
    ) -> io::Result<()> {
        self.tally.add(ENTRY_BYTES)?;
        let entry = self.changed(TreeEntry { path, ..source.clone() });

        match handle.map(content).transpose()?.flatten() {
            Some(file) => self.graft.add(&entry, &mut Counted(file, &mut self.tally)),
            None => self.graft.add(&entry, &mut io::empty()),
        }
    }

    /// Unpacks a file if it is an archive, and returns whether it is.
    fn unpack(&mut self, handle: &OwnedFd) -> io::Result<bool> {
        let Some(mut file) = content(handle)? else { return Ok(false) };
        if !archive::is_archive(&mut file.by_ref()) {
            return Ok(false);
        }

        self.create_directories(self.destination.clone(), None)?;
        file.rewind()?;
        let destination = String::from_utf8_lossy(&self.destination);
        archive::unpack(&mut file, (self.root, &destination), self.owner, &mut self.tally)?;
        // The archive may have replaced a directory that the graft has open.
        std::mem::replace(&mut self.graft, Graft::new(self.root)?).finish().map(|()| true)
    }
}

/// An entry of root, with the present time.
fn new_entry(path: Vec<u8>, kind: EntryKind, mode: u32) -> TreeEntry {
    let mtime = (Timestamp::now().as_second(), 0);
    TreeEntry {
        path,
        kind,
        mode,
        uid: 0,
        gid: 0,
        mtime,
        xattrs: Vec::new(),
        linked_inode: None,
        allocated: 0,
    }
}

/// Looks up `USER[:GROUP]`. A number alone stands for both, and as in BuildKit an unknown name
/// changes nothing.
fn owner_ids(owner: &str, users: &str, groups: &str, warnings: &mut Vec<String>) -> (u32, u32) {
    let mut look_up = |name: &str, table: &str, file: &str| -> Option<(u32, u32)> {
        if let Some(id) = name.parse().ok().or((name == "root").then_some(0)) {
            return Some((id, id));
        }
        let line = table.lines().find(|line| line.split(':').next() == Some(name));
        let mut ids = line.unwrap_or_default().split(':').skip(2).map(|id| id.parse().ok());
        let found = ids.next().flatten().map(|id| (id, ids.next().flatten().unwrap_or(id)));
        warnings.extend(
            found
                .is_none()
                .then(|| format!("{file} has no {name:?}, which is ignored as an owner")),
        );
        found
    };

    let (user, group) = owner.split_once(':').unwrap_or((owner, ""));
    let (uid, gid) = look_up(user, users, "/etc/passwd").unwrap_or_default();
    let group = Some(group).filter(|group| !group.is_empty());
    (uid, group.and_then(|group| look_up(group, groups, "/etc/group")).map_or(gid, |(gid, _)| gid))
}

#[cfg(test)]
mod tests;
