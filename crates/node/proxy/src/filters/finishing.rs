//! What the filters of a route do to its response, whoever gives that: an error page replaces it,
//! its headers change, and it is compressed.

use http::{HeaderMap, HeaderValue, Response};
use pontoon_routes::table::{EditMode, Filter, HeaderEdit, Route};

use super::error_pages::ErrorCatcher;
use super::{Routed, edits};
use crate::body::Content;
use crate::compression::{Encoder, Offer};
use crate::worker::Worker;

/// The statuses to which nginx's `add_header` applies.
const SUCCESSES: [u16; 10] = [200, 201, 204, 206, 301, 302, 303, 304, 307, 308];

/// These filters, with what they need to know of the request.
#[derive(Default)]
pub(crate) struct Finishing<'t> {
    errors: Option<Box<ErrorCatcher<'t>>>,
    edits: Vec<(&'t HeaderEdit, Option<HeaderValue>)>,
    compression: Option<Offer<'t>>,
}

impl<'t> Finishing<'t> {
    pub(crate) fn of(route: &'t Route, request: &Routed<'_>, headers: &HeaderMap) -> Self {
        let (mut all, mut is_in_maintenance) = (Self::default(), false);
        for filter in &route.filters {
            match filter {
                Filter::Maintenance(page) => {
                    is_in_maintenance = page.refuses(request.origin.address)
                }
                Filter::ErrorPages(pages) if all.errors.is_none() => {
                    all.errors = ErrorCatcher::new(pages, route, request, headers).map(Box::new);
                }
                Filter::EditResponse(edit)
                    if edit.mode != EditMode::SetOverHttps || request.origin.is_https =>
                {
                    all.edits.push((edit, edits::value_of(edit, request, headers)));
                }
                Filter::Compress(options) => {
                    all.compression = Some(Offer::new(options, &request.method, headers));
                }
                _ => {}
            }
        }
        all.errors.take_if(|_| is_in_maintenance);
        all
    }

    /// Puts an error page in the place of a response that should have one.
    pub(crate) async fn replace_error(
        &mut self,
        worker: &Worker,
        response: &mut Response<Content>,
    ) {
        if let Some(errors) = self.errors.take_if(|errors| errors.catches(response.status())) {
            Box::pin(errors.replace(worker, response)).await;
        }
    }

    /// Changes the headers. Returns the encoder for the body, if that is to be compressed.
    pub(crate) fn finish(self, response: &mut Response<Content>) -> Option<Box<Encoder>> {
        let is_success = SUCCESSES.contains(&response.status().as_u16());
        for (edit, value) in self.edits {
            if is_success || edit.mode != EditMode::AddOnSuccess {
                edits::apply(edit, value, response.headers_mut());
            }
        }

        let (status, length) = (response.status(), response.body().length());
        self.compression?.choose(status, response.headers_mut(), length)
    }
}
