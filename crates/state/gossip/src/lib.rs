//! Membership and failure detection: SWIM with suspicion over encrypted UDP, and anti-entropy over
//! encrypted TCP. See ALGORITHM.md.

mod clock;
mod config;
mod coordinate;
mod engine;
mod exchange;
mod gossip;
mod identity;
mod member;
mod metrics;
mod record;
mod runtime;
mod seal;
pub mod simulated;
mod stream;
mod tuning;

pub use config::GossipConfig;
pub use coordinate::Coordinate;
pub use gossip::{Gossip, GossipError};
pub use member::{GossipMember, GossipStatus, MemberMeta, find_member};
