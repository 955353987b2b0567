//! `pontoon service`: lists and removes services, including those that belong to no stack. These
//! come from `import swarm`, the dashboard, `docker` or `kubectl`.

mod list;

use anyhow::{Context, bail, ensure};
use http::Method;
use pontoon_http::percent::encode;
use pontoon_model::names::{LABEL_DOCKER_SERVICE, LABEL_DOCKER_STACK};
use pontoon_model::resource::DEPLOYMENTS;
use pontoon_model::stack::StackName;
use serde_json::{Value, json};

use super::entry::pod_path;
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

/// Whether `pontoon service` covers a workload: a service of Swarm or of a stack, or a Deployment.
fn is_service(workload: &Workload) -> bool {
    workload.resource.kind == DEPLOYMENTS.kind || workload.label(LABEL_DOCKER_SERVICE).is_some()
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
    let service_path =
        |name: &str| format!("/api/v1/namespaces/{}/services/{}", encode(namespace), encode(name));

    // A Kubernetes Service can be left without its workload.
    let has_service = find(client, &service_path(&target.name)).await?.is_some();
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
    let mut objects = Vec::from_iter(own_ingress(client, namespace, own_name).await?);
    if find(client, &service_path(own_name)).await?.is_some() {
        objects.push(("service", service_path(own_name)));
    }
    objects.extend(workload.iter().map(|workload| {
        // By default, the pods of a Job outlive it.
        (workload.resource.singular, format!("{}?propagationPolicy=Background", workload.path()))
    }));

    if objects.is_empty() {
        let is_pod = find(client, &pod_path(namespace, &target.name)).await?.is_some();
        let what = if is_pod { "is a replica; name its service" } else { "not found" };
        let noun = if is_pod { "" } else { "service " };
        bail!("{noun}{typed:?} {what}; see `pontoon service ls{}`", choice.cluster.advice());
    }
    Ok(Removal {
        name: workload.as_ref().and_then(Workload::docker_name).unwrap_or(own_name).to_owned(),
        objects,
        is_in_stack: workload.iter().any(|workload| workload.label(LABEL_DOCKER_STACK).is_some()),
        is_implied,
    })
}

async fn find(client: &DaemonClient, path: &str) -> anyhow::Result<Option<Value>> {
    match client.get(path).await {
        Err(error) if is_not_found(&error) => Ok(None),
        object => object.map(Some),
    }
}

/// The kind and path of the Ingress with this name, if it belongs to the Deployment.
async fn own_ingress(
    client: &DaemonClient,
    namespace: &str,
    name: &str,
) -> anyhow::Result<Option<(&'static str, String)>> {
    let path = format!(
        "/apis/networking.k8s.io/v1/namespaces/{}/ingresses/{}",
        encode(namespace),
        encode(name)
    );
    let ingress = find(client, &path).await.with_context(|| format!("read the ingress {name}"))?;
    let Some(ingress) = ingress else { return Ok(None) };

    let owner = &ingress["metadata"]["ownerReferences"][0];
    let is_own = owner["kind"] == "Deployment" && owner["name"] == name;
    if !is_own {
        output::note(&format!(
            "the Ingress {name} is kept because it doesn't belong to the service. To remove it, \
             run `kubectl delete ingress {name} --namespace {namespace}`"
        ));
    }
    Ok(is_own.then_some(("ingress", path)))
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
