//! What a pod or a pod template gives to whoever chooses its code.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PodSpec;
use pontoon_codec::Codec;
use pontoon_model::grant::{GrantKind, Grants};
use pontoon_model::names::{
    ANNOTATION_BACKUP, ANNOTATION_FORCE_UPDATE, LABEL_DOCKER_CONTAINER, SERVICE_ACCOUNT_DEFAULT,
};
use pontoon_model::pod_references;
use pontoon_model::pod_security::{CheckedPod, Policy, beyond_baseline, is_significant_update};
use pontoon_model::resource::{PODS, Resource};
use serde_json::Value;

const LABEL_ENFORCE: &str = "pod-security.kubernetes.io/enforce";
/// Changing one of these in a template only replaces its pods.
const RESTART_ANNOTATIONS: [&str; 2] =
    ["kubectl.kubernetes.io/restartedAt", ANNOTATION_FORCE_UPDATE];

/// A pod, or the pod template of an object.
#[derive(Clone, Copy)]
pub struct PodAccess<'o> {
    spec: &'o Value,
    checked: CheckedPod<'o>,
    /// Whether it only shows a container of `docker run`.
    is_mirror: bool,
}

impl<'o> PodAccess<'o> {
    /// `None` if the object has no pod spec.
    #[must_use]
    pub fn of(resource: &Resource, object: &'o Value) -> Option<Self> {
        let spec = &template(resource, object)?["spec"];
        let checked = CheckedPod::in_object(resource, object)?;
        let is_mirror =
            resource == PODS && !object["metadata"]["labels"][LABEL_DOCKER_CONTAINER].is_null();
        spec.is_object().then_some(Self { spec, checked, is_mirror })
    }

    #[must_use]
    pub fn is_mirror(&self) -> bool {
        self.is_mirror
    }

    /// The grants for its own host access.
    #[must_use]
    pub fn needs(&self) -> Grants {
        let mut needs = beyond_baseline(&self.checked);
        needs.retain(|need| !need.kind.is_held_by_writers());
        if self.is_mirror {
            // Every mirror has its container's ID, and a volume that can't exist.
            needs.remove(&GrantKind::Privilege.of("id"));
            needs.remove(&GrantKind::HostPath.of("/dev/null/a-mirror-does-not-run:ro"));
        }
        needs
    }

    /// Whether a namespace with these labels has a Pod Security level that allows the pod.
    #[must_use]
    pub fn is_allowed_by(&self, labels: &BTreeMap<String, String>) -> bool {
        labels.contains_key(LABEL_ENFORCE)
            && Policy::of(labels).enforce.violated_by(&self.checked).is_none()
    }

    /// The service account whose token it may get. The account's own setting doesn't count,
    /// because the namespace's users can change that.
    #[must_use]
    pub fn account(&self) -> Option<&'o str> {
        let spec = self.spec;
        let volumes = spec["volumes"].as_array().into_iter().flatten();
        let mut sources =
            volumes.flat_map(|volume| volume["projected"]["sources"].as_array()).flatten();
        let has_token = spec["automountServiceAccountToken"] != false
            || sources.any(|source| !source["serviceAccountToken"].is_null());

        let names = ["serviceAccountName", "serviceAccount"].map(|field| spec[field].as_str());
        let name = names.into_iter().flatten().find(|name| !name.is_empty());
        (has_token && !self.is_mirror).then_some(name.unwrap_or(SERVICE_ACCOUNT_DEFAULT))
    }

    /// Whether its containers get the content of this ConfigMap or Secret.
    #[must_use]
    pub fn reads(&self, resource: &Resource, name: &str) -> bool {
        let spec = PodSpec::from_json_value(self.spec).unwrap_or_default();
        let references = pod_references::of_content(&spec);
        references.iter().any(|used| used.resource == resource && used.name == name)
    }
}

/// Whether a namespace with these labels lets its users do anything on the nodes.
#[must_use]
pub fn allows_any_pod(labels: &BTreeMap<String, String>) -> bool {
    labels.get(LABEL_ENFORCE).is_some_and(|level| level == "privileged")
}

/// Whether an update can change what the object's pods run. Scaling and restarts don't.
#[must_use]
pub fn changes_code(resource: &Resource, new: &Value, old: &Value) -> bool {
    if resource == PODS {
        return is_significant_update(new, old) || backup_options(new) != backup_options(old);
    }
    // Labels and annotations count, because webhooks add containers for them.
    let code = |object| template(resource, object).map(without_restarts);
    code(new) != code(old)
}

fn template<'o>(resource: &Resource, object: &'o Value) -> Option<&'o Value> {
    let path = resource.pod_spec?.strip_suffix("spec")?;
    Some(path.split_terminator('.').fold(object, |value, field| &value[field]))
}

fn annotations(pod: &Value) -> impl Iterator<Item = (&String, &Value)> {
    pod["metadata"]["annotations"].as_object().into_iter().flatten()
}

/// These include the commands that a backup runs in the pod.
fn backup_options(pod: &Value) -> BTreeMap<&String, &Value> {
    annotations(pod).filter(|(name, _)| name.starts_with(ANNOTATION_BACKUP)).collect()
}

fn without_restarts(template: &Value) -> (&Value, &Value, BTreeMap<&String, &Value>) {
    let others =
        annotations(template).filter(|(name, _)| !RESTART_ANNOTATIONS.contains(&name.as_str()));
    (&template["spec"], &template["metadata"]["labels"], others.collect())
}
