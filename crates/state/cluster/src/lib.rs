//! Cluster membership and communication between nodes: the cluster's records in the store, node
//! identities and certificates, mutual TLS, listeners, the dialer of nodes, and RPC.

pub mod address;
pub mod admins;
pub mod clock;
pub mod dialer;
pub mod expired_certificate;
pub mod gossip_keys;
pub mod identity;
pub mod known_nodes;
pub mod listen;
pub mod membership;
pub mod node_addresses;
pub mod node_labels;
pub mod ports;
pub mod quorum;
pub mod readiness;
pub mod records;
pub mod roles;
pub mod rotation;
pub mod rpc;
pub mod signing;
pub mod tags;
pub mod testing;
pub mod tls;
pub mod transport;
pub mod users;
