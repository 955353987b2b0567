//! The files of containers, running or not, for `pontoon cp`, `docker cp`, `docker export` and
//! `docker diff`.
//!
//! A container controls everything below its root directory. So each path is resolved by the kernel
//! inside that directory, and nothing but regular files and directories is opened.

mod changes;
pub(crate) mod copy;
mod look_up;
mod user;

use std::io::{self, BufWriter, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

use bytes::Bytes;
use futures::Stream;
use jiff::Timestamp;
use pontoon_container::StoppedContainer;
use pontoon_image::decompress;
use pontoon_tree::{
    Confinement, ExtractOptions, open_in, pack_container_files, read_text, unpack_into_container,
};
use rustix::fs::OFlags;
use tokio::io::AsyncRead;
use tokio::sync::{mpsc, oneshot};
use tokio_util::io::SyncIoBridge;

pub use changes::{file_changes, layer_size};
use look_up::ContainerPath;

/// The size of the chunks in which an archive is sent, and how many wait for a slow client.
const CHUNK: usize = 64 << 10;
const CHUNKS_WAITING: usize = 8;
/// The maximum size of an archive that is unpacked, as for the layers of images.
const ARCHIVE_BYTES_MAX: u64 = 64 << 30;

/// Where the files of a container are.
#[derive(Clone, Debug)]
pub enum ContainerFiles {
    /// The root directory of a process, in its mount namespace.
    Running(Arc<OwnedFd>),
    /// The files on the disk. The container must not be started while they are read or written.
    Stopped(Box<StoppedContainer>),
}

/// What `docker cp` asks about a file before it copies it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileStat {
    /// The last component of the requested path.
    pub name: String,
    pub size: u64,
    /// Type and permissions, as `stat` returns them.
    pub mode: u32,
    pub modified: Option<Timestamp>,
    /// The path to which a symlink leads, in the container.
    pub link_target: String,
}

/// A tar that is streamed while it is written. After an error its end is missing.
pub type FileArchive = futures::stream::BoxStream<'static, io::Result<Bytes>>;

impl ContainerFiles {
    /// The files of a running container, by its first process. The caller checks afterwards that
    /// this was still the container's: the kernel may have reused the PID.
    ///
    /// # Errors
    /// If the process has exited.
    pub fn of_process(pid: u32) -> io::Result<Self> {
        Ok(Self::Running(Arc::new(look_up::open_process_root(pid)?)))
    }

    /// Describes a file. Does not follow symlinks.
    ///
    /// # Errors
    /// If it does not exist, or the files cannot be mounted.
    pub async fn stat(self, path: String) -> io::Result<FileStat> {
        self.run(move |root| ContainerPath::find(root, &path)?.stat(root)).await
    }

    /// Packs a file or a directory with its content into a tar.
    ///
    /// # Errors
    /// As for [`Self::stat`]. Later errors end the archive.
    pub async fn pack(self, path: String) -> io::Result<(FileStat, FileArchive)> {
        self.stream(move |root, begin| {
            let location = ContainerPath::find(root, &path)?;
            let mut archive = begin(location.stat(root)?)?;
            pack_container_files(location.file.as_fd(), location.archive_name(), true, &mut archive)
        })
        .await
    }

    /// Packs the whole root filesystem, without volumes and other mounts.
    ///
    /// # Errors
    /// As for [`Self::pack`].
    pub async fn export(self) -> io::Result<FileArchive> {
        let (_, archive) = self
            .stream(move |root, begin| {
                let mut archive = begin(ContainerPath::find(root, "/")?.stat(root)?)?;
                pack_container_files(root, b"", false, &mut archive)
            })
            .await?;
        Ok(archive)
    }

    /// Unpacks a tar, which may be compressed, into an existing directory.
    ///
    /// # Errors
    /// If the path is not a directory, or the archive is malformed or has devices. What was
    /// unpacked before stays.
    pub async fn extract(
        self,
        path: String,
        archive: impl AsyncRead + Send + Unpin + 'static,
        options: ExtractOptions,
    ) -> io::Result<()> {
        let archive = SyncIoBridge::new(archive);
        self.run(move |root| {
            // A missing directory is reported before the client's archive is read.
            open_in(root, path.as_str(), OFlags::PATH | OFlags::DIRECTORY, Confinement::InRoot)?;
            unpack_into_container(decompress(archive, ARCHIVE_BYTES_MAX)?, root, &path, options)
        })
        .await
    }

    /// Reads a small text file; empty if it is missing.
    ///
    /// # Errors
    /// If the files cannot be mounted.
    pub async fn read_text(self, path: &'static str) -> io::Result<String> {
        self.run(move |root| Ok(read_text(root, path))).await
    }

    /// Runs `work` with the root directory, on a thread for blocking work.
    async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce(BorrowedFd<'_>) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        pontoon_blocking::spawn(move || self.with_root(work)).await.map_err(io::Error::other)?
    }

    fn with_root<T: Send>(
        &self,
        work: impl FnOnce(BorrowedFd<'_>) -> io::Result<T> + Send,
    ) -> io::Result<T> {
        match self {
            Self::Running(root) => work(root.as_fd()),
            Self::Stopped(container) => container.with_root(work).map_err(io::Error::other)?,
        }
    }

    /// Runs `work`, which describes the file first and then writes the archive.
    async fn stream(
        self,
        work: impl FnOnce(BorrowedFd<'_>, &mut BeginArchive<'_>) -> io::Result<()> + Send + 'static,
    ) -> io::Result<(FileStat, FileArchive)> {
        let (chunks, receiver) = mpsc::channel(CHUNKS_WAITING);
        let (described, stat) = oneshot::channel();
        let packing = pontoon_blocking::spawn(move || {
            let errors = chunks.clone();
            let mut has_begun = false;
            let mut sender = Some((described, chunks));
            let mut begin = |stat: FileStat| -> io::Result<BufWriter<ChunkWriter>> {
                let (described, chunks) = sender.take().ok_or(io::ErrorKind::InvalidInput)?;
                // The client may have disconnected.
                described.send(stat).map_err(|_| io::ErrorKind::BrokenPipe)?;
                has_begun = true;
                Ok(BufWriter::with_capacity(CHUNK, ChunkWriter(chunks)))
            };
            let packed = self.with_root(|root| work(root, &mut begin));
            match packed {
                Err(error) if has_begun => {
                    drop(errors.blocking_send(Err(error)));
                    Ok(())
                }
                packed => packed,
            }
        });
        match stat.await {
            Ok(stat) => Ok((stat, Box::pin(received(receiver)))),
            // `work` failed before it described the file.
            Err(_) => Err(match packing.await {
                Ok(Err(error)) => error,
                Ok(Ok(())) => io::ErrorKind::UnexpectedEof.into(),
                Err(panic) => io::Error::other(panic),
            }),
        }
    }
}

/// Describes the file to the client, and returns where the archive is written.
type BeginArchive<'a> = dyn FnMut(FileStat) -> io::Result<BufWriter<ChunkWriter>> + Send + 'a;

fn received(
    receiver: mpsc::Receiver<io::Result<Bytes>>,
) -> impl Stream<Item = io::Result<Bytes>> + Send {
    futures::stream::unfold(receiver, async |mut receiver| {
        receiver.recv().await.map(|chunk| (chunk, receiver))
    })
}

/// Sends what is written to it in chunks, and waits while the client is slow.
struct ChunkWriter(mpsc::Sender<io::Result<Bytes>>);

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Ok(Bytes::copy_from_slice(bytes)));
        sent.map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
