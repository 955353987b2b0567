//! Adapts `openraft`, the raft implementation, to our log, state machine and transport. Code
//! outside of this module only calls the engine and reads its metrics.

mod append;
#[cfg(test)]
mod append_tests;
mod committed;
#[cfg(test)]
mod decoder_tests;
mod dial;
mod log_store;
mod network;
mod offline;
mod replica;
mod rpc;
mod server;
mod space;
mod state_machine;
mod types;
mod wire;

pub(crate) use dial::Dialer;
pub(crate) use log_store::LogStore;
pub(crate) use network::PeerConnections;
pub(crate) use offline::{replay, single_member_after};
pub(crate) use replica::{BUSY_PAUSE, CompactionProgress, Replica};
pub(crate) use rpc::CallError;
pub(crate) use server::{CallHandler, PeerServer};
pub(crate) use space::{expected_shortage, snapshot_bytes};
pub(crate) use state_machine::{RaftEngine, StateMachine, load_backup};
pub(crate) use types::{Types, Vote, position};
pub(crate) use wire::{PeerCall, PeerError, PeerResponse, Proof};
