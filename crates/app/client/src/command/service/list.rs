//! `pontoon service ls`.

use futures::future::try_join_all;
use pontoon_model::resource::{CRON_JOBS, DAEMON_SETS, JOBS};
use serde::Serialize;
use serde_json::{Value, json};

use super::is_service;
use crate::cli::{OutputFormat, StackChoice};
use crate::client::{DaemonClient, is_refusal};
use crate::command::namespace_choice::{Subject, choose};
use crate::command::namespaces::{self, Listing};
use crate::command::resolver::{KINDS, Workload, items};
use crate::command::stack_scope;
use crate::output::{self, TextTable, or_dash};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ListedService {
    namespace: String,
    stack: Option<String>,
    name: String,
    full_name: String,
    /// Such as `deployment/shop-web-687307`, for kubectl.
    workload: String,
    /// Jobs have no counts.
    ready: Option<u64>,
    replicas: Option<u64>,
    image: Option<String>,
    /// Such as `8080->80/tcp`.
    published_ports: Vec<String>,
}

impl ListedService {
    fn new(workload: &Workload, endpoints: &Value) -> Self {
        let Workload { resource, object } = workload;
        let status = &object["status"];
        let counts = if [JOBS.kind, CRON_JOBS.kind].contains(&resource.kind) {
            None
        } else if resource.kind == DAEMON_SETS.kind {
            Some([&status["numberReady"], &status["desiredNumberScheduled"]])
        } else {
            Some([&status["readyReplicas"], &object["spec"]["replicas"]])
        };
        let counts = counts.map(|counts| counts.map(|count| count.as_u64().unwrap_or(0)));
        let endpoint = items(endpoints).find(|endpoint| {
            let metadata = &endpoint["metadata"];
            metadata["name"] == workload.name() && metadata["namespace"] == workload.namespace()
        });

        Self {
            namespace: workload.namespace().to_owned(),
            stack: workload.stack_service().map(|(stack, _)| stack.name),
            name: workload.short_name().to_owned(),
            full_name: workload.docker_name().unwrap_or(workload.name()).to_owned(),
            workload: format!("{}/{}", resource.singular, workload.name()),
            ready: counts.map(|[ready, _]| ready),
            replicas: counts.map(|[_, replicas]| replicas),
            image: workload.image().map(str::to_owned),
            published_ports: endpoint.map(published_ports).unwrap_or_default(),
        }
    }
}

/// The ports of a Kubernetes Service that are open on the nodes.
fn published_ports(service: &Value) -> Vec<String> {
    let spec = &service["spec"];
    let outer = if spec["type"] == "LoadBalancer" { "port" } else { "nodePort" };
    let describe = |port: &Value| {
        let protocol = port["protocol"].as_str().unwrap_or("TCP").to_lowercase();
        Some(format!("{}->{}/{protocol}", port[outer].as_u64()?, output::text(&port["targetPort"])))
    };
    items(&spec["ports"]).filter_map(describe).collect()
}

pub(super) async fn run(
    client: &DaemonClient,
    output: OutputFormat,
    choice: &StackChoice,
    all_namespaces: bool,
) -> anyhow::Result<()> {
    let stack = match all_namespaces {
        true => None,
        false => stack_scope::for_list(client, choice, "service ls -A").await?,
    };
    let namespace = match &stack {
        Some(stack) => Some(stack.namespace.clone()),
        None if all_namespaces => None,
        None => Some(choose(client, &choice.namespace, Subject::Listing).await?),
    };

    let fetch = async |namespace: Option<&str>| {
        let mut services = read(client, namespace).await?;
        services.retain(|service| stack.iter().all(|it| service.stack.as_ref() == Some(&it.name)));
        anyhow::Ok(json!({ "services": services }))
    };
    let Listing { document, has_namespaces } =
        namespaces::list(client, namespace.as_deref(), "services", fetch).await?;
    output::print(output, &document, |document| {
        table(&document["services"], has_namespaces, stack.is_none())
    })
}

async fn read(
    client: &DaemonClient,
    namespace: Option<&str>,
) -> anyhow::Result<Vec<ListedService>> {
    let segment = namespaces::segment(namespace);
    let paths = KINDS.map(|kind| format!("/apis/{}{segment}/{}", kind.api_version(), kind.plural));
    let lists = try_join_all(paths.iter().map(|path| client.get(path)));
    let endpoints_path = format!("/api/v1{segment}/services");
    let (lists, endpoints) = tokio::join!(lists, client.get(&endpoints_path));
    let lists = lists?;
    let endpoints = match endpoints {
        // A deployer may read workloads, but not Kubernetes Services.
        Err(error) if is_refusal(&error) => {
            output::warn_once("published ports aren't shown, because you may not list Services");
            Value::Null
        }
        endpoints => endpoints?,
    };

    let mut services = Vec::new();
    for (resource, list) in KINDS.into_iter().zip(&lists) {
        let workloads = items(&list["items"]).map(|it| Workload { resource, object: it.clone() });
        let workloads = workloads.filter(|it| is_service(it) && !it.is_scheduled_run());
        services.extend(workloads.map(|it| ListedService::new(&it, &endpoints["items"])));
    }
    services.sort_by_cached_key(|it| (it.namespace.clone(), it.stack.clone(), it.name.clone()));
    Ok(services)
}

/// The list of a single stack only has the names in Kubernetes if it's wide.
fn table(services: &Value, has_namespaces: bool, has_stacks: bool) -> TextTable {
    let headings = ["NAMESPACE", "STACK", "NAME", "READY", "PORTS", "IMAGE", "WORKLOAD"];
    let hidden = if has_stacks { usize::from(!has_namespaces) } else { 2 };
    let mut table = TextTable::new(&headings[hidden..]).with_wide_columns(usize::from(!has_stacks));
    for service in items(services) {
        let cell = |field: &str| output::text(&service[field]);
        let ready = service["ready"].as_u64().map(|ready| format!("{ready}/{}", cell("replicas")));
        let ports = Vec::from_iter(items(&service["publishedPorts"]).map(output::text)).join(",");
        let image = service["image"].as_str().and_then(|image| image.split('@').next());
        let cells = [
            cell("namespace"),
            cell("stack"),
            cell("name"),
            or_dash(ready),
            or_dash(Some(ports).filter(|ports| !ports.is_empty())),
            or_dash(image),
            cell("workload"),
        ];
        table.row(cells[hidden..].to_vec());
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ports_on_the_nodes_are_published() {
        let ports = |kind: &str, node_port: Option<u16>| {
            let port = json!({"port": 80, "targetPort": 8000, "nodePort": node_port});
            published_ports(&json!({"spec": {"type": kind, "ports": [port]}})).join(",")
        };
        assert_eq!(ports("NodePort", Some(8080)), "8080->8000/tcp");
        assert_eq!(ports("LoadBalancer", Some(30_080)), "80->8000/tcp");
        assert_eq!(ports("ClusterIP", None), "");
    }
}
