//! Explains what the network policies say about a connection, and ends a namespace's exception for
//! overlay networks.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

use http::{Method, Response};
use k8s_openapi::api::core::v1::{Namespace, Pod};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use pontoon_admin_types::services::policies::{EnforcedNamespace, Explanation, Verdict};
use pontoon_apiserver::ListOptions;
use pontoon_cluster::rpc::{RpcError, json};
use pontoon_controllers::{gateway_routes, ingress};
use pontoon_discovery::policy::OverlayExceptions;
use pontoon_discovery::policy::explain::{Connection, Decision, Objects, gateway};
use pontoon_discovery::services::{ObjectKey, ObjectMap, PortProtocol};
use pontoon_http::{Body, UrlQuery};
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::networks::attachments;
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::{NAMESPACES, PODS, Typed};

use crate::caller::Caller;
use crate::member::Manager;

/// `path` has the segments after `policies`.
pub(crate) async fn serve(
    caller: Caller<'_>,
    (method, path, query): (&Method, &[&str], &UrlQuery),
) -> Result<Response<Body>, RpcError> {
    let parameter = |name: &str| {
        let value = query.first(name).map(String::as_str);
        value.ok_or_else(|| RpcError::bad_request(format!("{name} is required")))
    };
    match (method, path) {
        (&Method::GET, ["explain"]) => {
            let port = parameter("port")?.parse().ok();
            let protocol = PortProtocol::parse(Some(&parameter("protocol")?.to_ascii_uppercase()));
            let port = port.zip(protocol).ok_or_else(|| RpcError::bad_request("invalid port"))?;
            Ok(json(&explain(caller, parameter("client")?, parameter("server")?, port).await?))
        }
        (&Method::POST, ["enforce"]) => Ok(json(&enforce(caller, parameter("namespace")?).await?)),
        _ => Err(RpcError::not_found(format!("{method} {path:?}: no such request"))),
    }
}

async fn enforce(caller: Caller<'_>, name: &str) -> Result<EnforcedNamespace, RpcError> {
    caller.require("patch", NAMESPACES, "")?;
    let objects = &caller.manager.with_quorum()?.objects;
    objects.get_as::<Namespace>(None, name).await?;
    let mut system = objects.get_as::<Namespace>(None, NAMESPACE_SYSTEM).await?;
    let annotations = system.metadata.annotations.get_or_insert_default();
    let mut exceptions = OverlayExceptions::of(Some(annotations)).ok_or_else(|| {
        RpcError::conflict(
            "policies start to filter overlay networks an hour after the last manager was \
             upgraded; try again then",
        )
    })?;

    if exceptions.0.remove(name) {
        annotations.insert(OverlayExceptions::ANNOTATION.to_owned(), exceptions.to_string());
        objects.update_as(&system).await?;
    }
    Ok(EnforcedNamespace { namespace: name.to_owned() })
}

/// Each end is an IPv4 address or `NAMESPACE/POD`, and the server can also be `dns`.
async fn explain(
    caller: Caller<'_>,
    client: &str,
    server: &str,
    (port, protocol): (u16, PortProtocol),
) -> Result<Explanation, RpcError> {
    // It reads all pods.
    let _turn = caller.take_turn("policy checks", 1)?;
    let objects = &read_objects(caller.manager).await?;
    let client = address(caller, objects, client)?;
    let server = match server {
        "dns" => dns_server(objects, client)?,
        given => address(caller, objects, given)?,
    };

    let connection = Connection { client, server, protocol, port };
    let (egress, ingress) = (objects.egress(connection), objects.ingress(connection));
    let namespaces = [client, server].map(|end| objects.pod_at(end).map(namespace_of));
    let shared_networks = &networks(objects, client) & &networks(objects, server);
    let system = objects.namespaces.get(&(String::new(), NAMESPACE_SYSTEM.to_owned()));
    let exceptions = system.and_then(|it| OverlayExceptions::of(it.metadata.annotations.as_ref()));
    let is_unfiltered = |name: &&str| {
        !shared_networks.is_empty() && exceptions.as_ref().is_none_or(|all| !all.filters(name))
    };
    Ok(Explanation {
        allowed: egress.allows() && ingress.allows(),
        client,
        server,
        port,
        protocol: protocol.word().to_owned(),
        egress: describe(&egress, namespaces[0].unwrap_or_default(), "egress"),
        ingress: describe(&ingress, namespaces[1].unwrap_or_default(), "ingress"),
        unfiltered_namespace: namespaces.into_iter().flatten().find(is_unfiltered).map(Into::into),
        shared_networks,
    })
}

async fn read_objects(manager: &Manager) -> Result<Objects, RpcError> {
    let (hosts, routed) = {
        let cache = manager.view.read();
        (ingress::hosts(&cache), gateway_routes::backends(&cache).into_iter().collect())
    };
    let routes = hosts.into_iter().flat_map(|host| host.routes);
    let served = BTreeSet::from_iter(routes.map(|route| route.ingress));
    let is_served =
        |((namespace, name), _): &(ObjectKey, _)| served.contains(&format!("{namespace}/{name}"));
    let mut objects = Objects {
        policies: list(manager).await?,
        pods: list(manager).await?,
        namespaces: list(manager).await?,
        nodes: list(manager).await?,
        ingresses: list(manager).await?,
        routed,
        services: list(manager).await?,
    };
    objects.ingresses = objects.ingresses.into_iter().filter(is_served).collect();
    Ok(objects)
}

/// All objects of a kind.
async fn list<K: Typed>(manager: &Manager) -> Result<ObjectMap<K>, RpcError> {
    let items = manager.objects.list_as::<K>(None, &ListOptions::default()).await?;
    let with_key = |object: K| {
        let meta = object.metadata();
        let key = [&meta.namespace, &meta.name].map(|part| part.clone().unwrap_or_default());
        (ObjectKey::from(key), Arc::new(object))
    };
    Ok(items.into_iter().map(with_key).collect())
}

fn namespace_of(pod: &Pod) -> &str {
    pod.metadata.namespace.as_deref().unwrap_or_default()
}

/// The overlay networks of the pod with this address.
fn networks(objects: &Objects, address: Ipv4Addr) -> BTreeSet<String> {
    let annotations = objects.pod_at(address).and_then(|pod| pod.metadata.annotations.as_ref());
    let all = annotations.map(attachments).unwrap_or_default().into_iter();
    all.map(|one| format!("{}/{}", one.namespace, one.network)).collect()
}

fn dns_server(objects: &Objects, client: Ipv4Addr) -> Result<Ipv4Addr, RpcError> {
    let node = objects.pod_at(client).and_then(|pod| objects.node_of(pod));
    node.and_then(gateway).ok_or_else(|| {
        RpcError::bad_request(
            "to check access to `dns`, the source must be a pod on the pod network",
        )
    })
}

/// The answer names the policies of a pod's namespace, so the caller must be able to read those.
fn require_reader(caller: Caller<'_>, namespace: &str) -> Result<(), RpcError> {
    caller.require("list", PODS, namespace)?;
    caller.require("list", NetworkPolicy::RESOURCE, namespace)
}

/// The address that one end of the connection stands for.
fn address(caller: Caller<'_>, objects: &Objects, given: &str) -> Result<Ipv4Addr, RpcError> {
    let Some((namespace, name)) = given.split_once('/') else {
        let address = pod_address(objects, given)?;
        if let Some(pod) = objects.pod_at(address) {
            // The refusal doesn't name the namespace, which the caller may not know.
            require_reader(caller, namespace_of(pod)).or_else(|_| require_reader(caller, ""))?;
        }
        return Ok(address);
    };

    require_reader(caller, namespace)?;
    let pod = objects.pods.get(&(namespace.to_owned(), name.to_owned())).ok_or_else(|| {
        RpcError::bad_request(format!(
            "pod {name} not found in the namespace {namespace}; `pontoon ps -A` lists them"
        ))
    })?;
    let address = pod.address().filter(|_| !pod.is_finished()).and_then(|ip| ip.parse().ok());
    address.ok_or_else(|| {
        RpcError::conflict(format!("the pod {name} has no address; try again when it is running"))
    })
}

/// Parses an address. An overlay address stands for its pod.
fn pod_address(objects: &Objects, given: &str) -> Result<Ipv4Addr, RpcError> {
    let invalid = |_| RpcError::bad_request(format!("{given:.80} is not an IPv4 address"));
    let address: Ipv4Addr = given.parse().map_err(invalid)?;
    let mut specs = objects.services.values().filter_map(|service| service.spec.as_ref());
    if specs.any(|spec| spec.cluster_ip.as_deref() == Some(given)) {
        return Err(RpcError::bad_request(format!(
            "{given} belongs to a Service; network policies apply to pods, so specify one of the \
             Service's pods instead"
        )));
    }
    let mut running = objects.pods.values().filter(|pod| !pod.is_finished());
    let member = running.find(|pod| {
        pod.metadata.annotations.iter().flat_map(attachments).any(|one| one.address == address)
    });
    Ok(member.and_then(|pod| pod.address()?.parse().ok()).unwrap_or(address))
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
