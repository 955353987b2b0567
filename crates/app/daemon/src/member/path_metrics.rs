//! The metrics of this node's paths to the others.

use pontoon_agent::Agent;
use pontoon_metrics::registry::{Endpoint, register};
use pontoon_metrics::series::Output;
use pontoon_model::node_paths::NodePaths;
use pontoon_model::paths::{PathState, PathStatus, PathStatuses};

const STATES: [(PathState, &str); 3] =
    [(PathState::Up, "up"), (PathState::Down, "down"), (PathState::Unmeasured, "unmeasured")];

/// Keeps them in the registry. Never returns.
pub(super) async fn serve(agent: Agent) {
    let monitor = agent.paths();
    let _paths = register(Endpoint::Node, "paths", move |out| write(out, monitor.statuses()));
    std::future::pending::<()>().await;
}

fn write(out: &mut Output<'_>, statuses: PathStatuses) {
    out.gauges("pontoon_paths", "The paths to the pods of other nodes.", |family| {
        for (state, label) in STATES {
            let count = statuses.values().filter(|status| status.state == state).count();
            family.add(&[("state", label)], count);
        }
    });

    // Series for all peers would grow with the square of the cluster.
    let mut worst = NodePaths::new(statuses, None).paths;
    worst.retain(|_, status| status.state != PathState::Unmeasured);
    let mut by_peer = |name: &str, help: &str, read: fn(&PathStatus) -> Option<f64>| {
        out.gauges(name, help, |family| {
            for (peer, status) in &worst {
                if let Some(value) = read(status) {
                    family.add(&[("peer", peer.as_str())], value);
                }
            }
        });
    };

    by_peer("pontoon_path_up", "Whether the path to a node works.", |status| {
        Some(f64::from(status.state == PathState::Up))
    });
    by_peer("pontoon_path_round_trip_seconds", "The round trip of a probe.", |status| {
        Some(status.round_trip_ms? / 1_000.0)
    });
    by_peer("pontoon_path_mtu_bytes", "The largest packet that the path carries.", |status| {
        status.mtu.map(f64::from)
    });
}
