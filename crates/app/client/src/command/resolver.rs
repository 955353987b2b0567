//! Finds what a name on the command line stands for: a workload, a service such as `shop_web` or
//! just `web`, or a stack such as `shop`.

pub(super) mod display_name;
mod filter;
mod short_name;
mod target;
mod workload;

use anyhow::{Context, bail};
use futures::future::try_join_all;
use k8s_openapi::api::core::v1::Pod;
use pontoon_http::percent::encode;
use pontoon_model::names::{LABEL_DOCKER_SERVICE, LABEL_DOCKER_STACK};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::{JOBS, Resource, STACKS};
use pontoon_model::stack::StackName;
use serde_json::Value;

pub(super) use self::filter::PodFilter;
pub use self::short_name::directory_stack;
use self::short_name::{enclosing_stack, namesakes};
pub use self::target::Target;
pub(super) use self::target::{UnknownService, full_service_name, service_name, with_owner};
use self::workload::collection;
pub use self::workload::{KINDS, Workload, items};
use super::pod_problem;
use crate::client::{DaemonClient, is_not_found};
use crate::output;

/// A workload, or all workloads of a stack.
pub struct Application {
    /// As in `deployment/web`, `shop_web` or `stack/shop`.
    pub name: String,
    /// The label selector of its pods.
    pub selector: String,
    pub is_stack: bool,
    pub workloads: Vec<Workload>,
    /// The container, if the name was that of a sidecar.
    pub sidecar: Option<String>,
    pub namespace: String,
}

impl Application {
    /// What [`Self::find`] finds, or else [`Self::find_service`].
    ///
    /// # Errors
    /// When the name is ambiguous.
    pub async fn resolve(
        client: &DaemonClient,
        namespace: &str,
        name: &str,
    ) -> anyhow::Result<Option<Self>> {
        match Self::find(client, namespace, name).await? {
            None => Self::find_service(client, namespace, name).await,
            found => Ok(found),
        }
    }

    /// The service with this name in its stack's file. Says which service that is.
    ///
    /// # Errors
    /// When the name is ambiguous.
    pub async fn find_service(
        client: &DaemonClient,
        namespace: &str,
        name: &str,
    ) -> anyhow::Result<Option<Self>> {
        let services = namesakes(Workload::all_services(client, namespace).await?, name);
        if services.is_empty() {
            return Ok(None);
        }

        let mut stacks = services.iter().filter_map(Workload::stack_service);
        let stack = match stacks
            .find(|(stack, short)| *short != name && name.starts_with(&format!("{}_", stack.name)))
        {
            Some((stack, _)) => Some(stack.name),
            None => enclosing_stack(client, namespace).await?,
        };
        let service = short_name::choose(services, name, stack.as_deref())?;
        let sidecar = service.sidecar(name);
        let relation = if sidecar.is_some() { "is a sidecar of" } else { "is" };
        output::note(&format!("{name} {relation} {}", service.title()));
        Ok(Self::of_workload(namespace, service).map(|found| Self { sidecar, ..found }))
    }

    /// The workload with this name, or else the service that Docker's clients know by it, or else
    /// the stack. The name can begin with a kind, as in `job/backup`.
    ///
    /// # Errors
    /// When workloads of several kinds have the name.
    pub async fn find(
        client: &DaemonClient,
        namespace: &str,
        wanted: &str,
    ) -> anyhow::Result<Option<Self>> {
        let mut found = Self::find_all(client, namespace, wanted).await?;
        if let [first, second, ..] = &found[..] {
            let name = wanted.split_once('/').map_or(wanted, |(_, name)| name);
            bail!("{name} could mean {} or {}; specify which one", first.name, second.name);
        }
        Ok(found.pop())
    }

    /// The full names of everything that [`Self::resolve`] could choose. Prints nothing.
    pub(super) async fn candidates(
        client: &DaemonClient,
        namespace: &str,
        name: &str,
    ) -> anyhow::Result<Vec<String>> {
        let found = Self::find_all(client, namespace, name).await?;
        let mut workloads = Vec::from_iter(found.into_iter().flat_map(|found| found.workloads));
        if workloads.is_empty() {
            workloads = namesakes(Workload::all_services(client, namespace).await?, name);
            if !workloads.is_empty()
                && let Some(current) = enclosing_stack(client, namespace).await?
            {
                workloads.retain(|service| {
                    service.stack_service().is_some_and(|(stack, _)| {
                        stack.name == current || name.starts_with(&format!("{}_", stack.name))
                    })
                });
            }
        }
        Ok(workloads.iter().map(Workload::title).collect())
    }

    /// The workloads of all kinds that have this name, or else the stack.
    async fn find_all(
        client: &DaemonClient,
        namespace: &str,
        wanted: &str,
    ) -> anyhow::Result<Vec<Self>> {
        let (kind, name) = wanted.split_once('/').unwrap_or(("", wanted));
        let is_meant = |resource: &&Resource| {
            ["", resource.singular, resource.plural].contains(&kind)
                || resource.short_names.contains(&kind)
        };

        let kinds = KINDS.into_iter().filter(is_meant).filter(|_| !name.is_empty());
        let lookups =
            Vec::from_iter(kinds.map(|kind| Workload::find(client, kind, namespace, name)));
        let workloads = try_join_all(lookups).await?.into_iter().flatten();
        let found =
            Vec::from_iter(workloads.filter_map(|workload| Self::of_workload(namespace, workload)));
        if !found.is_empty() || !["", "stack"].contains(&kind) {
            return Ok(found);
        }

        let stack = StackName::new(namespace, name);
        let services = Workload::stack_services(client, &stack).await?;
        Ok(Vec::from_iter(Self::of_stack(&stack, services)))
    }

    fn of_workload(namespace: &str, workload: Workload) -> Option<Self> {
        Some(Self {
            name: workload.title(),
            selector: workload.selector()?,
            is_stack: false,
            workloads: vec![workload],
            sidecar: None,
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
            sidecar: None,
            namespace: stack.namespace.clone(),
        })
    }

    pub async fn exists(&self, client: &DaemonClient) -> anyhow::Result<bool> {
        for workload in &self.workloads {
            match client.get(&workload.path()).await {
                Err(error) if is_not_found(&error) => {}
                result => return result.map(|_| true),
            }
        }
        Ok(false)
    }

    /// Says so if it has no pods because its stack sleeps.
    pub async fn note_sleep(&self, client: &DaemonClient) {
        if self.workloads.iter().all(Workload::has_replicas) {
            return;
        }
        let Some((stack, _)) = self.workloads.iter().find_map(Workload::stack_service) else {
            return;
        };
        let path = format!("{}/{}", collection(STACKS, &stack.namespace), encode(&stack.name));
        if client.get(&path).await.is_ok_and(|found| found["status"]["asleepSince"].is_string()) {
            let (name, argument) = (&stack.name, client.argument(&stack.namespace, &stack.name));
            output::note(&format!(
                "{name} is asleep; run `pontoon logs {argument} --since 1d` to see earlier logs"
            ));
        }
    }

    /// The list of its pods.
    pub async fn pods(&self, client: &DaemonClient) -> anyhow::Result<Value> {
        let (namespace, selector) = (encode(&self.namespace), encode(&self.selector));
        client.get(&format!("/api/v1/namespaces/{namespace}/pods?labelSelector={selector}")).await
    }

    /// A stack stands for its only service, or else for the one with the stack's name, or else for
    /// `web`. Jobs, such as its migration, do not count, and neither do added databases.
    pub fn into_service(mut self) -> anyhow::Result<Self> {
        if !self.is_stack {
            return Ok(self);
        }

        let stack = self.name.strip_prefix("stack/").unwrap_or(&self.name);
        let names = Vec::from_iter(self.workloads.iter().map(Workload::short_name)).join(", ");
        self.workloads.retain(|workload| workload.resource.kind != JOBS.kind);
        if !self.workloads.iter().all(Workload::is_added_database) {
            self.workloads.retain(|workload| !workload.is_added_database());
        }
        let has = |name: &&str| self.workloads.iter().any(|it| it.short_name() == *name);
        if let Some(main) = [stack, "web"].into_iter().find(has)
            && self.workloads.len() > 1
        {
            output::note(&format!("using the service {main} of {stack}"));
            self.workloads.retain(|workload| workload.short_name() == main);
        }
        let only = self.workloads.pop().filter(|_| self.workloads.is_empty());
        only.and_then(|workload| Self::of_workload(&self.namespace, workload))
            .with_context(|| format!("choose a service of {stack}: {names}"))
    }
}

/// False for a name such as `shop_web` or `stack/shop`, which saves the request for that pod.
pub(super) fn may_be_pod(name: &str) -> bool {
    !name.contains(['_', '/'])
}

/// The pod with this name, or else a running pod of the application.
///
/// # Errors
/// When the application has no running pod, or is a stack without a main service.
pub async fn pod(
    client: &DaemonClient,
    namespace: &str,
    name: &str,
) -> anyhow::Result<Option<Pod>> {
    Target::in_namespace(client, namespace.to_owned(), name).await?.pod(client).await
}

async fn pod_by_full_name(
    client: &DaemonClient,
    namespace: &str,
    name: &str,
) -> anyhow::Result<Option<Pod>> {
    let path = format!("/api/v1/namespaces/{}/pods/{}", encode(namespace), encode(name));
    match client.get(&path).await {
        Err(error) if is_not_found(&error) => {}
        result => return Ok(pod_problem::decode(&result?)),
    }

    let Some(found) = Application::resolve(client, namespace, name).await? else { return Ok(None) };
    let pods = found.into_service()?.pods(client).await?;
    let argument = client.argument(namespace, name);
    let idle = || format!("{name} has no running pod; see `pontoon ps {argument}`");
    best_pod(&pods).with_context(idle).map(Some)
}

/// Prefers a ready pod, and then the newest, which outlives a rollout.
pub(super) fn best_pod(list: &Value) -> Option<Pod> {
    let running = items(&list["items"]).filter(|pod| {
        pod["status"]["phase"] == "Running" && pod["metadata"]["deletionTimestamp"].is_null()
    });
    let pods = running.filter_map(pod_problem::decode);
    pods.max_by_key(|pod| (pod.is_ready(), pod.metadata.creation_timestamp.clone()))
}

#[cfg(test)]
mod tests {
    use pontoon_model::names::ANNOTATION_DOCKER_NAME;
    use pontoon_model::resource::DEPLOYMENTS;
    use serde_json::json;

    use super::*;

    fn services() -> Vec<Workload> {
        let services = [
            (DEPLOYMENTS, "shop", "web"),
            (DEPLOYMENTS, "shop", "db"),
            (DEPLOYMENTS, "blog", "web"),
            (JOBS, "blog", "migrate"),
            (DEPLOYMENTS, "mail", "in"),
            (DEPLOYMENTS, "mail", "out"),
        ];
        let workloads = services.map(|(resource, stack, service)| {
            let metadata = json!({
                "namespace": "default",
                "labels": {LABEL_DOCKER_STACK: stack, LABEL_DOCKER_SERVICE: format!("{stack}-{service}")},
                "annotations": {ANNOTATION_DOCKER_NAME: format!("{stack}_{service}")},
            });
            Workload { resource, object: json!({"metadata": metadata}) }
        });
        workloads.into()
    }

    fn stack(name: &str) -> Option<Application> {
        Application::of_stack(&StackName::new("default", name), services())
    }

    #[test]
    fn a_short_name_means_the_directorys_service_or_the_only_one() {
        let chosen = |name, current| {
            let service = short_name::choose(namesakes(services(), name), name, current);
            service.map(|service| service.title()).map_err(|error| error.to_string())
        };

        assert_eq!(chosen("web", Some("blog")).unwrap(), "blog_web");
        assert_eq!(chosen("db", None).unwrap(), "shop_db");
        assert!(chosen("db", Some("undeployed")).unwrap_err().ends_with("did you mean shop_db?"));
        assert!(chosen("web", None).unwrap_err().contains("could mean shop_web or blog_web"));
        assert!(chosen("db", Some("blog")).unwrap_err().contains("(blog) has no service db"));
    }

    #[test]
    fn a_stack_selects_the_pods_of_its_own_services() {
        let selector = stack("shop").unwrap().selector;

        assert_eq!(selector, format!("{LABEL_DOCKER_SERVICE} in (shop-web,shop-db)"));
        assert!(stack("wiki").is_none());
    }

    #[test]
    fn a_stack_stands_for_its_only_service_or_for_web() {
        let service = |name| stack(name).unwrap().into_service().map(|service| service.name);

        assert_eq!(service("blog").unwrap(), "blog_web");
        assert_eq!(service("shop").unwrap(), "shop_web");
        assert!(service("mail").unwrap_err().to_string().ends_with("of mail: in, out"));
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
