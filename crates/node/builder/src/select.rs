//! Finds the files that a source of `COPY` or a mount names, and hashes them for the cache. The
//! kernel resolves each path inside the root, so no symlink leads out of a context.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use pontoon_dockerfile::{Patterns, Wildcard};
use pontoon_image::{Digest, HashingStream};
use pontoon_tree::{
    Confinement, EntryKind, TreeEntry, describe_for_layer, open_handle, open_in, walk_files,
};
use rustix::fs::{Dir, OFlags};
use rustix::io::Errno;
use serde::Serialize;

use crate::disk::DiskAllowance;

/// The most paths that a wildcard stands for.
const MATCHES_MAX: usize = 500_000;
/// How many bytes are hashed before a cancellation is noticed.
const HASHED_AT_ONCE: u64 = 16 << 20;

/// Which files of a tree are wanted.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Selection {
    /// A clean path.
    pub path: String,
    /// Whether the path is a pattern.
    pub has_wildcards: bool,
    /// A pattern for the paths below it that are wanted; by default all are.
    pub included: Option<String>,
    pub excluded: Vec<String>,
}

/// A file or a directory of a selection.
pub(crate) enum Selected<'a> {
    /// What the path leads to. The entry has the last part of that path as its name.
    Top(&'a TreeEntry, &'a OwnedFd),
    /// What is below the last top, by its path from there.
    Below(&'a TreeEntry, &'a OwnedFd),
    /// A directory that is not wanted itself, but has something that is.
    Parent(&'a TreeEntry),
}

type Visitor<'v> = dyn FnMut(Selected<'_>) -> io::Result<()> + 'v;

impl Selection {
    pub(crate) fn of_path(path: &str) -> Self {
        Self { path: path.to_owned(), ..Self::default() }
    }

    /// Visits the files in a fixed order, each after its parent. A wildcard may match nothing.
    ///
    /// # Errors
    /// `NotFound` if a path without wildcards is missing.
    pub(crate) fn visit(&self, root: BorrowedFd<'_>, visit: &mut Visitor<'_>) -> io::Result<()> {
        let is_pattern = |path: &str| path.contains(['*', '?', '[']);
        if let Some(included) = self.included.as_deref().filter(|path| !is_pattern(path))
            && !is_pattern(&self.path)
        {
            let path = format!("{}/{included}", self.path);
            open(root, path.trim_start_matches('/').as_bytes(), OFlags::NOFOLLOW)?;
        }

        let paths = match self.has_wildcards && (is_pattern(&self.path) || self.path.contains('\\'))
        {
            true => matches(root, &self.path)?,
            false => vec![self.path.clone().into_bytes()],
        };
        for path in paths {
            let handle = open(root, &path, OFlags::empty())?;
            let name = path.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
            let Some(top) = describe_for_layer(handle.as_fd(), name)? else { continue };

            visit(Selected::Top(&top, &handle))?;
            if top.kind == EntryKind::Directory {
                self.visit_below(handle, visit)?;
            }
        }
        Ok(())
    }

    fn visit_below(&self, top: OwnedFd, visit: &mut Visitor<'_>) -> io::Result<()> {
        let included = Patterns::new(self.included.as_deref()).map_err(io::Error::other)?;
        let excluded =
            Patterns::new(self.excluded.iter().map(String::as_str)).map_err(io::Error::other)?;

        let mut passed: HashMap<Vec<u8>, TreeEntry> = HashMap::new();
        for found in walk_files(top) {
            let (entry, handle) = found?;
            let path = &entry.path;
            if excluded.matches(path) || (self.included.is_some() && !included.matches(path)) {
                if entry.kind == EntryKind::Directory {
                    passed.insert(path.clone(), entry);
                }
                continue;
            }

            for end in (0..path.len()).filter(|end| path[*end] == b'/') {
                passed
                    .remove(&path[..end])
                    .map_or(Ok(()), |parent| visit(Selected::Parent(&parent)))?;
            }
            visit(Selected::Below(&entry, &handle))?;
        }
        Ok(())
    }

    /// The digest of the names, attributes and content of the files, without their times.
    pub(crate) fn digest(&self, root: BorrowedFd<'_>, disk: &DiskAllowance) -> io::Result<Digest> {
        let mut hash = HashingStream::new(io::sink());
        self.visit(root, &mut |selected| {
            let (role, entry, handle) = match selected {
                Selected::Top(entry, handle) => (0, entry, Some(handle)),
                Selected::Below(entry, handle) => (1, entry, Some(handle)),
                Selected::Parent(entry) => (2, entry, None),
            };
            let TreeEntry { path, kind, mode, uid, gid, xattrs, .. } = entry;
            hash.write_all(&serde_json::to_vec(&(role, path, kind, mode, uid, gid, xattrs))?)?;

            disk.check_cancellation()?;
            let Some(file) = handle.map(content).transpose()?.flatten() else { return Ok(()) };
            let mut file = BufReader::with_capacity(128 << 10, file);
            while io::copy(&mut (&mut file).take(HASHED_AT_ONCE), &mut hash)? == HASHED_AT_ONCE {
                disk.check_cancellation()?;
            }
            Ok(())
        })?;
        Ok(hash.finish().1)
    }
}

/// Opens the file of a handle for reading; `None` if it is not a regular one.
pub(crate) fn content(handle: &OwnedFd) -> io::Result<Option<File>> {
    open_handle(handle, OFlags::RDONLY)
}

/// Opens the handle of a path.
pub(crate) fn open(root: BorrowedFd<'_>, path: &[u8], flags: OFlags) -> io::Result<OwnedFd> {
    let absolute = [b"/", path].concat();
    open_in(root, &absolute[..], OFlags::PATH | flags, Confinement::InRoot).map_err(|error| {
        let path = String::from_utf8_lossy(&absolute);
        match error {
            Errno::NOENT | Errno::NOTDIR => {
                io::Error::new(io::ErrorKind::NotFound, format!("{path:?} not found"))
            }
            other => io::Error::other(format!("{path:?}: {other}")),
        }
    })
}

/// The existing paths that match a pattern, sorted.
fn matches(root: BorrowedFd<'_>, pattern: &str) -> io::Result<Vec<Vec<u8>>> {
    let mut paths = vec![Vec::new()];
    // As in BuildKit, symlinks are followed only up to the first wildcard.
    let mut flags = OFlags::RDONLY | OFlags::DIRECTORY;
    for part in pattern.split('/') {
        let wildcard = Wildcard::new(part).map_err(io::Error::other)?;
        let mut longer = Vec::new();
        for directory in paths {
            let absolute = [b"/", &directory[..]].concat();
            let Ok(opened) = open_in(root, &absolute[..], flags, Confinement::InRoot) else {
                continue;
            };

            for entry in Dir::new(opened)? {
                let entry = entry?;
                let name = entry.file_name().to_bytes();
                if !matches!(name, b"." | b"..") && wildcard.matches(name) {
                    longer.push([&directory[..], b"/", name].concat());
                }
            }
            if longer.len() > MATCHES_MAX {
                return Err(io::Error::other(format!(
                    "{pattern:?} matches more than 500,000 paths"
                )));
            }
        }
        paths = longer;
        if matches!(wildcard, Wildcard::Expression(_)) {
            flags |= OFlags::NOFOLLOW;
        }
    }

    paths.sort_unstable();
    Ok(paths.into_iter().map(|path| path[1..].to_vec()).collect())
}
