//! What applies while the firewall can't be copied: the last copy, to the ports that were published
//! then. So no port closes on a guess, and none opens on one.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use pontoon_ip_family::IpFamily;
use pontoon_network::{InputRules, NodePort, TransportProtocol};
use serde::{Deserialize, Serialize};
use tracing::warn;

/// In the data directory.
const FILE: &str = "firewall-copy.json";

#[derive(Clone, PartialEq)]
pub(super) struct Fallback {
    pub(super) rules: Arc<InputRules>,
    pub(super) ports: BTreeSet<(TransportProtocol, u16)>,
}

#[derive(Serialize, Deserialize)]
struct StoredFallback {
    rules: InputRules,
    ports: BTreeSet<(TransportProtocol, u16)>,
}

impl Fallback {
    pub(super) fn new(
        rules: &InputRules,
        published: impl IntoIterator<Item = (IpFamily, NodePort)>,
    ) -> Self {
        let ports = published.into_iter().map(|(_, one)| (one.protocol, one.port));
        Self { rules: Arc::new(rules.clone().in_both_families()), ports: ports.collect() }
    }

    pub(super) fn load(data_dir: &Path) -> Option<Self> {
        let bytes = std::fs::read(data_dir.join(FILE)).ok()?;
        let StoredFallback { rules, ports } = serde_json::from_slice(&bytes).ok()?;
        Some(Self { rules: Arc::new(rules), ports })
    }

    /// Keeps it for the next start.
    pub(super) async fn store(self, data_dir: &Path) {
        let stored = StoredFallback { rules: (*self.rules).clone(), ports: self.ports };
        let path = data_dir.join(FILE);
        let write = move || pontoon_files::write_private(&path, &serde_json::to_vec(&stored)?);
        if let Ok(Err(error)) = pontoon_blocking::spawn(write).await {
            warn!(%error, "cannot store the last copy of the host's firewall");
        }
    }

    pub(super) fn remove(data_dir: &Path) {
        // There may be none.
        drop(std::fs::remove_file(data_dir.join(FILE)));
    }
}

/// Tells the owner what to do. `reason` says why there is no copy.
pub(super) fn notice(reason: &str) -> String {
    format!(
        "Pontoon can't evaluate the host's firewall ({reason}), so changes to it don't apply to \
         published ports and containers; to open a new port, run: pontoon firewall open PORT"
    )
}
