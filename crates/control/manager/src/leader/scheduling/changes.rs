//! The changes of the watch cache that the scheduler has yet to read.

use std::sync::Arc;

use pontoon_cache::CacheChange;
use pontoon_model::resource::{self, Resource};
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};

/// The resources that the scheduler reads. If some were not listed yet, nodes could get too many
/// pods.
pub(super) const NEEDED: [&Resource; 12] = [
    resource::PODS,
    resource::NODES,
    resource::NAMESPACES,
    resource::PERSISTENT_VOLUMES,
    resource::PERSISTENT_VOLUME_CLAIMS,
    resource::STORAGE_CLASSES,
    resource::CSI_DRIVERS,
    resource::CSI_NODES,
    resource::CSI_STORAGE_CAPACITIES,
    resource::VOLUME_ATTACHMENTS,
    resource::POD_DISRUPTION_BUDGETS,
    resource::STACKS,
];

/// With more unread changes than this, the scheduler starts again from the whole cache. Each
/// binding of a round is one, and the first report about the pod another.
const UNREAD_MAX: usize = 262_144;

/// A subscription to the changes that concern the scheduler. A round causes more changes than the
/// view buffers, so they are collected here until it ends.
pub(super) struct UnreadChanges {
    receiver: broadcast::Receiver<Arc<CacheChange>>,
    /// `None` once changes were lost. Old states are dropped: keeping them would double the memory
    /// of the pods.
    unread: Option<Vec<CacheChange>>,
}

impl UnreadChanges {
    pub(super) fn new(receiver: broadcast::Receiver<Arc<CacheChange>>) -> Self {
        Self { receiver, unread: Some(Vec::new()) }
    }

    /// Takes all changes so far. `None` if some were lost: subscribe again, and read the cache.
    pub(super) fn take(&mut self) -> Option<Vec<CacheChange>> {
        self.collect_buffered();
        self.unread.as_mut().map(std::mem::take)
    }

    /// Waits for a change, which need not concern the scheduler, unless some are unread already.
    /// Cancel safe.
    pub(super) async fn wait(&mut self) {
        if self.unread.as_ref().is_some_and(Vec::is_empty) {
            self.receive().await;
        }
    }

    async fn receive(&mut self) {
        match self.receiver.recv().await {
            Ok(change) => self.add(change),
            Err(RecvError::Lagged(_)) => self.unread = None,
            // The view lives as long as the scheduler.
            Err(RecvError::Closed) => std::future::pending().await,
        }
    }

    /// Collects the changes while `work` runs.
    pub(super) async fn collect_during(&mut self, work: impl Future<Output = ()>) {
        let collect = async {
            loop {
                self.receive().await;
                self.collect_buffered();
            }
        };
        tokio::select! {
            biased;
            () = collect => {}
            () = work => {}
        }
    }

    fn collect_buffered(&mut self) {
        // Not until the buffer is empty, which it may never be.
        for _ in 0..self.receiver.len() {
            match self.receiver.try_recv() {
                Ok(change) => self.add(change),
                Err(TryRecvError::Lagged(_)) => self.unread = None,
                Err(TryRecvError::Empty | TryRecvError::Closed) => return,
            }
        }
    }

    fn add(&mut self, change: Arc<CacheChange>) {
        match &mut self.unread {
            Some(unread) if unread.len() == UNREAD_MAX => self.unread = None,
            Some(unread)
                if NEEDED.contains(&change.key.resource) && change.concerns_scheduler() =>
            {
                unread.push(CacheChange { old: None, ..Arc::unwrap_or_clone(change) })
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use pontoon_cache::Key;
    use pontoon_model::resource::NODES;

    use super::*;

    fn send(sender: &broadcast::Sender<Arc<CacheChange>>, count: usize) {
        let key = Key::new(NODES, None, "n");
        let change = Arc::new(CacheChange { key, old: None, new: None, liveness_changed: false });
        (0..count).for_each(|_| drop(sender.send(Arc::clone(&change))));
    }

    #[tokio::test]
    async fn a_round_may_cause_more_changes_than_the_view_buffers() {
        let (sender, receiver) = broadcast::channel(8);
        let mut changes = UnreadChanges::new(receiver);
        let round = async {
            for _ in 0..10 {
                send(&sender, 8);
                tokio::task::yield_now().await;
            }
        };
        changes.collect_during(round).await;
        assert!(changes.wait().now_or_never().is_some(), "they are unread");
        assert_eq!(changes.take().map(|unread| unread.len()), Some(80));
        assert_eq!(changes.take().map(|unread| unread.len()), Some(0));
        assert!(changes.wait().now_or_never().is_none());
    }

    #[test]
    fn lost_changes_are_reported() {
        for (buffered, sent) in [(8, 9), (2 * UNREAD_MAX, UNREAD_MAX + 1)] {
            let (sender, receiver) = broadcast::channel(buffered);
            let mut changes = UnreadChanges::new(receiver);
            send(&sender, sent);
            assert!(changes.take().is_none());
        }
    }
}
