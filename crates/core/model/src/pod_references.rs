//! The ConfigMaps, Secrets and claims that pods use. All are in the pod's namespace.

use k8s_openapi::api::core::v1::{EnvFromSource, EnvVar, Pod, PodSpec, Volume};

use crate::docker;
use crate::resource::{CONFIG_MAPS, PERSISTENT_VOLUME_CLAIMS, Resource, SECRETS};
use crate::volumes::claim_names;

/// An object that a pod uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodReference {
    pub resource: &'static Resource,
    pub name: String,
    /// Whether the pod can start without the object.
    pub is_optional: bool,
}

impl PodReference {
    fn new(resource: &'static Resource, name: &str, optional: Option<bool>) -> Self {
        Self { resource, name: name.to_owned(), is_optional: optional == Some(true) }
    }
}

/// All objects that a pod uses.
#[must_use]
pub fn of_pod(pod: &Pod) -> Vec<PodReference> {
    let Some(spec) = &pod.spec else { return Vec::new() };
    let mut found = of_content(spec);
    let pull_secrets = spec.image_pull_secrets.iter().flatten().filter(|s| !s.name.is_empty());
    found.extend(pull_secrets.map(|secret| PodReference::new(SECRETS, &secret.name, Some(true))));
    let of_service = docker::registry_secrets_of_pod(&pod.metadata);
    found.extend(of_service.map(|secret| PodReference::new(SECRETS, &secret, Some(true))));
    let inline = spec.volumes.iter().flatten().filter_map(|volume| volume.csi.as_ref());
    let of_drivers = inline.filter_map(|csi| csi.node_publish_secret_ref.as_ref());
    found.extend(of_drivers.map(|reference| secret(&reference.name, None)));
    let claims = claim_names(pod);
    found.extend(claims.map(|claim| PodReference::new(PERSISTENT_VOLUME_CLAIMS, &claim, None)));
    found
}

/// The ConfigMaps and Secrets whose content the containers get, in volumes or variables.
#[must_use]
pub fn of_content(spec: &PodSpec) -> Vec<PodReference> {
    let mut found = Vec::new();
    for volume in spec.volumes.iter().flatten() {
        add_volume(volume, &mut found);
    }
    for container in spec.init_containers.iter().flatten().chain(&spec.containers) {
        add_variables(container.env_from.as_deref(), container.env.as_deref(), &mut found);
    }
    for container in spec.ephemeral_containers.iter().flatten() {
        add_variables(container.env_from.as_deref(), container.env.as_deref(), &mut found);
    }
    found
}

fn config_map(name: &str, optional: Option<bool>) -> PodReference {
    PodReference::new(CONFIG_MAPS, name, optional)
}

fn secret(name: &str, optional: Option<bool>) -> PodReference {
    PodReference::new(SECRETS, name, optional)
}

fn add_volume(volume: &Volume, found: &mut Vec<PodReference>) {
    found.extend(volume.config_map.as_ref().map(|s| config_map(&s.name, s.optional)));
    if let Some(source) = &volume.secret {
        found.extend(source.secret_name.as_ref().map(|name| secret(name, source.optional)));
    }
    for source in volume.projected.iter().flat_map(|p| p.sources.iter().flatten()) {
        found.extend(source.config_map.as_ref().map(|s| config_map(&s.name, s.optional)));
        found.extend(source.secret.as_ref().map(|s| secret(&s.name, s.optional)));
    }
}

/// Adds what `envFrom` and `env` of a container refer to.
fn add_variables(
    sources: Option<&[EnvFromSource]>,
    variables: Option<&[EnvVar]>,
    found: &mut Vec<PodReference>,
) {
    for source in sources.into_iter().flatten() {
        found.extend(source.config_map_ref.as_ref().map(|s| config_map(&s.name, s.optional)));
        found.extend(source.secret_ref.as_ref().map(|s| secret(&s.name, s.optional)));
    }
    for source in variables.into_iter().flatten().filter_map(|v| v.value_from.as_ref()) {
        found.extend(source.config_map_key_ref.as_ref().map(|s| config_map(&s.name, s.optional)));
        found.extend(source.secret_key_ref.as_ref().map(|s| secret(&s.name, s.optional)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::LABEL_DOCKER_SERVICE;

    #[test]
    fn all_kinds_of_references_are_found() {
        let pod: Pod = serde_json::from_value(serde_json::json!({
            "metadata": { "labels": { LABEL_DOCKER_SERVICE: "web" } },
            "spec": {
                "imagePullSecrets": [{ "name": "s1" }],
                "volumes": [
                    { "name": "a", "configMap": { "name": "c1" } },
                    { "name": "b", "secret": { "secretName": "s2" } },
                    { "name": "c", "projected": { "sources": [
                        { "configMap": { "name": "c2" } }, { "secret": { "name": "s3" } }
                    ] } },
                    { "name": "d", "persistentVolumeClaim": { "claimName": "v1" } }
                ],
                "initContainers": [{ "name": "i", "envFrom": [{ "configMapRef": { "name": "c3" } }] }],
                "ephemeralContainers": [{ "name": "e",
                    "envFrom": [{ "secretRef": { "name": "s6", "optional": true } }] }],
                "containers": [{ "name": "m",
                    "envFrom": [{ "secretRef": { "name": "s4" } }],
                    "env": [
                        { "name": "A", "valueFrom": { "configMapKeyRef": { "name": "c4", "key": "k" } } },
                        { "name": "B", "valueFrom": { "secretKeyRef": { "name": "s5", "key": "k" } } }
                    ] }]
            }
        }))
        .unwrap();
        let found = of_pod(&pod);
        let mut names: Vec<&str> = found.iter().map(|reference| reference.name.as_str()).collect();
        names.sort_unstable();
        let logins = crate::registry_logins::SECRET;
        let expected = ["c1", "c2", "c3", "c4", logins, "s1", "s2", "s3", "s4", "s5", "s6", "v1"];
        assert_eq!(names, [&expected[..], &["web-registry"]].concat());
        let optional = found.iter().filter(|reference| reference.is_optional);
        let optional = Vec::from_iter(optional.map(|reference| reference.name.as_str()));
        assert_eq!(optional, ["s6", "s1", "web-registry", logins]);
    }
}
