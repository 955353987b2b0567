//! The scheduler: assigns pods to nodes, and explains why a pod is unschedulable. Pure: the same
//! snapshot, pods and seed give the same placements, on every machine.
//!
//! [`ClusterSnapshot`] holds the nodes and their pods, and is updated with each change of an
//! object. [`schedule`] places a batch of pods, and counts them in the snapshot as if they were
//! bound already. Pods with equal requirements share one search over the nodes.

mod class;
mod driver_use;
mod explanation;
mod filter;
pub mod fnv;
mod image_locality;
mod no_room;
mod node_info;
mod pod_info;
mod pod_term;
pub mod requirement;
mod resources;
mod schedule;
mod score;
mod snapshot;
mod task_refusal;
mod task_rules;
mod task_spread;
mod topology;
mod verdict;
mod volume_needs;
mod volume_use;

pub use driver_use::{DriverSlots, NodeDrivers};
pub use explanation::Explanation;
pub use filter::Rejection;
pub use no_room::NoRoom;
pub use node_info::{HostPort, NodeInfo, Taint, TaintEffect};
pub use pod_info::{NodeTerm, PodInfo, Spread, Tolerance, other_scheduler};
pub use pod_term::PodTerm;
pub use resources::{Resources, Shortage};
pub use schedule::{Placement, SchedulingOutcome, schedule};
pub use snapshot::{ClusterSnapshot, Move, Preemption, Victim, is_movable, preempt, rebalance};
pub use task_refusal::TaskRefusal;
pub use task_rules::DockerNodeInfo;
pub use topology::Violation;
pub use verdict::{Verdict, verdicts};
pub use volume_needs::{VolumeChoice, VolumeNeeds};

#[cfg(test)]
mod cases;
#[cfg(test)]
mod properties;
