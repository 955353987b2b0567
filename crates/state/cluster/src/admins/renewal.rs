//! Which client certificates somebody has to renew. Pure.

use super::{AdminCertificate, AdminCertificates};

const DAY: i64 = 86_400;
/// A certificate with at most this lifetime is meant to expire, such as an invitation's.
const SHORT_LIFETIME: i64 = 31 * DAY;
/// How long a user's expired certificate stays in the list, so that it can be reported.
pub const EXPIRED_KEPT_SECONDS: i64 = 7 * DAY;
/// How long a replaced certificate counts as in use after a connection.
const IN_USE_SECONDS: i64 = 14 * DAY;
/// Connections are only recorded this close to the expiry, because each record is a write.
const WATCHED_SECONDS: i64 = 45 * DAY;

/// A certificate whose expiry would lock somebody out.
#[derive(Debug)]
pub struct NeededCertificate<'a> {
    pub certificate: &'a AdminCertificate,
    /// Whether a newer certificate exists, which some client doesn't use yet.
    pub is_replaced: bool,
    /// When it stops counting as needed, in seconds since the epoch.
    pub until: i64,
}

impl AdminCertificate {
    fn is_long_term(&self) -> bool {
        self.revoked.is_none()
            && self.issued.is_none_or(|issued| self.expires - issued > SHORT_LIFETIME)
    }

    /// The last second in which the list has to keep it.
    pub(super) fn listed_until(&self) -> i64 {
        let is_reported = self.is_long_term() && (self.user.is_some() || self.used.is_some());
        self.expires + if is_reported { EXPIRED_KEPT_SECONDS } else { 0 }
    }
}

impl AdminCertificates {
    /// Each user's newest long-term certificate, and the replaced ones that are still in use.
    pub fn needed(&self) -> impl Iterator<Item = NeededCertificate<'_>> {
        let long_term = self.list.iter().filter(|certificate| certificate.is_long_term());
        long_term.filter_map(|certificate| {
            let is_replaced = self.is_replaced(certificate);
            let mut until = certificate.listed_until();
            if is_replaced {
                until = until.min(certificate.used? + IN_USE_SECONDS);
            }
            Some(NeededCertificate { certificate, is_replaced, until })
        })
    }

    /// Whether a connection with this certificate has to be recorded. At most one a day is.
    pub(super) fn should_record_use(&self, serial: &str, now: i64) -> bool {
        self.list.iter().any(|certificate| {
            certificate.serial == serial
                && certificate.expires - now <= WATCHED_SECONDS
                && certificate.used.is_none_or(|used| now - used >= DAY)
                && certificate.is_long_term()
                && self.is_replaced(certificate)
        })
    }

    fn is_replaced(&self, certificate: &AdminCertificate) -> bool {
        // Managers replace their admin certificates months ahead. Only copies reach the expiry.
        let Some(user) = &certificate.user else { return true };
        self.list.iter().any(|other| {
            other.expires > certificate.expires
                && other.is_long_term()
                && other.user.as_ref().is_some_and(|other| other.name == user.name)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admins::CertificateUser;

    fn of_ci(serial: &str, first_day: i64, days: i64) -> AdminCertificate {
        AdminCertificate {
            serial: serial.to_owned(),
            user: Some(CertificateUser { name: "ci".to_owned(), group: None }),
            issued: Some(first_day * DAY),
            expires: (first_day + days) * DAY,
            ..AdminCertificate::default()
        }
    }

    fn needed(certificates: &AdminCertificates) -> Vec<(&str, i64)> {
        certificates.needed().map(|it| (it.certificate.serial.as_str(), it.until / DAY)).collect()
    }

    #[test]
    fn short_lived_and_revoked_certificates_are_not_needed_and_replace_nothing() {
        let revoked = AdminCertificate { revoked: Some(1), ..of_ci("revoked", 1, 365) };
        let list = vec![of_ci("old", 0, 365), of_ci("invitation", 340, 30), revoked];
        let mut certificates = AdminCertificates { list, unlisted_revoked: false };
        assert_eq!(needed(&certificates), [("old", 372)]);
        assert!(!certificates.should_record_use("old", 350 * DAY));

        certificates.prune(371 * DAY);
        assert_eq!(certificates.list, [of_ci("old", 0, 365)]);
        certificates.prune(373 * DAY);
        assert!(certificates.list.is_empty());
    }

    #[test]
    fn a_replaced_certificate_is_needed_only_while_it_is_in_use() {
        let admin = AdminCertificate { user: None, ..of_ci("old", 0, 365) };
        for old in [of_ci("old", 0, 365), admin] {
            let list = vec![old, of_ci("new", 100, 365)];
            let mut certificates = AdminCertificates { list, unlisted_revoked: false };
            assert_eq!(needed(&certificates), [("new", 472)]);
            assert!(!certificates.should_record_use("old", 200 * DAY));
            assert!(certificates.should_record_use("old", 340 * DAY));

            certificates.list[0].used = Some(340 * DAY);
            assert!(!certificates.should_record_use("old", 340 * DAY + 1));
            assert_eq!(needed(&certificates), [("old", 354), ("new", 472)]);
        }
    }
}
