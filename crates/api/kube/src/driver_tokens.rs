//! The tokens that CSI drivers request for the pods whose volumes they mount.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::CSIDriver;
use pontoon_apiserver::Objects;
use pontoon_model::object::Object;
use pontoon_model::resource::Typed;
use pontoon_model::status::Status;
use pontoon_model::{csi, volumes};

/// Whether the driver of one of the pod's volumes has this audience and lifetime among its
/// `tokenRequests`.
pub(crate) async fn is_requested(
    objects: &Objects,
    pod: &Object,
    request: (&str, i64),
) -> Result<bool, Status> {
    let pod: Pod = pod.typed().map_err(|error| Status::internal(error.to_string()))?;
    let mut drivers: Vec<String> = csi::inline_drivers(&pod).map(str::to_owned).collect();
    for claim in Vec::from_iter(volumes::claim_names(&pod)) {
        drivers.extend(driver_of(objects, pod.metadata.namespace.as_deref(), &claim).await?);
    }

    for driver in drivers {
        let driver = get::<CSIDriver>(objects, None, &driver).await?;
        if driver.is_some_and(|driver| csi::token_requests(&driver).any(|one| one == request)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The driver of the volume that is bound to the claim.
async fn driver_of(
    objects: &Objects,
    namespace: Option<&str>,
    claim: &str,
) -> Result<Option<String>, Status> {
    let claim = get::<PersistentVolumeClaim>(objects, namespace, claim).await?;
    let Some(claim) = claim else { return Ok(None) };
    let Some(volume) = volumes::volume_name(&claim) else { return Ok(None) };

    let volume = get::<PersistentVolume>(objects, None, volume).await?;
    let volume = volume.filter(|volume| csi::are_bound(&claim, volume));
    Ok(volume.and_then(|volume| Some(csi::source(&volume)?.driver.clone())))
}

async fn get<K: Typed>(
    objects: &Objects,
    namespace: Option<&str>,
    name: &str,
) -> Result<Option<K>, Status> {
    match objects.get(K::RESOURCE, namespace, name).await {
        Ok(object) => Ok(object.typed().ok()),
        Err(status) if status.is_not_found() => Ok(None),
        Err(status) => Err(status),
    }
}
