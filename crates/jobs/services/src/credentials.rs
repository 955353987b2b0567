//! The registry credentials that clients send with a service. They are stored in a Secret that is
//! owned by the workload. Its pods use it by their label, so that credentials restart no task. Only
//! those of workloads that `kubectl` has created need it in their `imagePullSecrets`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pontoon_apiserver::{WriteOptions, WrittenPart};
use pontoon_cache::CachedObject;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::spec::{self, WorkloadKind};
use pontoon_model::docker::registry_secret;
use pontoon_model::names::{LABEL_DOCKER_SERVICE, SECRET_TYPE_DOCKER_CONFIG};
use pontoon_model::object::Object;
use pontoon_model::resource::SECRETS;
use serde_json::{Value, json};

use crate::ClusterAccess;

/// Adds the workload's Secret to the `imagePullSecrets` of its pod template.
pub(crate) fn refer(workload: &mut Value, kind: WorkloadKind) {
    let name = registry_secret(workload["metadata"]["name"].as_str().unwrap_or_default());
    let pod = workload.pointer_mut(kind.pod_spec()).and_then(Value::as_object_mut);
    let Some(pod) = pod else { return };
    let secrets = pod.entry("imagePullSecrets").or_insert_with(|| json!([]));
    if let Some(secrets) = secrets.as_array_mut()
        && !secrets.iter().any(|secret| secret["name"] == json!(name))
    {
        secrets.push(json!({"name": name}));
    }
}

/// Whether the pods of a workload use its Secret.
pub(crate) fn is_referred(workload: &CachedObject, kind: WorkloadKind) -> DockerResult<bool> {
    if spec::pod_labels(workload).is_some_and(|labels| labels.contains_key(LABEL_DOCKER_SERVICE)) {
        return Ok(true);
    }
    let present = workload.object.value().map_err(DockerError::internal)?;
    let mut referring = present.clone();
    refer(&mut referring, kind);
    Ok(referring == present)
}

/// Writes the Secret of a workload.
pub(crate) async fn write(
    access: &ClusterAccess,
    workload: &Object,
    config: &Value,
) -> DockerResult<()> {
    let (resource, meta) = (workload.resource, &workload.meta);
    let (name, namespace) = (registry_secret(&meta.name), meta.namespace.as_deref());
    let owner = json!({
        "apiVersion": resource.api_version(), "kind": resource.kind,
        "name": meta.name, "uid": meta.uid,
    });
    let secret = json!({
        "metadata": {
            "name": name,
            "labels": {LABEL_DOCKER_SERVICE: meta.name},
            "ownerReferences": [owner],
        },
        "type": SECRET_TYPE_DOCKER_CONFIG,
        "data": {".dockerconfigjson": STANDARD.encode(config.to_string())},
    });
    let options = WriteOptions::by("docker");
    let objects = &access.objects;
    let created = objects.create(SECRETS, namespace, secret.clone(), &options).await;
    let written = match created {
        Err(status) if status.is_already_exists() => {
            objects.update(SECRETS, namespace, &name, secret, WrittenPart::None, &options).await
        }
        created => created,
    };
    access.view.apply_written(written?);
    Ok(())
}
