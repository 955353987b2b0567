//! Brings what this node's tunnel knows into the nodes' records: its own offer and, on the leader,
//! where the nodes behind NAT are.

pub(super) mod encryption;

use std::sync::Arc;
use std::time::Duration;

use http::{Method, Response};
use hyper::body::Incoming;
use pontoon_agent::Agent;
use pontoon_backoff::Schedule;
use pontoon_cluster::rpc::{RpcError, json, read_json};
use pontoon_dialect::TunnelView;
use pontoon_http::Body;
use pontoon_model::tunnel::TunnelOffer;
use pontoon_model::tunnel::trial::{PEERS_MAX, TrialRequest};

use super::ClusterMember;
use super::manager_api::TUNNEL_PATH;

const BACKOFF: Schedule = Schedule::new(Duration::from_millis(500), Duration::from_secs(30));
/// Each change goes to all nodes, so a link that flaps must not cause more than this allows.
const SIGHTING_INTERVAL: Duration = Duration::from_secs(3);

/// What dialects see of the agent's tunnel.
pub(super) fn view(agent: &Agent) -> TunnelView {
    let paths = agent.paths();
    Arc::new(move || paths.tunnel())
}

/// Answers a manager that tries the tunnel.
pub(super) async fn serve_trial(agent: &Agent, body: Incoming) -> Response<Body> {
    match read_json::<TrialRequest, _>(body).await {
        Ok(request) if request.peers.len() > PEERS_MAX => {
            RpcError::bad_request(format!("a node tries at most {PEERS_MAX} peers")).into_response()
        }
        Ok(request) => json(&agent.tunnel_trial().handle(request).await),
        Err(error) => error.into_response(),
    }
}

/// Sends each offer until the node's assignments show it.
pub(super) async fn send_offers(member: ClusterMember) {
    let (mut state, mut backoff) = (member.agent().tunnel(), BACKOFF.start());
    loop {
        let Ok(Some(offer)) = state.wait_for(|it| it.offer.is_some()).await.map(|it| it.offer)
        else {
            return;
        };
        if let Err(error) = send(&member, offer).await {
            tracing::warn!(error = error.message, "cannot register the tunnel's key");
        }

        let is_done = async { state.wait_for(|state| state.offer != Some(offer)).await.is_ok() };
        if tokio::time::timeout(backoff.next_delay(), is_done).await.is_ok() {
            backoff.reset();
        }
    }
}

async fn send(member: &ClusterMember, offer: TunnelOffer) -> Result<(), RpcError> {
    match &member.inner.manager {
        Some(manager) => manager.records.accept_offer(&member.membership().record(), offer).await,
        None => member.inner.client.call(Method::PUT, TUNNEL_PATH, &offer).await,
    }
}

/// Records the endpoints of the nodes behind NAT, so that these can try to reach each other. Only
/// the leader does that: a NAT may show each manager another port.
pub(super) async fn note_sightings(member: ClusterMember) {
    let Some(manager) = &member.inner.manager else { return };
    let (state, mut nodes) =
        (member.agent().tunnel(), manager.assignment_source.node_records.clone());
    loop {
        let with_nat = nodes.wait_for(|all| all.iter().any(|node| node.is_behind_nat())).await;
        let Ok(all) = with_nat.map(|all| all.clone()) else { return };
        let status = state.borrow().status.clone();

        for node in all.iter().filter(|node| node.is_behind_nat()) {
            let link = status.as_ref().and_then(|status| status.links.get(&node.name));
            let direct = link.filter(|link| link.relay.is_none() && link.round_trip_ms.is_some());
            let recorded = node.tunnel.as_ref().and_then(|tunnel| tunnel.seen_at);
            if let Some(at) =
                direct.and_then(|link| link.endpoint).filter(|at| Some(*at) != recorded)
                && let Err(error) = manager.records.note_seen_at(node, at).await
            {
                tracing::debug!(node = node.name, error = error.message, "cannot note an endpoint");
            }
        }
        tokio::time::sleep(SIGHTING_INTERVAL).await;
    }
}
