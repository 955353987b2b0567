//! The task that holds the addresses of the load balancers' pool that this node is chosen for.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use pontoon_model::load_balancer::LABEL_EXCLUDED;
use pontoon_network::{Network, NetworkError};
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::info;

use crate::problems::{ProblemKind, Problems};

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
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct HeldAddresses {
    pub(super) addresses: BTreeSet<Ipv4Addr>,
    /// Whether a manager has said so since the daemon started.
    pub(super) is_confirmed: bool,
}

/// Follows `wanted`, which is `None` until the node has assignments, until its sender is dropped.
/// The addresses stay then.
pub(super) async fn run(
    network: &Network,
    problems: &Problems,
    mut wanted: watch::Receiver<Option<HeldAddresses>>,
) {
    let started = Instant::now();
    let mut logged = BTreeSet::new();
    loop {
        let newest = wanted.borrow_and_update().clone();
        let mut is_idle = true;
        if let Some(HeldAddresses { addresses, is_confirmed }) = newest {
            let is_certain = is_confirmed || started.elapsed() >= CONFIRMATION_TIMEOUT;
            if is_certain && addresses != logged {
                info!(?addresses, "the addresses of load balancers on this node have changed");
                logged.clone_from(&addresses);
            }
            is_idle = is_certain && addresses.is_empty();
            let failures = hold(network, addresses, is_certain).await;
            let failures = failures.unwrap_or_else(|error| vec![error.to_string()]);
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
async fn hold(
    network: &Network,
    addresses: BTreeSet<Ipv4Addr>,
    is_certain: bool,
) -> Result<Vec<String>, NetworkError> {
    let addresses = if is_certain { addresses } else { network.held_addresses().await? };
    network.hold_addresses(addresses, LIFETIME).await
}

fn problem(failures: &[String]) -> Option<String> {
    let first = &failures[..failures.len().min(REPORTED_MAX)];
    (!failures.is_empty()).then(|| {
        format!(
            "clients do not reach some load balancers: {}; correct the setting load-balancer-pool, \
             or give this node the label {LABEL_EXCLUDED}",
            first.join("; ")
        )
    })
}
