//! The admin API on the daemon's Unix socket: Pontoon's own requests below `/pontoon/v1` and, on a
//! manager, the Kubernetes API as `system:masters`. Only root can open the socket.
//!
//! [`handle`] answers a request. It reaches the daemon through the trait [`Daemon`], which also
//! returns the parts of the running [`Member`].

mod backups;
mod ca;
mod certificates;
mod cluster;
mod daemon;
mod encryption;
mod images;
mod ingress;
mod lines;
mod listeners;
mod member;
mod nodes;
mod restore;
mod routes;
mod status;
mod store;
pub mod upgrade;
mod users;
mod volumes;

pub use daemon::{Daemon, JoinOutcome, JoinParameters, NodeStatus};
pub use member::{ClockFault, Manager, Member, RunningMember};
pub use nodes::{remove_node, set_role};
pub use routes::handle;
