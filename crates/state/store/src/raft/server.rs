//! The server side of the protocol between members: passes their requests to the engine or the
//! store.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{SinkExt, Stream, StreamExt};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, StreamAppendResult};
use tokio::sync::{Semaphore, mpsc};

use super::state_machine::{RaftEngine, RaftSnapshot, SnapshotData, load};
use super::types::{Types, Vote};
use super::wire::{
    ConnectionKind, Frames, MAX_FRAME, PeerCall, PeerError, PeerResponse, RequestFrame,
    ResponseFrame, SnapshotDeclined, SnapshotHead, accept, decode, encode, frames,
};
use crate::command::CommandOutcome;
use crate::disk::{self, StoreFile};
use crate::member::MemberId;
use crate::runtime::{self, Instant, blocking};
use crate::snapshot::SnapshotFiles;
use crate::transport::BoxedStream;

/// Concurrent calls per connection.
const MAX_CALLS: usize = 1024;

/// Bytes of a frame reserved for its header and for refusals.
const FRAME_HEAD: usize = 64 << 10;

/// Time for the sender of a declined snapshot to read the reason.
const DECLINE_TIMEOUT: Duration = Duration::from_secs(5);

/// Append requests per connection that may queue for the engine.
const APPEND_QUEUE: usize = 8;

/// Handles the calls that are not part of raft.
pub(crate) trait CallHandler: Send + Sync + 'static {
    fn handle(&self, call: PeerCall) -> BoxFuture<'_, Result<PeerResponse, PeerError>>;
}

/// Serves connections from other members.
#[derive(Clone)]
pub(crate) struct PeerServer {
    pub(crate) me: MemberId,
    /// The newest protocol version that this member understands.
    pub(crate) protocol: u32,
    pub(crate) engine: RaftEngine,
    pub(crate) snapshots: Arc<SnapshotFiles>,
    /// No votes before this time: before its restart this member may have promised a leader not to
    /// vote for another.
    pub(crate) votes_from: Instant,
    pub(crate) calls: Arc<dyn CallHandler>,
}

impl PeerServer {
    /// Serves one connection until it ends.
    pub(crate) async fn serve(&self, stream: BoxedStream) -> io::Result<()> {
        let mut frames = frames(stream);
        match accept(&mut frames, (self.me, self.protocol)).await? {
            ConnectionKind::Append => self.serve_appends(frames).await,
            ConnectionKind::Call => self.serve_calls(frames).await,
            ConnectionKind::Snapshot => self.serve_snapshot(frames).await,
        }
    }

    async fn serve_appends(&self, frames: Frames) -> io::Result<()> {
        let (mut sink, mut stream) = frames.split();
        let (sender, receiver) = mpsc::channel(APPEND_QUEUE);
        let mut responses = Box::pin(self.engine.stream_append(requests(receiver)));
        let read = async move {
            while let Some(frame) = stream.next().await {
                let request = decode::<AppendEntriesRequest<Types>>(&frame?)?;
                if sender.send(request).await.is_err() {
                    break;
                }
            }
            io::Result::Ok(())
        };
        let write = async move {
            while let Some(response) = responses.next().await {
                // The format of released members has no room for a conflict's hint.
                let response: StreamAppendResult<Types> =
                    response.map_err(io::Error::other)?.map_err(Into::into);
                sink.send(encode(&response)?).await?;
            }
            io::Result::Ok(())
        };
        tokio::select! {
            biased;
            ended = read => ended,
            ended = write => ended,
        }
    }

    async fn serve_calls(&self, frames: Frames) -> io::Result<()> {
        let (mut sink, mut stream) = frames.split();
        let (sender, mut responses) = mpsc::channel::<Bytes>(MAX_CALLS);
        let slots = Arc::new(Semaphore::new(MAX_CALLS));
        let read = async move {
            while let Some(frame) = stream.next().await {
                let RequestFrame { id, call } = decode(&frame?)?;
                let slot = Arc::clone(&slots).acquire_owned().await.map_err(io::Error::other)?;
                let (server, sender) = (self.clone(), sender.clone());
                runtime::spawn(async move {
                    let frame = encode_response(id, server.handle(call).await);
                    // The caller may have disconnected.
                    sender.send(frame).await.ok();
                    drop(slot);
                });
            }
            io::Result::Ok(())
        };
        let write = async move {
            while let Some(frame) = responses.recv().await {
                sink.feed(frame).await?;
                if responses.is_empty() {
                    sink.flush().await?;
                }
            }
            io::Result::Ok(())
        };
        tokio::select! {
            biased;
            ended = read => ended,
            ended = write => ended,
        }
    }

    async fn handle(&self, call: PeerCall) -> Result<PeerResponse, PeerError> {
        // A leadership transfer releases this member from its promise; see `votes_from`.
        let must_wait = match &call {
            PeerCall::Vote(request) | PeerCall::PreVote(request) => !request.is_transfer,
            _ => false,
        };
        if must_wait && Instant::now() < self.votes_from {
            return Err(PeerError::TooEarly);
        }
        let response = match call {
            PeerCall::Vote(request) => {
                let response = self.engine.vote(request.into_request(self.own_vote())).await;
                PeerResponse::Vote(response.map_err(|_| PeerError::Stopped)?)
            }
            PeerCall::PreVote(request) => {
                let response = self.engine.pre_vote(request.into_request(self.own_vote())).await;
                PeerResponse::Vote(response.map_err(|_| PeerError::Stopped)?)
            }
            PeerCall::Transfer(request) => {
                let response = self.engine.handle_transfer_leader(request).await;
                PeerResponse::Transfer(response.map_err(|_| PeerError::Stopped)?)
            }
            call => self.calls.handle(call).await?,
        };
        Ok(response)
    }

    /// The engine's vote. If this is out of date, the engine refuses to waive its lease.
    fn own_vote(&self) -> Vote {
        self.engine.metrics().borrow_watched().vote
    }

    async fn serve_snapshot(&self, mut frames: Frames) -> io::Result<()> {
        let first = frames.next().await.ok_or(io::ErrorKind::UnexpectedEof)??;
        let head: SnapshotHead = decode(&first)?;
        let response = match self.receive_snapshot(&mut frames, head).await {
            Ok(vote) => Ok(vote),
            Err(error) => {
                tracing::warn!(%error, "a snapshot was not installed");
                Err(SnapshotDeclined::new(&error))
            }
        };
        frames.send(encode(&response)?).await?;
        if response.is_err() {
            // Closing a connection with unread data can discard the response.
            let rest = async { while let Some(Ok(_)) = frames.next().await {} };
            runtime::timeout(DECLINE_TIMEOUT, rest).await.ok();
        }
        Ok(())
    }

    /// Writes a snapshot to disk and verifies it completely before the engine installs it.
    async fn receive_snapshot(&self, frames: &mut Frames, head: SnapshotHead) -> io::Result<Vote> {
        self.check_space(head.bytes).await?;
        let unfinished = self.snapshots.begin();
        tracing::info!(bytes = head.bytes, "receiving a snapshot");
        let file = receive_file(frames, unfinished.path(), head.bytes).await?;
        let check = move || {
            file.sync_all()?;
            let (meta, state) = load(unfinished.path()).map_err(io::Error::other)?;
            Ok((unfinished, file, meta, state))
        };
        let (unfinished, file, meta, state) = blocking(check).await?;
        if meta != head.meta {
            return Err(io::Error::other("the snapshot is not the one that was announced"));
        }
        let received = Some((unfinished, Box::new(state)));
        let snapshot = SnapshotData { file: Arc::new(file), received };
        let snapshot = RaftSnapshot { meta, snapshot };
        let installed = self.engine.install_full_snapshot(head.vote, snapshot).await;
        Ok(installed.map_err(io::Error::other)?.vote)
    }

    /// Refuses a snapshot that does not fit on the disk. Otherwise it would take the space that the
    /// log needs, and then fail.
    async fn check_space(&self, bytes: u64) -> io::Result<()> {
        let dir = self.snapshots.dir().to_owned();
        let free = blocking(move || disk::free_space(&dir)).await?;
        if bytes > free {
            let reason = format!("it has {bytes} bytes, and only {free} are free on the disk");
            return Err(io::Error::new(io::ErrorKind::StorageFull, reason));
        }
        Ok(())
    }
}

/// Converts a channel of requests to a stream.
fn requests(
    receiver: mpsc::Receiver<AppendEntriesRequest<Types>>,
) -> impl Stream<Item = AppendEntriesRequest<Types>> + Send + 'static {
    futures::stream::unfold(receiver, |mut receiver| async move {
        let request = receiver.recv().await?;
        Some((request, receiver))
    })
}

/// Encodes a response. If it is too large for a frame, as much of it as necessary is replaced with
/// [`PeerError::TooLarge`].
fn encode_response(id: u64, result: Result<PeerResponse, PeerError>) -> Bytes {
    let response = ResponseFrame { id, result };
    let error = match encode(&response) {
        Ok(frame) => return frame,
        Err(error) => error,
    };
    tracing::warn!(%error, "cannot encode a response");
    let too_large = |_| encode(&ResponseFrame { id, result: Err(PeerError::TooLarge) });
    let smaller = match response.result {
        // A forwarded batch has commands of many callers: only those with large responses fail.
        Ok(PeerResponse::Proposed(results)) => {
            let result = Ok(PeerResponse::Proposed(fit_into_frame(results)));
            encode(&ResponseFrame { id, result }).or_else(too_large)
        }
        _ => too_large(error),
    };
    smaller.expect("a refusal is small")
}

/// Replaces the largest results of a batch with [`PeerError::TooLarge`], until the rest fits into
/// one frame.
fn fit_into_frame(
    mut results: Vec<Result<CommandOutcome, PeerError>>,
) -> Vec<Result<CommandOutcome, PeerError>> {
    let size = |result| postcard::serialized_size(result).unwrap_or(usize::MAX);
    let mut sizes: Vec<_> = results.iter().map(size).zip(0..).collect();
    sizes.sort_unstable();
    let mut free = MAX_FRAME - FRAME_HEAD;
    for (bytes, number) in sizes {
        let number: usize = number;
        match free.checked_sub(bytes) {
            Some(left) => free = left,
            None => results[number] = Err(PeerError::TooLarge),
        }
    }
    results
}

/// Receives the bytes of a snapshot, and writes them to `path`.
async fn receive_file(
    frames: &mut Frames,
    path: &std::path::Path,
    bytes: u64,
) -> io::Result<StoreFile> {
    let mut file = StoreFile::create(path)?;
    let mut left = bytes;
    while left > 0 {
        let chunk = frames.next().await.ok_or(io::ErrorKind::UnexpectedEof)??;
        left = left
            .checked_sub(chunk.len() as u64)
            .ok_or_else(|| io::Error::other("the snapshot is longer than announced"))?;
        file = blocking(move || {
            file.write_all(&chunk)?;
            Ok(file)
        })
        .await?;
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::super::wire::connect;
    use super::*;
    use crate::command::CommandReply;
    use crate::kv::KeyValue;
    use crate::protocol::PROTOCOL;
    use crate::testing::{StoreCluster, member, run};
    use crate::txn::{OpResponse, TxnResponse};
    use crate::{Store, StoreMember, StoreTuning, Transport};

    fn outcome(bytes: usize) -> Result<CommandOutcome, PeerError> {
        let prev = Some(Arc::new(KeyValue {
            key: Bytes::from_static(b"key"),
            value: Bytes::from(vec![1; bytes]),
            create_revision: 2,
            mod_revision: 2,
            version: 1,
            lease: 0,
        }));
        let responses = vec![OpResponse::Put { prev }];
        Ok(Ok(CommandReply::Txn(TxnResponse { revision: 2, succeeded: true, responses })))
    }

    #[test]
    fn a_large_response_does_not_affect_its_batch() {
        let sizes = [10, MAX_FRAME, 1 << 20, MAX_FRAME / 2, MAX_FRAME / 2, 0];
        let results = sizes.map(outcome).into_iter().collect();
        let frame = encode_response(7, Ok(PeerResponse::Proposed(results)));
        let response: ResponseFrame = decode(&frame).expect("it is a frame");
        let Ok(PeerResponse::Proposed(results)) = response.result else {
            panic!("all of them were refused")
        };
        let has_outcome: Vec<bool> = results.iter().map(Result::is_ok).collect();
        assert_eq!(has_outcome, [true, false, true, true, false, true]);
        assert_eq!(results[0], outcome(10));
        assert_eq!(
            results[1],
            Err(PeerError::TooLarge),
            "this error means that the command was applied"
        );
    }

    /// Connects to one store.
    struct ToStore(Store);

    impl Transport for ToStore {
        fn connect<'a>(&'a self, _: &'a StoreMember) -> BoxFuture<'a, io::Result<BoxedStream>> {
            Box::pin(async move {
                let (near, far) = tokio::io::duplex(64 << 10);
                let store = self.0.clone();
                tokio::spawn(async move { store.serve(Box::new(far)).await });
                Ok(Box::new(near) as BoxedStream)
            })
        }
    }

    /// Sends a snapshot to a store, and returns the response.
    async fn send(
        store: &Store,
        head: SnapshotHead,
        content: Bytes,
    ) -> Result<Vote, SnapshotDeclined> {
        let transport = ToStore(store.clone());
        let mut frames = connect(&transport, &member(1), (ConnectionKind::Snapshot, PROTOCOL))
            .await
            .expect("connected");
        frames.send(encode(&head).unwrap()).await.expect("sent");
        if !content.is_empty() {
            frames.send(content).await.expect("sent");
        }
        decode(&frames.next().await.expect("a response").expect("a response")).expect("a response")
    }

    #[test]
    fn a_declined_snapshot_leaves_no_file() {
        run(async {
            let cluster = StoreCluster::new(1, StoreTuning::default()).await;
            let store = cluster.store(1);
            store.put("key", "value").await.expect("written");
            store.snapshot().await.expect("a snapshot");
            let dir = cluster.dir(1).join("snapshots");
            let files = || {
                let files = std::fs::read_dir(&dir).expect("the directory exists");
                files.map(|file| file.unwrap().path()).collect::<Vec<_>>()
            };
            let [file] = &files()[..] else { panic!("one snapshot") };
            let content = Bytes::from(std::fs::read(file).unwrap());
            let (meta, _) = load(file).expect("the snapshot is valid");
            // A valid snapshot, but from a deposed leader.
            let bytes = content.len() as u64;
            let head = SnapshotHead { vote: Vote::new(0, 9), meta: meta.clone(), bytes };
            let current_vote = send(store, head, content).await.expect("a response");
            assert!(current_vote.leader_id.term > 0);
            while files().len() > 1 {
                tokio::task::yield_now().await;
            }
            // A snapshot that does not fit is declined before it is received.
            let head = SnapshotHead { vote: current_vote, meta, bytes: 1 << 60 };
            let refused = send(store, head, Bytes::new()).await.expect_err("too large");
            let refused = refused.to_string();
            assert!(refused.contains("free on the disk"), "{refused}");
            assert_eq!(files().len(), 1);
        });
    }
}
