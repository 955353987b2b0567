//! The TCP ports on which the programs of the pods listen, so that a manager can tell a wrong port
//! from a slow start. The kernel knows them; no program gets a connection.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::Path;

use http::{Response, StatusCode};
use pontoon_http::{Body, full};
use pontoon_network::{EMBEDDED_DNS, Netns, tcp_listeners};
use serde_json::json;

use super::respond;
use crate::agent::Agent;

/// A pod with more listeners is left out.
const LISTENERS_MAX: usize = 256;

/// The addresses by the uids of the pods. A pod is missing if they are not known.
pub(super) async fn list(agent: &Agent) -> Response<Body> {
    let pods = agent.pod_snapshots();
    let read = move || {
        let known = pods.iter().filter_map(|one| {
            Some((one.pod.metadata.uid.clone()?, of(&one.sandbox.as_ref()?.netns())?))
        });
        BTreeMap::from_iter(known)
    };
    let all = pontoon_blocking::spawn(read).await.unwrap_or_default();
    respond(StatusCode::OK, "application/json", full(json!(all).to_string()))
}

fn of(netns: &Path) -> Option<BTreeSet<SocketAddrV4>> {
    let listeners = tcp_listeners(&Netns::open(netns).ok()?).ok()?.into_iter();
    // In Docker's containers, the daemon itself listens as their name server.
    let addresses = listeners
        .filter(|one| one.address != Some(EMBEDDED_DNS))
        .map(|one| SocketAddrV4::new(one.address.unwrap_or(Ipv4Addr::UNSPECIFIED), one.port));
    Some(BTreeSet::from_iter(addresses)).filter(|all| all.len() <= LISTENERS_MAX)
}
