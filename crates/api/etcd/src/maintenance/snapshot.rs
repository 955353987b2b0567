//! Streams a snapshot: the store's snapshot file, padded with zeros to whole sectors, followed by
//! the SHA-256 of both. etcd's clients verify the hash, and recognise that there is one by the
//! size: 32 bytes more than whole sectors.

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::unfold;
use pontoon_grpc::{Code, GrpcStatus, HttpResponse, error_response, frame, stream_response};
use pontoon_store::SnapshotStream;
use sha2::{Digest, Sha256};

use crate::proto::SnapshotResponse;
use crate::server::EtcdServer;
use crate::status::IntoStatus;

const SECTOR: u64 = 512;
const HASH_BYTES: u64 = 32;

/// A snapshot that is being sent.
struct SnapshotSender {
    server: EtcdServer,
    snapshot: SnapshotStream,
    hasher: Sha256,
    /// The number of zeros after the snapshot.
    padding: u64,
    /// Whether the last response has been created.
    is_complete: bool,
}

impl EtcdServer {
    pub(super) async fn snapshot(self) -> HttpResponse {
        let snapshot = match self.inner.store.snapshot_stream().await {
            Ok(snapshot) => snapshot,
            Err(error) => return error_response(&error.into_status()),
        };
        let padding = snapshot.remaining().next_multiple_of(SECTOR) - snapshot.remaining();
        let hasher = Sha256::new();
        let sender = SnapshotSender { server: self, snapshot, hasher, padding, is_complete: false };
        let responses = unfold(Some(sender), |sender| async {
            let mut sender = sender?;
            let response = sender.next().await;
            let has_more = response.is_ok() && !sender.is_complete;
            Some((response, has_more.then_some(sender)))
        });
        stream_response(responses.boxed())
    }
}

impl SnapshotSender {
    /// The next response, in a gRPC frame.
    async fn next(&mut self) -> Result<Bytes, GrpcStatus> {
        match self.snapshot.next().await {
            Some(Ok(blob)) => {
                self.hasher.update(&blob);
                let remaining = self.snapshot.remaining() + self.padding + HASH_BYTES;
                Ok(self.response(blob, remaining))
            }
            Some(Err(error)) => {
                Err(GrpcStatus::new(Code::Unavailable, format!("read the snapshot: {error}")))
            }
            None => {
                let padding = usize::try_from(self.padding).expect("less than a sector");
                let mut last = vec![0; padding];
                self.hasher.update(&last);
                last.extend_from_slice(&self.hasher.finalize_reset());
                self.is_complete = true;
                let remaining = 0;
                Ok(self.response(last.into(), remaining))
            }
        }
    }

    fn response(&self, blob: Bytes, remaining_bytes: u64) -> Bytes {
        let header = self.server.header(self.snapshot.revision());
        frame(&SnapshotResponse { header, remaining_bytes, blob })
    }
}
