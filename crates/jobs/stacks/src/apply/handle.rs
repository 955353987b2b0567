//! A stack as its reconciler sees it: its newest state, and the ways to wait for it and to report
//! on it.

use std::sync::Arc;
use std::time::Duration;

use pontoon_apiserver::Objects;
use pontoon_backoff::Schedule;
use pontoon_model::resource::STACKS;
use pontoon_model::stack::StackName;
use pontoon_model::status::Status;
use pontoon_stack_types::Stack;
use serde_json::Value;
use tokio::sync::{Notify, Semaphore, watch};

use crate::read::host::StackHost;
use crate::read::store::patch_status;

const BACKOFF: Schedule = Schedule::new(Duration::from_millis(100), Duration::from_secs(30));

/// The stack that a reconciler works on. Each of its parts gets this.
pub(crate) struct StackHandle {
    pub host: Arc<StackHost>,
    pub name: StackName,
    /// The newest state that the watch has delivered.
    pub stack: watch::Receiver<Stack>,
    /// Told when one of the stack's services may have changed.
    pub touched: Arc<Notify>,
    /// Shared by all reconcilers.
    pub polls: Arc<Semaphore>,
    pub builds: Arc<Semaphore>,
}

impl StackHandle {
    pub(crate) fn objects(&self) -> &Objects {
        &self.host.objects
    }

    pub(crate) async fn newest(&self) -> Result<Stack, Status> {
        self.objects().get_as(self.namespace(), &self.name.name).await
    }

    pub(crate) fn namespace(&self) -> Option<&str> {
        Some(&self.name.namespace)
    }

    pub(crate) async fn patch_status(&self, status: Value) -> Result<(), Status> {
        patch_status(self.objects(), STACKS, &self.name.namespace, &self.name.name, status).await
    }

    pub(crate) async fn wait_for(&self, condition: impl FnMut(&Stack) -> bool) {
        if self.stack.clone().wait_for(condition).await.is_err() {
            // This task is being aborted.
            std::future::pending().await
        }
    }

    pub(crate) async fn retry<T, F: Future<Output = Result<T, Status>>>(
        &self,
        attempt: impl Fn() -> F,
    ) -> T {
        let mut backoff = BACKOFF.start();
        loop {
            match attempt().await {
                Ok(result) => return result,
                Err(status) if status.is_conflict() => {}
                Err(status) => {
                    tracing::warn!(
                        stack = self.name.label(),
                        error = status.message,
                        "cannot reconcile a stack"
                    )
                }
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }
}
