//! What a browser has of a session, each part signed for its purpose.
//!
//! Browsers send a cookie to every port of a host, so also to pods that have one. Scripts can read
//! the key, but not the cookie. So a request needs both. A ticket gets both at one other manager.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::{digest, hmac};

use crate::ledger::{Ledger, SessionRecord};

/// How long a key is valid, and so how long a session lasts without being used.
const KEY_SECONDS: i64 = 12 * 3600;
/// How long a ticket is valid.
const TICKET_SECONDS: i64 = 3600;

/// 128 random bits, for URLs and cookies.
pub(crate) fn random() -> String {
    URL_SAFE_NO_PAD.encode(rand::random::<[u8; 16]>())
}

/// What the store has of a link's secret.
pub(crate) fn digest(secret: &str) -> String {
    URL_SAFE_NO_PAD.encode(digest::digest(&digest::SHA256, secret.as_bytes()))
}

/// A ticket with a valid signature.
pub(crate) struct Ticket<'t> {
    pub(crate) session: &'t str,
    pub(crate) id: &'t str,
    pub(crate) expires: i64,
}

impl Ledger {
    /// `SESSION.SIGNATURE`
    pub(crate) fn cookie(&self, session: &str) -> String {
        self.sign("cookie", session)
    }

    /// `SESSION.EXPIRES.SIGNATURE`, and when it expires.
    pub(crate) fn key(&self, session: &str, record: &SessionRecord, now: i64) -> (String, i64) {
        let expires = match record.grant.lifetime {
            Some(_) => record.ends,
            None => record.ends.min(now + KEY_SECONDS),
        };
        (self.key_until(session, expires), expires)
    }

    pub(crate) fn key_until(&self, session: &str, expires: i64) -> String {
        self.sign("key", &format!("{session}.{expires}"))
    }

    /// `SESSION.ID.EXPIRES.SIGNATURE`, which only this manager accepts.
    pub(crate) fn ticket(&self, session: &str, manager: &str, id: &str, now: i64) -> String {
        let expires = now + TICKET_SECONDS;
        self.sign(&format!("ticket {manager}"), &format!("{session}.{id}.{expires}"))
    }

    /// The session to which both halves belong. It may have ended.
    pub(crate) fn verify_halves<'k>(
        &self,
        cookie: &str,
        key: &'k str,
        now: i64,
    ) -> Option<&'k str> {
        let (session, expires) = self.verify("key", key)?.split_once('.')?;
        let is_valid = now < expires.parse().ok()? && self.verify("cookie", cookie)? == session;
        is_valid.then_some(session)
    }

    /// Reads a ticket for this manager. It may have been used.
    pub(crate) fn verify_ticket<'t>(
        &self,
        ticket: &'t str,
        manager: &str,
        now: i64,
    ) -> Option<Ticket<'t>> {
        let (session, rest) = self.verify(&format!("ticket {manager}"), ticket)?.split_once('.')?;
        let (id, expires) = rest.split_once('.')?;
        let expires = expires.parse().ok().filter(|expires| now < *expires)?;
        Some(Ticket { session, id, expires })
    }

    fn signing_key(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, self.secret.as_bytes())
    }

    fn sign(&self, purpose: &str, text: &str) -> String {
        let signature = hmac::sign(&self.signing_key(), format!("{purpose}\n{text}").as_bytes());
        format!("{text}.{}", URL_SAFE_NO_PAD.encode(signature))
    }

    /// The text that was signed for this purpose.
    fn verify<'s>(&self, purpose: &str, signed: &'s str) -> Option<&'s str> {
        let (text, signature) = signed.rsplit_once('.').filter(|_| !self.secret.is_empty())?;
        let (message, signature) =
            (format!("{purpose}\n{text}"), URL_SAFE_NO_PAD.decode(signature).ok()?);
        hmac::verify(&self.signing_key(), message.as_bytes(), &signature).ok().map(|()| text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::tests::with_sessions;

    fn halves(ledger: &Ledger, session: &str, now: i64) -> (String, String) {
        (ledger.cookie(session), ledger.key(session, &ledger.sessions[session], now).0)
    }

    #[test]
    fn a_request_needs_both_halves_of_one_session_unchanged() {
        let ledger = with_sessions(&["eve", "bob"], None);
        let ((cookie, key), (other, _)) = (halves(&ledger, "eve", 0), halves(&ledger, "bob", 0));
        assert_eq!(ledger.verify_halves(&cookie, &key, 1), Some("eve"));
        let parts = [&cookie, &key, &other, &ledger.ticket("eve", "a", "1", 0), &String::new()];
        for first in parts {
            for second in parts.into_iter().filter(|second| (first, *second) != (&cookie, &key)) {
                assert_eq!(ledger.verify_halves(first, second, 1), None, "{first} {second}");
            }
        }
        for index in 0..key.len() {
            let mut changed = key.clone();
            changed
                .replace_range(index..=index, if &key[index..=index] == "9" { "8" } else { "9" });
            assert_eq!(ledger.verify_halves(&cookie, &changed, 1), None, "{changed}");
        }
    }

    #[test]
    fn a_key_expires_unless_it_is_renewed_or_the_session_has_a_lifetime() {
        let is_valid = |lifetime, issued, now| {
            let ledger = with_sessions(&["eve"], lifetime);
            let (cookie, key) = halves(&ledger, "eve", issued);
            ledger.verify_halves(&cookie, &key, now).is_some()
        };
        assert!(is_valid(None, 0, KEY_SECONDS - 1) && !is_valid(None, 0, KEY_SECONDS));
        assert!(is_valid(None, 10, KEY_SECONDS));
        assert!(is_valid(Some(100_000), 0, 99_999) && !is_valid(Some(100_000), 99_999, 100_000));
    }

    #[test]
    fn nothing_is_valid_without_the_secret() {
        let mut ledger = with_sessions(&["eve"], None);
        let (record, (cookie, key)) = (ledger.sessions["eve"].clone(), halves(&ledger, "eve", 0));
        ledger.end_all();
        assert_eq!(ledger.verify_halves(&cookie, &key, 1), None);
        let (cookie, (key, _)) = (ledger.cookie("eve"), ledger.key("eve", &record, 0));
        assert_eq!(ledger.verify_halves(&cookie, &key, 1), None);
    }

    #[test]
    fn a_ticket_is_for_one_manager_and_one_hour() {
        let ledger = with_sessions(&["eve"], None);
        let ticket = ledger.ticket("eve", "b", "1", 0);
        assert_eq!(ledger.verify_ticket(&ticket, "b", TICKET_SECONDS - 1).unwrap().session, "eve");
        assert!(ledger.verify_ticket(&ticket, "b", TICKET_SECONDS).is_none());
        assert!(ledger.verify_ticket(&ticket, "c", 1).is_none());
    }
}
