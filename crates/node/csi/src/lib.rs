//! A client of the node service of CSI, the Container Storage Interface, in its version 1. The
//! controller service is for a driver's sidecars, and Pontoon never calls it.

mod client;
mod error;
pub mod messages;

pub use client::{Capabilities, NodeClient};
pub use error::CsiError;
