//! Finds the ports of a stack that the nodes' firewalls close.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::core::v1::{Node, Pod, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_admin_types::cluster::firewall::{
    ClosedOnNodes, ClosedPort, NODE_PATH, Port, PortReport, Protocol,
};
use pontoon_cache::Cache;
use pontoon_cluster::rpc::RpcError;
use pontoon_http::UrlQuery;
use pontoon_model::names::{LABEL_DOCKER_SERVICE, LABEL_DOCKER_STACK};
use pontoon_model::node_state::NodeExt;
use pontoon_model::resource::{DAEMON_SETS, DEPLOYMENTS, STACKS, STATEFUL_SETS};
use pontoon_model::stack::StackName;

use crate::caller::Caller;

/// The answer is only advice, so it waits neither long nor for all nodes of a large cluster.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
const NODES_MAX: usize = 32;

/// Serves a user who deploys the stack of the query.
pub(crate) async fn closed_ports(
    caller: Caller<'_>,
    query: &UrlQuery,
) -> Result<Vec<ClosedOnNodes>, RpcError> {
    let value = |name| query.first(name).cloned().unwrap_or_default();
    let stack = StackName { namespace: value("namespace"), name: value("stack") };
    caller.require("update", STACKS, &stack.namespace)?;
    let (ports, nodes) = ports_and_nodes(&stack, &caller.manager.view.read());
    if ports.is_empty() {
        return Ok(Vec::new());
    }

    let dialer = &caller.manager.dialer;
    let requests =
        nodes.iter().map(|node| dialer.post::<(), PortReport>(node, NODE_PATH, &(), NODE_TIMEOUT));
    let mut found: BTreeMap<ClosedPort, Vec<String>> = BTreeMap::new();
    for (node, report) in nodes.iter().zip(join_all(requests).await) {
        let closed = report.unwrap_or_default().closed.into_iter();
        for closed in closed.filter(|closed| ports.contains(&closed.port)) {
            found.entry(closed).or_default().push(node.clone());
        }
    }
    Ok(found.into_iter().map(|(closed, nodes)| ClosedOnNodes { closed, nodes }).collect())
}

/// The published ports of a stack, and the nodes to ask about them.
fn ports_and_nodes(stack: &StackName, cache: &Cache) -> (BTreeSet<Port>, Vec<String>) {
    let label = stack.label();
    let namespace = Some(stack.namespace.as_str());
    let kinds = [DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS].into_iter();
    let workloads = kinds.flat_map(|kind| cache.entries(kind, namespace)).map(|(_, it)| it.meta());
    let own = workloads.filter(|meta| meta.labels.get(LABEL_DOCKER_STACK) == Some(&label));
    let services = BTreeSet::from_iter(own.map(|meta| &meta.name));
    let is_own = |meta: &ObjectMeta| {
        let service = meta.labels.as_ref().and_then(|all| all.get(LABEL_DOCKER_SERVICE));
        service.is_some_and(|service| services.contains(service))
    };

    let mut ports = BTreeSet::new();
    for service in cache.list::<Service>(namespace).filter(|it| is_own(&it.metadata)) {
        let of_service = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
        ports.extend(of_service.filter_map(|it| port(it.node_port?, it.protocol.as_deref())));
    }
    for pod in cache.list::<Pod>(namespace).filter(|it| is_own(&it.metadata)) {
        let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
        let of_pod = containers.flat_map(|container| container.ports.iter().flatten());
        ports.extend(of_pod.filter_map(|it| port(it.host_port?, it.protocol.as_deref())));
    }
    let nodes = cache.list::<Node>(None).filter(|node| node.is_ready());
    (ports, nodes.filter_map(|node| node.metadata.name.clone()).take(NODES_MAX).collect())
}

fn port(number: i32, protocol: Option<&str>) -> Option<Port> {
    let protocol = if protocol == Some("UDP") { Protocol::Udp } else { Protocol::Tcp };
    Some(Port { number: number.try_into().ok()?, protocol })
}
