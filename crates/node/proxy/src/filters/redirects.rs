//! Redirects a request by its URL.

use http::Method;
use pontoon_routes::table::{RedirectTarget, UrlRedirect};
use pontoon_routes::template::{Part, Template};

use super::Routed;
use crate::refusal::Refusal;

/// The most matches in a URL that a redirect replaces.
const REPLACEMENTS_MAX: usize = 16;

/// Lets a request go on if its URL stays the same.
pub(super) fn apply(redirect: &UrlRedirect, request: &Routed<'_>) -> Result<(), Refusal> {
    let url = request.url();
    let location = match &redirect.target {
        RedirectTarget::Always(template) => location_of(template, request),
        RedirectTarget::Replace(pattern, text) => {
            keep_on_site(pattern.replace(&url, REPLACEMENTS_MAX, text), text)
        }
    };
    if location == url || location == request.path_and_query() {
        return Ok(());
    }
    let is_get = request.method == Method::GET;
    Err(Refusal::redirect(if is_get { redirect.status_of_get } else { redirect.status }, location))
}

/// The location that a template has for a request.
pub(super) fn location_of(template: &Template, request: &Routed<'_>) -> String {
    let written = match template.0.first() {
        Some(Part::Text(text)) => text.as_str(),
        _ => "",
    };
    keep_on_site(request.expand(template), written)
}

/// Browsers take `//a` and `/\a` for the host `a`. Only what the site's owner has `written` may
/// begin so, and not what comes from a request.
fn keep_on_site(location: String, written: &str) -> String {
    let rest = location.trim_start_matches(['/', '\\']);
    if location.len() - rest.len() < 2 || written.starts_with("//") {
        return location;
    }
    format!("/{rest}")
}
