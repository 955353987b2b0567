//! Finds an application by its name, and the containers of its pods that have a log.

use anyhow::bail;
use pontoon_http::percent::encode;
use pontoon_model::names::{ANNOTATION_DOCKER_NAME, LABEL_DOCKER_SERVICE, LABEL_DOCKER_STACK};
use pontoon_model::resource::{CRON_JOBS, DAEMON_SETS, DEPLOYMENTS, JOBS, Resource, STATEFUL_SETS};
use pontoon_model::stack::StackName;
use serde_json::Value;

use crate::cli::Logs;
use crate::client::{DaemonClient, is_not_found};

/// A CronJob counts if it is a service of Swarm: nothing else selects its pods.
pub(super) const KINDS: [&Resource; 5] = [DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS, JOBS, CRON_JOBS];

/// A workload.
pub(in crate::command) struct Application {
    /// As in `deployment/web`.
    pub(super) name: String,
    path: String,
    /// The label selector of its pods.
    selector: String,
}

/// The log of a container.
#[derive(Clone)]
pub(super) struct LogSource {
    /// The pod's uid and the container's name.
    pub id: String,
    pub pod: String,
    pub container: String,
    pub prefix: String,
    /// The path of the log, with the beginning of a query.
    pub path: String,
    /// The container's `restartCount`.
    pub run: u64,
    pub is_running: bool,
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

impl Application {
    /// The workload with this name, or else the service that Docker's clients know by it, or else
    /// the stack. The name can begin with a kind, as in `job/backup`.
    ///
    /// # Errors
    /// When workloads of several kinds have the name.
    pub(in crate::command) async fn find(
        client: &DaemonClient,
        namespace: &str,
        wanted: &str,
    ) -> anyhow::Result<Option<Self>> {
        let (kind, name) = wanted.split_once('/').unwrap_or(("", wanted));
        let is_meant = |of: &&Resource| {
            ["", of.singular, of.plural].contains(&kind) || of.short_names.contains(&kind)
        };
        let stack = StackName::new(namespace, name);
        let (mut found, namespace) = (Vec::new(), encode(namespace));
        for resource in KINDS.into_iter().filter(is_meant).filter(|_| !name.is_empty()) {
            let (version, plural) = (resource.api_version(), resource.plural);
            let path = format!("/apis/{version}/namespaces/{namespace}/{plural}");
            let workload = match client.get(&format!("{path}/{}", encode(name))).await {
                Err(error) if is_not_found(&error) => {
                    let services = format!("{path}?labelSelector={}", encode(LABEL_DOCKER_SERVICE));
                    let services = client.get(&services).await?;
                    let has_name = |one: &&Value| {
                        one["metadata"]["annotations"][ANNOTATION_DOCKER_NAME] == name
                    };
                    items(&services["items"]).find(has_name).cloned()
                }
                result => Some(result?),
            };
            found.extend(workload.and_then(|workload| Self::of(resource, &path, &workload)));
        }
        if let [first, second, ..] = &found[..] {
            bail!("{name} can be {} or {}; name one of these", first.name, second.name);
        }
        match found.pop() {
            None if ["", "stack"].contains(&kind) => Self::find_stack(client, &stack).await,
            found => Ok(found),
        }
    }

    /// The services of a stack, as one application.
    async fn find_stack(client: &DaemonClient, stack: &StackName) -> anyhow::Result<Option<Self>> {
        let (namespace, name, label) = (encode(&stack.namespace), &stack.name, stack.label());
        let (mut path, mut services) = (None, Vec::new());
        for resource in KINDS {
            let (version, plural) = (resource.api_version(), resource.plural);
            let collection = format!("/apis/{version}/namespaces/{namespace}/{plural}");
            let query = format!("{collection}?labelSelector={}", encode(LABEL_DOCKER_STACK));
            let list = client.get(&query).await?;

            let all = items(&list["items"]).map(|workload| &workload["metadata"]);
            for own in all.filter(|meta| meta["labels"][LABEL_DOCKER_STACK] == label) {
                path.get_or_insert_with(|| format!("{collection}/{}", encode(text(&own["name"]))));
                services.extend(own["labels"][LABEL_DOCKER_SERVICE].as_str().map(str::to_owned));
            }
        }

        let selector = format!("{LABEL_DOCKER_SERVICE} in ({})", services.join(","));
        Ok(path.map(|path| Self { name: format!("stack/{name}"), path, selector }))
    }

    fn of(resource: &Resource, collection: &str, workload: &Value) -> Option<Self> {
        let name = text(&workload["metadata"]["name"]);
        let selector = match (resource.pod_selector)(&workload["spec"]["selector"]) {
            Some(selector) if !selector.is_empty() => selector.to_string(),
            _ => {
                let service = workload["metadata"]["labels"][LABEL_DOCKER_SERVICE].as_str()?;
                format!("{LABEL_DOCKER_SERVICE}={service}")
            }
        };
        let path = format!("{collection}/{}", encode(name));
        Some(Self { name: format!("{}/{name}", resource.singular), path, selector })
    }

    pub(super) async fn exists(&self, client: &DaemonClient) -> anyhow::Result<bool> {
        match client.get(&self.path).await {
            Err(error) if is_not_found(&error) => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// The logs that the options ask for, those of running containers first.
    pub(super) async fn sources(
        &self,
        client: &DaemonClient,
        options: &Logs,
    ) -> anyhow::Result<Vec<LogSource>> {
        let path = format!("/api/v1/namespaces/{}/pods", encode(&options.namespace));
        let pods = client.get(&format!("{path}?labelSelector={}", encode(&self.selector))).await?;
        let has_container = |pod: &Value, name: &str| {
            let all =
                items(&pod["spec"]["initContainers"]).chain(items(&pod["spec"]["containers"]));
            all.into_iter().any(|container| container["name"] == name)
        };
        if let Some(name) = &options.container
            && items(&pods["items"]).next().is_some()
            && !items(&pods["items"]).any(|pod| has_container(pod, name))
        {
            bail!("the pods of {} have no container {name}", self.name);
        }
        let mut sources = Vec::new();
        for pod in items(&pods["items"]) {
            sources.extend(sources_of_pod(pod, &path, options));
        }
        sources.sort_by_key(|source| !source.is_running);
        Ok(sources)
    }
}

fn sources_of_pod(pod: &Value, collection: &str, options: &Logs) -> Vec<LogSource> {
    let (name, status) = (text(&pod["metadata"]["name"]), &pod["status"]);
    let statuses =
        items(&status["initContainerStatuses"]).chain(items(&status["containerStatuses"]));
    let statuses: Vec<&Value> = statuses.collect();
    let source = |status: &&Value| {
        let (container, state) = (text(&status["name"]), &status["state"]);
        let has_run_before = status["lastState"]["terminated"].is_object();
        let has_started = state["running"].is_object() || state["terminated"].is_object();
        let has_log = has_run_before || (has_started && !options.previous);
        let is_wanted = options.container.as_ref().is_none_or(|wanted| wanted == container);
        let is_alone = statuses.len() == 1 || options.container.is_some();
        (has_log && is_wanted).then(|| LogSource {
            id: format!("{}/{container}", text(&pod["metadata"]["uid"])),
            pod: name.to_owned(),
            container: container.to_owned(),
            prefix: if is_alone { name.to_owned() } else { format!("{name}/{container}") },
            path: format!("{collection}/{}/log?container={}", encode(name), encode(container)),
            run: status["restartCount"].as_u64().unwrap_or(0),
            is_running: state["running"].is_object(),
        })
    };
    statuses.iter().filter_map(source).collect()
}
