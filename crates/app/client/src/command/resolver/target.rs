//! Turns any name that Pontoon prints for a service or a replica into one that needs no context.
//!
//! The forms are `web`, `shop_web`, the workload's name in Kubernetes, each of these with a
//! replica's number as in `web.1`, and a pod's name. All can begin with `NAMESPACE/`.

use std::fmt;

use anyhow::Context;
use k8s_openapi::api::core::v1::Pod;
use pontoon_admin_types::workload_names::split_namespace;
use pontoon_model::names::{ANNOTATION_SLOT, LABEL_DOCKER_SERVICE, NAMESPACE_DEFAULT};
use pontoon_model::stack::StackName;
use serde_json::json;

use super::short_name::{enclosing_stack, is_in_project, is_namesake};
use super::{Application, Workload, best_pod, items};
use crate::cli::{NamespaceChoice, StackChoice};
use crate::client::{DaemonClient, is_not_found, is_refusal, suggest_namespace};
use crate::command::entry::pod_path;
use crate::command::namespace_choice::{Subject, choose};
use crate::command::stack_scope;
use crate::output::{self, UsageError};

/// The pod, service or stack that a command line names.
pub struct Target {
    pub namespace: String,
    /// A pod's name, or a name for [`Application::resolve`]. It may not exist.
    pub name: String,
    /// Whether the current directory has decided what the name means.
    pub is_implied: bool,
}

/// `--stack` names a stack that lacks the service.
#[derive(Debug)]
pub(in crate::command) struct UnknownService {
    pub stack: StackName,
    pub name: String,
    services: Vec<String>,
}

impl fmt::Display for UnknownService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { stack: StackName { namespace, name: stack }, name, services } = self;
        match services.join(", ").as_str() {
            "" => write!(
                f,
                "no stack {stack:?} has services in the namespace {namespace}; see `pontoon stack \
                 ls -A`"
            ),
            names => write!(f, "{stack} has no service {name:?}; its services are {names}"),
        }
    }
}

impl std::error::Error for UnknownService {}

impl Target {
    /// Without a name, this is the whole stack.
    ///
    /// # Errors
    /// If there is neither a name nor a stack, or the name is not in the stack of `--stack`.
    pub async fn choose(
        client: &DaemonClient,
        choice: &StackChoice,
        typed: Option<&str>,
    ) -> anyhow::Result<Self> {
        let Some(typed) = typed else {
            let scope = stack_scope::find(client, choice).await?.ok_or_else(|| {
                let text = "this directory has no deployed project; name a service, or add \
                            --stack NAME";
                UsageError(text.to_owned())
            })?;
            return Ok(Self::of_stack(scope.stack, scope.is_implied));
        };

        let (choice, name) = with_namespace(choice, typed)?;
        if choice.stack.is_some() {
            let stack = stack_scope::require(client, &choice).await?.stack;
            let found = async {
                Self::in_stack(client, &stack, services_of(client, &stack).await?, name).await
            };
            let found = found.await;
            return found.map_err(|error| suggest_namespace(&stack.namespace, error));
        }

        let service = split_replica(name).map_or(name, |(service, _)| service);
        let namespace = choose(client, &choice.namespace, Subject::Application(service)).await?;
        Self::in_namespace(client, namespace, name).await
    }

    /// The pod with this name, or else a running pod of the application.
    ///
    /// # Errors
    /// When the application has no running pod, or is a stack without a main service.
    pub async fn pod(&self, client: &DaemonClient) -> anyhow::Result<Option<Pod>> {
        super::pod_by_full_name(client, &self.namespace, &self.name).await
    }

    /// How messages call it.
    pub fn title(&self) -> &str {
        self.name.strip_prefix("stack/").unwrap_or(&self.name)
    }

    pub(super) fn of_stack(stack: StackName, is_implied: bool) -> Self {
        Self { name: format!("stack/{}", stack.name), namespace: stack.namespace, is_implied }
    }

    async fn in_stack(
        client: &DaemonClient,
        stack: &StackName,
        services: Vec<Workload>,
        name: &str,
    ) -> anyhow::Result<Self> {
        let name = match find_part(client, &services, name).await? {
            Some(Part::Service(service)) => service.title(),
            Some(Part::Sidecar(sidecar)) => format!("{}_{sidecar}", stack.name),
            Some(Part::Replica(service, slot)) => replica_pod(client, service, slot).await?,
            Some(Part::Pod(_)) => name.to_owned(),
            None if name.strip_prefix("stack/").unwrap_or(name) == stack.name => {
                return Ok(Self::of_stack(stack.clone(), false));
            }
            None => {
                let services = services.iter().map(|it| it.short_name().to_owned()).collect();
                let unknown = UnknownService { stack: stack.clone(), name: name.into(), services };
                return Err(unknown.into());
            }
        };
        Ok(Self { namespace: stack.namespace.clone(), name, is_implied: false })
    }

    /// The project's own service comes before anything else with the same name.
    pub(super) async fn in_namespace(
        client: &DaemonClient,
        namespace: String,
        name: &str,
    ) -> anyhow::Result<Self> {
        let mut target = Self { namespace, name: name.to_owned(), is_implied: false };
        let replica = split_replica(name);
        if replica.is_none() && !is_in_project() {
            return Ok(target);
        }
        // A pod can be found without a role for workloads, and its logs without a quorum.
        let Ok(services) = Workload::all_services(client, &target.namespace).await else {
            return Ok(target);
        };

        // A service can have a name such as `php8.3`.
        let replica = replica.filter(|_| !services.iter().any(|service| service.is_called(name)));
        let wanted = replica.map_or(name, |(service, _)| service);
        let is_known = services.iter().any(|service| service.is_called(wanted));
        let candidates = services.iter().filter(|service| is_namesake(service, wanted));
        let mut stacks =
            Vec::from_iter(candidates.filter_map(|it| Some(it.stack_service()?.0.name)));
        // A stack's own name means all of it, and a sidecar's full name needs no project.
        stacks.retain(|stack| stack != wanted && !wanted.starts_with(&format!("{stack}_")));
        if !stacks.is_empty()
            && let Some(own) = enclosing_stack(client, &target.namespace).await?
            && stacks.contains(&own)
        {
            let stack = StackName::new(&target.namespace, &own);
            let found = Self::in_stack(client, &stack, only_of(&stack, services), name).await?;
            target = Self { is_implied: true, ..found };
            output::note(&format!("{name} is {}", target.name));
        } else if let Some((_, slot)) = replica.filter(|_| is_known)
            && let Some(found) = Application::resolve(client, &target.namespace, wanted).await?
        {
            target.name = replica_pod(client, &found.into_service()?.workloads[0], slot).await?;
            output::note(&format!("{name} is {}", target.name));
        }
        Ok(target)
    }
}

/// What a name means within a stack.
enum Part<'p> {
    Service(&'p Workload),
    /// With its name in the stack's file.
    Sidecar(&'p str),
    Replica(&'p Workload, &'p str),
    Pod(&'p Workload),
}

async fn services_of(client: &DaemonClient, stack: &StackName) -> anyhow::Result<Vec<Workload>> {
    Ok(only_of(stack, Workload::stack_services(client, stack).await?))
}

fn only_of(stack: &StackName, mut services: Vec<Workload>) -> Vec<Workload> {
    services.retain(|service| service.stack_service().is_some_and(|(own, _)| own == *stack));
    services
}

/// Finds a part without asking the cluster, so it finds no pod.
fn named_part<'p>(services: &'p [Workload], name: &'p str) -> Option<Part<'p>> {
    let service = |name: &str| {
        let by_short_name = services.iter().find(|service| service.short_name() == name);
        by_short_name.or_else(|| services.iter().find(|service| service.is_called(name)))
    };
    let sidecar = || {
        let host = services.iter().find(|service| service.sidecar(name).is_some())?;
        let short = name.strip_prefix(&format!("{}_", host.stack_service()?.0.name));
        Some(Part::Sidecar(short.filter(|short| host.sidecar(short).is_some()).unwrap_or(name)))
    };
    let replica = || {
        let (name, slot) = split_replica(name)?;
        Some(Part::Replica(service(name)?, slot))
    };
    service(name).map(Part::Service).or_else(sidecar).or_else(replica)
}

async fn find_part<'p>(
    client: &DaemonClient,
    services: &'p [Workload],
    name: &'p str,
) -> anyhow::Result<Option<Part<'p>>> {
    let named = named_part(services, name);
    let Some(first) = services.first().filter(|_| named.is_none()) else { return Ok(named) };
    let pod = match client.get(&pod_path(first.namespace(), name)).await {
        Err(error) if is_not_found(&error) => return Ok(None),
        pod => pod?,
    };
    let label = pod["metadata"]["labels"][LABEL_DOCKER_SERVICE].as_str();
    let is_owner = |service: &&Workload| service.label(LABEL_DOCKER_SERVICE) == label;
    Ok(services.iter().find(is_owner).map(Part::Pod))
}

/// The name of the pod that is this replica now, or was it last.
async fn replica_pod(
    client: &DaemonClient,
    service: &Workload,
    slot: &str,
) -> anyhow::Result<String> {
    let missing = || format!("{} has no replica {slot}", service.title());
    let application = Application::of_workload(service.namespace(), service.clone());
    let list = application.with_context(missing)?.pods(client).await?;
    let pods = Vec::from_iter(
        items(&list["items"]).filter(|pod| pod["metadata"]["annotations"][ANNOTATION_SLOT] == slot),
    );

    let newest = pods.iter().max_by_key(|pod| pod["metadata"]["creationTimestamp"].as_str());
    let newest = newest.map(|pod| output::text(&pod["metadata"]["name"]));
    let running = best_pod(&json!({ "items": pods })).and_then(|pod| pod.metadata.name);
    running.or(newest).with_context(missing)
}

/// The name in the stack's file of the service that `typed` means. A name that the stack doesn't
/// run stays as it is, since the manager knows the file, and explains what is wrong.
pub(in crate::command) async fn service_name(
    client: &DaemonClient,
    stack: &StackName,
    typed: &str,
) -> anyhow::Result<String> {
    let name = match split_namespace(typed) {
        (Some(namespace), _) if namespace != stack.namespace => typed,
        (_, name) => name,
    };
    if is_plain(name) {
        return Ok(name.to_owned());
    }

    let services = unless_refused(services_of(client, stack).await)?;
    Ok(match unless_refused(find_part(client, &services, name).await)? {
        Some(Part::Service(service)) => service.short_name().to_owned(),
        Some(Part::Sidecar(sidecar)) => sidecar.to_owned(),
        Some(Part::Replica(service, _) | Part::Pod(service)) => {
            let service = service.short_name();
            output::note(&format!("{typed} is a replica; this applies to all of {service}"));
            service.to_owned()
        }
        None => name.to_owned(),
    })
}

/// The full name of a stack's service, such as `shop_web`, if `typed` means one.
pub(in crate::command) async fn full_service_name(
    client: &DaemonClient,
    stack: &StackName,
    typed: &str,
) -> anyhow::Result<Option<String>> {
    let services = unless_refused(services_of(client, stack).await)?;
    Ok(match named_part(&services, typed) {
        Some(Part::Service(service) | Part::Replica(service, _)) => Some(service.title()),
        _ => None,
    })
}

/// Lets a full name such as `shop_web` choose its stack, unless the command has `--stack`.
pub(in crate::command) async fn with_owner(
    client: &DaemonClient,
    choice: &StackChoice,
    typed: &str,
) -> anyhow::Result<StackChoice> {
    let (mut choice, name) = with_namespace(choice, typed)?;
    if choice.stack.is_some() || is_plain(name) {
        return Ok(choice);
    }

    let namespaces = match choice.namespace.given.as_deref() {
        Some(given) => vec![given],
        None => client.context_namespace().into_iter().chain([NAMESPACE_DEFAULT]).collect(),
    };
    let mut owner = None;
    for namespace in namespaces {
        let services = unless_refused(Workload::all_services(client, namespace).await)?;
        let unnumbered = split_replica(name).map_or(name, |(service, _)| service);
        // A short name can look like a full one, and only the project says whose it is.
        if services.iter().any(|service| [name, unnumbered].contains(&service.short_name())) {
            break;
        }
        if let Some(Part::Service(service) | Part::Replica(service, _) | Part::Pod(service)) =
            unless_refused(find_part(client, &services, name).await)?
        {
            owner = service.stack_service().map(|(stack, _)| stack.name);
            break;
        }
    }
    choice.stack = owner;
    Ok(choice)
}

fn unless_refused<T: Default>(result: anyhow::Result<T>) -> anyhow::Result<T> {
    match result {
        Err(error) if is_refusal(&error) => Ok(T::default()),
        result => result,
    }
}

/// Whether this can only be a service's name in its file.
fn is_plain(name: &str) -> bool {
    !name.contains(['_', '-', '.', '/'])
}

/// The service and the number in `web.1`.
fn split_replica(name: &str) -> Option<(&str, &str)> {
    name.rsplit_once('.').filter(|(service, slot)| {
        !service.is_empty() && !slot.is_empty() && slot.bytes().all(|byte| byte.is_ascii_digit())
    })
}

/// Moves the namespace of `NAMESPACE/NAME` into the options.
fn with_namespace<'t>(
    choice: &StackChoice,
    typed: &'t str,
) -> Result<(StackChoice, &'t str), UsageError> {
    let (named, name) = split_namespace(typed);
    let given = choice.namespace.given.as_deref();
    if let Some((named, given)) = named.zip(given).filter(|(named, given)| named != given) {
        return Err(UsageError(format!(
            "the command names two namespaces, {named} and {given}; remove one of them"
        )));
    }
    let namespace = NamespaceChoice { given: named.or(given).map(str::to_owned) };
    Ok((StackChoice { namespace, ..choice.clone() }, name))
}

#[cfg(test)]
mod tests {
    use pontoon_model::names::{ANNOTATION_DOCKER_NAME, LABEL_DOCKER_STACK};
    use pontoon_model::resource::DEPLOYMENTS;

    use super::*;

    #[test]
    fn every_printed_form_finds_its_service() {
        let services = [("web", "shop-web-687307"), ("php8.3", "a"), ("shop_web", "b")];
        let services = services.map(|(service, name)| {
            let metadata = json!({
                "namespace": "default",
                "name": name,
                "labels": {LABEL_DOCKER_STACK: "shop"},
                "annotations": {ANNOTATION_DOCKER_NAME: format!("shop_{service}")},
            });
            Workload { resource: DEPLOYMENTS, object: json!({"metadata": metadata}) }
        });
        let found = |services, name| match named_part(services, name) {
            Some(Part::Service(service)) => service.short_name().to_owned(),
            Some(Part::Replica(service, slot)) => format!("{} #{slot}", service.short_name()),
            _ => String::new(),
        };

        for (name, expected) in [
            ("web", "web"),
            ("shop_web", "web"),
            ("shop-web-687307", "web"),
            ("deployment/shop-web-687307", "web"),
            ("web.2", "web #2"),
            ("shop_web.2", "web #2"),
            ("php8.3", "php8.3"),
            ("php8.3.1", "php8.3 #1"),
            ("blog_web", ""),
        ] {
            assert_eq!(found(&services[..2], name), expected, "{name}");
        }
        assert_eq!(found(&services[..], "shop_web"), "shop_web", "the file's name comes first");
    }
}
