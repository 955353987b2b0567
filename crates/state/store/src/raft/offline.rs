//! Creates and reads raft's data without a running engine, for disaster recovery.

use std::io;

use openraft::{Membership as Config, StoredMembership};

use super::types::{SnapshotMeta, Vote, log_id};
use crate::command::ProposalBatch;
use crate::log::{Position, RaftLog, RecordKind};
use crate::member::{MemberId, StoreMember};
use crate::mvcc::{Effects, ReplicatedState};

/// Entry bytes read at a time.
const READ_BYTES: usize = 8 << 20;

/// Encoded snapshot metadata and vote of a one-member cluster that continues after `position`.
pub(crate) fn single_member_after(
    position: Position,
    member: &StoreMember,
) -> io::Result<(Vec<u8>, Vec<u8>)> {
    let last = log_id(position);
    let voters = vec![[member.id].into()];
    let nodes = std::collections::BTreeMap::from([(member.id, member.clone())]);
    let config = Config::new(voters, nodes).map_err(io::Error::other)?;
    let last_membership = StoredMembership::new(Some(last), config);
    let meta = SnapshotMeta { last_log_id: Some(last), last_membership };
    // The vote is uncommitted: the member still has to win an election in a later term.
    let vote = Vote::new(position.term, member.id);
    let meta = postcard::to_vec(&meta).map_err(io::Error::other)?;
    let vote = postcard::to_vec(&vote).map_err(io::Error::other)?;
    Ok((meta, vote))
}

/// Applies all log entries from `next` on and returns the position of the last one. Every member
/// named in them becomes a former member.
pub(crate) fn replay(
    log: &RaftLog,
    mut next: u64,
    state: &mut ReplicatedState,
) -> io::Result<Option<Position>> {
    let mut last = None;
    loop {
        let records = log.read(next, u64::MAX, READ_BYTES)?;
        if records.is_empty() {
            return Ok(last);
        }
        for record in records {
            last = Some(Position { term: record.term, index: record.index });
            next = record.index + 1;
            match record.kind {
                RecordKind::Commands => {
                    let entry = ProposalBatch::from_encoded(record.payload);
                    let proposals = entry.proposals().map_err(io::Error::other)?;
                    for proposal in proposals.iter() {
                        state.apply(proposal, &mut Effects::default());
                    }
                }
                RecordKind::Members => {
                    let config: Config<MemberId, StoreMember> =
                        postcard::from_bytes(&record.payload).map_err(io::Error::other)?;
                    state.add_former_members(config.nodes().map(|(id, _)| *id));
                }
                RecordKind::Blank | RecordKind::Committed => {}
            }
        }
    }
}
