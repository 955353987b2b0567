//! The host names of listeners and routes. A wildcard stands for one label or more, and
//! [`ANY_HOST`] for all names.

use crate::table::{ANY_HOST, covers};

/// The names that both a listener and a route have. The result is one of the two.
#[must_use]
pub fn intersection<'n>(listener: &'n str, route: &'n str) -> Option<&'n str> {
    match covers(listener, route) {
        true => Some(route),
        false => covers(route, listener).then_some(listener),
    }
}

/// The hosts that a route with these names has on a listener.
#[must_use]
pub fn on_listener<'n>(listener: &'n str, names: &'n [String]) -> Vec<&'n str> {
    let names = names.iter().map(String::as_str).chain(names.is_empty().then_some(ANY_HOST));
    let mut hosts = Vec::from_iter(names.filter_map(|name| intersection(listener, name)));
    hosts.sort_unstable();
    hosts.dedup();
    hosts
}

/// Whether a wildcard has a whole public top-level domain, as `*.com` does. At shared addresses it
/// would take the requests of all routes and Ingresses that name no host.
#[must_use]
pub fn is_too_wide(host: &str) -> bool {
    const PRIVATE: [&str; 7] = ["example", "home", "internal", "lan", "local", "localhost", "test"];
    host.strip_prefix("*.").is_some_and(|top| !top.contains('.') && !PRIVATE.contains(&top))
}
