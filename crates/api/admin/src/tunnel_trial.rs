//! Tries the tunnel before encryption is turned on. The nodes build it beside the plain overlay,
//! and this manager asks them what they find.

mod findings;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use k8s_openapi::api::core::v1::Node;
use pontoon_admin_types::cluster::nodes::TunnelVerdict;
use pontoon_apiserver::ListOptions;
use pontoon_cluster::dialer::NodeDialer;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::rpc::RpcError;
use pontoon_model::node_state::NodeExt;
use pontoon_model::tunnel::trial::{PATH, TrialRequest};
use pontoon_store::Read;
use tokio::time::{Instant, sleep};

use crate::daemon::Daemon;
use crate::member::Manager;
use findings::{Answer, Findings};

/// How long the nodes have to exchange their keys, and how much longer for each node.
const SET_UP_TIMEOUT: Duration = Duration::from_secs(20);
const SET_UP_TIME_PER_NODE: Duration = Duration::from_millis(50);
/// How long the pairs then have to meet, also at other addresses.
const PROBE_TIMEOUT: Duration = Duration::from_secs(8);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between two polls, for each [`REQUESTS_MAX`] nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The most nodes that are asked at the same time.
const REQUESTS_MAX: usize = 128;

pub(crate) async fn run(daemon: &Arc<dyn Daemon>) -> Result<TunnelVerdict, RpcError> {
    daemon.member().await?.manager()?.try_tunnel().await
}

impl Manager {
    /// Runs a trial. After a good one, the nodes keep the tunnel for a while, ready for the setting.
    ///
    /// # Errors
    /// When the managers have no quorum.
    pub async fn try_tunnel(&self) -> Result<TunnelVerdict, RpcError> {
        try_between_nodes(self.with_quorum()?).await
    }
}

async fn try_between_nodes(manager: &Manager) -> Result<TunnelVerdict, RpcError> {
    let (dialer, records) = (&manager.dialer, manager.records.nodes(Read::Linearizable).await?);
    let nodes = manager.objects.list_as::<Node>(None, &ListOptions::default()).await;
    let nodes = nodes.map_err(|status| RpcError::unavailable(status.message))?;
    let lost = nodes.iter().filter(|node| node.is_recorded_lost());
    let lost: BTreeSet<_> = lost.filter_map(|node| node.metadata.name.clone()).collect();

    let mut findings = Findings::default();
    for record in &records {
        let answer = if lost.contains(&record.name) { Answer::Down } else { Answer::default() };
        findings.note(record.name.clone(), answer);
    }

    let set_up_by = Instant::now() + SET_UP_TIMEOUT + SET_UP_TIME_PER_NODE * records.len() as u32;
    let mut met_by = None;
    while !findings.have_all_met() && Instant::now() < met_by.unwrap_or(set_up_by) {
        poll(dialer, &mut findings, false).await;
        if findings.is_set_up() {
            met_by.get_or_insert(Instant::now() + PROBE_TIMEOUT);
        }
        sleep(POLL_INTERVAL * records.len().div_ceil(REQUESTS_MAX) as u32).await;
    }
    poll(dialer, &mut findings, true).await;

    let managers = records.iter().filter(|record| record.role == NodeRole::Manager);
    let verdict = findings.verdict(&Vec::from_iter(managers.map(|record| record.name.as_str())));
    if !verdict.faults.is_empty() {
        let ends = findings.reporters().map(|node| (node.to_owned(), TrialRequest::default()));
        let ends = Vec::from_iter(ends);
        ask_all(dialer, ends).await;
    }
    Ok(verdict)
}

async fn poll(dialer: &NodeDialer, findings: &mut Findings, checks_firewall: bool) {
    for (node, answer) in ask_all(dialer, findings.requests(checks_firewall)).await {
        findings.note(node, answer);
    }
}

async fn ask_all(
    dialer: &NodeDialer,
    requests: Vec<(String, TrialRequest)>,
) -> Vec<(String, Answer)> {
    let requests = Vec::from_iter(requests.into_iter().map(|(node, request)| {
        async move {
            let answer = match dialer.post(&node, PATH, &request, REQUEST_TIMEOUT).await {
                Ok(report) => Answer::Report(report),
                Err(error) => Answer::Silent(error.message),
            };
            (node, answer)
        }
        .boxed()
    }));
    stream::iter(requests).buffer_unordered(REQUESTS_MAX).collect().await
}
