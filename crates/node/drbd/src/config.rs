//! What this crate has to know about its node.

use std::net::Ipv4Addr;
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use pontoon_model::replicated::{COPIES_DIRECTORY, COPIES_MAX};

/// Each copy on a node has one of these TCP ports, and the DRBD device with the same number.
pub const PORTS: Range<u16> = 17_800..17_800 + COPIES_MAX;

#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    pub node: String,
    /// The address by which other nodes reach this one.
    pub address: Ipv4Addr,
    /// The directory of the local volumes. The copies are beside it.
    pub volumes_dir: PathBuf,
    /// The agent's runtime directory.
    pub run_dir: PathBuf,
    /// The name of the nftables table.
    pub table: String,
    pub max_round_trip: Duration,
}

impl ReplicaConfig {
    pub(crate) fn copies_dir(&self) -> PathBuf {
        self.volumes_dir.with_file_name(COPIES_DIRECTORY)
    }

    /// The directory with the files that `drbdadm` reads.
    pub(crate) fn resources_dir(&self) -> PathBuf {
        self.run_dir.join("drbd")
    }
}
