//! `pontoon service`: lists and removes services, including those that belong to no stack. These
//! come from `import swarm`, the dashboard, `docker` or `kubectl`.

mod list;

use anyhow::{Context, bail, ensure};
use http::Method;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_http::percent::encode;
use pontoon_model::resource::{INGRESSES, Resource, SERVICES};
use pontoon_model::service_removal::{self, ServiceObjects};
use pontoon_model::stack::StackName;
use serde_json::{Value, json};

use super::entry::pod_path;
use super::pairs;
use super::resolver::{Application, Target, Workload, items};
use crate::cli::{
    Confirm, Global, OutputFormat, Question, ServiceCommand, ServiceRemoval, StackAction,
    StackChoice,
};
use crate::client::{DaemonClient, is_not_found, ssh_advice};
use crate::output::{self, text};

pub(super) async fn run(
    global: &Global,
    StackAction { command, choice }: StackAction<ServiceCommand>,
) -> anyhow::Result<()> {
    let client = async || DaemonClient::choose(global, &choice.cluster).await;
    match command.unwrap_or(ServiceCommand::Ls { all_namespaces: false }) {
        ServiceCommand::Ls { all_namespaces } => {
            list::run(&client().await?, global.output, &choice, all_namespaces).await
        }
        // This needs the Docker API, so the server's binary does it.
        ServiceCommand::Rm(ServiceRemoval { project: Some(_), .. }) => {
            Err(ssh_advice(&choice.cluster))
        }
        ServiceCommand::Rm(ServiceRemoval { names, confirm, .. }) => {
            remove(&client().await?, global.output, &choice, &names, confirm).await
        }
    }
}

/// Whether `pontoon service` covers a workload.
fn is_service(workload: &Workload) -> bool {
    service_removal::is_service(workload.resource, &metadata(&workload.object))
}

fn metadata(object: &Value) -> ObjectMeta {
    serde_json::from_value(object["metadata"].clone()).unwrap_or_default()
}

/// A service that is about to be removed.
struct Removal {
    name: String,
    /// The kinds and API paths of its objects.
    objects: Vec<(&'static str, String)>,
    is_in_stack: bool,
    /// Whether the command line lacks its stack.
    is_implied: bool,
}

async fn remove(
    client: &DaemonClient,
    output: OutputFormat,
    choice: &StackChoice,
    names: &[String],
    confirm: Confirm,
) -> anyhow::Result<()> {
    let mut removals = Vec::new();
    for name in names {
        removals.push(prepare(client, choice, name).await?);
    }

    client.announce();
    let names = Vec::from_iter(removals.iter().map(|removal| removal.name.as_str())).join(", ");
    let effect = format!("This removes {names}, with ports and routes. Volumes are kept.");
    let is_implied = removals.iter().any(|removal| removal.is_implied);
    if confirm.ask(output, &Question::undoable(effect).implied(is_implied))?.is_dry_run() {
        return Ok(());
    }

    for Removal { name, objects, is_in_stack, .. } in removals {
        for (kind, path) in &objects {
            match client.call(Method::DELETE, path, None).await {
                Err(error) if !is_not_found(&error) => {
                    return Err(error.context(format!("remove the {kind} {name}")));
                }
                _ => {}
            }
        }
        if is_in_stack {
            output::note(&format!(
                "the next deployment will recreate {name} unless you also remove the service from \
                 your Compose file"
            ));
        }
        let removed = Vec::from_iter(objects.iter().map(|(kind, _)| *kind));
        let result = json!({ "name": name, "removed": removed });
        output::print_result(output, &result, &format!("removed {name} ({})", removed.join(", ")))?;
    }
    Ok(())
}

async fn prepare(
    client: &DaemonClient,
    choice: &StackChoice,
    typed: &str,
) -> anyhow::Result<Removal> {
    let target = Target::choose(client, choice, Some(typed)).await?;
    let (namespace, mut is_implied) = (&target.namespace, target.is_implied);

    // A Kubernetes Service can be left without its workload.
    let has_service = find(client, &path_of(SERVICES, namespace, &target.name)).await?.is_some();
    let mut found = Application::find(client, namespace, &target.name).await?;
    if found.is_none() && !has_service {
        found = Application::find_service(client, namespace, &target.name).await?;
        is_implied = choice.stack.is_none();
    }
    match &found {
        Some(found) if found.is_stack && !has_service => {
            let project = StackName::new(namespace, target.title()).label();
            refuse_stack(client, &project).await?;
            bail!(
                "{typed} is a Compose project; `pontoon service rm --project {project}` removes \
                 it with all of its services"
            );
        }
        Some(Application { sidecar: Some(_), name, .. }) => {
            bail!("{typed} is a sidecar of {name}; remove it from your Compose file, and deploy")
        }
        _ => {}
    }

    let found = found.filter(|found| !found.is_stack);
    let workload = found.and_then(|mut found| found.workloads.pop()).filter(is_service);
    let own_name = workload.as_ref().map_or(target.name.as_str(), Workload::name);
    refuse_seat(client, namespace, own_name, typed).await?;
    let (objects, is_in_stack) = plan(client, namespace, own_name, workload.as_ref()).await?;
    if objects.is_empty() {
        let is_pod = find(client, &pod_path(namespace, &target.name)).await?.is_some();
        let what = if is_pod { "is a replica; name its service" } else { "not found" };
        let noun = if is_pod { "" } else { "service " };
        bail!("{noun}{typed:?} {what}; see `pontoon service ls{}`", choice.cluster.advice());
    }
    Ok(Removal {
        name: workload.as_ref().and_then(Workload::docker_name).unwrap_or(own_name).to_owned(),
        objects,
        is_in_stack,
        is_implied,
    })
}

/// Either server of a database with a standby may be its primary.
async fn refuse_seat(
    client: &DaemonClient,
    namespace: &str,
    service: &str,
    typed: &str,
) -> anyhow::Result<()> {
    let all = pairs::list(client, Some(namespace)).await?;
    let Some(pair) = all.iter().find(|pair| pair.seat_of_service(service).is_some()) else {
        return Ok(());
    };
    let database = &pair.spec.database;
    bail!(
        "{typed} is one of the two servers of the database {database}; to remove its standby, run \
         `pontoon db standby rm {database} --stack {}`",
        StackName::new(namespace, &pair.spec.stack).argument()
    )
}

async fn find(client: &DaemonClient, path: &str) -> anyhow::Result<Option<Value>> {
    match client.get(path).await {
        Err(error) if is_not_found(&error) => Ok(None),
        object => object.map(Some),
    }
}

fn path_of(resource: &Resource, namespace: &str, name: &str) -> String {
    let root = if resource.group.is_empty() { "api" } else { "apis" };
    let version = resource.api_version();
    format!(
        "/{root}/{version}/namespaces/{}/{}/{}",
        encode(namespace),
        resource.plural,
        encode(name)
    )
}

/// The kinds and paths of the objects to delete, and whether a stack will recreate them.
async fn plan(
    client: &DaemonClient,
    namespace: &str,
    name: &str,
    workload: Option<&Workload>,
) -> anyhow::Result<(Vec<(&'static str, String)>, bool)> {
    let ingress = find(client, &path_of(INGRESSES, namespace, name)).await;
    let ingress = ingress.with_context(|| format!("read the ingress {name}"))?;
    let objects = ServiceObjects {
        name: name.to_owned(),
        workload: workload.map(|workload| (workload.resource, metadata(&workload.object))),
        has_service: find(client, &path_of(SERVICES, namespace, name)).await?.is_some(),
        ingress: ingress.as_ref().map(metadata),
    };

    let removal = objects.removal();
    if removal.keeps_ingress {
        output::note(&format!(
            "the Ingress {name} is kept because it doesn't belong to the service. To remove it, \
             run `kubectl delete ingress {name} --namespace {namespace}`"
        ));
    }
    let paths = removal.resources.iter().map(|resource| {
        // By default, the pods of a Job outlive it.
        let path = path_of(resource, namespace, name);
        (resource.singular, format!("{path}?propagationPolicy=Background"))
    });
    Ok((paths.collect(), removal.is_in_stack))
}

/// Checks that no stack owns the objects with this project label.
///
/// # Errors
/// If one does, since only `stack rm` also removes its records.
pub async fn refuse_stack(client: &DaemonClient, project: &str) -> anyhow::Result<()> {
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
