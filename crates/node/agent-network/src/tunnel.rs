//! Decides whether the node needs the tunnel, and runs it.

use std::sync::Arc;

use jiff::SignedDuration;
use pontoon_agent_state::{Assignments, ProblemKind, Problems};
use pontoon_model::settings::ENCRYPTION_KEY_LIFETIME;
use pontoon_model::tunnel::is_tunnel_address;
use pontoon_tunnel::{Tunnel, TunnelConfig, Wanted};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::config::NetworkConfig;
use crate::networks::{NetworkPods, NodeNetworks};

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
pub(crate) struct TunnelKeeper {
    pub config: NetworkConfig,
    pub tunnel: Arc<Tunnel>,
    pub networks: Arc<NodeNetworks>,
    pub assignments: watch::Receiver<Arc<Assignments>>,
    pub problems: Arc<Problems>,
}

impl TunnelKeeper {
    pub(crate) async fn run(self, shutdown: CancellationToken) {
        let Self { config, tunnel, networks, mut assignments, problems } = self;
        let (sender, receiver) = watch::channel(Wanted::Unknown);
        let (mut pods, mut state) = (networks.pods(), tunnel.state());

        let decide = async {
            loop {
                let newest = assignments.borrow_and_update().clone();
                let new = wanted(&config, &newest, &pods.borrow_and_update());
                sender.send_if_modified(|old| std::mem::replace(old, new.clone()) != new);
                drop(newest);
                tokio::select! {
                    changed = assignments.changed() => if changed.is_err() { return },
                    _ = pods.changed() => {}
                }
            }
        };
        let report = async {
            while state.changed().await.is_ok() {
                problems.set(ProblemKind::Tunnel, state.borrow_and_update().problem.clone());
            }
        };
        tokio::select! {
            () = tunnel.run(receiver) => {}
            () = decide => {}
            () = report => {}
            () = shutdown.cancelled() => {}
        }
    }
}

fn wanted(config: &NetworkConfig, assignments: &Assignments, pods: &NetworkPods) -> Wanted {
    if !assignments.is_known() {
        return Wanted::Unknown;
    }

    let is_encrypted = assignments.is_encrypted();
    let is_needed = is_encrypted
        || is_tunnel_address(config.node_address.into())
        || pods.values().flat_map(|pod| &pod.attachments).any(|network| network.encrypted);
    if !is_needed {
        // Assignments from disk may be older than the kernel's state.
        return if assignments.complete { Wanted::Off } else { Wanted::Unknown };
    }

    let devices = || vec![config.bridge.clone(), config.vxlan.clone()];
    let key_lifetime = ENCRYPTION_KEY_LIFETIME.value(assignments.settings());
    Wanted::On {
        peers: Arc::clone(&assignments.tunnel),
        key_lifetime: SignedDuration::from_secs(key_lifetime),
        pods: is_encrypted.then(|| (config.cluster_cidr, devices())),
    }
}
