//! Spreads the workers evenly over the managers, without any coordination.
//!
//! Each node ranks the managers by a hash of both names, and uses the first that responds. So the
//! workers of a failed manager spread over the rest, and no other worker moves. When a manager comes
//! back or a new one joins, its workers move to it a few at a time.

use std::time::Duration;

use pontoon_backoff::Schedule;
use sha2::{Digest, Sha256};
use tokio::time::sleep;

use super::client::{ManagerClient, ManagerMove};
use crate::known_nodes::ManagerAddress;

/// How often a node checks whether it uses its preferred manager. It backs off while that is down.
const CHECKS: Schedule = Schedule::new(Duration::from_secs(30), Duration::from_mins(5));
/// Moves are spread over this time for each node in the cluster, so about 50 begin a second.
const MOVE_TIME_PER_NODE: Duration = Duration::from_millis(20);
/// The same for reconnections after a failure, which are more urgent.
const RECONNECT_TIME_PER_NODE: Duration = Duration::from_micros(200);

/// Sorts the managers in the order in which this node tries them.
#[must_use]
pub fn by_preference(node: &str, mut managers: Vec<ManagerAddress>) -> Vec<ManagerAddress> {
    managers.sort_by_cached_key(|manager| {
        <[u8; 32]>::from(Sha256::digest(format!("{node}/{}", manager.name)))
    });
    managers
}

/// How long a node waits before it reopens a broken stream, in a cluster of this many nodes.
#[must_use]
pub fn reconnect_delay(nodes: usize) -> Duration {
    random_share(RECONNECT_TIME_PER_NODE, nodes)
}

/// Call this after opening a stream. It returns when the client has connected to a manager that it
/// prefers, and the stream should be reopened at once. `node_count` returns the size of the cluster.
pub async fn move_to_preferred(client: &ManagerClient, node_count: impl Fn() -> usize) {
    let serving = client.current_manager().await;
    let mut checks = CHECKS.start();
    loop {
        sleep(checks.next_delay()).await;
        sleep(random_share(MOVE_TIME_PER_NODE, node_count())).await;
        match client.move_ahead_of(serving).await {
            // Only the other requests had left the stream's manager.
            ManagerMove::Moved(address) if Some(address) == serving => checks.reset(),
            ManagerMove::Moved(address) => {
                tracing::info!(%address, "moving to this node's preferred manager");
                return;
            }
            ManagerMove::NotNeeded => checks.reset(),
            ManagerMove::NoneReady => {}
        }
    }
}

fn random_share(per_node: Duration, nodes: usize) -> Duration {
    per_node.mul_f64(nodes as f64 * rand::random::<f64>())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::SocketAddr;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use http::Method;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::identity::NodeRole;
    use crate::identity::ca::CertificateAuthority;
    use crate::rpc::{RpcError, json};
    use crate::testing::{credentials, serve};
    use crate::tls::Tls;

    const WORKERS: usize = 5000;

    fn manager(name: &str, address: SocketAddr) -> ManagerAddress {
        ManagerAddress { name: name.to_owned(), node_id: 1, address, gossip_port: 7946 }
    }

    /// The manager that each worker chooses among these.
    fn choices(names: &[&str]) -> Vec<String> {
        let address = SocketAddr::from(([192, 0, 2, 1], 2377));
        let managers = Vec::from_iter(names.iter().map(|name| manager(name, address)));
        let choose =
            |worker| by_preference(&format!("worker-{worker}"), managers.clone()).remove(0);
        (0..WORKERS).map(|worker| choose(worker).name).collect()
    }

    fn largest_percentage(choices: &[String]) -> usize {
        let mut counts = BTreeMap::<&str, usize>::new();
        for name in choices {
            *counts.entry(name).or_default() += 1;
        }
        counts.into_values().max().unwrap() * 100 / WORKERS
    }

    #[test]
    fn workers_spread_evenly_and_only_those_of_a_failed_manager_move() {
        let (before, after) = (choices(&["a", "b", "c"]), choices(&["c", "b"]));
        assert!(largest_percentage(&before) <= 36);
        assert!(largest_percentage(&after) <= 53);
        assert!(before.iter().zip(&after).all(|(before, after)| before == "a" || before == after));
    }

    #[tokio::test]
    async fn a_client_returns_to_its_preferred_manager_once_that_is_ready() {
        let ca = CertificateAuthority::create("c").unwrap();
        let (stop, is_ready) = (CancellationToken::new(), Arc::new(AtomicBool::new(false)));
        let readiness = Arc::clone(&is_ready);
        let respond = move |_| {
            std::future::ready(match readiness.load(Ordering::Relaxed) {
                true => json(&"first"),
                false => RpcError::unavailable("no leader").into_response(),
            })
        };
        let first = serve(&ca, NodeRole::Manager, stop.clone(), respond).await;
        let second =
            serve(&ca, NodeRole::Manager, stop.clone(), |_| async { json(&"second") }).await;
        let tls = Tls::new(credentials(&ca, &ca, NodeRole::Worker)).unwrap();
        let client = ManagerClient::new(tls, vec![manager("a", first), manager("b", second)]);
        let responder = async || client.call::<_, String>(Method::GET, "/", &()).await.ok();
        assert_eq!(responder().await, None);
        assert_eq!(responder().await.unwrap(), "second");

        assert_eq!(client.move_ahead_of(Some(second)).await, ManagerMove::NoneReady);
        assert_eq!(responder().await.unwrap(), "second");

        is_ready.store(true, Ordering::Relaxed);
        // The stream is still on the first manager, but the other requests have left it.
        assert_eq!(client.move_ahead_of(Some(first)).await, ManagerMove::Moved(first));
        assert_eq!(responder().await.unwrap(), "first");
        assert_eq!(client.move_ahead_of(Some(first)).await, ManagerMove::NotNeeded);
        assert_eq!(client.move_ahead_of(Some(second)).await, ManagerMove::Moved(first));
        stop.cancel();
    }
}
