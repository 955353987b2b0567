//! What kubelet's plugins need of a node, be they CSI drivers or device plugins: the
//! [kubelet's directory](KubeletDir), gRPC on its [sockets](socket), and their
//! [registration](registry).

mod directory;
pub mod registration;
pub mod registry;
pub mod socket;

pub use directory::{IN_DATA_DIR, KUBELET_DIR, KubeletDir, has_kubelet};
