//! Options of the etcd API.

use clap::Args;

/// The listener of the etcd API on managers.
#[derive(Args, Clone)]
pub(crate) struct EtcdPort {
    /// Address for the etcd API to listen on (managers only). The default port is 2379
    #[arg(long, env = "PONTOON_ETCD_LISTEN", hide_env_values = true, value_name = "ADDR[:PORT]")]
    pub etcd_listen: Option<String>,
    /// Let root processes on this server use the etcd API without TLS, for tools that can't use a
    /// client certificate. --etcd-listen must be a loopback address, such as 127.0.0.1
    #[arg(long, env = "PONTOON_ETCD_INSECURE", hide_env_values = true, requires = "etcd_listen")]
    pub etcd_insecure: bool,
    /// Speed up etcd reads by skipping the quorum check. Reads may be stale for up to half a second
    /// after a suspended leader resumes
    #[arg(
        long,
        env = "PONTOON_ETCD_LEASE_READS",
        hide_env_values = true,
        requires = "etcd_listen"
    )]
    pub etcd_lease_reads: bool,
}
