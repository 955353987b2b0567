//! Refuses to delete a claim or a PersistentVolume that is still needed. The dashboard deletes
//! through the Kubernetes API too. The controllers don't, so deleting a namespace frees its volumes.

use std::sync::Arc;

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use pontoon_apiserver::{AdmissionPlugin, AdmissionRequest, Objects, Operation};
use pontoon_cache::Cache;
use pontoon_manager::view::View;
use pontoon_model::resource::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, Resource};
use pontoon_model::status::Status;
use pontoon_model::volumes::volume_name;
use pontoon_volumes::needs::{object_refusal, release, running_operations};
use serde_json::Value;

/// A plugin for the deletions of the Kubernetes API. It also applies to administrators.
pub struct VolumeGuard {
    pub objects: Objects,
    pub view: Arc<View>,
}

/// The claim that a request deletes, or that has the PersistentVolume which it deletes.
fn claim_of<'c>(
    request: &AdmissionRequest<'_>,
    cache: &'c Cache,
) -> Option<&'c Arc<PersistentVolumeClaim>> {
    if request.resource == PERSISTENT_VOLUME_CLAIMS {
        return cache.get(request.namespace, request.name);
    }
    let volume = cache.get::<PersistentVolume>(None, request.name)?;
    let owner = volume.spec.as_ref()?.claim_ref.as_ref()?;
    let claim =
        cache.get::<PersistentVolumeClaim>(owner.namespace.as_deref(), owner.name.as_ref()?);
    claim.filter(|claim| volume_name(claim) == Some(request.name))
}

impl AdmissionPlugin for VolumeGuard {
    fn intercepts(&self, resource: &Resource, _: &str, operation: Operation) -> bool {
        operation == Operation::Delete
            && (resource == PERSISTENT_VOLUME_CLAIMS || resource == PERSISTENT_VOLUMES)
    }

    fn validate<'a>(
        &'a self,
        request: &'a AdmissionRequest<'a>,
        _: Option<&'a Value>,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let locks = running_operations(&self.objects, &self.view).await;
            let locks = locks.map_err(|error| Status::service_unavailable(error.message))?;
            let volume = {
                let cache = self.view.read();
                let Some(claim) = claim_of(request, &cache) else { return Ok(()) };
                if let Some(why) = object_refusal(claim, &locks, &cache) {
                    return Err(Status::forbidden(request.resource, request.name, &why));
                }
                volume_name(claim).and_then(|it| cache.get::<PersistentVolume>(None, it)).cloned()
            };
            if let Some(volume) = volume.filter(|_| !request.dry_run) {
                release(&self.objects, &self.view, &volume).await;
            }
            Ok(())
        })
    }
}
