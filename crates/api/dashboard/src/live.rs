//! `/ui/live` and `/ui/history`: the rows that a tab shows, and the graphs.
//!
//! The rows are those of the manager's [index](pontoon_index). `window` selects the rows of a query
//! for a user, `tab` finds what differs from those that were sent, and `stream` paces the lines.
//! `kinds`, `zones` and `fit` compute their rows only when a tab shows them.

mod fit;
mod history;
mod hub;
mod kinds;
mod order;
mod query;
mod samples;
mod shared_snapshot;
mod sight;
mod source;
mod stream;
mod summary;
mod tab;
#[cfg(test)]
mod tests;
mod window;
mod zones;

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use http::{Method, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use pontoon_http::Body;
use pontoon_index::SharedIndex;
use pontoon_model::status::Status;
use tokio_util::sync::CancellationToken;

use crate::endpoint::{Action, DashboardUser, Endpoint};
use crate::respond;
use hub::Hub;
use tab::Tab;

pub use source::{CopyOfVolume, Manager, Managers, Source};

const LIVE: &str = "/ui/live";
const HISTORY: &str = "/ui/history";

/// The endpoint. It costs nothing while no tab is open.
pub struct Live {
    hub: Arc<Hub>,
}

impl Live {
    /// `stop` ends all streams.
    #[must_use]
    pub fn new(index: Arc<SharedIndex>, source: Arc<dyn Source>, stop: CancellationToken) -> Self {
        Self { hub: Arc::new(Hub::new(index, source, stop)) }
    }

    fn stream(&self, user: DashboardUser, body: &[u8]) -> Result<Response<Body>, Status> {
        let tab = Tab::new(query::parse(body)?);
        let seat = self.hub.seat(&user.name, user.permissions.allows(&Action::ANYTHING))?;
        let lines = stream::lines(seat, user.permissions, tab);
        let body = StreamBody::new(lines.map(|line| Ok::<_, io::Error>(Frame::data(line))));
        let mut response = Response::new(body.boxed_unsync());
        let lines = HeaderValue::from_static("application/x-ndjson");
        response.headers_mut().insert(CONTENT_TYPE, lines);
        // Otherwise nginx would collect the lines.
        let unbuffered = HeaderName::from_static("x-accel-buffering");
        response.headers_mut().insert(unbuffered, HeaderValue::from_static("no"));
        Ok(response)
    }

    async fn history(&self, user: DashboardUser, query: &str) -> Result<Response<Body>, Status> {
        let source = self.hub.index.source();
        let subject = history::subject(&source.view().read(), &*user.permissions, query)?;
        let history = source.usage().history(subject).await.map_err(Status::service_unavailable)?;
        Ok(respond::json(serde_json::to_vec(&history).expect("numbers become JSON")))
    }
}

impl Endpoint for Live {
    fn paths(&self) -> &'static [&'static str] {
        &[LIVE, HISTORY]
    }

    fn handle(
        self: Arc<Self>,
        user: DashboardUser,
        request: Request<Bytes>,
    ) -> BoxFuture<'static, Result<Response<Body>, Status>> {
        let response = async move {
            match (request.method(), request.uri().path()) {
                (&Method::POST, LIVE) => self.stream(user, request.body()),
                (&Method::GET, HISTORY) => {
                    self.history(user, request.uri().query().unwrap_or_default()).await
                }
                (method, path) => Err(respond::method_not_allowed(method, path)),
            }
        };
        response.boxed()
    }
}
