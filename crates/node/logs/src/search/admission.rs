//! Limits the searches of a node. A client may stop reading, as a pager does, but only while that
//! keeps no other search out.

use std::io::{self, ErrorKind};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;

/// How long a chunk may wait for its reader while all slots are taken.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

type Chunks = BoxStream<'static, io::Result<Bytes>>;

/// Runs a search in one of the slots. `None` if none is free.
pub(super) fn admit(slots: &'static Semaphore, chunks: Chunks) -> Option<Chunks> {
    let slot = slots.try_acquire().ok()?;
    let (sender, receiver) = mpsc::channel(1);

    // Nothing polls the stream of a stalled client, so the timeout needs a task.
    let task = tokio::spawn(async move {
        let _slot = slot;
        tokio::select! {
            result = forward(chunks, &sender, slots) => result,
            () = sender.closed() => Ok(()),
        }
    });

    let chunks = stream::try_unfold((receiver, task), |(mut receiver, task)| async move {
        match receiver.recv().await {
            Some(chunk) => Ok(Some((chunk, (receiver, task)))),
            None => task.await?.map(|()| None),
        }
    });
    Some(chunks.boxed())
}

async fn forward(
    mut chunks: Chunks,
    sender: &mpsc::Sender<Bytes>,
    slots: &Semaphore,
) -> io::Result<()> {
    while let Some(chunk) = chunks.try_next().await? {
        while timeout(STALL_TIMEOUT, sender.send(chunk.clone())).await.is_err() {
            if slots.available_permits() == 0 {
                return Err(ErrorKind::TimedOut.into());
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    fn three_chunks() -> Chunks {
        stream::iter(["a", "b", "c"]).map(|text| Ok(Bytes::from(text))).boxed()
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_search_fails_only_if_it_keeps_others_out() {
        static SLOTS: Semaphore = Semaphore::const_new(2);
        let first = admit(&SLOTS, three_chunks()).unwrap();
        sleep(STALL_TIMEOUT * 21 / 2).await;
        let second = admit(&SLOTS, three_chunks()).unwrap();
        assert!(admit(&SLOTS, three_chunks()).is_none());

        sleep(STALL_TIMEOUT * 10).await;
        assert_eq!(SLOTS.available_permits(), 1);
        assert_eq!(first.try_collect::<Vec<_>>().await.unwrap_err().kind(), ErrorKind::TimedOut);
        assert_eq!(second.try_collect::<Vec<_>>().await.unwrap(), ["a", "b", "c"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_dropped_search_frees_its_slot() {
        static SLOTS: Semaphore = Semaphore::const_new(2);
        let busy = admit(&SLOTS, stream::pending().boxed()).unwrap();
        sleep(STALL_TIMEOUT).await;

        drop(busy);
        assert!(timeout(STALL_TIMEOUT, SLOTS.acquire_many(2)).await.is_ok());
    }

    #[tokio::test]
    async fn an_error_reaches_the_client_after_the_earlier_chunks() {
        static SLOTS: Semaphore = Semaphore::const_new(2);
        let failing = three_chunks().chain(stream::iter([Err(ErrorKind::InvalidData.into())]));

        let results = admit(&SLOTS, failing.boxed()).unwrap().map(|chunk| chunk.is_ok());
        assert_eq!(results.collect::<Vec<_>>().await, [true, true, true, false]);
    }
}
