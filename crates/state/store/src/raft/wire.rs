//! The wire protocol between members: length-prefixed postcard frames of bounded size.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use openraft::raft::{TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use super::types::{LogId, SnapshotMeta, Types, Vote};
use crate::command::{CommandOutcome, Proposal};
use crate::error::{MemberError, ReadError, WriteError};
use crate::integrity::{FileReport, StateHash};
use crate::lease::LeaseStatus;
use crate::member::{MemberChange, MemberId, StoreMember};
use crate::protocol::{OLDEST_PROTOCOL, from_wire, to_wire};
use crate::runtime;
use crate::transport::{BoxedStream, Transport};

/// The largest frame that is read or written.
pub(super) const MAX_FRAME: usize = 64 << 20;

/// How long a caller may take to send the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// A byte stream cut into frames.
pub(super) type Frames = Framed<BoxedStream, LengthDelimitedCodec>;

/// The handshake: the first frame of a connection.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Handshake {
    /// The wire version; see [`crate::protocol`].
    version: u8,
    /// The member that the caller expects. Another one may have its address.
    to: MemberId,
    pub(super) kind: ConnectionKind,
}

/// What a connection is used for. Each kind has its own connection, so that none blocks another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ConnectionKind {
    /// Entries and heartbeats, answered in order.
    Append,
    /// Calls, answered in any order.
    Call,
    /// One snapshot.
    Snapshot,
}

/// A call with its request id.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RequestFrame {
    pub(super) id: u64,
    pub(super) call: PeerCall,
}

/// The response to a [`RequestFrame`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ResponseFrame {
    pub(super) id: u64,
    pub(super) result: Result<PeerResponse, PeerError>,
}

/// The calls between members.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum PeerCall {
    Vote(VoteCall),
    PreVote(VoteCall),
    /// Leadership transfer.
    Transfer(TransferLeaderRequest<Types>),
    /// ReadIndex: the index that must be applied before a linearizable read.
    ReadIndex(Proof),
    /// Forwarded commands.
    Propose(Vec<Proposal>),
    /// A forwarded membership change.
    Members(MemberChange),
    /// Renews the lease with this id.
    KeepAlive(i64),
    LeaseStatus(i64),
    /// The checksum of the member's state at a revision.
    Hash(u64),
    /// The result of verifying the member's files.
    Files,
}

/// A [`VoteRequest`] in the layout that every release sends. For a leadership transfer, the
/// engine's own type has the former leader's vote in place of the flag.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VoteCall {
    vote: Vote,
    last_log_id: Option<LogId>,
    /// The leader of the previous term has asked the candidate to take over.
    pub(super) is_transfer: bool,
}

impl From<VoteRequest<Types>> for VoteCall {
    fn from(request: VoteRequest<Types>) -> Self {
        let VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
        Self { vote, last_log_id, is_transfer: leadership_transfer_from.is_some() }
    }
}

impl VoteCall {
    /// The request for the engine of a member whose vote is `own_vote`.
    ///
    /// The engine waives its leader's lease only if that leader has authorized the transfer. A term
    /// has one leader, and the candidate asks for the term after that of its leader. So the voter
    /// follows the same leader exactly if its own vote is a committed one of the previous term.
    pub(super) fn into_request(self, own_vote: Vote) -> VoteRequest<Types> {
        let follows_same_leader = own_vote.committed
            && own_vote.leader_id.term.checked_add(1) == Some(self.vote.leader_id.term);
        let leadership_transfer_from =
            (self.is_transfer && follows_same_leader).then_some(own_vote);

        VoteRequest { vote: self.vote, last_log_id: self.last_log_id, leadership_transfer_from }
    }
}

/// How the leader confirms that it still leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Proof {
    /// ReadIndex: a round of heartbeats; relies on no clock.
    Quorum,
    /// Lease read: a quorum acknowledged a heartbeat recently enough.
    Lease,
}

/// The response to a [`PeerCall`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum PeerResponse {
    Vote(VoteResponse<Types>),
    Transfer(TransferLeaderResponse<Types>),
    /// The read index plus one; see `linearize`.
    ReadIndex(u64),
    Proposed(Vec<Result<CommandOutcome, PeerError>>),
    Members(Result<(), MemberError>),
    KeptAlive(Result<i64, WriteError>),
    LeaseStatus(Result<LeaseStatus, WriteError>),
    Hash(Result<StateHash, ReadError>),
    Files(Result<FileReport, String>),
}

/// Why a member refused a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum PeerError {
    /// It is not the leader; the call had no effect.
    #[error("it is not the leader")]
    NotLeader,
    /// It lost leadership during the call; the call may have taken effect.
    #[error("it stopped being the leader")]
    Deposed,
    /// It has just started, and may have promised a leader not to vote for another.
    #[error("it has just started")]
    TooEarly,
    /// The call took effect, but the response is too large to send.
    #[error("the response is too large to forward")]
    TooLarge,
    /// It is stopping, or its disk failed.
    #[error("it has stopped")]
    Stopped,
}

/// The header that precedes the bytes of a snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SnapshotHead {
    pub(super) vote: Vote,
    pub(super) meta: SnapshotMeta,
    pub(super) bytes: u64,
}

/// Most characters of a [`SnapshotDeclined`] reason that are sent or logged.
const MAX_REASON: usize = 500;

/// Why a peer did not install a snapshot.
#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
#[error("the receiver declined the snapshot: {0}")]
pub(super) struct SnapshotDeclined(String);

impl SnapshotDeclined {
    /// The reason, shortened for sending.
    pub(super) fn new(error: &io::Error) -> SnapshotDeclined {
        SnapshotDeclined(error.to_string()).truncated()
    }

    /// Shortens the reason.
    pub(super) fn truncated(self) -> SnapshotDeclined {
        SnapshotDeclined(self.0.chars().take(MAX_REASON).collect())
    }
}

/// Splits a stream into frames.
pub(super) fn frames(stream: BoxedStream) -> Frames {
    LengthDelimitedCodec::builder()
        .little_endian()
        .length_field_length(4)
        .max_frame_length(MAX_FRAME)
        .new_framed(stream)
}

/// Encodes one frame.
pub(super) fn encode<T: Serialize>(value: &T) -> io::Result<Bytes> {
    let bytes = postcard::to_vec(value).map_err(io::Error::other)?;
    if bytes.len() > MAX_FRAME {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the message is too large"));
    }
    Ok(Bytes::from(bytes))
}

/// Decodes one frame.
pub(super) fn decode<T: DeserializeOwned>(frame: &[u8]) -> io::Result<T> {
    postcard::from_bytes(frame)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))
}

/// Connects to a member and sends the handshake.
pub(super) async fn connect(
    transport: &dyn Transport,
    to: &StoreMember,
    (kind, protocol): (ConnectionKind, u32),
) -> io::Result<Frames> {
    use futures::SinkExt;
    let mut frames = frames(transport.connect(to).await?);
    frames.send(encode(&Handshake { version: to_wire(protocol), to: to.id, kind })?).await?;
    Ok(frames)
}

/// Reads the handshake, and returns the kind of the connection. Fails if the caller expects another
/// member or uses an unsupported version.
pub(super) async fn accept(
    frames: &mut Frames,
    (me, supported): (MemberId, u32),
) -> io::Result<ConnectionKind> {
    use futures::StreamExt;
    let first = runtime::timeout(HANDSHAKE_TIMEOUT, frames.next())
        .await
        .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?;
    let handshake: Handshake = decode(&first.ok_or(io::ErrorKind::UnexpectedEof)??)?;
    check_protocol(from_wire(handshake.version), supported)?;
    if handshake.to != me {
        let reason = format!("the caller expects member {:x}, this is {me:x}", handshake.to);
        return Err(io::Error::new(io::ErrorKind::InvalidInput, reason));
    }
    Ok(handshake.kind)
}

/// Fails unless this member can work with a caller that uses `protocol`.
fn check_protocol(protocol: u32, supported: u32) -> io::Result<()> {
    let reason = if protocol < OLDEST_PROTOCOL {
        format!(
            "another manager uses protocol version {protocol}, which is too old for a rolling \
             upgrade (the oldest is {OLDEST_PROTOCOL}): stop all managers, then start them with \
             this version of Pontoon"
        )
    } else if protocol > supported {
        format!(
            "another manager uses protocol version {protocol}, and this one understands up to \
             {supported}: install the version of Pontoon that the other managers have"
        )
    } else {
        return Ok(());
    };
    Err(io::Error::new(io::ErrorKind::Unsupported, reason))
}

#[cfg(test)]
mod tests {
    use futures::SinkExt;

    use super::super::types::log_id;
    use super::*;
    use crate::log::Position;
    use crate::protocol::PROTOCOL;

    /// Member 2 asks for term 5, with a log that ends at index 9 of term 4.
    fn vote_call(leadership_transfer_from: Option<Vote>) -> VoteCall {
        let last_log_id = Some(log_id(Position { term: 4, index: 9 }));
        VoteRequest { vote: Vote::new(5, 2), last_log_id, leadership_transfer_from }.into()
    }

    #[tokio::test]
    async fn only_this_and_the_previous_protocol_pass_the_handshake() {
        let handshake = async |protocol| {
            let (caller, callee) = tokio::io::duplex(64);
            let first = Handshake { version: to_wire(protocol), to: 1, kind: ConnectionKind::Call };
            frames(Box::new(caller)).send(encode(&first).unwrap()).await.unwrap();
            accept(&mut frames(Box::new(callee)), (1, PROTOCOL)).await
        };

        for protocol in [OLDEST_PROTOCOL, PROTOCOL] {
            assert_eq!(handshake(protocol).await.unwrap(), ConnectionKind::Call);
        }
        for (protocol, advice) in
            [(OLDEST_PROTOCOL - 1, "stop all managers"), (PROTOCOL + 1, "install the version")]
        {
            let error = handshake(protocol).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::Unsupported);
            assert!(error.to_string().contains(advice), "{error}");
        }
    }

    #[test]
    fn a_vote_call_has_the_layout_of_released_members() {
        let transfer = vote_call(Some(Vote::new_committed(4, 1)));

        // The term, `Some(candidate)`, `committed`; `Some((term, index))`; the flag.
        assert_eq!(encode(&vote_call(None)).unwrap()[..], [5, 1, 2, 0, 1, 4, 9, 0]);
        assert_eq!(encode(&transfer).unwrap()[..], [5, 1, 2, 0, 1, 4, 9, 1]);
    }

    #[test]
    fn a_transfer_waives_only_the_lease_of_the_leader_that_began_it() {
        let leader = Vote::new_committed(4, 1);
        let waived =
            |from, own_vote| vote_call(from).into_request(own_vote).leadership_transfer_from;

        assert_eq!(waived(Some(leader), leader), Some(leader));
        assert_eq!(waived(None, leader), None);
        for other in [Vote::new_committed(3, 3), Vote::new(4, 3), Vote::new_committed(5, 3)] {
            assert_eq!(waived(Some(leader), other), None, "{other}");
        }
    }
}
