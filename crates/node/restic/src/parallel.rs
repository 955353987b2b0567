//! Spreads work over threads, and keeps its order.

use std::collections::VecDeque;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread;

use parking_lot::Mutex;

use crate::error::{Error, Result};
use crate::halt::{Halt, catching};

/// More threads would need more memory than their speed is worth.
const WORKERS_MAX: usize = 4;
/// How many items wait for a thread.
const QUEUED: usize = 2;

/// The number of threads for work that needs the CPU.
pub(crate) fn workers() -> usize {
    thread::available_parallelism().map_or(1, usize::from).min(WORKERS_MAX)
}

/// Calls `work` for each item on `threads` threads, and `sink` with the results in the items'
/// order. An error halts the job. Only a few more items than threads are in memory.
pub(crate) fn map_ordered<I: Send, T: Send>(
    halt: &Halt,
    threads: usize,
    items: impl Iterator<Item = Result<I>>,
    work: impl Fn(I) -> Result<T> + Sync,
    mut sink: impl FnMut(T) -> Result<()>,
) -> Result<()> {
    let mut items = items.map(|item| halt.check().and(item));
    if threads <= 1 {
        return items.try_for_each(|item| sink(work(item?)?)).map_err(|error| halt.fail(error));
    }

    let (sender, queue) = mpsc::channel::<(I, SyncSender<Result<T>>)>();
    let queue = Mutex::new(queue);
    let next = || queue.lock().recv().ok();
    let worker = || {
        while let Some((item, result)) = next() {
            let done = halt.check().and_then(|()| catching(|| work(item)));
            // Nobody waits for the result after an error.
            result.send(done.map_err(|error| halt.fail(error))).ok();
        }
    };

    let mut finish = |result: Receiver<Result<T>>| sink(result.recv().map_err(Error::crashed)??);
    thread::scope(|scope| {
        let feed = move || {
            let mut pending = VecDeque::new();
            for (count, item) in items.enumerate() {
                if count < threads {
                    thread::Builder::new().spawn_scoped(scope, worker).map_err(Error::crashed)?;
                }
                let (result, receiver) = mpsc::sync_channel(1);
                sender.send((item?, result)).map_err(Error::crashed)?;
                pending.push_back(receiver);

                let excess = pending.len().saturating_sub(threads + QUEUED - 1);
                pending.drain(..excess).try_for_each(&mut finish)?;
            }
            drop(sender);
            pending.into_iter().try_for_each(finish)
        };
        feed().map_err(|error| halt.fail(error))
    })
}
