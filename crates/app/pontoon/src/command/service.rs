//! `pontoon service`: lists and removes services, including those that belong to no stack. These
//! come from `import swarm`, the dashboard, `docker` or `kubectl`.

use anyhow::{bail, ensure};
use http::Method;
use pontoon_client::command::ps;
use pontoon_client::command::resolver::{Application, items};
use pontoon_http::percent::encode;
use pontoon_model::names::LABEL_DOCKER_STACK;
use pontoon_model::stack::StackName;
use serde_json::json;

use super::import::{local_engine, show};
use crate::cli::{Global, OutputFormat, ServiceCommand, ServiceRemoval};
use crate::client::{DaemonClient, is_not_found};
use crate::output::{self, text};

/// Runs a command on services.
///
/// # Errors
/// A removal stops at the first name that doesn't exist. The services before it are removed.
pub(super) async fn run(
    client: &DaemonClient,
    global: &Global,
    command: ServiceCommand,
) -> anyhow::Result<()> {
    match command {
        ServiceCommand::Ls(scope) => {
            ps::print_list(client, global.output, &scope, "services", None).await
        }
        ServiceCommand::Rm(ServiceRemoval { project: Some(project), .. }) => {
            remove_project(client, global, &project).await
        }
        ServiceCommand::Rm(ServiceRemoval { names, namespace, .. }) => {
            for name in names {
                remove(client, global.output, &namespace, &name).await?;
            }
            Ok(())
        }
    }
}

async fn remove(
    client: &DaemonClient,
    output: OutputFormat,
    namespace: &str,
    name: &str,
) -> anyhow::Result<()> {
    let mut removed = Vec::new();
    if remove_ingress(client, namespace, name).await? {
        removed.push("ingress");
    }
    removed.extend(delete(client, name, object_paths(namespace, name)).await?);
    if removed.is_empty() {
        removed = remove_by_docker_name(client, namespace, name).await?;
    }

    let result = json!({ "name": name, "removed": removed });
    output::print_result(output, &result, &format!("removed {name} ({})", removed.join(", ")))
}

/// The kinds and API paths of the Service and the Deployment with this name.
fn object_paths(namespace: &str, name: &str) -> [(&'static str, String); 2] {
    let namespace = encode(namespace);
    let name = encode(name);
    [
        ("service", format!("/api/v1/namespaces/{namespace}/services/{name}")),
        ("deployment", format!("/apis/apps/v1/namespaces/{namespace}/deployments/{name}")),
    ]
}

/// Removes the Ingress with this name if it belongs to the Deployment. Returns whether it did.
async fn remove_ingress(
    client: &DaemonClient,
    namespace: &str,
    name: &str,
) -> anyhow::Result<bool> {
    let collection =
        format!("/apis/networking.k8s.io/v1/namespaces/{}/ingresses", encode(namespace));
    let path = format!("{collection}/{}", encode(name));
    let removal = async {
        let ingress = client.get(&path).await?;
        let owner = &ingress["metadata"]["ownerReferences"][0];
        let is_own = owner["kind"] == "Deployment" && owner["name"] == name;
        if is_own {
            client.call(Method::DELETE, &path, None).await?;
        } else {
            output::note(&format!(
                "the Ingress {name} was kept because it doesn't belong to the service. To remove \
                 it, run `kubectl delete ingress {name} --namespace {namespace}`"
            ));
        }
        anyhow::Ok(is_own)
    };
    match removal.await {
        Err(error) if is_not_found(&error) => Ok(false),
        result => result.map_err(|error| error.context(format!("remove the ingress {name}"))),
    }
}

/// Removes a service by its name in Docker, such as `shop_web`. Returns the kinds of its objects.
async fn remove_by_docker_name(
    client: &DaemonClient,
    namespace: &str,
    name: &str,
) -> anyhow::Result<Vec<&'static str>> {
    let found = Application::find(client, namespace, name).await?;
    if found.as_ref().is_some_and(|found| found.is_stack) {
        let project = StackName::new(namespace, name).label();
        refuse_stack(client, &project).await?;
        bail!(
            "{name} is a Compose project; `pontoon service rm --project {project}` removes it \
             with all of its services"
        );
    }
    let workload = found.and_then(|mut found| found.workloads.pop());
    let Some(workload) = workload.filter(|workload| workload.docker_name() == Some(name)) else {
        bail!("service {name:?} not found; see `pontoon service ls`");
    };

    let [service, _] = object_paths(namespace, workload.name());
    // By default, the pods of a Job outlive it.
    let path = format!("{}?propagationPolicy=Background", workload.path());
    let removed = delete(client, name, [service, (workload.resource.singular, path)]).await?;
    if workload.label(LABEL_DOCKER_STACK).is_some() {
        output::note(&format!(
            "the next deployment will recreate {name} unless you also remove the service from \
             your Compose file"
        ));
    }
    Ok(removed)
}

/// Deletes objects by their kinds and paths. Returns the kinds of those that existed.
async fn delete(
    client: &DaemonClient,
    name: &str,
    objects: [(&'static str, String); 2],
) -> anyhow::Result<Vec<&'static str>> {
    let mut removed = Vec::new();
    for (kind, path) in objects {
        match client.call(Method::DELETE, &path, None).await {
            Ok(_) => removed.push(kind),
            Err(error) if is_not_found(&error) => {}
            Err(error) => return Err(error.context(format!("remove the {kind} {name}"))),
        }
    }
    Ok(removed)
}

/// Fails if a stack owns the objects with this project label. `stack rm` also removes its records.
async fn refuse_stack(client: &DaemonClient, project: &str) -> anyhow::Result<()> {
    let stacks = client.get("/apis/pontoon.io/v1/stacks").await?;
    for stack in items(&stacks["items"]) {
        let metadata = &stack["metadata"];
        let stack = StackName::new(&text(&metadata["namespace"]), &text(&metadata["name"]));
        ensure!(
            stack.label() != project,
            "{} is a stack; `pontoon stack rm {}` removes it with all of its services",
            stack.name,
            stack.argument()
        );
    }
    Ok(())
}

/// Uses the Docker API, which refuses to remove secrets, configs and networks that are in use.
async fn remove_project(
    client: &DaemonClient,
    global: &Global,
    project: &str,
) -> anyhow::Result<()> {
    refuse_stack(client, project).await?;
    let engine = local_engine(client, global).await?;
    let spinner = output::spinner(format!("removing {project}"));
    pontoon_compose::remove_project(&engine, project, &|event| show(&spinner, event)).await?;
    drop(spinner);

    let result = json!({ "project": project, "state": "removed" });
    output::print_result(global.output, &result, &format!("{project} is removed; its volumes stay"))
}
