//! Sends series while they are encoded. Those of 150,000 pods have hundreds of megabytes.

use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use pontoon_http::Body;
use pontoon_metrics::series::{self, Output};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, timeout_at};

use crate::body;

/// Each scrape has a thread, and keeps a snapshot of the objects alive.
static SCRAPES: Semaphore = Semaphore::const_new(4);
/// A scrape that takes longer is broken off.
const DEADLINE: Duration = Duration::from_secs(60);
const CHUNK_BYTES: usize = 64 << 10;

/// The text of what `write` writes. It ends with an error unless it is complete.
pub(super) async fn body(write: impl Fn(&mut Output<'_>) + Send + Sync + 'static) -> Body {
    let turn = SCRAPES.acquire().await;
    let (sender, chunks) = mpsc::channel(2);
    let mut sink = Sink { text: String::new(), sender, deadline: Instant::now() + DEADLINE };
    let encoding = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        series::encode(&mut sink, write).and_then(|()| sink.send())
    });
    body::stream(futures::stream::try_unfold(
        (chunks, encoding),
        |(mut chunks, encoding)| async move {
            match chunks.recv().await {
                Some(chunk) => Ok(Some((chunk, (chunks, encoding)))),
                None => match encoding.await {
                    Ok(Ok(())) => Ok(None),
                    _ => Err(io::Error::other("the series were not sent completely")),
                },
            }
        },
    ))
}

struct Sink {
    text: String,
    sender: mpsc::Sender<Bytes>,
    deadline: Instant,
}

impl Sink {
    /// Blocks until the client has room for the text.
    fn send(&mut self) -> fmt::Result {
        let chunk = Bytes::from(std::mem::take(&mut self.text));
        match Handle::current().block_on(timeout_at(self.deadline, self.sender.send(chunk))) {
            Ok(Ok(())) => Ok(()),
            _ => Err(fmt::Error),
        }
    }
}

impl fmt::Write for Sink {
    fn write_str(&mut self, piece: &str) -> fmt::Result {
        self.text.push_str(piece);
        if self.text.len() < CHUNK_BYTES { Ok(()) } else { self.send() }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use http_body_util::BodyExt;

    use super::*;

    const FAMILIES: usize = 50_000;

    #[tokio::test]
    async fn the_text_is_encoded_only_as_far_as_it_is_read() {
        let counted = |count: Arc<AtomicUsize>| {
            move |out: &mut Output<'_>| {
                for _ in 0..FAMILIES {
                    out.gauges("name", "Help.", |family| {
                        family.add(&[], count.fetch_add(1, Ordering::Relaxed));
                    });
                }
            }
        };
        let whole = body(counted(Arc::default())).await.collect().await.unwrap().to_bytes();
        assert!(whole == series::text(counted(Arc::default())));

        let count = Arc::<AtomicUsize>::default();
        let mut left = body(counted(count.clone())).await;
        left.frame().await.unwrap().unwrap();
        drop(left);
        drop(SCRAPES.acquire_many(4).await);
        assert!(count.load(Ordering::Relaxed) < FAMILIES / 4);
    }
}
