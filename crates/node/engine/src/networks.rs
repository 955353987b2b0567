//! The bridge networks of this node, and the lookup of any network that a container can join.

mod addresses;
mod bridge_table;
pub(crate) mod bridges;
mod endpoint;
mod known;
mod lookup;

pub(crate) use addresses::member_address;
pub use bridge_table::{BridgeNetwork, BridgeTable, DEFAULT_ID, DOCKER_OPTIONS};
pub use bridges::{create_bridge, default_network, remove_bridge};
pub use endpoint::{EndpointBody, format_mac};
pub use known::KnownNetwork;
pub use lookup::{find, find_in, known};
