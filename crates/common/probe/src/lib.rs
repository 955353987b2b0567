//! Health probes over TCP, HTTP and gRPC, for Kubernetes' probes and Consul's checks. The crate of
//! each API decides what a probe requests, and words its result.

mod connect;
pub mod grpc;
pub mod http;
mod threshold;

pub use connect::{connect, start_tls};
pub use pontoon_ip_family::metadata::is_link_local_or_metadata as is_refused;
pub use threshold::ThresholdCounter;
