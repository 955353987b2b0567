//! Asks the nodes what uses their disks, for `pontoon node df`.

use futures::future::join_all;
use pontoon_admin_types::data::disks::{DiskBreakdown, DiskList, DiskReport};
use pontoon_cluster::records::no_such_node;
use pontoon_cluster::rpc::RpcError;
use pontoon_store::Read;

use crate::coordinator::VolumeCoordinator;
use crate::coordinator::nodes::NODES_ASKED;

/// Measures the disk of one node, or of all. Works without a quorum, which a full disk can cost.
///
/// # Errors
/// When there is no such node.
pub async fn measure_disks(
    volumes: &VolumeCoordinator,
    only: Option<&str>,
) -> Result<DiskList, RpcError> {
    let mut records = volumes.records.nodes(Read::Local).await?;
    records.retain(|record| only.is_none_or(|name| record.name == name));
    if let Some(name) = only.filter(|_| records.is_empty()) {
        return Err(no_such_node(name));
    }
    let mut nodes = Vec::new();
    for records in records.chunks(NODES_ASKED) {
        nodes.extend(join_all(records.iter().map(|record| ask(volumes, &record.name))).await);
    }
    Ok(DiskList { nodes })
}

async fn ask(volumes: &VolumeCoordinator, node: &str) -> DiskReport {
    let disk: Result<DiskBreakdown, RpcError> = volumes.call(node, "disk", &()).await;
    let error = disk.as_ref().err().map(|error| error.message.clone());
    DiskReport { name: node.to_owned(), disk: disk.ok(), error }
}
