//! The engine of `docker run`: the containers and the bridge networks that belong to one node.
//!
//! Data flows one way. Docker's API hands over a checked request, which the engine stores in a
//! record. Each start turns the record into a local pod, which the agent runs. The agent's reports
//! come back as typed values, and change the record.

// A container is a local pod, with only a mirror in the store, because `docker run` must work
// without a quorum. Quotas and Pod Security don't apply, since root could run a container anyway,
// and the scheduler learns of it a little late. Bridge networks are host bridges rather than
// overlay segments, because the host must be their gateway.

pub mod containers;
mod engine;
pub mod events;
mod host;
pub mod mirrors;
pub mod networks;
#[cfg(test)]
mod tests;
pub mod volumes;

pub use engine::Engine;
pub use host::{ClusterView, EngineHost, MemberState, Membership, OwnPodRequest, PodIdentity};
