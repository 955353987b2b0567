//! Streams the leader of an election and the values that it proclaims.

use std::collections::VecDeque;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{BoxStream, unfold};
use pontoon_grpc::{GrpcStatus, frame};
use pontoon_store::{EventKind, KeyEvent, StoreWatch, WatchError, WatchRequest};
use tokio::sync::OwnedSemaphorePermit;

use super::LockQueue;
use crate::kv::key_value;
use crate::proto::LeaderResponse;
use crate::server::EtcdServer;
use crate::status::STOPPED;

/// Observes one election until it is dropped.
pub(super) struct Observer {
    server: EtcdServer,
    queue: LockQueue,
    /// The watch on the current leader's key; `None` if the leader is unknown.
    leader_watch: Option<LeaderWatch>,
}

struct LeaderWatch {
    key: Bytes,
    watch: StoreWatch,
    /// Events that are not sent yet.
    events: VecDeque<KeyEvent>,
    _permit: OwnedSemaphorePermit,
}

impl Observer {
    pub(super) fn new(server: EtcdServer, queue: LockQueue) -> Observer {
        Observer { server, queue, leader_watch: None }
    }

    /// The responses to the client, each in a gRPC frame.
    pub(super) fn stream(self) -> BoxStream<'static, Result<Bytes, GrpcStatus>> {
        let responses = unfold(Some(self), |observer| async {
            let mut observer = observer?;
            match observer.next().await {
                Ok(leader) => Some((Ok(frame(&leader)), Some(observer))),
                Err(status) => Some((Err(status), None)),
            }
        });
        responses.boxed()
    }

    /// Waits for the next leader, or for the next value of the current one.
    async fn next(&mut self) -> Result<LeaderResponse, GrpcStatus> {
        loop {
            let Some(leader_watch) = &mut self.leader_watch else {
                match self.find_leader().await? {
                    Some(leader) => return Ok(leader),
                    None => continue,
                }
            };
            if let Some(event) = leader_watch.events.pop_front() {
                match event.kind {
                    EventKind::Put => {
                        let header = self.server.header(event.kv.mod_revision);
                        return Ok(LeaderResponse { header, kv: Some(key_value(&event.kv)) });
                    }
                    EventKind::Delete => self.leader_watch = None,
                }
                continue;
            }
            match leader_watch.watch.next().await {
                Some(Ok(batch)) => leader_watch.events.extend(batch.events.iter().cloned()),
                Some(Err(WatchError::Lagged { resume })) => {
                    let resumed = WatchRequest::key(leader_watch.key.clone()).from(resume);
                    match self.queue.store.watch(resumed) {
                        Ok(watch) => leader_watch.watch = watch,
                        Err(_) => self.leader_watch = None,
                    }
                }
                Some(Err(WatchError::Compacted { .. })) => self.leader_watch = None,
                None => return Err(STOPPED),
            }
        }
    }

    /// Returns the current leader and starts to watch its key. Without a leader, waits for a
    /// candidate and returns `None`.
    async fn find_leader(&mut self) -> Result<Option<LeaderResponse>, GrpcStatus> {
        let (revision, leader) = self.server.current_leader(&self.queue).await?;
        let store = &self.queue.store;
        let Some(leader) = leader else {
            let _permit = self.queue.watcher_permit()?;
            let prefix = self.queue.prefix.clone();
            let Ok(mut watch) = store.watch(WatchRequest::prefix(prefix).from(revision + 1)) else {
                return Ok(None);
            };
            // Any event will do: the caller then reads the queue again.
            return watch.next().await.map(|_| None).ok_or(STOPPED);
        };
        let key = leader.kv.as_ref().map(|kv| kv.key.clone()).unwrap_or_default();
        if let Ok(watch) = store.watch(WatchRequest::key(key.clone()).from(revision + 1)) {
            let permit = self.queue.watcher_permit()?;
            let events = VecDeque::new();
            self.leader_watch = Some(LeaderWatch { key, watch, events, _permit: permit });
        }
        Ok(Some(leader))
    }
}
