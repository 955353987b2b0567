//! The task that holds the addresses of the load balancers' pool that this node is chosen for.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::ObjectReference;
use pontoon_agent_state::{NodeEvent, ProblemKind, Problems, Report, ReportQueue};
use pontoon_model::load_balancer::LABEL_EXCLUDED;
use pontoon_network::{Network, NetworkError};
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::info;

/// How long the kernel keeps an address without a daemon. It outlasts a restart, and expires on a
/// node that has been replaced.
const LIFETIME: Duration = Duration::from_secs(30);
/// How often addresses are renewed and announced. After a partition, neighbours may have learnt
/// from a former holder.
const INTERVAL: Duration = Duration::from_secs(2);
/// How long a daemon that starts waits for a manager before it changes addresses by what it has
/// stored: another node may have taken them over.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);
/// The most addresses that the node's problem names.
const REPORTED_MAX: usize = 3;

/// The addresses that this node is to hold.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct HeldAddresses {
    /// Each with its Service.
    pub(crate) addresses: BTreeMap<Ipv4Addr, ObjectReference>,
    /// Whether the service table is up to date. If not, the node takes no further address: clients
    /// would reach the host's programs there.
    pub(crate) is_served: bool,
    /// Whether a manager has said so since the daemon started.
    pub(crate) is_confirmed: bool,
}

/// Follows `wanted`, which is `None` until the node has assignments, until its sender is dropped.
/// The addresses stay then.
pub(crate) async fn run(
    network: &Network,
    problems: &Problems,
    report_queue: &ReportQueue,
    mut wanted: watch::Receiver<Option<HeldAddresses>>,
) {
    let started = Instant::now();
    let (mut logged, mut reported) = (BTreeSet::new(), Vec::new());
    loop {
        let newest = wanted.borrow_and_update().clone();
        let mut is_idle = true;
        if let Some(newest) = newest {
            let is_certain = newest.is_confirmed || started.elapsed() >= CONFIRMATION_TIMEOUT;
            if is_certain && !newest.addresses.keys().eq(&logged) {
                logged = newest.addresses.keys().copied().collect();
                info!(addresses = ?logged, "the addresses of load balancers on this node have changed");
            }
            is_idle = is_certain && newest.addresses.is_empty();
            let failures = match hold(network, &newest, is_certain).await {
                Ok(failures) => {
                    report(&newest, &failures, &mut reported, report_queue);
                    failures.into_values().collect()
                }
                Err(error) => vec![error.to_string()],
            };
            is_idle &= failures.is_empty();
            problems.set(ProblemKind::PoolAddresses, problem(&failures));
        }
        tokio::select! {
            changed = wanted.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(INTERVAL), if !is_idle => {}
        }
    }
}

/// Holds these addresses if it is certain that the node should, and otherwise those that it has.
/// Without a manager's word it takes none that a neighbour has. Returns why some cannot be held.
pub(crate) async fn hold(
    network: &Network,
    wanted: &HeldAddresses,
    is_certain: bool,
) -> Result<BTreeMap<Ipv4Addr, String>, NetworkError> {
    let mut addresses: BTreeSet<_> = wanted.addresses.keys().copied().collect();
    if !is_certain {
        addresses = network.held_addresses().await?;
    } else if !wanted.is_served {
        addresses = &addresses & &network.held_addresses().await?;
    } else if !wanted.is_confirmed {
        let new = &addresses - &network.held_addresses().await?;
        addresses = &addresses - &network.held_elsewhere(new).await?;
    }
    network.hold_addresses(addresses, LIFETIME).await
}

/// Tells Services why the node cannot hold their addresses, unless that is in `reported`.
fn report(
    wanted: &HeldAddresses,
    failures: &BTreeMap<Ipv4Addr, String>,
    reported: &mut Vec<(ObjectReference, String)>,
    report_queue: &ReportQueue,
) {
    let known = std::mem::take(reported);
    for (address, why) in failures {
        let Some(service) = wanted.addresses.get(address) else { continue };
        let failure = (service.clone(), with_advice("clients do not reach the address", why));
        if !known.contains(&failure) {
            let ((regarding, message), at) = (failure.clone(), Timestamp::now());
            let reason = "AddressNotHeld".into();
            let event = NodeEvent { regarding, warning: true, reason, message, cause: None, at };
            report_queue.put(Report::Event(Box::new(event)));
        }
        reported.push(failure);
    }
}

fn problem(failures: &[String]) -> Option<String> {
    let first = &failures[..failures.len().min(REPORTED_MAX)];
    let what = "clients do not reach some load balancers";
    (!failures.is_empty()).then(|| with_advice(what, &first.join("; ")))
}

fn with_advice(what: &str, why: &str) -> String {
    format!(
        "{what}: {why}; correct the setting load-balancer-pool, or give this node the label \
         {LABEL_EXCLUDED}"
    )
}
