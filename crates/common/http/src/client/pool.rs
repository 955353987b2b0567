//! Limits the HTTP/1.1 connections to each server, and keeps those that wait for their next
//! request.

use std::collections::HashMap;
use std::hash::Hash;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response};
use hyper::client::conn::http1::SendRequest;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::{ClientError, ResponseConnection, handshake, read_body};
use crate::{Body, BoxedStream, full};

/// How a pool treats each of its servers.
#[derive(Clone, Copy, Debug)]
pub struct PoolSettings {
    /// How many requests are under way at once. Each needs a connection, and further ones wait.
    pub requests_max: usize,
    /// How many idle connections are kept.
    pub idle_max: usize,
    /// A connection that was idle for this long is not used again.
    pub idle_time: Duration,
    /// Whether the server may get a request twice. A server can close an idle connection just as it
    /// is used again, and the client cannot tell whether the request was processed. An idempotent
    /// request is then repeated on a new connection; any other fails.
    pub is_idempotent: bool,
}

/// The connections to servers. `Server` is what a connection is good for, so it has to include
/// everything that decides whether the server is trusted.
pub struct Pool<Server> {
    settings: PoolSettings,
    idle: Mutex<HashMap<Server, Vec<(Instant, Connection)>>>,
    /// A server's semaphore lives while requests hold or await its permits.
    turns: Mutex<HashMap<Server, Weak<Semaphore>>>,
}

struct Connection {
    sender: SendRequest<Body>,
    _open: ResponseConnection,
}

impl<Server: Clone + Eq + Hash> Pool<Server> {
    /// A pool without connections.
    #[must_use]
    pub fn new(settings: PoolSettings) -> Self {
        Self { settings, idle: Mutex::default(), turns: Mutex::default() }
    }

    /// Sends a request, and reads a response whose body has at most `bytes_max` bytes. `connect` is
    /// awaited only if no idle connection serves.
    ///
    /// # Errors
    /// If the server cannot be reached or sends no valid response, or the body is truncated or too
    /// large.
    pub async fn fetch(
        &self,
        server: &Server,
        connect: BoxFuture<'_, io::Result<BoxedStream>>,
        request: &Request<Bytes>,
        bytes_max: usize,
    ) -> Result<Response<Bytes>, ClientError> {
        let semaphore = self.semaphore(server);
        let _turn = semaphore.acquire().await.expect("the semaphore is never closed");

        let mut answered = None;
        if let Some(mut connection) = self.take(server)
            && connection.sender.ready().await.is_ok()
        {
            match connection.sender.send_request(request.clone().map(full)).await {
                Ok(response) => answered = Some((connection, response)),
                Err(_) if self.settings.is_idempotent => {}
                Err(error) => return Err(error.into()),
            }
        }
        let (connection, response) = match answered {
            Some(answered) => answered,
            None => {
                let stream = connect.await.map_err(ClientError::Connect)?;
                let (mut sender, open) = handshake(stream).await?;
                let response = sender.send_request(request.clone().map(full)).await?;
                (Connection { sender, _open: open }, response)
            }
        };

        let (head, body) = response.into_parts();
        let body = read_body(body, bytes_max).await?;
        self.put(server, connection);
        Ok(Response::from_parts(head, body))
    }

    /// Closes idle connections in an endless loop. Without this task, an idle connection stays open
    /// until the next request to its server, or until the pool is dropped.
    pub async fn close_unused(self: Arc<Self>) {
        let idle_time = self.settings.idle_time;
        loop {
            tokio::time::sleep(idle_time).await;
            self.idle.lock().retain(|_, connections| {
                connections.retain(|(since, _)| since.elapsed() < idle_time);
                !connections.is_empty()
            });
        }
    }

    fn semaphore(&self, server: &Server) -> Arc<Semaphore> {
        let mut turns = self.turns.lock();
        turns.get(server).and_then(Weak::upgrade).unwrap_or_else(|| {
            turns.retain(|_, semaphore| semaphore.strong_count() > 0);
            let semaphore = Arc::new(Semaphore::new(self.settings.requests_max));
            turns.insert(server.clone(), Arc::downgrade(&semaphore));
            semaphore
        })
    }

    /// The usable connection that was used last.
    fn take(&self, server: &Server) -> Option<Connection> {
        let mut idle = self.idle.lock();
        let connections = idle.get_mut(server)?;
        while let Some((since, connection)) = connections.pop() {
            if since.elapsed() < self.settings.idle_time && !connection.sender.is_closed() {
                return Some(connection);
            }
        }
        None
    }

    fn put(&self, server: &Server, connection: Connection) {
        let mut idle = self.idle.lock();
        let connections = idle.entry(server.clone()).or_default();
        if connections.len() < self.settings.idle_max {
            connections.push((Instant::now(), connection));
        }
    }
}
