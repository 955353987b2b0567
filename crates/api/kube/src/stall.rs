//! Ends watches when this manager stops following the leader, because no more events would come.

use tokio::sync::watch;

/// Why this manager is stalled, if it is. The request of a watch has it among its extensions.
#[derive(Clone)]
pub(crate) struct ManagerStall(pub watch::Receiver<Option<String>>);

impl ManagerStall {
    /// Returns when the manager is stalled.
    pub(crate) async fn begun(mut self) {
        drop(self.0.wait_for(Option::is_some).await);
    }
}
