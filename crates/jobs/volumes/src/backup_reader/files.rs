//! Lists and sends single files of a volume's backup. A manager reads them from the repository, so
//! no node and no room on a disk is needed.

use std::io;

use futures::{StreamExt, TryStreamExt, stream};
use http::Response;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use pontoon_admin_types::data::backups::{FileEntry, FileList};
use pontoon_admin_types::data::variant_name;
use pontoon_cluster::rpc::RpcError;
use pontoon_http::Body;
use pontoon_restic::{Client, Reason, SavedFile};
use tokio_util::io::ReaderStream;

use super::{RETRY_TIMEOUT, VolumeBackup};
use crate::restore::choice::short_id;

/// How much of a file waits for the client.
const BUFFER_BYTES: usize = 256 << 10;

impl VolumeBackup {
    /// Describes a file of the volume, or the entries of a directory.
    ///
    /// # Errors
    /// When the backup has no such path, or cannot be read.
    pub async fn list_files(&self, path: &str) -> Result<FileList, RpcError> {
        let (snapshot, source) = (&self.snapshot.snapshot, self.locate(&components(path)?));
        let listed = self.reader().files(&snapshot.id, &source).await;
        let listed = listed.map_err(|error| self.explain(path, error))?;

        let warning = (listed.omitted > 0).then(|| {
            format!(
                "{} more entries are not listed; you can still request an entry by name",
                listed.omitted
            )
        });
        Ok(FileList {
            backup: short_id(&snapshot.id).to_owned(),
            time: snapshot.time,
            kind: variant_name(listed.kind),
            files: listed.files.into_iter().map(describe).collect(),
            warning,
        })
    }

    /// Sends the content of a file, or anything as a tar archive. After a failure on the way, the
    /// body is cut off, so that nobody takes it for complete.
    ///
    /// # Errors
    /// When the backup has no such path, or its first bytes cannot be read.
    pub async fn send_files(self, path: &str, as_tar: bool) -> Result<Response<Body>, RpcError> {
        let names = components(path)?;
        let (source, top) = (self.locate(&names), names.last().copied().unwrap_or(".").to_owned());
        let (path, (mut writer, reader)) = (path.to_owned(), tokio::io::duplex(BUFFER_BYTES));

        // The task ends at its next write once the body is dropped.
        let sending = tokio::spawn(async move {
            let (client, id) = (self.reader(), &self.snapshot.snapshot.id);
            let sent = match as_tar {
                true => client.archive(id, &source, &top, &mut writer).await,
                false => client.dump(id, &source, &mut writer).await.map(drop),
            };
            sent.map_err(|error| self.explain(&path, error))
        });
        let outcome = async { sending.await.map_err(|error| RpcError::internal(&error))? };

        let mut chunks = ReaderStream::with_capacity(reader, BUFFER_BYTES);
        let Some(first) = chunks.next().await else {
            return outcome.await.map(|()| Response::new(pontoon_http::full("")));
        };
        let failure = stream::once(outcome).filter_map(|outcome: Result<(), RpcError>| async {
            let error = outcome.err()?.message;
            tracing::warn!(error, "cannot send a file of a backup");
            Some(Err(io::Error::other(error)))
        });
        let frames = stream::iter([first]).chain(chunks).chain(failure).map_ok(Frame::data);
        Ok(Response::new(BodyExt::boxed_unsync(StreamBody::new(frames))))
    }

    fn reader(&self) -> Client {
        Client::new(self.repository.clone()).retry_timeout(RETRY_TIMEOUT)
    }

    /// The path in the snapshot. A dump is the only file of its volume.
    fn locate(&self, names: &[&str]) -> String {
        let root = self.snapshot.tags.path_of(&self.volume.claim);
        names.iter().fold(root, |path, name| format!("{path}/{name}"))
    }

    fn explain(&self, path: &str, error: pontoon_restic::Error) -> RpcError {
        if error.reason != Reason::NotFound {
            return RpcError::conflict(error.message);
        }
        let (id, volume) = (short_id(&self.snapshot.snapshot.id), self.volume.title());
        RpcError::not_found(format!(
            "the backup {id} of {volume} has no {path:?}. Paths are relative to the volume's \
             root; list them with `pontoon backup files`. To look in an earlier backup, add \
             --time"
        ))
    }
}

fn describe(file: SavedFile) -> FileEntry {
    let SavedFile { name, kind, bytes, target, mode, uid, gid, modified, damaged } = file;
    FileEntry { name, kind: variant_name(kind), bytes, target, mode, uid, gid, modified, damaged }
}

/// The names in a path from a volume's root.
fn components(path: &str) -> Result<Vec<&str>, RpcError> {
    let names: Vec<&str> = path.split('/').filter(|name| !matches!(*name, "" | ".")).collect();
    if names.contains(&"..") {
        return Err(RpcError::bad_request("give the path from the volume's root, without `..`"));
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_stays_within_its_volume() {
        assert_eq!(components("/./a//b/").unwrap(), ["a", "b"]);
        assert!(components(".").unwrap().is_empty());
        assert!(components("a/../../other").is_err());
    }
}
