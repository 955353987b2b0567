//! The raft engine's network: sends the engine's requests to the other members.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::Either;
use futures::stream::{BoxStream, SplitSink};
use futures::{SinkExt, Stream, StreamExt};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use pontoon_backoff::Schedule;

use super::append::{AppendResult, AppendSession, IdleConnection};
use super::dial::{Dial, Dialer};
use super::rpc::{CallError, RpcClient};
use super::state_machine::{RaftSnapshot, SnapshotData};
use super::types::{Types, Vote};
use super::wire::{
    ConnectionKind, Frames, PeerCall, PeerResponse, SnapshotDeclined, SnapshotHead, decode, encode,
};
use crate::disk::StoreFile;
use crate::member::{MemberId, StoreMember};
use crate::runtime::{self, Instant, blocking};

/// Timeout of a vote request; the peer writes its vote to disk.
const VOTE_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for a peer to check and install a snapshot.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(300);

/// Bytes of a snapshot in one frame.
const CHUNK: usize = 256 << 10;

/// Least time between two warnings that a snapshot could not be sent, since that is retried all the
/// time.
const WARN_INTERVAL: Duration = Duration::from_secs(30);

/// The connections to all peers.
#[derive(Clone)]
pub(crate) struct PeerConnections {
    dialer: Arc<Dialer>,
    peers: Arc<Mutex<HashMap<MemberId, Arc<RaftPeer>>>>,
    /// What [`crate::MemberStatus::reverted`] reports.
    reverted: Reversions,
}

/// Another member and the connections to it.
pub(crate) struct RaftPeer {
    pub(crate) member: StoreMember,
    dialer: Arc<Dialer>,
    /// Votes and leadership transfers, which must not queue behind other calls.
    urgent: RpcClient,
    /// All other calls, such as forwarded writes.
    calls: RpcClient,
    /// The connections for entries and heartbeats that a candidate opens while it asks for votes.
    /// Otherwise the member would hear from the new leader too late, and start the next election.
    early_dials: Mutex<[Dial; 2]>,
    /// Time of the last warning that a snapshot could not be sent.
    last_warning: Mutex<Option<Instant>>,
    acknowledged: Mutex<Acknowledged>,
}

/// Members that lost log entries after they had acknowledged them, with the index of the first lost
/// one.
type Reversions = Arc<Mutex<BTreeMap<MemberId, u64>>>;

impl PeerConnections {
    pub(crate) fn new(dialer: Dialer) -> PeerConnections {
        PeerConnections {
            dialer: Arc::new(dialer),
            peers: Arc::default(),
            reverted: Reversions::default(),
        }
    }

    /// The peer for `member`. Its connections are kept until its address changes.
    pub(crate) fn peer(&self, member: &StoreMember) -> Arc<RaftPeer> {
        let mut peers = self.peers.lock();
        if let Some(peer) = peers.get(&member.id)
            && peer.member == *member
        {
            return Arc::clone(peer);
        }
        let peer = Arc::new(RaftPeer {
            member: member.clone(),
            dialer: Arc::clone(&self.dialer),
            urgent: RpcClient::new(member.clone(), Arc::clone(&self.dialer)),
            calls: RpcClient::new(member.clone(), Arc::clone(&self.dialer)),
            early_dials: Mutex::default(),
            last_warning: Mutex::new(None),
            acknowledged: Mutex::default(),
        });
        peers.insert(member.id, Arc::clone(&peer));
        peer
    }
}

impl PeerConnections {
    /// Calls the member at its new address from now on.
    pub(crate) fn update_address(&self, member: &StoreMember) {
        self.peer(member);
    }

    /// Drops the peers that are not in `members`. A connection closes after its last call.
    pub(crate) fn retain(&self, members: &BTreeSet<MemberId>) {
        let mut peers = self.peers.lock();
        peers.retain(|id, _| members.contains(id));
        self.reverted.lock().retain(|id, _| members.contains(id));
    }

    /// The first entry that the member acknowledged to this leader and then lost.
    pub(crate) fn reverted(&self, id: MemberId) -> Option<u64> {
        self.reverted.lock().get(&id).copied()
    }

    /// The same peer with its current address, which can change while a [`PeerLink`] exists.
    fn current(&self, peer: &Arc<RaftPeer>) -> Arc<RaftPeer> {
        let peers = self.peers.lock();
        Arc::clone(peers.get(&peer.member.id).unwrap_or(peer))
    }
}

impl RaftPeer {
    /// Calls the member.
    pub(crate) async fn call(
        &self,
        call: PeerCall,
        timeout: Duration,
    ) -> Result<PeerResponse, CallError> {
        self.calls.call(call, timeout).await
    }

    /// See [`RpcClient::query`].
    pub(crate) async fn query(
        &self,
        call: impl Fn() -> PeerCall,
        timeout: Duration,
    ) -> Result<PeerResponse, CallError> {
        self.calls.query(call, timeout).await
    }

    /// Logs that a snapshot could not be sent, but not for every retry.
    fn warn_unsent(&self, error: &io::Error) {
        let mut last_warning = self.last_warning.lock();
        if last_warning.is_none_or(|last_warning| last_warning.elapsed() > WARN_INTERVAL) {
            *last_warning = Some(Instant::now());
            tracing::warn!(to = %self.member.name, %error, "a snapshot could not be sent");
        }
    }

    /// Logs that the member lost entries from index `first` on.
    fn log_reverted(&self, first: u64) {
        tracing::error!(
            member = %self.member.name,
            first,
            "a member lost log entries that it had acknowledged, from this index or before: its disk does not keep what it \
             confirms as written, or an old copy of its files was put back; it gets them again"
        );
    }

    /// Begins to open the connections that this member needs if it wins the election.
    fn dial_early(&self) {
        for dial in self.early_dials.lock().iter_mut() {
            dial.start(&self.dialer, &self.member, ConnectionKind::Append);
        }
    }

    /// Takes one of these connections, if there is any.
    fn take_early_dial(&self) -> Dial {
        let mut dials = self.early_dials.lock();
        dials.iter_mut().map(std::mem::take).find(Dial::is_fresh).unwrap_or_default()
    }

    /// Makes a call that must not queue behind other calls.
    async fn call_urgently(&self, call: PeerCall) -> Result<PeerResponse, RPCError<Types>> {
        self.urgent.call(call, VOTE_TIMEOUT).await.map_err(|error| Unreachable::new(&error).into())
    }
}

impl RaftNetworkFactory<Types> for PeerConnections {
    type Network = PeerLink;

    async fn new_client(&mut self, _target: MemberId, node: &StoreMember) -> PeerLink {
        PeerLink {
            network: self.clone(),
            peer: self.peer(node),
            append: Mutex::new(None),
            dial: Dial::default(),
            failures: 0,
            retry_at: None,
        }
    }
}

/// The engine's client for one member. The engine has separate links for entries, heartbeats and
/// snapshots, so that they do not block each other.
pub(crate) struct PeerLink {
    network: PeerConnections,
    peer: Arc<RaftPeer>,
    /// An idle connection for AppendEntries. The mutex is never contended; it makes this type
    /// `Sync`.
    append: Mutex<Option<IdleConnection>>,
    dial: Dial,
    /// Consecutive connection failures.
    failures: u32,
    /// The end of the pause after the last failure. The engine backs off for entries, but not for
    /// heartbeats; its pause counts towards this one.
    retry_at: Option<Instant>,
}

/// The log entries that a member has acknowledged to the current leader. The member must not lose
/// these entries. All links to the member share this value, since any link may detect a loss first.
#[derive(Default)]
struct Acknowledged {
    /// The vote that the leader sends; it identifies the leader and its term.
    leader: Option<Vote>,
    /// The index of the last acknowledged entry.
    last: Option<u64>,
}

impl Acknowledged {
    /// Starts again if there is another leader or term.
    fn on_request(&mut self, leader: &Vote) {
        if self.leader.as_ref() != Some(leader) {
            *self = Self { leader: Some(*leader), last: None };
        }
    }

    /// The index of the first lost entry, if the response shows that the member lacks an entry that
    /// it had acknowledged.
    fn on_response(&mut self, response: &AppendResult) -> Option<u64> {
        match response {
            Ok(Ok(Some(acknowledged))) => {
                self.last = self.last.max(Some(acknowledged.index()));
                None
            }
            Ok(Err(AppendError::Conflict { log_id: missing, .. })) => {
                let missing = missing.index();
                self.last.take_if(|last| *last >= missing).map(|_| missing)
            }
            _ => None,
        }
    }
}

/// Backoff after this many consecutive failures. Short at first: a member that restarts is back
/// within a fraction of a second.
fn retry_delay(failures: u32) -> Duration {
    Schedule::new(Duration::from_millis(20), Duration::from_millis(500)).delay(failures)
}

fn unexpected_response() -> RPCError<Types> {
    let error =
        io::Error::new(io::ErrorKind::InvalidData, "the response does not match the request");
    NetworkError::new(&error).into()
}

impl RaftNetworkV2<Types> for PeerLink {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> AppendResult {
        let requests = futures::stream::iter([request]);
        let mut responses = RaftNetworkV2::stream_append(self, requests, option).await?;
        responses.next().await.unwrap_or_else(|| Err(unexpected_response()))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> futures::future::BoxFuture<'s, Result<BoxStream<'s, AppendResult>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            self.peer = self.network.current(&self.peer);
            let slot = self.append.get_mut();
            let idle = match slot.take() {
                Some(idle) => idle,
                None => {
                    if let Some(retry_at) = self.retry_at.take() {
                        runtime::sleep_until(retry_at).await;
                    }
                    if !self.dial.is_fresh() {
                        self.dial = self.peer.take_early_dial();
                    }
                    let RaftPeer { dialer, member, .. } = &*self.peer;
                    match self.dial.connect(dialer, member, ConnectionKind::Append).await {
                        Ok(stream) => IdleConnection::new(stream),
                        Err(error) => {
                            self.retry_at = Some(Instant::now() + retry_delay(self.failures));
                            self.failures = self.failures.saturating_add(1);
                            return Err(Unreachable::new(&error).into());
                        }
                    }
                }
            };
            self.failures = 0;
            let (peer, reverted) = (Arc::clone(&self.peer), Arc::clone(&self.network.reverted));
            let request_peer = Arc::clone(&self.peer);
            let input = input
                .inspect(move |request| request_peer.acknowledged.lock().on_request(&request.vote));
            let session = AppendSession::new(slot, idle, input);
            let session: BoxStream<'s, AppendResult> = Box::pin(session.inspect(move |response| {
                if let Some(first) = peer.acknowledged.lock().on_response(response) {
                    peer.log_reverted(first);
                    reverted.lock().entry(peer.member.id).or_insert(first);
                }
            }));
            Ok(session)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.peer.dial_early();
        match self.peer.call_urgently(PeerCall::Vote(request.into())).await? {
            PeerResponse::Vote(response) => Ok(response),
            _ => Err(unexpected_response()),
        }
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.peer.dial_early();
        match self.peer.call_urgently(PeerCall::PreVote(request.into())).await? {
            PeerResponse::Vote(response) => Ok(response),
            _ => Err(unexpected_response()),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        self.peer = self.network.current(&self.peer);
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = send_snapshot(&self.peer, vote, snapshot) => sent.map_err(|error| {
                self.peer.warn_unsent(&error);
                Unreachable::new(&error).into()
            }),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        match self.peer.call_urgently(PeerCall::Transfer(request)).await? {
            PeerResponse::Transfer(response) => Ok(response),
            _ => Err(unexpected_response()),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new((0..).map(retry_delay)))
    }
}

/// Sends a snapshot, and waits until the peer has installed or declined it.
async fn send_snapshot(
    peer: &RaftPeer,
    vote: Vote,
    snapshot: RaftSnapshot,
) -> io::Result<SnapshotResponse<Types>> {
    let frames = peer.dialer.connect(&peer.member, ConnectionKind::Snapshot).await?;
    let file = snapshot.snapshot.file;
    let bytes = file.len()?;
    tracing::info!(to = %peer.member.name, bytes, "sending a snapshot");
    let head = encode(&SnapshotHead { vote, meta: snapshot.meta, bytes })?;
    let (sink, mut stream) = frames.split();
    let send = Box::pin(send_file(sink, head, (file, bytes)));
    // A peer can decline before it has received everything.
    let response = match futures::future::select(stream.next(), send).await {
        Either::Left((response, _)) => response,
        Either::Right((sent, response)) => {
            let _keep_open = sent?;
            runtime::timeout(INSTALL_TIMEOUT, response)
                .await
                .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
        }
    };
    let response: Result<Vote, SnapshotDeclined> =
        decode(&response.ok_or(io::ErrorKind::UnexpectedEof)??)?;
    response.map(SnapshotResponse::new).map_err(|declined| io::Error::other(declined.truncated()))
}

/// Sends the whole snapshot. Returns the sink, which keeps the connection open for the response.
async fn send_file(
    mut sink: SplitSink<Frames, Bytes>,
    head: Bytes,
    (file, bytes): (Arc<StoreFile>, u64),
) -> io::Result<SplitSink<Frames, Bytes>> {
    sink.send(head).await?;
    let mut at = 0;
    while at < bytes {
        let chunk = read_chunk(Arc::clone(&file), at, bytes).await?;
        at += chunk.len() as u64;
        sink.send(chunk).await?;
    }
    Ok(sink)
}

async fn read_chunk(file: Arc<StoreFile>, at: u64, end: u64) -> io::Result<Bytes> {
    let len = usize::try_from(end - at).unwrap_or(CHUNK).min(CHUNK);
    blocking(move || {
        let mut chunk = vec![0; len];
        file.read_exact_at(&mut chunk, at)?;
        Ok(Bytes::from(chunk))
    })
    .await
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;
    use tokio::net::{TcpListener, TcpStream};

    use super::super::types::SnapshotMeta;
    use super::*;
    use crate::testing::{StoreCluster, member, run};
    use crate::transport::{BoxedStream, Transport};
    use crate::{Store, StoreTuning, disk};

    /// Connects to one store over TCP, unlike other tests. If a TCP socket is closed before all
    /// data was read, the peer can lose what was sent to it, such as the reason of a refusal.
    struct TcpToStore(Store);

    impl Transport for TcpToStore {
        fn connect<'a>(&'a self, _: &'a StoreMember) -> BoxFuture<'a, io::Result<BoxedStream>> {
            Box::pin(async move {
                let listener = TcpListener::bind("127.0.0.1:0").await?;
                let near = TcpStream::connect(listener.local_addr()?).await?;
                let (far, _) = listener.accept().await?;
                let store = self.0.clone();
                tokio::spawn(async move { store.serve(Box::new(far)).await });
                Ok(Box::new(near) as BoxedStream)
            })
        }
    }

    #[test]
    fn the_sender_of_a_declined_snapshot_gets_the_reason() {
        run(async {
            let cluster = StoreCluster::new(1, StoreTuning::default()).await;
            let store = cluster.store(1).clone();
            let replica = Arc::clone(&store.core_for_tests().replica);
            let network = PeerConnections::new(Dialer::new(
                Arc::new(TcpToStore(store)),
                replica,
                INSTALL_TIMEOUT,
            ));
            let peer = network.peer(&member(1));
            let dir = tempfile::tempdir().unwrap();
            // Twice the size of the disk; the file is sparse.
            let file = StoreFile::create(&dir.path().join("large")).unwrap();
            file.set_len(disk::free_space(&cluster.dir(1)).unwrap() * 2).unwrap();
            let file = Arc::new(file);
            for _ in 0..5 {
                let snapshot = SnapshotData { file: Arc::clone(&file), received: None };
                let snapshot = RaftSnapshot { meta: SnapshotMeta::default(), snapshot };
                let sent = send_snapshot(&peer, Vote::new(9, 9), snapshot).await;
                let error = sent.expect_err("there is no space").to_string();
                assert!(error.contains("free on the disk"), "{error}");
            }
        });
    }

    #[test]
    fn reasons_are_truncated() {
        let long = io::Error::other("ä".repeat(1 << 20));
        assert!(encode(&SnapshotDeclined::new(&long)).unwrap().len() < 2000);
        // Another member might send a long one.
        let untruncated = encode(&long.to_string()).unwrap();
        let declined: SnapshotDeclined = decode(&untruncated).unwrap();
        assert!(declined.truncated().to_string().len() < 2000);
    }
}
