//! Whose log a file is, in the words by which users look for it.

use k8s_openapi::api::core::v1::Pod;
use pontoon_files::is_safe_file_name;
use pontoon_model::names::{ANNOTATION_DOCKER_NAME, LABEL_POD_TEMPLATE_HASH};
use pontoon_model::resource::{JOBS, REPLICA_SETS};

/// The length of the random end of a pod's generated name.
const SUFFIX_LENGTH: usize = 5;
/// A CronJob appends the minutes since 1970 to the names of its Jobs.
const MINUTES_LENGTH: usize = 8;

/// A container of a pod. All names are safe in a path, and have no spaces.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogOrigin {
    pub(crate) namespace: String,
    /// The name of the Docker service or container, of the workload, or else of the pod.
    pub(crate) app: String,
    pub(crate) pod: String,
    pub(crate) container: String,
}

impl LogOrigin {
    /// `None` if a name is not valid.
    #[must_use]
    pub fn of(pod: &Pod, container: &str) -> Option<Self> {
        let (meta, name) = (&pod.metadata, pod.metadata.name.as_deref()?);
        let in_docker = meta.annotations.as_ref().and_then(|all| all.get(ANNOTATION_DOCKER_NAME));
        let mut apps = in_docker.map(String::as_str).into_iter().chain(workload(pod));
        let app = apps.find(|app| is_safe_file_name(app)).unwrap_or(name);

        Self::new(meta.namespace.as_deref()?, app, name, container)
    }

    /// `None` if a name is not valid.
    #[must_use]
    pub fn new(namespace: &str, app: &str, pod: &str, container: &str) -> Option<Self> {
        let names = [namespace, app, pod, container];
        let [namespace, app, pod, container] = names.map(str::to_owned);
        names.into_iter().all(is_safe_file_name).then_some(Self { namespace, app, pod, container })
    }
}

/// Whether a search for this name finds the logs of a pod.
#[must_use]
pub fn means_pod(name: &str, pod: &Pod) -> bool {
    LogOrigin::of(pod, "any").is_some_and(|origin| is_meant(name, &origin.app, &origin.pod))
}

/// A node has only the pod, so the name of its outermost controller follows from that of the next.
fn workload(pod: &Pod) -> Option<&str> {
    let mut owners = pod.metadata.owner_references.iter().flatten();
    let owner = owners.find(|owner| owner.controller == Some(true))?;
    let hash = pod.metadata.labels.as_ref().and_then(|all| all.get(LABEL_POD_TEMPLATE_HASH));

    let is_generated = |end: &str| {
        let is_minutes = end.len() == MINUTES_LENGTH && end.bytes().all(|b| b.is_ascii_digit());
        (owner.kind == REPLICA_SETS.kind && hash.is_some_and(|hash| hash == end))
            || (owner.kind == JOBS.kind && is_minutes)
    };
    match owner.name.rsplit_once('-') {
        Some((parent, end)) if is_generated(end) => Some(parent),
        _ => Some(&owner.name),
    }
}

/// Whether a name means this pod: it is that of the pod, its controller, its app or its stack. The
/// empty name means all pods.
pub(crate) fn is_meant(name: &str, app: &str, pod: &str) -> bool {
    let is_of_stack = app.strip_prefix(name).is_some_and(|rest| rest.starts_with('_'));
    let suffix = pod.strip_prefix(name).and_then(|rest| rest.strip_prefix('-'));
    let is_of_controller = app != pod && suffix.is_some_and(|end| end.len() == SUFFIX_LENGTH);
    ["", app, pod].contains(&name) || is_of_stack || is_of_controller
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn app(kind: &str, owner: &str, in_docker: Option<&str>) -> String {
        let owner = json!({"apiVersion": "v1", "kind": kind, "name": owner, "uid": "u", "controller": true});
        let annotations = in_docker.map(|name| json!({ ANNOTATION_DOCKER_NAME: name }));
        let metadata = json!({
            "namespace": "shop", "name": "pod", "ownerReferences": [owner],
            "labels": { LABEL_POD_TEMPLATE_HASH: "5d8f" }, "annotations": annotations,
        });
        let pod = serde_json::from_value(json!({ "metadata": metadata })).unwrap();
        LogOrigin::of(&pod, "c").unwrap().app
    }

    #[test]
    fn the_app_is_the_outermost_controller() {
        assert_eq!(app("ReplicaSet", "web-5d8f", None), "web");
        assert_eq!(app("ReplicaSet", "web-old", None), "web-old");
        assert_eq!(app("Job", "report-29975040", None), "report");
        assert_eq!(app("Job", "migrate-7", None), "migrate-7");
        assert_eq!(app("ReplicaSet", "shop-web-aa311a-5d8f", Some("shop_web")), "shop_web");
    }

    #[test]
    fn a_name_that_would_leave_the_archive_is_not_used() {
        assert_eq!(app("StatefulSet", "db", Some("../../etc")), "db");
        assert_eq!(app("StatefulSet", "..", None), "pod");
    }

    #[test]
    fn a_pod_has_several_names() {
        for name in ["", "shop", "shop_web", "shop-web-5d8f", "shop-web-5d8f-x2v7k"] {
            assert!(is_meant(name, "shop_web", "shop-web-5d8f-x2v7k"), "{name}");
        }
        for name in ["sho", "shop_", "shop-web", "web"] {
            assert!(!is_meant(name, "shop_web", "shop-web-5d8f-x2v7k"), "{name}");
        }
        assert!(!is_meant("db", "db-admin", "db-admin"));
    }
}
