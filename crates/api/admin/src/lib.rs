//! The admin API on the daemon's Unix socket: Pontoon's own requests below `/pontoon/v1` and, on a
//! manager, the Kubernetes API as `system:masters`. Only root can open the socket.
//!
//! [`handle`] answers a request. It reaches the daemon through the trait [`Daemon`], which also
//! returns the parts of the running [`Member`]. [`share`] offers some of the requests to the users of
//! the Kubernetes API and of the dashboard, by their roles.

mod administration;
pub mod audit;
mod backups;
mod ca;
mod caller;
mod certificates;
mod channels;
mod cluster;
mod counts;
mod daemon;
mod encryption;
mod firewall;
mod history;
mod images;
mod ingress;
mod lines;
mod listeners;
mod logs;
mod member;
mod network_problems;
mod nodes;
mod paths;
mod periodic_jobs;
mod pods;
mod policies;
#[cfg(test)]
mod reader_tests;
mod restore;
mod routes;
mod shared;
mod shared_data;
mod silences;
mod status;
mod store;
mod traffic;
mod tunnel_trial;
pub mod upgrade;
mod users;
mod volumes;

pub use daemon::{Daemon, JoinOutcome, NodeStatus};
pub use member::{Manager, Member, RunningMember};
pub use nodes::drain::DrainNode;
pub use nodes::{remove_node, set_role};
pub use routes::handle;
pub use shared::share;
