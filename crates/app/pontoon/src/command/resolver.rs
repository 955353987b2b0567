//! Finds what a name on the command line stands for: a workload, a service such as `shop_web`, or
//! a stack such as `shop`.

use anyhow::{Context, bail};
use k8s_openapi::api::core::v1::Pod;
use pontoon_http::percent::encode;
use pontoon_model::names::{ANNOTATION_DOCKER_NAME, LABEL_DOCKER_SERVICE, LABEL_DOCKER_STACK};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::{CRON_JOBS, DAEMON_SETS, DEPLOYMENTS, JOBS, Resource, STATEFUL_SETS};
use pontoon_model::stack::StackName;
use serde_json::Value;

use super::pod_problem;
use crate::client::{DaemonClient, is_not_found};

/// A CronJob counts if it is a service of Swarm: nothing else selects its pods.
pub(super) const KINDS: [&Resource; 5] = [DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS, JOBS, CRON_JOBS];

/// A workload, or all workloads of a stack.
pub(super) struct Application {
    /// As in `deployment/web`, `shop_web` or `stack/shop`.
    pub name: String,
    /// The label selector of its pods.
    pub selector: String,
    pub is_stack: bool,
    pub workloads: Vec<Workload>,
    namespace: String,
}

pub(super) struct Workload {
    pub resource: &'static Resource,
    object: Value,
}

pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn collection(resource: &Resource, namespace: &str) -> String {
    format!("/apis/{}/namespaces/{}/{}", resource.api_version(), encode(namespace), resource.plural)
}

impl Workload {
    /// The workload of this kind that has the name in Kubernetes, or else in Docker.
    async fn find(
        client: &DaemonClient,
        resource: &'static Resource,
        namespace: &str,
        name: &str,
    ) -> anyhow::Result<Option<Self>> {
        match client.get(&format!("{}/{}", collection(resource, namespace), encode(name))).await {
            Err(error) if is_not_found(&error) => {
                let services = Self::services(client, resource, namespace).await?;
                Ok(services.into_iter().find(|service| service.docker_name() == Some(name)))
            }
            result => Ok(Some(Self { resource, object: result? })),
        }
    }

    /// The workloads of this kind that are services of Swarm. The runs of a schedule are not.
    async fn services(
        client: &DaemonClient,
        resource: &'static Resource,
        namespace: &str,
    ) -> anyhow::Result<Vec<Self>> {
        let (path, selector) = (collection(resource, namespace), encode(LABEL_DOCKER_SERVICE));
        let list = client.get(&format!("{path}?labelSelector={selector}")).await?;

        let services = items(&list["items"])
            .filter(|object| object["metadata"]["ownerReferences"][0]["kind"] != CRON_JOBS.kind);
        Ok(services.map(|object| Self { resource, object: object.clone() }).collect())
    }

    pub(super) fn name(&self) -> &str {
        self.object["metadata"]["name"].as_str().unwrap_or_default()
    }

    /// `None` unless it differs from the name in Kubernetes.
    pub(super) fn docker_name(&self) -> Option<&str> {
        self.object["metadata"]["annotations"][ANNOTATION_DOCKER_NAME].as_str()
    }

    pub(super) fn label(&self, name: &str) -> Option<&str> {
        self.object["metadata"]["labels"][name].as_str()
    }

    pub(super) fn path(&self) -> String {
        let namespace = self.object["metadata"]["namespace"].as_str().unwrap_or_default();
        format!("{}/{}", collection(self.resource, namespace), encode(self.name()))
    }

    /// A name that a command resolves to this workload.
    fn title(&self) -> String {
        let with_kind = || format!("{}/{}", self.resource.singular, self.name());
        self.docker_name().map_or_else(with_kind, str::to_owned)
    }

    fn selector(&self) -> Option<String> {
        match (self.resource.pod_selector)(&self.object["spec"]["selector"]) {
            Some(selector) if !selector.is_empty() => Some(selector.to_string()),
            _ => Some(format!("{LABEL_DOCKER_SERVICE}={}", self.label(LABEL_DOCKER_SERVICE)?)),
        }
    }
}

impl Application {
    /// The workload with this name, or else the service that Docker's clients know by it, or else
    /// the stack. The name can begin with a kind, as in `job/backup`.
    ///
    /// # Errors
    /// When workloads of several kinds have the name.
    pub(super) async fn find(
        client: &DaemonClient,
        namespace: &str,
        wanted: &str,
    ) -> anyhow::Result<Option<Self>> {
        let (kind, name) = wanted.split_once('/').unwrap_or(("", wanted));
        let is_meant = |resource: &&Resource| {
            ["", resource.singular, resource.plural].contains(&kind)
                || resource.short_names.contains(&kind)
        };

        let mut found = Vec::new();
        for resource in KINDS.into_iter().filter(is_meant).filter(|_| !name.is_empty()) {
            let workload = Workload::find(client, resource, namespace, name).await?;
            found.extend(workload.and_then(|workload| Self::of_workload(namespace, workload)));
        }
        if let [first, second, ..] = &found[..] {
            bail!("{name} can be {} or {}; name one of these", first.name, second.name);
        }
        if !found.is_empty() || !["", "stack"].contains(&kind) {
            return Ok(found.pop());
        }

        let mut services = Vec::new();
        for resource in KINDS {
            services.extend(Workload::services(client, resource, namespace).await?);
        }
        Ok(Self::of_stack(&StackName::new(namespace, name), services))
    }

    fn of_workload(namespace: &str, workload: Workload) -> Option<Self> {
        Some(Self {
            name: workload.title(),
            selector: workload.selector()?,
            is_stack: false,
            workloads: vec![workload],
            namespace: namespace.to_owned(),
        })
    }

    /// `None` if none of the workloads belongs to the stack.
    fn of_stack(stack: &StackName, mut workloads: Vec<Workload>) -> Option<Self> {
        let label = stack.label();
        workloads.retain(|workload| workload.label(LABEL_DOCKER_STACK) == Some(label.as_str()));
        let services = workloads.iter().filter_map(|workload| workload.label(LABEL_DOCKER_SERVICE));
        let services = Vec::from_iter(services).join(",");

        (!services.is_empty()).then(|| Self {
            name: format!("stack/{}", stack.name),
            selector: format!("{LABEL_DOCKER_SERVICE} in ({services})"),
            is_stack: true,
            workloads,
            namespace: stack.namespace.clone(),
        })
    }

    pub(super) async fn exists(&self, client: &DaemonClient) -> anyhow::Result<bool> {
        for workload in &self.workloads {
            match client.get(&workload.path()).await {
                Err(error) if is_not_found(&error) => {}
                result => return result.map(|_| true),
            }
        }
        Ok(false)
    }

    /// The list of its pods.
    pub(super) async fn pods(&self, client: &DaemonClient) -> anyhow::Result<Value> {
        let (namespace, selector) = (encode(&self.namespace), encode(&self.selector));
        client.get(&format!("/api/v1/namespaces/{namespace}/pods?labelSelector={selector}")).await
    }

    /// A stack stands for its only service. Jobs, such as its migration, do not count.
    fn into_service(mut self) -> anyhow::Result<Self> {
        if !self.is_stack {
            return Ok(self);
        }

        let names = Vec::from_iter(self.workloads.iter().map(Workload::title)).join(", ");
        self.workloads.retain(|workload| workload.resource.kind != JOBS.kind);
        let only = self.workloads.pop().filter(|_| self.workloads.is_empty());
        only.and_then(|workload| Self::of_workload(&self.namespace, workload))
            .with_context(|| format!("name one of the services of {}: {names}", self.name))
    }
}

/// The label selector of an application's pods; `None` without a name.
///
/// # Errors
/// When there is no such application.
pub(super) async fn selector(
    client: &DaemonClient,
    namespace: &str,
    name: Option<&str>,
) -> anyhow::Result<Option<String>> {
    let Some(name) = name else { return Ok(None) };
    let found = Application::find(client, namespace, name).await?;
    let missing = || format!("application {name:?} not found; see `pontoon stack ls -A`");
    Ok(Some(found.with_context(missing)?.selector))
}

/// The pod with this name, or else a running pod of the application.
///
/// # Errors
/// When the application has no running pod, or is a stack with several services.
pub(super) async fn pod(
    client: &DaemonClient,
    namespace: &str,
    name: &str,
) -> anyhow::Result<Option<Pod>> {
    let path = format!("/api/v1/namespaces/{}/pods/{}", encode(namespace), encode(name));
    match client.get(&path).await {
        Err(error) if is_not_found(&error) => {}
        result => return Ok(pod_problem::decode(&result?)),
    }

    let Some(found) = Application::find(client, namespace, name).await? else { return Ok(None) };
    let pods = found.into_service()?.pods(client).await?;
    let argument = StackName::new(namespace, name).argument();
    let idle = || format!("{name} has no running pod; see `pontoon ps {argument}`");
    best_pod(&pods).with_context(idle).map(Some)
}

/// Prefers a ready pod, and then the newest, which outlives a rollout.
fn best_pod(list: &Value) -> Option<Pod> {
    let running = items(&list["items"]).filter(|pod| {
        pod["status"]["phase"] == "Running" && pod["metadata"]["deletionTimestamp"].is_null()
    });
    let pods = running.filter_map(pod_problem::decode);
    pods.max_by_key(|pod| (pod.is_ready(), pod.metadata.creation_timestamp.clone()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn stack(name: &str) -> Option<Application> {
        let services = [
            (DEPLOYMENTS, "shop", "web"),
            (DEPLOYMENTS, "shop", "db"),
            (DEPLOYMENTS, "blog", "web"),
            (JOBS, "blog", "migrate"),
        ];
        let workloads = services.map(|(resource, stack, service)| {
            let metadata = json!({
                "labels": {LABEL_DOCKER_STACK: stack, LABEL_DOCKER_SERVICE: format!("{stack}-{service}")},
                "annotations": {ANNOTATION_DOCKER_NAME: format!("{stack}_{service}")},
            });
            Workload { resource, object: json!({"metadata": metadata}) }
        });
        Application::of_stack(&StackName::new("default", name), workloads.into())
    }

    #[test]
    fn a_stack_selects_the_pods_of_its_own_services() {
        let selector = stack("shop").unwrap().selector;

        assert_eq!(selector, format!("{LABEL_DOCKER_SERVICE} in (shop-web,shop-db)"));
        assert!(stack("wiki").is_none());
    }

    #[test]
    fn a_stack_stands_only_for_a_single_service() {
        let service = |name| stack(name).unwrap().into_service().map(|service| service.name);

        assert_eq!(service("blog").unwrap(), "blog_web");
        assert!(service("shop").unwrap_err().to_string().ends_with("shop_web, shop_db"));
    }

    #[test]
    fn a_command_goes_to_the_newest_ready_pod() {
        let pod = |name: &str, day: u8, phase: &str, ready: &str| {
            json!({
                "metadata": {"name": name, "creationTimestamp": format!("2026-01-0{day}T00:00:00Z")},
                "status": {"phase": phase, "conditions": [{"type": "Ready", "status": ready}]},
            })
        };
        let mut pods = [
            pod("new", 2, "Running", "True"),
            pod("old", 1, "Running", "True"),
            pod("starting", 3, "Running", "False"),
            pod("failed", 4, "Failed", "False"),
            pod("ending", 5, "Running", "True"),
        ];
        pods[4]["metadata"]["deletionTimestamp"] = json!("2026-01-06T00:00:00Z");
        let best = |pods: &[Value]| best_pod(&json!({"items": pods}))?.metadata.name;

        assert_eq!(best(&pods).as_deref(), Some("new"));
        assert_eq!(best(&pods[2..]).as_deref(), Some("starting"));
        assert_eq!(best(&pods[3..]), None);
    }
}
