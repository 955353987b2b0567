//! Resolves a name that a user has typed to the name that the nodes keep the logs under.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Pod;
use pontoon_admin_types::workload_names::WorkloadNames;
use pontoon_cache::{Cache, CachedObject, config_use};
use pontoon_model::docker::task_slot;
use pontoon_model::names::{ANNOTATION_CONTAINER, ANNOTATION_DOCKER_NAME, LABEL_DOCKER_STACK};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::{PODS, Resource};

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Meaning {
    /// An existing app, stack or pod has its logs under this name.
    Itself,
    /// Another name for an app or a pod. A sidecar has a container.
    Other { name: String, container: Option<String> },
    /// The full names of several services.
    Ambiguous(BTreeSet<String>),
    /// Nothing has this name now.
    Unknown,
}

/// Removes `KIND/`, because nodes look up logs by name alone.
pub(super) fn without_kind(typed: &str) -> &str {
    typed.split_once('/').map_or(typed, |(_, name)| name)
}

/// Looks only at objects of these kinds.
pub(super) fn look_up(
    cache: &Cache,
    kinds: &[&'static Resource],
    namespace: &str,
    typed: &str,
) -> Meaning {
    let (mut workloads, mut pods) = (Vec::new(), Vec::new());
    for (_, entry) in kinds.iter().flat_map(|kind| cache.entries(kind, Some(namespace))) {
        if entry.object.resource == PODS {
            pods.extend(entry.get::<Pod>().map(|pod| &**pod));
        } else if entry.controller().is_none() {
            workloads.push(names_of(entry));
        }
    }
    meaning(&workloads, &pods, typed)
}

fn names_of(workload: &CachedObject) -> WorkloadNames<'_> {
    let meta = workload.meta();
    let of_pods = config_use::template(workload).and_then(|template| template.metadata.as_ref());
    let settings = of_pods.and_then(|meta| meta.annotations.as_ref()?.get(ANNOTATION_CONTAINER));
    WorkloadNames {
        resource: workload.object.resource,
        namespace: meta.namespace.as_deref().unwrap_or_default(),
        name: &meta.name,
        docker_name: meta.annotations.get(ANNOTATION_DOCKER_NAME).map(String::as_str),
        stack_label: meta.labels.get(LABEL_DOCKER_STACK).map(String::as_str),
        settings: settings.map(String::as_str),
    }
}

/// The name under which the nodes keep the logs of a workload.
fn app_of(workload: WorkloadNames<'_>) -> &str {
    workload.docker_name.unwrap_or(workload.name)
}

fn meaning(workloads: &[WorkloadNames<'_>], pods: &[&Pod], typed: &str) -> Meaning {
    let bare = without_kind(typed);
    let is_named = |workload: &WorkloadNames<'_>| {
        app_of(*workload) == bare
            || workload.stack_service().is_some_and(|(stack, _)| stack.name == bare)
    };
    if workloads.iter().any(is_named) || pods.iter().any(|pod| pontoon_logs::means_pod(bare, pod)) {
        return Meaning::Itself;
    }

    let mut found = Vec::new();
    for workload in workloads.iter().copied() {
        let container = workload.sidecar(typed);
        let name = match container.is_some() || workload.is_called(typed) {
            true => Some(app_of(workload)),
            false => replica(workload, pods, typed),
        };
        found.extend(name.map(|name| (workload.title(), name.to_owned(), container)));
    }
    if found.len() > 1 {
        return Meaning::Ambiguous(found.into_iter().map(|(title, ..)| title).collect());
    }
    found.pop().map_or(Meaning::Unknown, |(_, name, container)| Meaning::Other { name, container })
}

/// The current or most recent pod of a replica such as `web.1`. The replicas of a global service
/// are named after their node instead of a number.
fn replica<'p>(service: WorkloadNames<'_>, pods: &[&'p Pod], typed: &str) -> Option<&'p str> {
    let is_meant = |pod: &Pod| {
        let own = pod.metadata.annotations.as_ref()?.get(ANNOTATION_DOCKER_NAME)?;
        let place = task_slot(&pod.metadata).or(pod.node_name())?;
        let name = typed.strip_suffix(place)?.strip_suffix('.')?;
        Some(own == app_of(service) && service.is_called(name))
    };
    let replicas = pods.iter().copied().filter(|pod| is_meant(pod) == Some(true));
    let newest = replicas.max_by_key(|pod| {
        (!pod.is_finished() && !pod.is_terminating(), pod.metadata.creation_timestamp.clone())
    });
    newest?.metadata.name.as_deref()
}

#[cfg(test)]
mod tests {
    use pontoon_model::names::ANNOTATION_SLOT;
    use pontoon_model::resource::DEPLOYMENTS;
    use serde_json::json;

    use super::*;

    fn service(name: &'static str, docker_name: &'static str) -> WorkloadNames<'static> {
        WorkloadNames {
            resource: DEPLOYMENTS,
            namespace: "default",
            name,
            docker_name: Some(docker_name),
            stack_label: docker_name.split('_').next(),
            settings: None,
        }
    }

    fn pod(name: &str, service: &str, slot: Option<&str>, phase: &str) -> Pod {
        let mut annotations = json!({ ANNOTATION_DOCKER_NAME: service });
        if let Some(slot) = slot {
            annotations[ANNOTATION_SLOT] = json!(slot);
        }
        let pod = json!({
            "metadata": {"namespace": "default", "name": name, "annotations": annotations},
            "spec": {"containers": [], "nodeName": "a.example"},
            "status": {"phase": phase},
        });
        serde_json::from_value(pod).unwrap()
    }

    #[test]
    fn every_name_that_is_shown_finds_its_logs() {
        let workloads = [
            service("shop-web-687307", "shop_web"),
            service("shop-db-1", "shop_db"),
            service("blog-db-2", "blog_db"),
        ];
        let pods = [
            pod("running", "shop_web", Some("1"), "Running"),
            pod("ended", "shop_web", Some("1"), "Failed"),
            pod("global", "shop_db", None, "Running"),
        ];
        let other = |name: &str| Meaning::Other { name: name.to_owned(), container: None };

        for (typed, expected) in [
            ("shop", Meaning::Itself),
            ("stack/blog", Meaning::Itself),
            ("shop_web", Meaning::Itself),
            ("ended", Meaning::Itself),
            ("web", other("shop_web")),
            ("shop-web-687307", other("shop_web")),
            ("deploy/shop-web-687307", other("shop_web")),
            ("web.1", other("running")),
            ("shop_web.1", other("running")),
            ("shop_db.a.example", other("global")),
            ("db", Meaning::Ambiguous(["blog_db".to_owned(), "shop_db".to_owned()].into())),
            ("web.2", Meaning::Unknown),
            ("wbe", Meaning::Unknown),
        ] {
            assert_eq!(meaning(&workloads, &pods.each_ref(), typed), expected, "{typed}");
        }
    }
}
