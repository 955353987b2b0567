//! The containers of an application's pods that have a log.

use anyhow::bail;
use pontoon_http::percent::encode;
use serde_json::Value;

use crate::cli::Logs;
use crate::client::DaemonClient;
use crate::command::resolver::display_name::ReplicaName;
use crate::command::resolver::{Application, items};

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

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The logs that the options ask for, those of running containers first.
pub(super) async fn list(
    application: &Application,
    client: &DaemonClient,
    options: &Logs,
) -> anyhow::Result<Vec<LogSource>> {
    let path = format!("/api/v1/namespaces/{}/pods", encode(&application.namespace));
    let pods = application.pods(client).await?;
    let has_container = |pod: &Value, name: &str| {
        let all = items(&pod["spec"]["initContainers"]).chain(items(&pod["spec"]["containers"]));
        all.into_iter().any(|container| container["name"] == name)
    };
    if let Some(name) = &options.container
        && items(&pods["items"]).next().is_some()
        && !items(&pods["items"]).any(|pod| has_container(pod, name))
    {
        bail!("the pods of {} have no container {name}", application.name);
    }
    let mut sources = Vec::new();
    for pod in items(&pods["items"]) {
        sources.extend(sources_of_pod(pod, &path, options));
    }
    sources.sort_by_key(|source| !source.is_running);
    Ok(sources)
}

fn sources_of_pod(pod: &Value, collection: &str, options: &Logs) -> Vec<LogSource> {
    let (name, status) = (text(&pod["metadata"]["name"]), &pod["status"]);
    let statuses =
        items(&status["initContainerStatuses"]).chain(items(&status["containerStatuses"]));
    let statuses: Vec<&Value> = statuses.collect();
    // Replicas without a number can only be told apart by their pods.
    let shown = ReplicaName::of(&pod["metadata"]).filter(|replica| replica.is_numbered);
    let shown = shown.as_ref().map_or(name, |replica| replica.name.as_str());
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
            prefix: if is_alone { shown.to_owned() } else { format!("{shown}/{container}") },
            path: format!("{collection}/{}/log?container={}", encode(name), encode(container)),
            run: status["restartCount"].as_u64().unwrap_or(0),
            is_running: state["running"].is_object(),
        })
    };
    statuses.iter().filter_map(source).collect()
}
