//! Contexts: the files of a client. They arrive as an archive, or as a list of which the client then
//! sends what differs from the last build's.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::fs::{self, File, Permissions};
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use pontoon_docker_types::id;
use pontoon_dockerfile::{DOCKERFILE_BYTES_MAX, clean_path};
use pontoon_image::{BuildCache, CacheDirectory, CacheKind, Digest, HashingStream, ImageStore};
use pontoon_tree::{Confinement, EntryKind, TreeEntry, TreeReceiver, open_handle, open_in};
use rustix::fs::{AtFlags, OFlags, unlinkat};
use rustix::io::Errno;
use serde::Serialize;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, mpsc};

use crate::archive;
use crate::disk::{DiskAllowance, ENTRY_BYTES};
use crate::error::{BuildError, BuildResult, blocking};
use crate::events::StepReporter;
use crate::files::Temporary;

const ENTRIES_MAX: usize = 500_000;
/// The size of all paths and attributes in a list.
const LISTING_BYTES_MAX: usize = 128 << 20;
/// What may follow the end of an archive.
const PADDING_BYTES_MAX: u64 = 16 << 20;
/// How many files a client may send at the same time.
const OPEN_FILES_MAX: usize = 64;
const CHUNKS_WAITING: usize = 64;
/// The progress is reported after this many bytes.
const PROGRESS_BYTES: u64 = 1 << 20;
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// Waits for the next part of a context.
pub(crate) async fn from_client<T>(part: impl Future<Output = T>) -> io::Result<T> {
    let part = tokio::time::timeout(IDLE_TIMEOUT, part).await;
    part.map_err(|_| io::Error::other("the client has sent nothing for two minutes"))
}

/// The files of a client on this node's disk. They belong to root.
pub struct BuildContext {
    directory: Directory,
    /// Equal versions have the same content.
    pub(crate) version: Digest,
    pub(crate) bytes: u64,
}

enum Directory {
    Temporary(Temporary),
    Kept(CacheDirectory),
}

impl BuildContext {
    /// Unpacks an archive, which may be compressed. Blocking.
    pub(crate) fn unpack(
        store: &ImageStore,
        archive: &mut dyn Read,
        disk: &DiskAllowance,
    ) -> BuildResult<Self> {
        let directory = Temporary::new(store)?;
        let (root, mut tally) = (File::open(directory.path())?, disk.tally());
        // A server does not notice that a client has gone until it has read the whole request.
        archive::unpack(archive, (root.as_fd(), "/"), Some((0, 0)), &mut tally)
            .and_then(|()| read_padding(archive))
            .map_err(|error| BuildError::new(format!("cannot read the build context: {error}")))?;

        let version = Digest::of(id::random().as_bytes());
        Ok(Self { directory: Directory::Temporary(directory), version, bytes: tally.bytes })
    }

    pub(crate) fn path(&self) -> &Path {
        match &self.directory {
            Directory::Temporary(directory) => directory.path(),
            Directory::Kept(directory) => directory.path(),
        }
    }

    /// Reads a Dockerfile or a `.dockerignore`; `None` if the file does not exist.
    ///
    /// # Errors
    /// If it is larger than 1 MiB.
    pub fn read_text(&self, path: &str) -> BuildResult<Option<String>> {
        let file = match open_in(File::open(self.path())?, path, OFlags::PATH, Confinement::InRoot)
        {
            Err(Errno::NOENT | Errno::NOTDIR) => None,
            handle => open_handle(&handle.map_err(io::Error::from)?, OFlags::RDONLY)?,
        };
        let Some(file) = file else { return Ok(None) };

        let mut bytes = Vec::new();
        file.take(DOCKERFILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
        if bytes.len() > DOCKERFILE_BYTES_MAX {
            return Err(BuildError::new(format!("{path} is larger than 1 MiB")));
        }
        let text = pontoon_text::decode_commented(&bytes);
        text.map(Some).map_err(|error| BuildError::new(format!("{path}: {error}")))
    }

    /// Reads a Dockerfile. The default name may be in lower case.
    ///
    /// # Errors
    /// If it is larger than 1 MiB.
    pub fn read_dockerfile(&self, name: &str) -> BuildResult<Option<String>> {
        match (self.read_text(name)?, name.strip_suffix("Dockerfile")) {
            (None, Some(directory)) => self.read_text(&format!("{directory}dockerfile")),
            (text, _) => Ok(text),
        }
    }

    /// Removes a file that the client has sent only for the builder to read.
    pub fn remove(&mut self, path: &str) {
        let path = format!("./{}", clean_path(path));
        let (parent, name) = path.rsplit_once('/').unwrap_or_default();
        let remove = || -> io::Result<()> {
            let parent =
                open_in(File::open(self.path())?, parent, OFlags::PATH, Confinement::InRoot)?;
            Ok(unlinkat(parent, name, AtFlags::empty())?)
        };
        // It may be missing.
        drop(remove());
    }
}

/// An entry of a client's directory.
#[derive(Clone, Debug, Serialize)]
pub struct ContextEntry {
    pub entry: TreeEntry,
    /// The earlier path of which this file is a hard link.
    pub first_link: Option<Vec<u8>>,
}

/// The entries of a client's directory, each after its parent.
#[derive(Default)]
pub struct ContextListing {
    entries: Vec<ContextEntry>,
    bytes: usize,
}

impl ContextListing {
    /// # Errors
    /// If the list is too long.
    pub fn push(&mut self, mut item: ContextEntry) -> BuildResult<()> {
        let TreeEntry { path, kind, uid, gid, xattrs, .. } = &mut item.entry;
        (*uid, *gid) = (0, 0);
        let target = if let EntryKind::Symlink { target } = kind { target.len() } else { 0 };
        let attributes: usize =
            xattrs.iter().map(|(name, value)| 48 + name.len() + value.len()).sum();
        self.bytes +=
            path.len() + target + attributes + item.first_link.as_ref().map_or(0, Vec::len);

        if self.entries.len() == ENTRIES_MAX || self.bytes > LISTING_BYTES_MAX {
            let advice = "list directories such as node_modules and .git in .dockerignore";
            return Err(BuildError::new(format!(
                "the build context has more than 500,000 files; {advice}"
            )));
        }
        self.entries.push(item);
        Ok(())
    }

    /// The size of the files on the disk.
    fn size(&self) -> u64 {
        let size = |item: &ContextEntry| match item.entry.kind {
            EntryKind::File { size } if item.first_link.is_none() => size,
            _ => 0,
        };
        self.entries.iter().map(size).fold(0, u64::saturating_add)
    }

    /// Adds the largest file to an error about the size of all.
    fn name_largest(&self, error: io::Error) -> io::Error {
        let files = self.entries.iter().filter_map(|item| match item.entry.kind {
            EntryKind::File { size } => Some((size, &item.entry.path)),
            _ => None,
        });
        let largest = files.max().filter(|_| error.kind() == io::ErrorKind::QuotaExceeded);
        let Some((size, path)) = largest else { return error };
        let (path, size) = (String::from_utf8_lossy(path), pontoon_units::format_size(size));
        io::Error::new(error.kind(), format!("{error}. The largest file is {path} ({size})"))
    }
}

/// The transfer of the files in which a context differs from the kept one.
pub struct ContextUpdate {
    /// The positions in the list of the files that the client must send.
    pub needed: Vec<u32>,
    /// Their size, and how much of that has arrived.
    needed_bytes: u64,
    received_bytes: u64,
    /// How many of them are not complete.
    pending: usize,
    chunks: mpsc::Sender<(u32, Bytes)>,
    writer: BoxFuture<'static, BuildResult<Arc<BuildContext>>>,
}

impl ContextUpdate {
    /// Compares a list with the directory that was last sent under this key.
    pub(crate) async fn begin(
        cache: BuildCache,
        (disk, permit): (DiskAllowance, OwnedSemaphorePermit),
        (key, description): (Digest, String),
        listing: ContextListing,
    ) -> BuildResult<Self> {
        disk.check(listing.size()).map_err(|error| listing.name_largest(error))?;
        let writer =
            blocking(move || ContextWriter::open(&cache, key, &description, listing)).await?;

        let mut needed: Vec<u32> = writer.needed.iter().copied().collect();
        needed.sort_unstable();
        let size = |position: &u32| match writer.listing.entries[*position as usize].entry.kind {
            EntryKind::File { size } => size,
            _ => 0,
        };
        let needed_bytes = needed.iter().map(size).sum();

        let (chunks, receiver) = mpsc::channel(CHUNKS_WAITING);
        let writer = blocking(move || {
            let _permit = permit;
            writer.receive(receiver, &disk)
        });
        Ok(Self { pending: needed.len(), needed, needed_bytes, received_bytes: 0, chunks, writer })
    }

    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.pending == 0
    }

    /// Appends to the file at this position of the list. Empty data ends the file.
    ///
    /// # Errors
    /// If an earlier chunk could not be written. The update must be dropped then.
    pub async fn write(
        &mut self,
        position: u32,
        data: Bytes,
        step: Option<&StepReporter>,
    ) -> BuildResult<()> {
        let before = self.received_bytes;
        self.received_bytes += data.len() as u64;
        self.report(
            step.filter(|_| before / PROGRESS_BYTES != self.received_bytes / PROGRESS_BYTES),
        );

        self.pending = self.pending.saturating_sub(usize::from(data.is_empty()));
        match self.chunks.send((position, data)).await {
            Ok(()) => Ok(()),
            Err(_) => {
                self.writer.as_mut().await.and(Err(BuildError::new("the context is complete")))
            }
        }
    }

    /// # Errors
    /// If a file is missing, or could not be written.
    pub async fn finish(self, step: Option<&StepReporter>) -> BuildResult<Arc<BuildContext>> {
        self.report(step);
        drop(self.chunks);
        self.writer.await
    }

    fn report(&self, step: Option<&StepReporter>) {
        step.inspect(|step| {
            step.transfer("transferring:", self.received_bytes, Some(self.needed_bytes))
        });
    }
}

/// The side of an update that blocks.
struct ContextWriter {
    directory: CacheDirectory,
    tree: TreeReceiver,
    listing: ContextListing,
    needed: HashSet<u32>,
}

impl ContextWriter {
    fn open(
        cache: &BuildCache,
        key: Digest,
        description: &str,
        listing: ContextListing,
    ) -> BuildResult<Self> {
        let directory = cache.own_directory(key, CacheKind::Context, description)?;
        fs::create_dir_all(directory.path())?;
        fs::set_permissions(directory.path(), Permissions::from_mode(0o755))?;
        // Now, so that the files of an interrupted transfer count, too.
        cache.measure(&directory.key, &|_| listing.size())?;

        let mut tree = TreeReceiver::open(directory.path())?;
        let mut needed = HashSet::new();
        for (position, item) in (0..).zip(&listing.entries) {
            if tree.offer(&item.entry)? && item.first_link.is_none() {
                needed.insert(position);
            }
        }
        tree.remove_others()?;
        Ok(Self { directory, tree, listing, needed })
    }

    fn receive(
        mut self,
        mut chunks: mpsc::Receiver<(u32, Bytes)>,
        disk: &DiskAllowance,
    ) -> BuildResult<Arc<BuildContext>> {
        let (mut open, mut tally) = (HashMap::new(), disk.tally());
        while let Some((position, data)) = Handle::current().block_on(from_client(chunks.recv()))? {
            if !self.needed.contains(&position) || open.len() > OPEN_FILES_MAX {
                return Err(BuildError::new("the client has sent a file that was not requested"));
            }

            let entry = &self.listing.entries[position as usize].entry;
            let file = match open.entry(position) {
                Entry::Occupied(file) => file.into_mut(),
                Entry::Vacant(place) => place.insert(self.tree.create(entry)?),
            };
            tally.add(if data.is_empty() { ENTRY_BYTES } else { data.len() })?;
            file.write_all(&data)?;

            if data.is_empty() {
                self.complete(entry, file)?;
                self.needed.remove(&position);
                open.remove(&position);
            }
        }
        self.finish()
    }

    fn complete(&self, entry: &TreeEntry, file: &File) -> BuildResult<()> {
        if entry.kind != (EntryKind::File { size: file.metadata()?.len() }) {
            let path = String::from_utf8_lossy(&entry.path);
            return Err(BuildError::new(format!(
                "{path} has changed while it was sent, or cannot be read"
            )));
        }
        Ok(self.tree.complete(entry, file)?)
    }

    fn finish(mut self) -> BuildResult<Arc<BuildContext>> {
        if !self.needed.is_empty() {
            return Err(BuildError::new("the client has not sent all files of the build context"));
        }
        for item in &self.listing.entries {
            item.first_link.iter().try_for_each(|first| self.tree.link(&item.entry, first))?;
        }
        self.tree.finish()?;

        let mut version = HashingStream::new(io::sink());
        serde_json::to_writer(
            io::BufWriter::new(&mut version),
            &(self.directory.key, &self.listing.entries),
        )
        .map_err(BuildError::new)?;
        let (version, bytes) = (version.finish().1, self.listing.size());
        Ok(Arc::new(BuildContext { directory: Directory::Kept(self.directory), version, bytes }))
    }
}

fn read_padding(archive: &mut dyn Read) -> io::Result<()> {
    if io::copy(&mut archive.take(PADDING_BYTES_MAX + 1), &mut io::sink())? > PADDING_BYTES_MAX {
        return Err(io::Error::other("more than 16 MiB follow the end of the archive"));
    }
    Ok(())
}
