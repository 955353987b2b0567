//! The ACME settings, account and orders that the cluster stores in Secrets. The leader acts on
//! them, and `pontoon acme` reads and writes them from any computer.

pub mod budget;
pub mod config;
pub mod failure;
pub mod hosts;
pub mod state;
pub mod tsig;
