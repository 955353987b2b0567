//! Nodes, the store, certificates and upgrades.

pub mod administration;
pub mod audit;
pub mod certificates;
pub mod firewall;
pub mod membership;
pub mod nodes;
pub mod optional;
pub mod self_test;
pub mod status;
pub mod store;
#[cfg(test)]
mod tests;
