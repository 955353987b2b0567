//! Admission: decides whether a write may happen, and completes its object. It reads the storage,
//! and writes nothing. The [`chain`] runs the built-in [`steps`] and the plugins of a [`caller`].

pub(crate) mod account;
pub(crate) mod added_hosts;
pub(crate) mod caller;
pub(crate) mod chain;
pub(crate) mod classes;
pub(crate) mod client;
pub(crate) mod dns_settings;
pub(crate) mod interception;
pub(crate) mod namespace;
pub(crate) mod node_labels;
pub(crate) mod node_network;
pub(crate) mod plugin;
pub(crate) mod pod_security;
pub(crate) mod sign_in_settings;
pub(crate) mod steps;
pub(crate) mod time_zone;
pub(crate) mod volumes;
