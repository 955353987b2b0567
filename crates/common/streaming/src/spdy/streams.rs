//! The open streams of a SPDY connection.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// The maximum number of streams that a client can have open. A forwarded connection takes two.
pub(crate) const MAX_STREAMS: usize = 2000;

/// The streams by id, until both of their directions are dropped.
#[derive(Default)]
pub(crate) struct OpenStreams(Mutex<HashMap<u32, StreamState>>);

struct StreamState {
    /// Receives the client's data, until the client has sent everything.
    input: Option<mpsc::Sender<Bytes>>,
    reset: CancellationToken,
}

/// Keeps a stream open. Both of its directions have one.
pub(crate) struct OpenStream {
    pub(crate) id: u32,
    /// Cancelled when the client has given up the stream.
    pub(crate) reset: CancellationToken,
    streams: Arc<OpenStreams>,
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.streams.lock().remove(&self.id);
    }
}

impl OpenStreams {
    fn lock(&self) -> MutexGuard<'_, HashMap<u32, StreamState>> {
        // Each change is a single map operation, so a panic leaves the map consistent.
        self.0.lock()
    }

    /// Adds a stream; `None` if too many are open.
    pub(crate) fn open(
        self: &Arc<Self>,
        id: u32,
        input: mpsc::Sender<Bytes>,
    ) -> Option<Arc<OpenStream>> {
        let mut streams = self.lock();
        if streams.len() >= MAX_STREAMS {
            return None;
        }
        let reset = CancellationToken::new();
        streams.insert(id, StreamState { input: Some(input), reset: reset.clone() });
        Some(Arc::new(OpenStream { id, reset, streams: self.clone() }))
    }

    /// The sender for the client's data; `None` if that direction of the stream has ended.
    pub(crate) fn input(&self, id: u32) -> Option<mpsc::Sender<Bytes>> {
        self.lock().get(&id)?.input.clone()
    }

    /// Ends the client's direction of a stream.
    pub(crate) fn end_input(&self, id: u32) {
        if let Some(stream) = self.lock().get_mut(&id) {
            stream.input = None;
        }
    }

    /// Ends both directions of a stream.
    pub(crate) fn reset(&self, id: u32) {
        if let Some(stream) = self.lock().get_mut(&id) {
            stream.input = None;
            stream.reset.cancel();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_open_streams_is_limited() {
        let streams = Arc::new(OpenStreams::default());
        let open = |id| streams.open(id, mpsc::channel(1).0);
        let mut all: Vec<_> = (0..MAX_STREAMS as u32).map(|id| open(id).unwrap()).collect();
        assert!(open(9999).is_none());
        all.pop();
        assert!(open(9999).is_some());
    }
}
