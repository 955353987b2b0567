//! The replicated key-value store: etcd's data model on an embedded raft.
//!
//! [`Store`] is the entry point. `propose` and `linearize` bring writes and reads to the leader,
//! `raft` adapts the consensus engine, `log` is the write-ahead log, `mvcc` is the replicated
//! state, and `hub` delivers changes to watchers. `ALGORITHM.md` beside the sources explains how it
//! works.

mod batch_queue;
mod command;
mod config;
mod core;
mod disk;
mod error;
mod hash;
mod housekeeping;
mod hub;
mod integrity;
mod kv;
mod leading;
mod lease;
mod lessor;
mod linearize;
mod log;
mod member;
mod membership;
mod metrics;
mod mvcc;
mod offline;
mod open;
mod peer_calls;
mod prometheus;
mod propose;
mod proposer;
mod protocol;
mod quota;
mod raft;
mod range;
mod read_queue;
mod replace;
mod retry;
mod runtime;
mod snapshot;
mod snapshot_stream;
mod store;
mod transfer;
mod transport;
mod txn;
mod verify;
mod watch;

#[cfg(test)]
mod bounds_tests;
#[cfg(test)]
mod cluster_tests;
#[cfg(test)]
mod hash_and_stream_tests;
#[cfg(test)]
mod membership_tests;
#[cfg(test)]
mod offline_tests;
#[cfg(test)]
mod sigkill_tests;
#[cfg(test)]
mod simulation;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod watch_tests;

pub use config::{StoreConfig, StoreTuning};
pub use error::{
    MemberError, OpenError, ReadError, Shortage, SnapshotError, WatchError, WriteError,
};
pub use integrity::{FileReport, MemberFiles, MemberHash, StateHash};
pub use kv::{EventBatch, EventKind, KeyEvent, KeyValue, has_any_prefix, prefix_end};
pub use leading::while_leading;
pub use lease::{Lease, LeaseStatus};
pub use log::write_logs_in_tasks;
pub use member::{Leadership, MemberId, MemberStatus, StoreMember, StoreRole};
pub use mvcc::RESPONSE_MAX;
pub use offline::{DetachedState, store_member};
pub use protocol::{OLDEST_PROTOCOL, PROTOCOL};
pub use quota::Allowance;
pub use range::{Order, OrderBy, Range, RangeResponse, Read, Revisions};
pub use replace::{REPLACEMENT_MAX, Replacement};
pub use snapshot::{SnapshotSummary, inspect_snapshot};
pub use snapshot_stream::SnapshotStream;
pub use store::{Store, StoreStatus};
pub use transport::{BoxedStream, MemberStream, Transport};
pub use txn::{Compare, CompareOp, DeleteRange, Op, OpResponse, Operand, Put, Txn, TxnResponse};
pub use verify::{StoreReport, verify_store};
pub use watch::{StoreWatch, WatchRequest};
