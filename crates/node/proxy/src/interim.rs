//! Passes a backend's interim responses, such as 103 Early Hints, to the client.

use std::sync::Arc;
use std::task::Waker;

use http::header::CONTENT_LENGTH;
use http::{Request, Response, StatusCode, Version};
use parking_lot::{Mutex, MutexGuard};

use crate::hop_by_hop::remove_hop_by_hop;

/// The most for one request. Further ones are dropped.
const RESPONSES_MAX: usize = 16;

/// The interim responses to a request.
#[derive(Clone, Default)]
pub(crate) struct Responses(Arc<Mutex<Queue>>);

#[derive(Default)]
struct Queue {
    waiting: Vec<Response<()>>,
    count: usize,
    task: Option<Waker>,
}

impl Responses {
    /// Makes a request collect them when it is sent to a backend.
    pub(crate) fn to<B>(request: &mut Request<B>) -> Self {
        let responses = Self::default();
        if request.version() == Version::HTTP_10 {
            return responses;
        }

        let collected = responses.clone();
        hyper::ext::on_informational(request, move |got| {
            let mut queue = collected.lock();
            // The proxy itself asks the client to continue.
            if got.status() == StatusCode::CONTINUE || queue.count >= RESPONSES_MAX {
                return;
            }
            let mut response = Response::new(());
            (*response.status_mut(), *response.headers_mut()) =
                (got.status(), got.headers().clone());
            remove_hop_by_hop(response.headers_mut(), |name| name == CONTENT_LENGTH.as_str());
            queue.waiting.push(response);
            queue.count += 1;
            queue.task.take().into_iter().for_each(Waker::wake);
        });
        responses
    }

    /// Gives them to `send` until the final response is there.
    pub(crate) fn pass_while<T>(
        self,
        handling: impl Future<Output = T>,
        mut send: impl FnMut(Response<()>),
    ) -> impl Future<Output = T> {
        // In a box, it is cheap to move, and an idle connection keeps no room for it.
        let mut handling = Box::pin(handling);
        std::future::poll_fn(move |cx| {
            let mut queue = self.lock();
            queue.waiting.drain(..).for_each(&mut send);
            queue.task.get_or_insert_with(|| cx.waker().clone());
            drop(queue);
            handling.as_mut().poll(cx)
        })
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.0.lock()
    }
}
