//! The running pods that this version can't take over, because their shims are too old.

use std::collections::BTreeMap;
use std::path::Path;

use pontoon_container::outdated_sandboxes;

use crate::pod::worker::{LABEL_NAME, LABEL_NAMESPACE};

/// The pods, each as `NAMESPACE/NAME`. They block `install` and the start of the daemon.
#[derive(Debug, thiserror::Error)]
#[error(
    "these pods have been running since Pontoon 0.3 or older, and must stop first: {}. A \
     container loses the files outside its volumes when it stops, so copy any that you need. Then \
     run `pontoon stop-pods` and stop the daemon, or reboot. The pods start again with the daemon",
    .names.join(", ")
)]
pub struct OutdatedPods {
    names: Vec<String>,
}

impl OutdatedPods {
    /// Asks the shims below a daemon's run directory. It changes nothing.
    pub async fn find(run_dir: &Path) -> Option<Self> {
        let name = |labels: &BTreeMap<String, String>| {
            let label = |key: &str| labels.get(key).map_or("?", String::as_str);
            format!("{}/{}", label(LABEL_NAMESPACE), label(LABEL_NAME))
        };
        let sandboxes = outdated_sandboxes(&run_dir.join("containers")).await;
        let mut names: Vec<String> = sandboxes.iter().map(name).collect();
        names.sort();
        (!names.is_empty()).then_some(Self { names })
    }
}
