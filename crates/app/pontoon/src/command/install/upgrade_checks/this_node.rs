//! What keeps the new daemon from starting on this node, also in an offline upgrade.

use pontoon_agent::OutdatedPods;
use pontoon_config::OLDEST_PROTOCOL;

use super::Server;
use crate::command::install::units::SETTINGS;

pub(super) async fn check_protocol(server: &Server) -> anyhow::Result<Vec<String>> {
    let pinned = server.saved.pinned_protocol().filter(|pinned| *pinned < OLDEST_PROTOCOL);
    Ok(Vec::from_iter(pinned.map(|pinned| {
        format!(
            "{SETTINGS} pins protocol version {pinned}, but this version needs {OLDEST_PROTOCOL}. \
             Remove PONTOON_PROTOCOL or --protocol from that file"
        )
    })))
}

pub(super) async fn check_pods(server: &Server) -> anyhow::Result<Vec<String>> {
    let pods = OutdatedPods::find(&server.saved.run_dir()).await;
    Ok(Vec::from_iter(pods.map(|pods| pods.to_string())))
}
