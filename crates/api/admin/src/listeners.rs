//! Finds the ports of pods on which no program listens, by asking the pods' nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddrV4;
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use pontoon_controllers::ingress::{BackendPod, HostSummary};

use crate::member::Member;

/// The path in the node API.
const PATH: &str = "/listeners";
/// How long the nodes have to respond, all together. The others' pods are not checked.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The most nodes that are asked at the same time.
const REQUESTS_MAX: usize = 32;
/// The most ports that a message names.
const NAMED_MAX: usize = 5;

/// The addresses at which the programs of a node's pods listen, by the pods' uids.
type Listeners = BTreeMap<String, Vec<SocketAddrV4>>;

/// Empty if the node does not answer.
async fn ask(member: &Member, node: &str) -> Listeners {
    let Ok(manager) = member.manager() else { return Listeners::new() };
    manager.dialer.get(node, PATH, TIMEOUT).await.unwrap_or_default()
}

/// Adds a problem to each host with a route to a port on which nothing listens.
pub(crate) async fn add_problems(member: &Member, hosts: &mut [HostSummary]) {
    let pods = hosts.iter().flat_map(|host| &host.routes).flat_map(|route| &route.pods);
    let nodes = BTreeSet::from_iter(pods.map(|pod| pod.node.clone()));
    let requests =
        nodes.into_iter().map(|node| async move { (ask(member, &node).await, node) }.boxed());
    let responses = stream::iter(Vec::from_iter(requests)).buffer_unordered(REQUESTS_MAX);
    let responses: Vec<_> = responses.take_until(tokio::time::sleep(TIMEOUT)).collect().await;
    let by_node = BTreeMap::from_iter(responses.into_iter().map(|(all, node)| (node, all)));

    let problem_of = |pod: &BackendPod| {
        let problem = problem(by_node.get(&pod.node)?.get(&pod.uid)?, pod.port)?;
        Some(format!("the pod {} {problem}", pod.name))
    };
    for host in hosts {
        for route in &host.routes {
            let problem = route.pods.iter().find_map(problem_of);
            let problem = problem.map(|problem| format!("{}: {problem}", route.backend));
            host.problems.extend(problem.filter(|new| !host.problems.contains(new)));
        }
    }
}

/// Why a pod with these listeners refuses connections to a port, as the predicate of a sentence.
fn problem(listeners: &[SocketAddrV4], port: u16) -> Option<String> {
    let (local, open): (Vec<&SocketAddrV4>, Vec<_>) =
        listeners.iter().partition(|address| address.ip().is_loopback());
    let open = BTreeSet::from_iter(open.into_iter().map(SocketAddrV4::port));
    if open.contains(&port) {
        return None;
    }
    if let Some(address) = local.iter().find(|address| address.port() == port) {
        return Some(format!("listens only on {address}; make it listen on 0.0.0.0:{port}"));
    }

    let others = open.iter().map(u16::to_string).chain(local.iter().map(ToString::to_string));
    let others = Vec::from_iter(others.take(NAMED_MAX)).join(", ");
    Some(match others.is_empty() {
        true => format!("does not listen on port {port}, nor on any other"),
        false => format!("does not listen on port {port}, but on {others}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_port_is_named_with_the_open_ones() {
        let check = |addresses: &[&str]| {
            problem(&Vec::from_iter(addresses.iter().map(|one| one.parse().unwrap())), 3000)
        };
        assert_eq!(check(&["0.0.0.0:3000"]), None);
        assert_eq!(check(&["127.0.0.1:3000", "10.244.0.2:3000"]), None);
        assert_eq!(check(&[]).unwrap(), "does not listen on port 3000, nor on any other");
        assert_eq!(
            check(&["127.0.0.1:9000", "0.0.0.0:80"]).unwrap(),
            "does not listen on port 3000, but on 80, 127.0.0.1:9000"
        );
        assert!(check(&["127.0.0.1:3000"]).unwrap().starts_with("listens only on 127.0.0.1:3000;"));
    }
}
