//! The routes of HTTP-01 solvers, such as cert-manager's. Each has the path of one token, and wins
//! over the cluster's own answer. A CA brings no password, so nothing stands in its way.

use crate::path::RequestPath;
use crate::table::{Found, PathMatch, RequestHead, Route, RouteTable};

/// The token in the path of a challenge.
pub(crate) fn token_of(path: &str) -> Option<&str> {
    let token = path.strip_prefix("/.well-known/acme-challenge/")?;
    let is_base64 = token.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_');
    (is_base64 && (16..=256).contains(&token.len())).then_some(token)
}

impl PathMatch {
    /// Whether it is the path of one challenge.
    pub(crate) fn is_of_challenge(&self) -> bool {
        matches!(self, Self::Exact(path) if token_of(path).is_some())
    }
}

impl RouteTable {
    /// The cluster's answer to a request for a challenge, unless a solver has a route for it. The
    /// answer needs no state but the account's thumbprint, so that every node can give it.
    #[must_use]
    pub fn challenge_answer(
        &self,
        request: &RequestHead<'_>,
        path: &RequestPath<'_>,
    ) -> Option<String> {
        let token = token_of(&path.decoded).filter(|_| request.address.is_none())?;
        let thumbprint = self.settings.acme_thumbprint.as_ref()?;
        let is_solver = |route: &Route| route.path.is_of_challenge();
        let is_ours = self.hosts.get(request.host)?.answers_challenges
            && !matches!(self.find(request, path), Found::Route(route) if is_solver(route));
        is_ours.then(|| format!("{token}.{thumbprint}"))
    }
}
