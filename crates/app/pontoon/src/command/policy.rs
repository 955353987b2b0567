//! `pontoon policy`.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

use anyhow::{Context, bail};
use pontoon_admin_types::services::ingress::HostList;
use pontoon_discovery::policy::OverlayExceptions;
use pontoon_discovery::policy::explain::{Connection, Decision, Objects, gateway};
use pontoon_discovery::services::{ObjectKey, ObjectMap};
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::networks::attachments;
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::Typed;
use serde::Serialize;
use serde_json::json;

use super::resolver;
use crate::cli::{OutputFormat, PolicyCommand, PolicyQuestion};
use crate::client::DaemonClient;
use crate::output;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Explanation {
    allowed: bool,
    client: Ipv4Addr,
    server: Ipv4Addr,
    port: u16,
    protocol: String,
    egress: Verdict,
    ingress: Verdict,
    shared_networks: BTreeSet<String>,
}

/// The decision at one end of a connection.
#[derive(Serialize)]
struct Verdict {
    allowed: bool,
    reason: String,
    policies: Vec<String>,
}

/// # Errors
/// When this node is not a manager, or a pod does not run.
pub(super) async fn run(
    client: &DaemonClient,
    output: OutputFormat,
    command: PolicyCommand,
) -> anyhow::Result<()> {
    match command {
        PolicyCommand::Explain(question) => print_explanation(client, output, question).await,
        PolicyCommand::Enforce { namespace } => enforce(client, output, &namespace).await,
    }
}

/// Ends the exception of a namespace.
async fn enforce(client: &DaemonClient, output: OutputFormat, name: &str) -> anyhow::Result<()> {
    let objects = Objects { namespaces: list(client).await?, ..Objects::default() };
    let find = |name: &str| objects.namespaces.get(&(String::new(), name.to_owned()));
    find(name).with_context(|| format!("namespace {name} not found"))?;
    let mut exceptions = overlay_exceptions(&objects).context(
        "policies start to filter overlay networks an hour after the last manager was upgraded; \
         try again then",
    )?;

    if exceptions.0.remove(name) {
        // The version keeps a concurrent change from being undone.
        let version = find(NAMESPACE_SYSTEM).map(|system| &system.metadata.resource_version);
        let annotations = json!({OverlayExceptions::ANNOTATION: exceptions.to_string()});
        let patch = json!({"metadata": {"resourceVersion": version, "annotations": annotations}});
        client.merge(&format!("/api/v1/namespaces/{NAMESPACE_SYSTEM}"), &patch).await?;
    }
    let message = format!("The policies of the namespace {name} filter overlay networks.");
    output::print_result(output, &json!({ "namespace": name }), &message)
}

fn overlay_exceptions(objects: &Objects) -> Option<OverlayExceptions> {
    let system = objects.namespaces.get(&(String::new(), NAMESPACE_SYSTEM.to_owned()))?;
    OverlayExceptions::of(system.metadata.annotations.as_ref())
}

/// Prints what the policies say about a connection.
async fn print_explanation(
    client: &DaemonClient,
    output: OutputFormat,
    mut question: PolicyQuestion,
) -> anyhow::Result<()> {
    question.client = resolve(client, &question.client, &question.namespace).await?;
    if question.server != "dns" {
        question.server = resolve(client, &question.server, &question.namespace).await?;
    }

    let listed = client.get_as::<HostList>("/pontoon/v1/ingress").await?.known;
    let mut objects = Objects {
        policies: list(client).await?,
        pods: list(client).await?,
        namespaces: list(client).await?,
        nodes: list(client).await?,
        ingresses: list(client).await?,
        routed: listed.gateway_backends.clone(),
        services: list(client).await?,
    };
    let served = served_ingresses(&listed);
    let is_served =
        |((namespace, name), _): &(ObjectKey, _)| served.contains(&format!("{namespace}/{name}"));
    objects.ingresses = objects.ingresses.into_iter().filter(is_served).collect();
    let answer = explain(&objects, &question)?;
    let message = format!(
        "{}: {} to {}:{}/{}\n  egress:  {}\n  ingress: {}",
        if answer.allowed { "allowed" } else { "denied" },
        answer.client,
        answer.server,
        answer.port,
        answer.protocol,
        answer.egress.reason,
        answer.ingress.reason,
    );
    let exceptions = overlay_exceptions(&objects);
    let pods = [answer.client, answer.server].map(|address| objects.pod_at(address));
    let mut namespaces = pods.iter().flatten().filter_map(|pod| pod.metadata.namespace.as_ref());
    let unfiltered =
        namespaces.find(|name| exceptions.as_ref().is_none_or(|all| !all.filters(name)));
    if let Some((network, namespace)) = answer.shared_networks.first().zip(unfiltered) {
        output::note(&format!(
            "on the network {network}, the policies of {namespace} only apply after `pontoon \
             policy enforce {namespace}`"
        ));
    }
    output::print_result(output, &json!(answer), &message)
}

/// Replaces the name of an application by that of one of its pods.
async fn resolve(client: &DaemonClient, given: &str, namespace: &str) -> anyhow::Result<String> {
    if given.parse::<Ipv4Addr>().is_ok() {
        return Ok(given.to_owned());
    }

    let (namespace, name) = given.split_once('/').unwrap_or((namespace, given));
    let pod = resolver::pod(client, namespace, name).await?.and_then(|pod| pod.metadata.name);
    Ok(format!("{namespace}/{}", pod.as_deref().unwrap_or(name)))
}

/// The Ingresses with routes in the nodes' proxies, as `NAMESPACE/NAME`.
fn served_ingresses(listed: &HostList) -> BTreeSet<String> {
    listed.hosts.iter().flat_map(|host| &host.routes).map(|route| route.ingress.clone()).collect()
}

/// All objects of a kind.
async fn list<K: Typed>(client: &DaemonClient) -> anyhow::Result<ObjectMap<K>> {
    let (group, version, plural) = (K::RESOURCE.group, K::RESOURCE.version, K::RESOURCE.plural);
    let root = if group.is_empty() { "/api".to_owned() } else { format!("/apis/{group}") };
    let list = client.get(&format!("{root}/{version}/{plural}")).await?;
    let items = list["items"].as_array().context("the list has no items")?;
    let items = items.iter().map(K::from_json_value).collect::<Result<Vec<_>, _>>()?;
    let with_key = |object: K| {
        let meta = object.metadata();
        let key = [&meta.namespace, &meta.name].map(|part| part.clone().unwrap_or_default());
        (ObjectKey::from(key), Arc::new(object))
    };
    Ok(items.into_iter().map(with_key).collect())
}

fn explain(objects: &Objects, question: &PolicyQuestion) -> anyhow::Result<Explanation> {
    let client = address(objects, &question.client, &question.namespace)?;
    let server = if question.server == "dns" {
        let node = objects.pod_at(client).and_then(|pod| objects.node_of(pod));
        node.and_then(gateway)
            .context("to check access to `dns`, the source must be a pod on the pod network")?
    } else {
        address(objects, &question.server, &question.namespace)?
    };
    let (port, protocol) = question.port;
    let connection = Connection { client, server, protocol, port };
    let (egress, ingress) = (objects.egress(connection), objects.ingress(connection));
    let describe = |decision: &Decision, address, direction| {
        let pod = objects.pod_at(address).map(|pod| &pod.metadata);
        let namespace = pod.and_then(|meta| meta.namespace.as_deref()).unwrap_or_default();
        describe(decision, namespace, direction)
    };
    let networks = |address| {
        let annotations = objects.pod_at(address).and_then(|pod| pod.metadata.annotations.as_ref());
        let all = annotations.map(attachments).unwrap_or_default().into_iter();
        BTreeSet::from_iter(all.map(|one| format!("{}/{}", one.namespace, one.network)))
    };
    Ok(Explanation {
        allowed: egress.allows() && ingress.allows(),
        client,
        server,
        port,
        protocol: protocol.word().to_owned(),
        egress: describe(&egress, client, "egress"),
        ingress: describe(&ingress, server, "ingress"),
        shared_networks: &networks(client) & &networks(server),
    })
}

/// The address that an argument stands for.
fn address(objects: &Objects, given: &str, namespace: &str) -> anyhow::Result<Ipv4Addr> {
    if let Ok(address) = given.parse() {
        let mut specs = objects.services.values().filter_map(|service| service.spec.as_ref());
        if specs.any(|spec| spec.cluster_ip.as_deref() == Some(given)) {
            bail!(
                "{given} belongs to a Service; network policies apply to pods, so specify one of \
                 the Service's pods instead"
            );
        }
        // An overlay address stands for its pod.
        let mut running = objects.pods.values().filter(|pod| !pod.is_finished());
        let member = running.find(|pod| {
            pod.metadata.annotations.iter().flat_map(attachments).any(|one| one.address == address)
        });
        return Ok(member.and_then(|pod| pod.address()?.parse().ok()).unwrap_or(address));
    }
    let (namespace, name) = given.split_once('/').unwrap_or((namespace, given));
    let pod = objects.pods.get(&(namespace.to_owned(), name.to_owned()));
    let pod = pod.with_context(|| {
        format!("pod {name} not found in the namespace {namespace}; `pontoon ps -A` lists them")
    })?;
    let address = pod.address().filter(|_| !pod.is_finished()).and_then(|ip| ip.parse().ok());
    address.with_context(|| format!("the pod {name} has no address; try again when it is running"))
}

/// The decision at one end, whose pod is in this namespace.
fn describe(decision: &Decision, namespace: &str, direction: &str) -> Verdict {
    let mut named = Vec::new();
    let reason = match decision {
        Decision::NoPod => {
            "allowed, because this address is not a pod on the pod network, so no policy applies"
                .to_owned()
        }
        Decision::NotSelected => format!("allowed, because no {direction} policy selects the pod"),
        Decision::Itself => "allowed, because the pod connects to itself".to_owned(),
        Decision::OwnNode => {
            "allowed, because the connection comes from the node that the pod runs on".to_owned()
        }
        Decision::Proxy => {
            "allowed, because an Ingress or a route sends traffic to this port through the \
             built-in proxy"
                .to_owned()
        }
        Decision::Rule { policy, index } => {
            named.push(format!("{namespace}/{policy}"));
            format!("allowed by spec.{direction}[{index}] of {namespace}/{policy}")
        }
        Decision::Denied { policies } => {
            named.extend(policies.iter().map(|policy| format!("{namespace}/{policy}")));
            format!("denied, because no rule allows it in {}", named.join(", "))
        }
    };
    Verdict { allowed: decision.allows(), reason, policies: named }
}
