//! Writes a tree as a tar archive.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{OFlags, readlinkat, symlinkat};
use rustix::io::Errno;

use crate::content::{CHUNK, next_data, read_at};
use crate::entry::{EntryKind, InodeId, TreeEntry, join, split_path};
use crate::error::{changed_error, in_entry, invalid, mount_error};
use crate::overlay::{OPAQUE_NAME, WHITEOUT, WHITEOUT_PREFIX, is_opaque, refers_to_lower_layer};
use crate::root::{Confinement, FileTree, open_regular, path_of, read_entry};
use crate::tar_writer::{BLOCK, Member, TarFormat, TarWriter};
use crate::walker::{TreeWalker, Visit, Walk, walk_files};

/// A file with more parts between its holes is written with zeros instead of holes.
const FRAGMENTS_MAX: usize = 1_000_000;

/// Packs a volume to which nothing writes, with holes and all attributes, in the POSIX format.
/// `scratch` is an empty directory.
///
/// # Errors
/// When the tree cannot be read, has changed, or the output fails.
pub fn pack_volume(tree: &FileTree, scratch: &Path, output: &mut dyn Write) -> io::Result<()> {
    let packer = Packer {
        walk: Walk::Volume { is_quiesced: true },
        tar: TarWriter { format: TarFormat::Pax, output },
        first_links: FirstLinks::OnDisk(FileTree::open(scratch)?),
        buffer: vec![0; CHUNK as usize],
    };
    packer.pack(tree.root(), b".", tree.confinement())
}

/// Packs a file or a directory of a container as Docker does, even while the container changes it.
/// `top` may be opened with `O_PATH`. The paths in the archive begin with `name`; with an empty
/// name, they begin below the directory. Mounts are packed if `crosses_mounts`, and are empty
/// otherwise.
///
/// # Errors
/// When a file cannot be read, or the output fails.
pub fn pack_container_files(
    top: BorrowedFd<'_>,
    name: &[u8],
    crosses_mounts: bool,
    output: &mut dyn Write,
) -> io::Result<()> {
    let packer = Packer {
        walk: Walk::Container,
        tar: TarWriter { format: TarFormat::Gnu, output },
        first_links: FirstLinks::InMemory(HashMap::new()),
        buffer: vec![0; CHUNK as usize],
    };
    let confinement = if crosses_mounts { Confinement::NoSymlinks } else { Confinement::Strict };
    packer.pack(top, name, confinement)
}

/// Packs the upper directory of an overlay as the layer of an image, in which deleted files and
/// replaced directories are entries with special names.
///
/// # Errors
/// When a file cannot be read or has such a name, or the output fails.
pub fn pack_layer(upper: &Path, output: &mut dyn Write) -> io::Result<()> {
    let mut packer = Packer {
        walk: Walk::Layer,
        tar: TarWriter { format: TarFormat::Gnu, output },
        first_links: FirstLinks::InMemory(HashMap::new()),
        buffer: vec![0; CHUNK as usize],
    };

    for found in walk_files(FileTree::open(upper)?.root().try_clone_to_owned()?) {
        let (entry, handle) = found?;
        packer.add_change(&entry, &handle).map_err(|error| in_entry(&entry.path, &error))?;
    }
    packer.tar.finish()
}

struct Packer<'a> {
    walk: Walk,
    tar: TarWriter<'a>,
    first_links: FirstLinks,
    buffer: Vec<u8>,
}

impl Packer<'_> {
    fn pack(
        mut self,
        top: BorrowedFd<'_>,
        name: &[u8],
        confinement: Confinement,
    ) -> io::Result<()> {
        let top = top.try_clone_to_owned()?;
        let Some(entry) = read_entry(top.as_fd(), b"", self.walk.attributes())? else {
            // A container's socket gives an empty archive.
            let is_container = self.walk == Walk::Container;
            return if is_container { self.tar.finish() } else { Err(changed_error()) };
        };

        let is_directory = entry.kind == EntryKind::Directory;
        let mut prefix = name.to_vec();
        if is_directory && !matches!(name, b"" | b"/") {
            prefix.push(b'/');
        }
        if !prefix.is_empty() {
            self.add(&entry, Some(&top), &prefix)?;
        }

        if is_directory {
            for visit in TreeWalker::new(FileTree::new(top, confinement), self.walk) {
                let Visit::Entry(entry, handle) = visit? else { continue };
                let mut path = [&prefix[..], &entry.path].concat();
                if entry.kind == EntryKind::Directory {
                    path.push(b'/');
                }
                let added = self.add(&entry, handle.as_ref(), &path);
                added.map_err(|error| in_entry(&entry.path, &error))?;
            }
        }
        self.tar.finish()
    }

    /// Writes an entry of an upper directory.
    fn add_change(&mut self, entry: &TreeEntry, handle: &OwnedFd) -> io::Result<()> {
        let (parent, name) = split_path(&entry.path);
        if name.starts_with(WHITEOUT_PREFIX) {
            return Err(invalid("an image cannot have a file whose name begins with .wh."));
        }
        if refers_to_lower_layer(&path_of(handle)) {
            return Err(invalid(
                "overlayfs keeps its content in another layer; create the container again",
            ));
        }

        let mark = match entry.kind {
            WHITEOUT => join(parent, &[WHITEOUT_PREFIX, name].concat()),
            EntryKind::Directory => {
                self.add(entry, None, &[&entry.path[..], b"/"].concat())?;
                if !is_opaque(&path_of(handle)) {
                    return Ok(());
                }
                join(&entry.path, OPAQUE_NAME)
            }
            _ => return self.add(entry, Some(handle), &entry.path),
        };
        let (kind, xattrs) = (EntryKind::File { size: 0 }, Vec::new());
        let empty = TreeEntry { kind, mode: 0, xattrs, linked_inode: None, ..entry.clone() };
        self.add(&empty, None, &mark)
    }

    /// Writes an entry under this path of the archive.
    fn add(&mut self, entry: &TreeEntry, handle: Option<&OwnedFd>, path: &[u8]) -> io::Result<()> {
        let member = Member { path, ..Member::default() };
        // The archives of containers have hard links only for regular files.
        let can_link = self.walk.is_volume() || matches!(entry.kind, EntryKind::File { .. });
        if let Some(inode) = entry.linked_inode.filter(|_| can_link)
            && let Some(first) = self.first_links.find_or_add(inode, path)?
        {
            return self.tar.write_header(entry, Member { first_link: Some(&first), ..member });
        }

        let EntryKind::File { size: size @ 1.. } = entry.kind else {
            return self.tar.write_header(entry, member);
        };
        let handle = handle.ok_or_else(mount_error)?;
        let file = open_regular(handle, OFlags::RDONLY)?.ok_or_else(changed_error)?;
        let may_have_holes = self.tar.format == TarFormat::Pax && entry.allocated < size;
        let sparse = if may_have_holes { sparse_parts(&file, size)? } else { None };

        let map = sparse.as_deref().map(encode_map).unwrap_or_default();
        let sparse_size = sparse.is_some().then_some(size);
        let parts = sparse.unwrap_or_else(|| vec![(0, size)]);
        let stored = map.len() as u64 + parts.iter().map(|(_, length)| length).sum::<u64>();
        self.tar.write_header(entry, Member { stored, sparse_size, ..member })?;
        self.tar.output.write_all(&map)?;
        for (offset, length) in parts {
            self.write_part(&file, offset, offset + length)?;
        }
        self.tar.pad(stored)
    }

    /// Writes a part of a file. If a container's file has shrunk meanwhile, the rest is zeros.
    fn write_part(&mut self, file: &File, mut position: u64, end: u64) -> io::Result<()> {
        while position < end {
            let chunk = &mut self.buffer[..CHUNK.min(end - position) as usize];
            if read_at(file, chunk, position)? < chunk.len() && self.walk.is_volume() {
                return Err(changed_error());
            }
            self.tar.output.write_all(chunk)?;
            position += chunk.len() as u64;
        }
        Ok(())
    }
}

/// The first path in the archive of each inode with several hard links.
enum FirstLinks {
    InMemory(HashMap<InodeId, Vec<u8>>),
    /// A directory with a symlink for each inode, whose target is the path.
    OnDisk(FileTree),
}

impl FirstLinks {
    /// The first path of this inode; `None` if that is `path`.
    fn find_or_add(&mut self, inode: InodeId, path: &[u8]) -> io::Result<Option<Vec<u8>>> {
        match self {
            Self::InMemory(paths) => {
                let first = paths.entry(inode).or_insert_with(|| path.to_vec());
                Ok((first.as_slice() != path).then(|| first.clone()))
            }
            Self::OnDisk(links) => match symlinkat(path, links.root(), inode.file_name()) {
                // Some file systems have a lower limit on symlinks. The file is stored again then.
                Ok(()) | Err(Errno::NAMETOOLONG) => Ok(None),
                Err(Errno::EXIST) => {
                    Ok(Some(readlinkat(links.root(), inode.file_name(), Vec::new())?.into_bytes()))
                }
                Err(error) => Err(error.into()),
            },
        }
    }
}

/// The offsets and lengths of the parts between a file's holes; `None` if it is stored whole.
fn sparse_parts(file: &File, size: u64) -> io::Result<Option<Vec<(u64, u64)>>> {
    let (mut parts, mut start) = (Vec::new(), 0);
    while let Some(data) = next_data(file, start..size)? {
        start = data.end;
        parts.push((data.start, data.end - data.start));
        if parts.len() > FRAGMENTS_MAX {
            return Ok(None);
        }
    }

    // The file has no holes: its blocks are compressed.
    if parts == [(0, size)] {
        return Ok(None);
    }
    // GNU tar ends the map of a file that ends with a hole by an empty part.
    if start < size {
        parts.push((size, 0));
    }
    Ok(Some(parts))
}

/// The text that precedes the parts of a sparse file.
fn encode_map(parts: &[(u64, u64)]) -> Vec<u8> {
    let mut map = format!("{}\n", parts.len());
    for (offset, length) in parts {
        map.push_str(&format!("{offset}\n{length}\n"));
    }
    let mut map = map.into_bytes();
    map.resize(map.len().next_multiple_of(BLOCK), 0);
    map
}
