//! Warnings about volumes whose driver is a StorageClass, and which are not what a file says.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use pontoon_cache::Cache;
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::names::object_name;
use pontoon_docker_types::spec::TaskMount;
use pontoon_model::quantity;
use pontoon_model::replicated::{is_replicated, is_replicated_class};
use pontoon_model::volumes::{Sharing, requested_size, volume_name};

use crate::claims::mounts;

/// The warnings for a service whose claims are written.
pub(crate) fn claim_warnings(cache: &Cache, namespace: &str, spec: &AppService) -> Vec<String> {
    let mut warnings = Vec::new();
    for mount in &mounts(spec) {
        let name = object_name(&mount.source);
        let Some(claim) = cache.get::<PersistentVolumeClaim>(Some(namespace), &name) else {
            continue;
        };

        let all =
            [shared(spec, mount, claim), larger(mount, claim), unreplicated(cache, mount, claim)];
        warnings
            .extend(all.into_iter().flatten().map(|it| format!("volume {}: {it}", mount.source)));
    }
    warnings
}

/// Replicas of a service are easily taken for those of its volume.
fn shared(spec: &AppService, mount: &TaskMount, claim: &PersistentVolumeClaim) -> Option<String> {
    let sharing = Sharing::of(claim.spec.as_ref()?.access_modes.as_ref());
    let has_several = spec.mode.tasks_at_once().is_some_and(|tasks| tasks > 1);
    let warning = "all replicas write to the same files, which corrupts a database; run databases \
                   with one replica";
    (has_several && !mount.read_only && sharing == Sharing::Node).then(|| warning.to_owned())
}

fn larger(mount: &TaskMount, claim: &PersistentVolumeClaim) -> Option<String> {
    let wanted = quantity::bytes(mount.volume_options.driver_config.options.get("size")?).ok()?;
    let present = Some(requested_size(claim)).filter(|present| *present > wanted)?;

    let warning = format!("it keeps the size {}", quantity::format_bytes(present));
    Some(match volume_name(claim) {
        Some(_) => format!("{warning}, because volumes can't shrink"),
        None => format!(
            "{warning}; it has no data yet, so run `kubectl delete pvc {}`, and deploy again",
            object_name(&mount.source)
        ),
    })
}

fn unreplicated(cache: &Cache, mount: &TaskMount, claim: &PersistentVolumeClaim) -> Option<String> {
    let class = cache.get::<StorageClass>(None, mount.storage_class()?)?;
    let volume = cache.get::<PersistentVolume>(None, volume_name(claim)?)?;

    let name = &mount.source;
    (is_replicated_class(class) && !is_replicated(volume)).then(|| {
        format!(
            "the volume is stored on only one node until you run `pontoon volume replicate {name}`"
        )
    })
}
