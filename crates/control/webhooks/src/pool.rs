//! Limits the connections to a webhook, and keeps those that wait for their next request.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http1::SendRequest;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

/// How many calls to one server are under way at once. Each needs a connection.
pub(crate) const MAX_CALLS: usize = 128;
/// How many connections to one server are kept.
const MAX_IDLE: usize = 64;
/// A connection is closed after between one and two of these without a request.
const IDLE_TIME: Duration = Duration::from_secs(30);

/// What a connection is good for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Server {
    /// The name that its certificate has.
    pub(crate) host: String,
    pub(crate) port: u16,
    /// The pod behind a Service; `None` if the host is looked up.
    pub(crate) pod: Option<SocketAddr>,
    pub(crate) ca_bundle: Arc<[u8]>,
}

/// Dropping it closes the connection.
pub(crate) struct Connection {
    pub(crate) sender: SendRequest<Full<Bytes>>,
    pub(crate) _driver: AbortOnDropHandle<()>,
}

type Idle = HashMap<Server, Vec<(Instant, Connection)>>;

#[derive(Default)]
pub(crate) struct Pool {
    idle: Mutex<Idle>,
    /// A server's semaphore lives while calls hold or await its permits.
    turns: Mutex<HashMap<Server, Weak<Semaphore>>>,
}

impl Pool {
    /// Waits until the server may get another call, which holds the permit.
    pub(crate) async fn turn(&self, server: &Server) -> OwnedSemaphorePermit {
        self.semaphore(server).acquire_owned().await.expect("the semaphore is never closed")
    }

    fn semaphore(&self, server: &Server) -> Arc<Semaphore> {
        let mut turns = self.turns.lock().unwrap_or_else(PoisonError::into_inner);
        turns.get(server).and_then(Weak::upgrade).unwrap_or_else(|| {
            turns.retain(|_, semaphore| semaphore.strong_count() > 0);
            let semaphore = Arc::new(Semaphore::new(MAX_CALLS));
            turns.insert(server.clone(), Arc::downgrade(&semaphore));
            semaphore
        })
    }

    /// The open connection that was used last.
    pub(crate) fn take(&self, server: &Server) -> Option<Connection> {
        let mut idle = self.idle();
        let connections = idle.get_mut(server)?;
        std::iter::from_fn(|| connections.pop())
            .map(|(_, one)| one)
            .find(|one| !one.sender.is_closed())
    }

    pub(crate) fn put(&self, server: Server, connection: Connection) {
        let mut idle = self.idle();
        let connections = idle.entry(server).or_default();
        if connections.len() < MAX_IDLE {
            connections.push((Instant::now(), connection));
        }
    }

    /// Closes the connections that are no longer used, until it is dropped.
    pub(crate) async fn close_unused(self: Arc<Self>) {
        loop {
            tokio::time::sleep(IDLE_TIME).await;
            self.idle().retain(|_, connections| {
                connections.retain(|(since, _)| since.elapsed() < IDLE_TIME);
                !connections.is_empty()
            });
        }
    }

    fn idle(&self) -> MutexGuard<'_, Idle> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
