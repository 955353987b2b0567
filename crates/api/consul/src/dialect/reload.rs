//! Passes `PUT /v1/agent/reload` to the task that syncs the node's definition files.

use std::sync::Arc;

use tokio::sync::{Mutex, mpsc, oneshot};

/// How many requests one read of the files can serve. Others wait for the next read.
const BATCH_MAX: usize = 64;

/// Gets the outcome of a reload: a message for the user if it has failed.
pub(super) type ReloadReply = oneshot::Sender<Result<(), String>>;

/// The queue of reload requests. Cheap to clone.
#[derive(Clone)]
pub(super) struct ReloadQueue {
    sender: mpsc::Sender<ReloadReply>,
    /// Shared, because the task that reads it is started again after a panic.
    receiver: Arc<Mutex<mpsc::Receiver<ReloadReply>>>,
}

impl ReloadQueue {
    pub(super) fn new() -> Self {
        let (sender, receiver) = mpsc::channel(BATCH_MAX);
        Self { sender, receiver: Arc::new(Mutex::new(receiver)) }
    }

    /// Waits until the files have been read again, and their definitions applied.
    pub(super) async fn reload(&self) -> Result<(), String> {
        let interrupted = || "the reload was interrupted; try again".to_owned();
        let (reply, outcome) = oneshot::channel();
        self.sender.send(reply).await.map_err(|_| interrupted())?;
        outcome.await.map_err(|_| interrupted())?
    }

    /// Waits for at least one request. No request is lost if this is cancelled.
    pub(super) async fn next_requests(&self) -> Vec<ReloadReply> {
        let mut requests = Vec::new();
        self.receiver.lock().await.recv_many(&mut requests, BATCH_MAX).await;
        requests
    }
}
