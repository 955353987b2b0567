//! The daemon: the process, the node's membership in a cluster, and the wiring of all other crates.

mod access_exceptions;
mod admin;
mod command;
pub mod daemon;
pub mod dialects;
mod docker;
mod firewall;
mod instances;
mod lifecycle;
mod member;
mod migrations;
mod prometheus;
mod unix_socket;
