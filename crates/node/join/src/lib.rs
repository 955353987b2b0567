//! The join protocol: the joining node's requests, and their handling on a manager.
//!
//! 1. The node fetches the manager's CA certificate, without trusting the manager yet. The token
//!    has a digest of that certificate, by which the node verifies it.
//! 2. Over a connection that it verifies with this CA, the node sends the token and its certificate
//!    request. The manager checks that the node answers at its address, or else gives it one in the
//!    tunnel, and writes its record.
//! 3. The response has the node's certificate, the gossip key and the addresses of all managers.
//!
//! Between the first two steps, a [`trial`] checks the network. `doctor` checks whether a server can
//! be a node.

mod admission;
mod bootstrap;
pub mod doctor;
pub mod host;
mod joiner;
mod messages;
pub mod resolve;
pub mod trial;

pub use admission::admit;
pub use bootstrap::{bootstrap_cluster, first_internal_address};
pub use joiner::Joiner;
pub use messages::{JoinRequest, JoinResponse, check_name};
