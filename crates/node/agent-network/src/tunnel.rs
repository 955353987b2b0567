//! Decides whether the node needs the tunnel, and runs it.

mod offers;
mod relays;
mod trial;

use std::collections::BTreeSet;
use std::sync::Arc;

use jiff::SignedDuration;
use pontoon_agent_state::{Assignments, ProblemKind, Problems};
use pontoon_model::settings::{ENCRYPTION_KEY_LIFETIME, RELAYS};
use pontoon_model::tunnel::is_tunnel_address;
use pontoon_paths::Choices;
use pontoon_tunnel::{PathHints, Tunnel, TunnelConfig, Wanted};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::config::NetworkConfig;
use crate::networks::{NetworkPods, NodeNetworks};
use offers::Offers;
pub use trial::TunnelTrial;

pub(crate) fn config(config: &NetworkConfig) -> TunnelConfig {
    TunnelConfig {
        node_name: config.node_name.clone(),
        node_address: config.node_address,
        device: config.tunnel.clone(),
        port: config.tunnel_port,
        table: format!("{}-tunnel", config.table),
        data_dir: config.data_dir.clone(),
        run_dir: config.run_dir.clone(),
    }
}

/// The task that does so.
pub(crate) struct TunnelReconciler {
    pub config: NetworkConfig,
    pub tunnel: Arc<Tunnel>,
    pub trial: Arc<TunnelTrial>,
    pub choices: watch::Receiver<Arc<Choices>>,
    pub networks: Arc<NodeNetworks>,
    pub assignments: watch::Receiver<Arc<Assignments>>,
    pub problems: Arc<Problems>,
}

impl TunnelReconciler {
    pub(crate) async fn run(self, shutdown: CancellationToken) {
        let Self { config, tunnel, trial, mut choices, networks, mut assignments, problems } = self;
        let (sender, receiver) = watch::channel(Wanted::Unknown);
        let (mut pods, mut state) = (networks.pods(), tunnel.state());
        let (mut tried, mut offers) = (trial.peers(), Offers::default());
        let expire_trials = trial.run(assignments.clone());
        let peers_source = assignments.clone();

        let decide = async {
            loop {
                let newest = assignments.borrow_and_update().clone();
                if newest.is_encrypted() {
                    trial.end();
                }

                let peers = tried.borrow_and_update().clone();
                let hints =
                    hints(&config, &newest, &mut offers, &choices.borrow_and_update(), peers);
                let new = wanted(&config, &newest, &pods.borrow_and_update(), hints);
                sender.send_if_modified(|old| std::mem::replace(old, new.clone()) != new);
                drop(newest);
                tokio::select! {
                    changed = assignments.changed() => if changed.is_err() { return },
                    _ = pods.changed() => {}
                    Ok(()) = choices.changed() => {}
                    Ok(()) = tried.changed() => {}
                }
            }
        };
        let report = async {
            while state.changed().await.is_ok() {
                let state = state.borrow_and_update();
                problems
                    .set(ProblemKind::Tunnel, state.problem.clone().filter(|_| !state.is_trial));

                let peers = Arc::clone(&peers_source.borrow().tunnel);
                let warning = state
                    .status
                    .as_ref()
                    .and_then(|status| relays::worker_warning(&status.links, &peers));
                problems.set(ProblemKind::WorkerRelay, warning);
            }
        };
        tokio::select! {
            () = tunnel.run(receiver) => {}
            () = decide => {}
            () = report => {}
            () = expire_trials => {}
            () = shutdown.cancelled() => {}
        }
    }
}

/// The probes of the pods' path speak for the tunnel only if they go through it. The peers of a
/// trial count as cut, so that the tunnel looks for a way to each.
fn hints(
    config: &NetworkConfig,
    assignments: &Assignments,
    offers: &mut Offers,
    choices: &Choices,
    tried: BTreeSet<String>,
) -> PathHints {
    let (cut, allows_relays) = if assignments.is_encrypted() {
        let cut = choices.iter().filter(|(_, choice)| choice.is_unreachable);
        (cut.map(|(node, _)| node.clone()).collect(), RELAYS.is_on(assignments.settings()))
    } else if tried.is_empty() {
        return PathHints::default();
    } else {
        (tried, false)
    };
    PathHints { cut, allows_relays, ..offers.hints(assignments, config.cluster_cidr) }
}

fn wanted(
    config: &NetworkConfig,
    assignments: &Assignments,
    pods: &NetworkPods,
    hints: PathHints,
) -> Wanted {
    if !assignments.is_known() {
        return Wanted::Unknown;
    }

    let is_encrypted = assignments.is_encrypted();
    let is_needed = is_encrypted
        || is_tunnel_address(config.node_address.into())
        || pods.values().flat_map(|pod| &pod.attachments).any(|network| network.encrypted);
    let is_trial = !is_needed && !hints.cut.is_empty();
    if !is_needed && !is_trial {
        // Assignments from disk may be older than the kernel's state.
        return if assignments.complete { Wanted::Off } else { Wanted::Unknown };
    }

    let devices = || vec![config.bridge.clone(), config.vxlan.clone()];
    let key_lifetime = ENCRYPTION_KEY_LIFETIME.value(assignments.settings());
    Wanted::On {
        peers: Arc::clone(&assignments.tunnel),
        key_lifetime: SignedDuration::from_secs(key_lifetime),
        pods: is_encrypted.then(|| (config.cluster_cidr, devices())),
        hints,
        is_trial,
    }
}
