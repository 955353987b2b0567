//! Swarm's half of Docker's API, on the cluster's objects: a service is a workload and a Service, a
//! task is a pod, a secret is a Secret, and a config is a ConfigMap. It has no state of its own,
//! and does not know the agent. `pontoon-api-docker` serves it, and has the tests of its requests.

mod contents;
mod events;
mod host;
mod nodes;
mod router;
mod server;
mod services;
mod swarm;
mod tasks;
mod version;

pub use events::{follow_cluster, follow_leader};
pub use host::{
    ClusterAccess, JoinTokens, SwarmHost, SwarmInit, SwarmJoin, SwarmManager, SwarmMembership,
    SwarmState, SwarmTrust,
};
pub use nodes::limit_availability;
pub use server::{Engines, SwarmServer};
pub use swarm::info;
