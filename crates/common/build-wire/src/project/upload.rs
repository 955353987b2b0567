//! The client's side of an upload: it lists a path that becomes a volume, and streams its files.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufWriter, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pontoon_uploads::{Entry, Manifest, scan_with_progress, write_files};
use tokio::sync::{mpsc, watch};

use super::DATA_FRAME;
use super::client::ProjectEvent;
use crate::frames::Connection;
use crate::scope::is_git_config;

const CHUNK_BYTES: usize = 256 << 10;
/// Hashing a large directory takes longer than a manager waits for a frame.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The last manifest. The manager gets no other file than the regular files in it.
#[derive(Default)]
pub(super) struct ScannedFiles {
    root: PathBuf,
    manifest: Arc<Manifest>,
}

impl ScannedFiles {
    /// Lists and hashes a path. A cluster on another computer gets no Git settings, which can hold
    /// passwords.
    pub(super) async fn scan(
        connection: &mut Connection,
        root: PathBuf,
        skipped: Vec<String>,
        is_remote: bool,
        report: &mut (dyn FnMut(ProjectEvent) + Send),
    ) -> io::Result<Self> {
        let (hashed, progress) = watch::channel((0, 0));
        let path = root.clone();
        let reporting = async {
            loop {
                tokio::time::sleep(PROGRESS_INTERVAL).await;
                let (done, total) = *progress.borrow();
                report(ProjectEvent::Hashing { path: path.clone(), done, total });
            }
        };
        let scanning = stream(connection, move |_| {
            let is_skipped = |path: &str| {
                skipped.iter().any(|other| other == path)
                    || (is_remote && is_git_config(Path::new(path)))
            };
            let manifest = scan_with_progress(&root, &is_skipped, &mut |done, total| {
                hashed.send_replace((done, total));
            })?;
            Ok(Self { root, manifest: Arc::new(manifest) })
        });
        tokio::select! {
            scanned = scanning => scanned,
            never = reporting => never,
        }
    }

    pub(super) fn digest(&self) -> String {
        self.manifest.digest()
    }

    pub(super) async fn send_manifest(&self, connection: &mut Connection) -> io::Result<()> {
        let manifest = Arc::clone(&self.manifest);
        stream(connection, move |writer| Ok(serde_json::to_writer(writer, &*manifest)?)).await
    }

    pub(super) async fn send(
        &self,
        connection: &mut Connection,
        files: BTreeSet<String>,
    ) -> io::Result<()> {
        let with_size = |path: String| {
            let size = self.manifest.0.get(&path).map(Entry::size).filter(|size| *size > 0)?;
            Some((path, size))
        };
        let files: Option<BTreeMap<_, _>> = files.into_iter().map(with_size).collect();
        let files = files
            .ok_or_else(|| io::Error::other("the manager wants a file that was not listed"))?;
        let root = self.root.clone();
        stream(connection, move |writer| write_files(&root, &files, writer)).await
    }
}

struct FrameWriter(mpsc::Sender<Vec<u8>>);

impl Write for FrameWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
        self.0.blocking_send([&[DATA_FRAME], chunk].concat()).map_err(|_| ErrorKind::BrokenPipe)?;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Runs blocking work, and sends what it writes.
async fn stream<T: Send + 'static>(
    connection: &mut Connection,
    work: impl FnOnce(&mut dyn Write) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (sender, mut frames) = mpsc::channel(4);
    let working = tokio::task::spawn_blocking(move || {
        let mut writer = BufWriter::with_capacity(CHUNK_BYTES, FrameWriter(sender));
        let result = work(&mut writer)?;
        writer.flush().map(|()| result)
    });
    loop {
        let next = tokio::time::timeout(KEEPALIVE_INTERVAL, frames.recv()).await;
        let Some(frame) = next.unwrap_or_else(|_| Some(vec![DATA_FRAME])) else {
            return working.await?;
        };
        if !(connection.send(frame.into()).await && connection.flush().await) {
            return Err(ErrorKind::BrokenPipe.into());
        }
    }
}
