//! Warnings about volumes whose driver is a StorageClass, and which are larger than a file says.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use pontoon_cache::Cache;
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::names::object_name;
use pontoon_docker_types::spec::TaskMount;
use pontoon_model::quantity;
use pontoon_model::volumes::{requested_size, volume_name};

use crate::claims::mounts;

/// The warnings for a service whose claims are written.
pub(crate) fn claim_warnings(cache: &Cache, namespace: &str, spec: &AppService) -> Vec<String> {
    let mut warnings = Vec::new();
    for mount in &mounts(spec) {
        let name = object_name(&mount.source);
        let Some(claim) = cache.get::<PersistentVolumeClaim>(Some(namespace), &name) else {
            continue;
        };

        warnings.extend(larger(mount, claim).map(|it| format!("volume {}: {it}", mount.source)));
    }
    warnings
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
