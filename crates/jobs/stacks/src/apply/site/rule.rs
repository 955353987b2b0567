//! Decides whether a site's response after a rollout fails the deployment, and explains why. Pure.

use http::StatusCode;

/// What a site's response is measured against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Check {
    /// It must be no worse than before.
    Comparison,
    /// Only a server error counts, as for a rollback, or an image with a `HEALTHCHECK`.
    ServerErrors,
    /// The service's health check has passed, so the proxy only has to reach the service.
    Reachability,
    /// The request was for `--health-path`, which must succeed.
    HealthPath,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Works,
    /// The deployment succeeds with a warning.
    Suspicious,
    /// An error that apps also return while they start.
    NotReady,
    /// An error that is unlikely to go away.
    Broken,
}

/// The kinds of responses, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Grade {
    /// Includes redirects, login walls and rate limits.
    Working,
    /// Normal for an API without a start page.
    NoPage,
    /// The app refuses the domain, so no other path works either.
    Rejected,
    ServerError,
}

impl Grade {
    fn of(status: StatusCode) -> Self {
        match status.as_u16() {
            ..400 | 401 | 403 | 407 | 429 => Self::Working,
            400 | 421 => Self::Rejected,
            500.. => Self::ServerError,
            _ => Self::NoPage,
        }
    }
}

/// Whether a status shows that the app fails, or refuses the domain.
pub(super) fn is_app_error(status: StatusCode) -> bool {
    Grade::of(status) >= Grade::Rejected
}

/// A site's statuses around a rollout. `before` is `None` for a new site, or one that was down.
#[derive(Clone, Copy, Debug)]
pub(super) struct Responses {
    pub before: Option<StatusCode>,
    pub after: StatusCode,
}

impl Responses {
    fn is_worse(self) -> bool {
        self.before.is_some_and(|before| Grade::of(self.after) > Grade::of(before))
    }

    pub(super) fn judge(self, check: Check) -> Verdict {
        let code = self.after.as_u16();
        let is_unchanged = self.before == Some(self.after);
        // Even if it isn't new: scripts rely on success meaning that the site is up.
        let is_outage = matches!(code, 500 | 503 | 504);
        let fails = match check {
            // The proxy can't reach the app.
            _ if code == 502 => true,
            Check::Comparison => is_outage || self.is_worse(),
            Check::ServerErrors => is_outage,
            Check::Reachability => false,
            Check::HealthPath => code >= 400,
        };

        if fails {
            return match code {
                404 | 502..=504 => Verdict::NotReady,
                _ => Verdict::Broken,
            };
        }
        let is_known = is_unchanged && check != Check::Comparison;
        if self.is_worse() || (is_app_error(self.after) && !is_known) {
            Verdict::Suspicious
        } else {
            Verdict::Works
        }
    }

    /// What follows the site's name in a message: both statuses, and the likely cause.
    pub(super) fn describe(self, domain: &str) -> String {
        let after = self.after;
        let statuses = match self.before {
            None => format!("returns {after}"),
            Some(before) if before == after => format!("still returns {after}"),
            Some(before) => format!("returns {after}, but returned {before} before"),
        };
        match Grade::of(after) {
            Grade::Rejected => format!(
                "{statuses}. Your app probably rejects this domain, so add {domain} to its allowed \
                 hosts (ALLOWED_HOSTS in Django)"
            ),
            Grade::NoPage => format!(
                "{statuses}. Check that your app still has this route, and that the build includes \
                 its files"
            ),
            Grade::Working | Grade::ServerError => statuses,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Check::{Comparison, HealthPath, Reachability, ServerErrors};
    use super::Verdict::{Broken, NotReady, Suspicious, Works};
    use super::*;

    /// 0 stands for no earlier response.
    fn responses(before: u16, after: u16) -> Responses {
        let before = StatusCode::from_u16(before).ok();
        Responses { before, after: StatusCode::from_u16(after).unwrap() }
    }

    #[test]
    fn a_site_must_not_respond_worse_than_before() {
        for (check, before, after, expected) in [
            (Comparison, 200, 200, Works),
            (Comparison, 200, 400, Broken),
            (Comparison, 200, 404, NotReady),
            (Comparison, 200, 500, Broken),
            (Comparison, 200, 501, Broken),
            (Comparison, 200, 503, NotReady),
            (Comparison, 302, 400, Broken),
            (Comparison, 401, 400, Broken),
            // A new login wall or rate limit.
            (Comparison, 200, 302, Works),
            (Comparison, 200, 401, Works),
            (Comparison, 200, 403, Works),
            (Comparison, 200, 429, Works),
            // An API without a start page loses its domain, and gets it back.
            (Comparison, 404, 404, Works),
            (Comparison, 404, 400, Broken),
            (Comparison, 400, 404, Works),
            // The error isn't new.
            (Comparison, 400, 400, Suspicious),
            (Comparison, 500, 500, Broken),
            (Comparison, 503, 503, NotReady),
            (Comparison, 500, 400, Suspicious),
            (Comparison, 503, 500, Broken),
            (Comparison, 502, 502, NotReady),
            // A first deploy.
            (Comparison, 0, 400, Suspicious),
            (Comparison, 0, 404, Works),
            (Comparison, 0, 500, Broken),
            (ServerErrors, 200, 400, Suspicious),
            (ServerErrors, 200, 404, Suspicious),
            (ServerErrors, 200, 500, Broken),
            (ServerErrors, 500, 500, Broken),
            (Reachability, 200, 400, Suspicious),
            (Reachability, 200, 500, Suspicious),
            (Reachability, 400, 400, Works),
            (Reachability, 200, 502, NotReady),
            (HealthPath, 0, 204, Works),
            (HealthPath, 0, 401, Broken),
            (HealthPath, 0, 404, NotReady),
            (HealthPath, 500, 500, Broken),
        ] {
            let verdict = responses(before, after).judge(check);
            assert_eq!(verdict, expected, "{check:?}: {before} to {after}");
        }
    }

    #[test]
    fn a_message_has_both_statuses_and_the_likely_cause() {
        assert_eq!(
            responses(200, 400).describe("shop.test"),
            "returns 400 Bad Request, but returned 200 OK before. Your app probably rejects this \
             domain, so add shop.test to its allowed hosts (ALLOWED_HOSTS in Django)"
        );
        assert_eq!(responses(500, 500).describe("a"), "still returns 500 Internal Server Error");
    }
}
