//! Gives the node's devices to containers: kubelet's API for [device plugins](DeviceManager), and
//! the [Container Device Interface](cdi). It knows a pod only by its uid.

pub mod api;
mod authority;
pub mod cdi;
mod grant;
mod ledger;
mod manager;
mod plugin;
mod records;
mod server;

pub use grant::Grant;
pub use ledger::Holder;
pub use manager::{Amount, DeviceError, DeviceManager};
pub use records::DIRECTORY;
