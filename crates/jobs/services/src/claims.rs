//! The claims of a service's volumes whose driver is a StorageClass. Like Docker's other volumes,
//! they outlive the service.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::storage::v1::StorageClass;
use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::error::{DockerResult, invalid};
use pontoon_docker_types::spec::{DRIVER_DEFAULT_CLASS, TaskMount};
use pontoon_model::docker_volumes::options;
use pontoon_model::quantity;
use pontoon_model::resource::PERSISTENT_VOLUME_CLAIMS;
use pontoon_model::volumes::{class_of_claim, requested_size};
use serde_json::{Map, Value, json};

use crate::{ClusterAccess, database_files};

/// The most classes that an error lists.
const CLASSES_LISTED: usize = 10;

/// Creates the claims that a service lacks, and changes the others as its mounts have changed since
/// `before`. A claim never shrinks.
pub(crate) async fn write(
    access: &ClusterAccess,
    namespace: &str,
    spec: &AppService,
    before: Option<&AppService>,
) -> DockerResult<()> {
    // A stack has a plan for this.
    if spec.container.compose.is_none()
        && let Some(mount) = database_files::newly_shared(spec, before)
        && mount.storage_class().is_some()
    {
        return Err(invalid(database_files::explain(spec, mount)));
    }

    // Nothing is created for a service that has an unknown driver.
    let mut writes = Vec::new();
    let earlier = before.map(mounts).unwrap_or_default();
    for mount in &mounts(spec) {
        let claim = mount.claim().map_err(invalid)?;
        let name = claim["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        let present = match access.objects.get_as(Some(namespace), &name).await {
            Err(status) if status.is_not_found() => None,
            present => Some(present?),
        };
        check(access, mount, present.as_ref())?;

        let old = earlier.iter().find(|old| old.source == mount.source);
        writes.push((name, present.map(|present| changes(&present, &claim, mount, old)), claim));
    }

    let (objects, options) = (&access.objects, WriteOptions::by("docker"));
    let (claims, namespace) = (PERSISTENT_VOLUME_CLAIMS, Some(namespace));
    for (name, changes, claim) in writes {
        let written = match changes {
            None => objects.create(claims, namespace, claim, &options).await,
            Some(None) => continue,
            Some(Some(patch)) => {
                let patch = Patch::Merge(patch);
                objects.patch(claims, namespace, &name, &patch, WrittenPart::None, &options).await
            }
        };
        match written {
            Ok(written) => access.view.apply_written(written),
            // Another mount or service has the same volume.
            Err(status) if status.is_already_exists() => {}
            Err(status) => return Err(status.into()),
        }
    }
    Ok(())
}

/// The mounts of claims, also those of the sidecars.
pub(crate) fn mounts(spec: &AppService) -> Vec<TaskMount> {
    let all = spec.mounts();
    all.filter(|mount| mount.storage_class().is_some()).cloned().collect()
}

/// Fails unless the volume's driver is the class of its claim, or of a new one.
fn check(
    access: &ClusterAccess,
    mount: &TaskMount,
    present: Option<&PersistentVolumeClaim>,
) -> DockerResult<()> {
    let (name, driver) = (&mount.source, mount.storage_class().unwrap_or_default());
    let cache = access.view.read();
    match present.map(|claim| class_of_claim(claim).unwrap_or_default()) {
        _ if driver == DRIVER_DEFAULT_CLASS => Ok(()),
        Some(class) if class == driver => Ok(()),
        Some(class) => Err(invalid(format!(
            "the volume {name:?} has the driver {class:?}, not {driver:?}; use another name"
        ))),
        None if cache.get::<StorageClass>(None, driver).is_some() => Ok(()),
        None => {
            let classes = cache.list::<StorageClass>(None).take(CLASSES_LISTED);
            let classes: Vec<&str> = classes.filter_map(|it| it.metadata.name.as_deref()).collect();
            Err(invalid(format!(
                "volume driver {driver:?} not found: the driver of {name:?} must be `local` or a \
                 StorageClass ({})",
                classes.join(", ")
            )))
        }
    }
}

/// The patch that gives a claim a larger size, and the options that its mount has changed.
fn changes(
    present: &PersistentVolumeClaim,
    wanted: &Value,
    mount: &TaskMount,
    old: Option<&TaskMount>,
) -> Option<Value> {
    let new = options(&mount.volume_options.labels);
    let old = old.map(|old| options(&old.volume_options.labels)).unwrap_or_default();
    let keys = old.keys().chain(new.keys()).filter(|key| old.get(*key) != new.get(*key));
    let annotations: Map<String, Value> =
        keys.map(|key| (key.clone(), json!(new.get(key)))).collect();

    let size = wanted["spec"]["resources"]["requests"]["storage"].as_str().unwrap_or_default();
    let grows = mount.volume_options.driver_config.options.contains_key("size")
        && quantity::bytes(size).is_ok_and(|bytes| bytes > requested_size(present));

    let has_changes = grows || !annotations.is_empty();
    let mut patch = json!({"metadata": {"annotations": annotations}});
    if grows {
        patch["spec"] = json!({"resources": {"requests": {"storage": size}}});
    }
    has_changes.then_some(patch)
}
