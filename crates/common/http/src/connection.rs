//! Handles all requests of an HTTP/2 connection in the task that reads and writes the connection.
//!
//! By default, hyper spawns a task for each request. The tasks are then woken on other threads, and
//! each response becomes a write of its own, which is most of the cost of a small request. Here,
//! all requests that can make progress are polled first, and their responses are written together.

// By default hyper spawns a task per HTTP/2 call, so each response is a separate write from another
// thread. On etcd's API with 64 clients, `writev` then took 44% of the time, and a read cost 62 µs
// instead of 33. In return a connection uses at most one core.

use std::panic::{AssertUnwindSafe, resume_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::task::AtomicWaker;
use futures::{FutureExt, Stream};
use hyper::rt::Executor;
use parking_lot::Mutex;
use tokio::task::unconstrained;
use tokio_util::task::AbortOnDropHandle;

/// How often a connection may read new requests before it yields to tokio's other tasks.
const READS_MAX: usize = 16;
/// How often the open requests are polled before their responses are written.
const POLLS_MAX: usize = 1024;

type RequestFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The executor for hyper: instead of spawning requests, it queues them for the [`HttpConnection`].
#[derive(Clone, Default)]
pub struct NewRequests(Arc<Mutex<Vec<RequestFuture>>>);

impl NewRequests {
    fn take(&self) -> Vec<RequestFuture> {
        std::mem::take(&mut *self.0.lock())
    }
}

impl<F> Executor<F> for NewRequests
where
    F: Future<Output = ()> + Send + 'static,
{
    fn execute(&self, request: F) {
        // As in a task of its own, a panic ends only this request.
        let request = AssertUnwindSafe(request).catch_unwind().map(drop);
        // Otherwise the requests would use up tokio's budget for this task: with many watches,
        // nothing would be left for reading and writing the connection.
        let request = Box::pin(unconstrained(request));
        self.0.lock().push(request);
    }
}

/// Handles a request in a task of its own, which ends with the request. In the task of the
/// connection, one that computes for long would block all others.
pub async fn in_own_task<T: Send + 'static>(handling: BoxFuture<'static, T>) -> T {
    match AbortOnDropHandle::new(tokio::spawn(handling)).await {
        Ok(response) => response,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => resume_unwind(panic),
            // The runtime is stopping, which ends this task, too.
            Err(_) => std::future::pending().await,
        },
    }
}

/// A connection with its requests.
pub struct HttpConnection<C> {
    /// hyper's connection future, which reads requests and writes responses.
    io: C,
    new_requests: NewRequests,
    open_requests: FuturesUnordered<RequestFuture>,
    shared_waker: Arc<SharedWaker>,
    /// `shared_waker` as a [`Waker`].
    waker: Waker,
}

impl<C> HttpConnection<C> {
    /// `io` must have `new_requests` as its executor.
    pub fn new(io: C, new_requests: NewRequests) -> HttpConnection<C> {
        let shared_waker = Arc::new(SharedWaker::default());
        let waker = Waker::from(Arc::clone(&shared_waker));
        let open_requests = FuturesUnordered::new();
        HttpConnection { io, new_requests, open_requests, shared_waker, waker }
    }

    /// Polls the requests until none of them can make progress. `FuturesUnordered` alone would
    /// yield after two polls in which a request wakes itself, as streaming responses do for each
    /// message.
    fn poll_requests(&mut self) {
        let mut context = Context::from_waker(&self.waker);
        let state = &self.shared_waker.state;
        for _ in 0..POLLS_MAX {
            state.swap(POLLING, Ordering::AcqRel);
            let mut requests = Pin::new(&mut self.open_requests);
            while let Poll::Ready(Some(())) = requests.as_mut().poll_next(&mut context) {}
            if state.load(Ordering::Acquire) & WOKEN == 0 {
                return;
            }
        }
    }
}

impl<C: Future + Unpin> Future for HttpConnection<C> {
    type Output = C::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<C::Output> {
        let this = &mut *self;
        this.shared_waker.connection.register(context.waker());
        for _ in 0..READS_MAX {
            this.poll_requests();
            let mut io_context = Context::from_waker(&this.waker);
            if let Poll::Ready(result) = Pin::new(&mut this.io).poll(&mut io_context) {
                return Poll::Ready(result);
            }
            let new_requests = this.new_requests.take();
            let flags = this.shared_waker.state.swap(0, Ordering::AcqRel);
            if new_requests.is_empty() && flags & WOKEN == 0 {
                return Poll::Pending;
            }
            this.open_requests.extend(new_requests);
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

impl<C> Drop for HttpConnection<C> {
    /// The connection may have ended in the poll that read these requests. Each holds the executor,
    /// and with that the queue that it is in, so nothing else would free them.
    fn drop(&mut self) {
        drop(self.new_requests.take());
    }
}

/// Flag: the connection is being polled. It polls whatever is woken meanwhile before it ends, so
/// that its task need not be woken: that would also wake another thread, to help with the work.
const POLLING: u8 = 1;
/// Flag: something was woken since the last poll. Unless that was during a poll, the task has been
/// woken already.
const WOKEN: u8 = 2;

/// The waker of all requests and of hyper's connection future, which each response wakes.
#[derive(Default)]
struct SharedWaker {
    /// [`POLLING`] and [`WOKEN`].
    state: AtomicU8,
    /// The task of the connection.
    connection: AtomicWaker,
}

impl Wake for SharedWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let previous_flags = self.state.fetch_or(WOKEN, Ordering::AcqRel);
        if previous_flags == 0 {
            self.connection.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::poll_fn;
    use std::sync::atomic::AtomicUsize;

    use futures::StreamExt;

    use super::*;

    /// Counts how often the task of a connection is woken.
    struct WakeCounter(AtomicUsize);

    impl Wake for WakeCounter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// A request that is ready after `polls` polls and wakes itself each time. It then increments
    /// `finished`.
    async fn self_waking_request(mut polls: usize, finished: Arc<AtomicUsize>) {
        poll_fn(|context| {
            context.waker().wake_by_ref();
            polls -= 1;
            if polls == 0 { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        finished.fetch_add(1, Ordering::Relaxed);
    }

    #[test]
    fn responses_are_written_once_no_request_can_make_progress() {
        let (new_requests, finished) = (NewRequests::default(), Arc::new(AtomicUsize::new(0)));
        for _ in 0..100 {
            new_requests.execute(self_waking_request(3, Arc::clone(&finished)));
        }
        // The number of finished requests at each poll of the connection future, which writes.
        let finished_at_write = RefCell::new(Vec::new());
        let io = poll_fn(|_| {
            finished_at_write.borrow_mut().push(finished.load(Ordering::Relaxed));
            Poll::<()>::Pending
        });
        let mut connection = HttpConnection::new(Box::pin(io), new_requests);
        let mut context = Context::from_waker(Waker::noop());
        assert!(Pin::new(&mut connection).poll(&mut context).is_pending());
        // The connection future is polled first, as it reads the requests. Then each request is
        // polled three times before the next write.
        assert_eq!(*finished_at_write.borrow(), [0, 100]);
    }

    #[test]
    fn a_woken_request_wakes_the_task() {
        let new_requests = NewRequests::default();
        let (sender, mut receiver) = futures::channel::mpsc::unbounded::<()>();
        // A request that waits for messages.
        new_requests.execute(async move { while receiver.next().await.is_some() {} });
        let mut connection = HttpConnection::new(std::future::pending::<()>(), new_requests);
        let counter = Arc::new(WakeCounter(AtomicUsize::new(0)));
        let waker = Waker::from(Arc::clone(&counter));
        for expected_wakes in 1..4 {
            let mut context = Context::from_waker(&waker);
            assert!(Pin::new(&mut connection).poll(&mut context).is_pending());
            sender.unbounded_send(()).unwrap();
            assert_eq!(counter.0.load(Ordering::Relaxed), expected_wakes);
        }
    }

    #[test]
    fn a_response_is_written_without_waking_the_task() {
        let new_requests = NewRequests::default();
        let (io_waker, polls) = (Arc::new(Mutex::new(None::<Waker>)), AtomicUsize::new(0));
        let of_io = Arc::clone(&io_waker);
        new_requests.execute(async move {
            if let Some(waker) = of_io.lock().take() {
                waker.wake();
            }
        });
        let io = poll_fn(|context| {
            *io_waker.lock() = Some(context.waker().clone());
            polls.fetch_add(1, Ordering::Relaxed);
            Poll::<()>::Pending
        });
        let mut connection = HttpConnection::new(Box::pin(io), new_requests);
        let counter = Arc::new(WakeCounter(AtomicUsize::new(0)));
        let waker = Waker::from(Arc::clone(&counter));
        let mut context = Context::from_waker(&waker);
        assert!(Pin::new(&mut connection).poll(&mut context).is_pending());
        assert_eq!(polls.load(Ordering::Relaxed), 2, "it reads the request, and writes");
        assert_eq!(counter.0.load(Ordering::Relaxed), 0);
        // Between two polls, the connection future wakes the task, as when a request arrives.
        io_waker.lock().take().unwrap().wake();
        assert_eq!(counter.0.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn a_panic_ends_only_its_request() {
        let (new_requests, finished) = (NewRequests::default(), Arc::new(AtomicUsize::new(0)));
        new_requests.execute(async { panic!("a request that fails") });
        new_requests.execute(self_waking_request(1, Arc::clone(&finished)));
        let mut connection = HttpConnection::new(std::future::pending::<()>(), new_requests);
        let mut context = Context::from_waker(Waker::noop());
        assert!(Pin::new(&mut connection).poll(&mut context).is_pending());
        assert_eq!(finished.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn a_request_ends_with_its_connection() {
        let (new_requests, request) = (NewRequests::default(), Arc::new(()));
        // Like those of hyper, the future holds the executor.
        let held = (new_requests.clone(), Arc::clone(&request));
        new_requests.execute(async move {
            std::future::pending::<()>().await;
            drop(held);
        });
        let mut connection = HttpConnection::new(std::future::ready(()), new_requests);
        let mut context = Context::from_waker(Waker::noop());
        assert!(Pin::new(&mut connection).poll(&mut context).is_ready());
        drop(connection);
        assert_eq!(Arc::strong_count(&request), 1);
    }

    #[tokio::test]
    async fn the_task_of_a_request_ends_with_it() {
        let (sender, mut receiver) = futures::channel::mpsc::unbounded::<()>();
        let mut handling = Box::pin(in_own_task(Box::pin(async move {
            std::future::pending::<()>().await;
            drop(sender);
        })));
        assert!(futures::poll!(&mut handling).is_pending());
        drop(handling);
        assert_eq!(receiver.next().await, None);
        let failing = in_own_task::<()>(Box::pin(async { panic!("a request that fails") }));
        assert!(AssertUnwindSafe(failing).catch_unwind().await.is_err());
    }
}
