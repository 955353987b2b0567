//! Sends copies of requests to the backends of a route's mirrors. No client waits for one.

use std::rc::Rc;
use std::time::Duration;

use http::Request;
use http::header::UPGRADE;
use http_body_util::BodyExt;
use pontoon_routes::table::{Filter, Forwarding, Protocol};
use tokio::time::timeout;

use crate::body::RequestBody;
use crate::forward::{self, Attempts, Destination};
use crate::repeat;
use crate::worker::Worker;

/// The most copies that a worker has under way. A slow mirror misses the others.
const UNDER_WAY_MAX: usize = 256;
/// How long a mirror has for its response.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Copies a request whose body is at hand for each mirror among the filters.
pub(crate) fn send<'f>(
    worker: &Rc<Worker>,
    filters: impl Iterator<Item = &'f Filter>,
    request: &Request<RequestBody>,
) {
    for filter in filters {
        let Filter::Mirror { backend, share, of } = filter else { continue };
        if worker.mirrored.get() >= UNDER_WAY_MAX
            || request.headers().contains_key(UPGRADE)
            || rand::random_range(0..(*of).max(1)) >= *share
        {
            continue;
        }
        let Some(copy) = repeat::copy(request) else { return };
        let (worker, backend) = (worker.clone(), backend.clone());
        worker.mirrored.update(|count| count + 1);
        tokio::task::spawn_local(async move {
            drop(timeout(TIMEOUT, exchange(&worker, &backend, copy)).await);
            worker.mirrored.update(|count| count - 1);
        });
    }
}

/// Reads the whole response, so that its connection can be used again.
async fn exchange(worker: &Worker, backend: &str, request: Request<RequestBody>) {
    let options = Forwarding::default();
    let attempts = Attempts::new(worker, Destination::Backend(backend), &options, None);
    if let Ok(mut response) = forward::send(attempts, request, Protocol::Http).await {
        while let Some(Ok(_)) = response.body_mut().incoming.frame().await {}
    }
}
