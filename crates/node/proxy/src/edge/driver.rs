//! Drives edges and HTTP libraries in memory and without a runtime, for the fuzz targets.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::FutureExt;
use http::Uri;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use super::{Edge, Mender};
use crate::target;

/// The two ends of a connection on which no write has to wait.
pub(super) fn connection() -> (DuplexStream, DuplexStream) {
    tokio::io::duplex(usize::MAX)
}

/// The bytes are dropped if the other end has closed the connection.
pub(super) fn send(stream: &mut DuplexStream, bytes: &[u8]) {
    stream.write_all(bytes).now_or_never().unwrap().ok();
}

/// Polls a future until it ends, or waits for something other than itself.
pub(super) fn run_until_idle<F: Future + ?Sized>(mut future: Pin<&mut F>) -> Poll<F::Output> {
    struct Woken(AtomicBool);
    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    let woken = Arc::new(Woken(AtomicBool::new(false)));
    let waker = Waker::from(woken.clone());
    loop {
        let result = future.as_mut().poll(&mut Context::from_waker(&waker));
        if result.is_ready() || !woken.0.swap(false, Ordering::Relaxed) {
            return result;
        }
    }
}

/// What the library reads from an edge. Asserts that it does not depend on the size of the reads.
pub(super) fn output<M: Mender>(input: &[u8], mut new_mender: impl FnMut() -> M) -> Vec<u8> {
    let [whole, in_pieces] = [input.len() + 1, input.len() % 23 + 1].map(|size| {
        let mut edge = Edge::new(input, new_mender());
        let (mut output, mut buffer) = (Vec::new(), vec![0; size]);
        while let count @ 1.. = edge.read(&mut buffer).now_or_never().unwrap().unwrap() {
            output.extend_from_slice(&buffer[..count]);
        }
        output
    });
    assert!(whole == in_pieces, "the output depends on the size of the reads");
    whole
}

/// The bytes that a backend gets for a URI which has passed an edge.
pub(super) fn restored(uri: &Uri) -> Vec<u8> {
    let bytes = uri.to_string().into_bytes();
    target::restore(&bytes).unwrap_or(bytes)
}
