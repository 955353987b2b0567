//! Nodes, the store, certificates and upgrades.
