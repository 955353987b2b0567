//! Passes a backend's interim responses, such as 103 Early Hints, to the client.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Context;

use futures::task::AtomicWaker;
use http::header::CONTENT_LENGTH;
use http::{Request, Response, StatusCode};
use parking_lot::Mutex;

use crate::hop_by_hop::remove_hop_by_hop;

/// The most for one request. Further ones are dropped.
const RESPONSES_MAX: usize = 16;

/// Sends an interim response to a client. `None` if no client takes them.
pub(crate) type Recipient<'r> = Option<&'r dyn Fn(Response<()>)>;

/// The interim responses on a connection to a backend, which has one request at a time.
#[derive(Clone, Default)]
pub(crate) struct Responses(Arc<Queue>);

#[derive(Default)]
struct Queue {
    waiting: Mutex<Vec<Response<()>>>,
    /// How many the current request has had. A request without any takes no lock.
    count: AtomicUsize,
    task: AtomicWaker,
}

impl Responses {
    /// Collects the responses to this request, and forgets those to the previous one.
    pub(crate) fn collect<B>(&self, request: &mut Request<B>) {
        let queue = self.0.clone();
        if queue.count.load(Ordering::Relaxed) > 0 {
            queue.count.store(0, Ordering::Relaxed);
            queue.waiting.lock().clear();
        }

        hyper::ext::on_informational(request, move |got| {
            // The proxy itself asks the client to continue.
            if got.status() == StatusCode::CONTINUE
                || queue.count.fetch_add(1, Ordering::Relaxed) >= RESPONSES_MAX
            {
                return;
            }

            let mut response = Response::new(());
            (*response.status_mut(), *response.headers_mut()) =
                (got.status(), got.headers().clone());
            remove_hop_by_hop(response.headers_mut(), |name| name == CONTENT_LENGTH.as_str());
            queue.waiting.lock().push(response);
            queue.task.wake();
        });
    }

    /// Sends the responses that have arrived. The next one wakes the task.
    pub(crate) fn pass(&self, cx: &Context<'_>, send: &dyn Fn(Response<()>)) {
        self.0.task.register(cx.waker());
        if self.0.count.load(Ordering::Relaxed) > 0 {
            self.0.waiting.lock().drain(..).for_each(send);
        }
    }
}
