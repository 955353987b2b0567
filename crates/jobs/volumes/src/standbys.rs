//! Keeps moves and restores away from the volumes of a database that has a standby.

use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::volumes::pair_of_volume;
use pontoon_model::stack::StackName;

use crate::coordinator::{ClaimedVolume, VolumeCoordinator};

/// A seat never leaves its node, and other data in its volume would only be replaced with the other
/// server's.
pub(crate) fn check_has_no_standby(
    coordinator: &VolumeCoordinator,
    volume: &ClaimedVolume,
) -> Result<(), RpcError> {
    let cache = coordinator.view.read();
    let stored = cache.get::<PersistentVolume>(None, &volume.data.volume);
    let Some(pair) = stored.and_then(|stored| pair_of_volume(&cache, stored)) else {
        return Ok(());
    };
    let name = pair.seat_of_node(&volume.node).map_or("", |seat| seat.volume.as_str());
    let database = &pair.spec.database;
    let stack = StackName::new(&volume.claim.namespace, &pair.spec.stack).argument();
    Err(RpcError::conflict(format!(
        "the volume {name} belongs to a database with a standby; run `pontoon db standby rm \
         {database} --stack {stack}` first, and add a standby again afterward. To go back in time, \
         use `pontoon db restore`"
    )))
}
