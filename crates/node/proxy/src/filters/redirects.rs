//! Redirects a request by its URL.

use http::Method;
use pontoon_routes::table::{RedirectTarget, UrlRedirect};

use super::Routed;
use crate::refusal::Refusal;

/// The most matches in a URL that a redirect replaces.
const REPLACEMENTS_MAX: usize = 16;

/// Lets a request go on if its URL stays the same.
pub(super) fn apply(redirect: &UrlRedirect, request: &Routed<'_>) -> Result<(), Refusal> {
    let url = request.url();
    let location = match &redirect.target {
        RedirectTarget::Always(template) => request.expand(template),
        RedirectTarget::Replace(pattern, text) => pattern.replace(&url, REPLACEMENTS_MAX, text),
    };
    if location == url || location == request.path_and_query() {
        return Ok(());
    }
    let is_get = request.method == Method::GET;
    Err(Refusal::redirect(if is_get { redirect.status_of_get } else { redirect.status }, location))
}
