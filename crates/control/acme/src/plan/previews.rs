//! What is different for the certificate of a preview: it has a weekly limit, and is not kept until
//! it expires. The wildcard that previews share is a certificate like any other.

use std::time::Duration;

use jiff::Timestamp;
use pontoon_acme_state::budget::{PREVIEWS_MAX, Purpose};
use pontoon_acme_state::state::{PreviewUse, Request, later};

use super::Situation;

/// How long a certificate stays after its preview.
const RETENTION: Duration = Duration::from_hours(14 * 24);

impl Situation {
    pub(super) fn is_of_preview(&self) -> bool {
        let has_no_wildcard = |hosts: &[String]| !hosts.iter().any(|host| host.starts_with("*."));
        self.is_for_previews == Some(true) && self.wanted_hosts().is_some_and(has_no_wildcard)
    }

    /// The CA does not count renewals against the limit of a domain.
    pub(super) fn is_new_preview(&self, request: &Request) -> bool {
        self.is_of_preview() && self.purpose(request) == Purpose::New
    }

    pub(super) fn closed_to_preview_until(&self, request: &Request) -> Option<Timestamp> {
        let until = || self.budget.closed_to_preview_until(&request.hosts, self.now);
        self.is_new_preview(request).then(until).flatten()
    }

    pub(super) fn why_preview_waits(&self, request: &Request) -> Option<String> {
        let until = self.closed_to_preview_until(request)?;
        Some(format!(
            "previews have ordered their {PREVIEWS_MAX} certificates of a week, and get no more before \
             {until:.0}; with DNS-01 (see `pontoon acme enable --help`) they share one wildcard"
        ))
    }

    /// What the record should say of previews.
    pub(super) fn preview_use(&self) -> Option<PreviewUse> {
        self.ca_certificate().filter(|_| !self.is_left_to_cert_manager)?;
        match (self.is_for_previews, self.record.preview) {
            (Some(_), _) => self.is_of_preview().then_some(PreviewUse::Wanted),
            (None, Some(PreviewUse::Wanted)) => {
                Some(PreviewUse::KeptUntil(later(self.now, RETENTION)))
            }
            (None, stored) => stored,
        }
    }

    /// When the certificate of a preview that has ended is deleted.
    pub(super) fn kept_after_preview(&self) -> Option<Timestamp> {
        match self.preview_use()? {
            PreviewUse::KeptUntil(until) => Some(until),
            PreviewUse::Wanted => None,
        }
    }
}
