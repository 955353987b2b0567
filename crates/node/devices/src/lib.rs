//! Gives the node's devices to containers: kubelet's API for [device plugins](DeviceManager), and
//! the [Container Device Interface](cdi). It knows a pod only by its uid.

// Tested once with real programs, on one node with cgroup v1 and no AppArmor: generic-device-plugin
// with /dev/fuse, the Kubernetes 1.36 sample plugin with CDI, and nvidia-ctk and nvidia-cdi-hook 1.20
// with a mock driver. `plugins_registry`, `GetPreferredAllocation` and `PreStartContainer` have only
// met our own test plugins.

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
