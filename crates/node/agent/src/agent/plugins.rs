//! The node's plugins: makes the kubelet's directory, and registers those that appear there.

use std::sync::Arc;

use pontoon_agent_state::ProblemKind;
use pontoon_plugins::registry::{self, PluginHandler};
use tokio_util::sync::CancellationToken;

use super::Agent;

impl Agent {
    /// Makes the directory before the first pod starts, which may want to mount it.
    pub(super) fn create_kubelet_dir(&self) {
        let config = &self.inner.config;
        if !config.in_cluster {
            return;
        }

        let dir = &config.kubelet_dir;
        let failure = dir.create().err().map(|error| {
            let path = dir.root().display();
            format!("no plugin can run: cannot create {path}: {error}; --kubelet-dir names another")
        });
        self.set_problem(ProblemKind::KubeletDir, failure);
    }

    /// Keeps the plugins registered until `shutdown`.
    pub(super) async fn register_plugins(self, shutdown: CancellationToken) {
        // One for each type of plugin.
        let handlers: Vec<Arc<dyn PluginHandler>> =
            vec![self.csi().drivers().clone(), Arc::new(self.inner.devices.clone())];
        let dir = self.inner.config.kubelet_dir.clone();
        shutdown.run_until_cancelled(registry::watch(dir, handlers)).await;
    }
}
