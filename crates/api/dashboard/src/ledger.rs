//! What the managers store about the dashboard: links that are not used yet, sessions, and where it
//! is served. Pure: time and random values are arguments.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use pontoon_model::status::Status;
use serde::{Deserialize, Serialize};

use crate::credentials::digest;
use crate::respond::unauthorized;

/// How long a link is valid by default, and at most.
pub const LINK_SECONDS: i64 = 5 * 60;
const LINK_SECONDS_MAX: i64 = 7 * 86_400;
/// How long a session lasts at most, unless its link says otherwise.
const SESSION_SECONDS: u32 = 30 * 86_400;
/// The longest lifetime that a link can ask for.
const LIFETIME_MAX: u32 = 365 * 86_400;
const LINKS_MAX: usize = 100;
/// With more sessions, those end that would end first.
const SESSIONS_MAX: usize = 1000;
/// The limits on the sessions from the issuer, whose users need nobody's link: on the number and
/// size of those of one user, and on the size of all. The ledger is one value in the store.
const ISSUER_SESSIONS_OF_USER_MAX: usize = 20;
const ISSUER_BYTES_OF_USER_MAX: usize = 32 << 10;
const ISSUER_SESSIONS_BYTES_MAX: usize = 256 << 10;

/// Times are seconds since the epoch.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ledger {
    /// Signs the credentials of sessions. Empty until there is a link.
    pub(crate) secret: String,
    /// By the digests of their secrets.
    links: BTreeMap<String, Link>,
    pub(crate) sessions: BTreeMap<String, SessionRecord>,
    /// The serial numbers of the certificates that links were exchanged for, and when they expire.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) certificates: BTreeMap<String, i64>,
    /// Where browsers reach each manager that has opened a port for the dashboard.
    pub addresses: BTreeMap<String, SocketAddr>,
    /// The name under which an Ingress publishes the dashboard.
    pub host: Option<String>,
}

/// Whom a link signs in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub user: String,
    pub groups: Vec<String>,
    /// The seconds that the session lasts, used or not. Without them it ends when it is not used.
    pub lifetime: Option<u32>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Link {
    grant: Grant,
    expires: i64,
    /// How long it is valid, if that is not the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    seconds: Option<i64>,
}

impl Link {
    fn is_valid(&self, now: i64) -> bool {
        lasts(self.expires, self.seconds.unwrap_or(LINK_SECONDS), now)
    }
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SessionRecord {
    pub(crate) grant: Grant,
    pub(crate) ends: i64,
    /// The tickets that were used, and when they expire.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) used_tickets: BTreeMap<String, i64>,
    /// For a session from the OIDC issuer, the fingerprint of the settings that let its user in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    settings: Option<String>,
}

/// A change that a manager acts on at once, and stores when there is a quorum. Applying it twice is
/// the same as once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LedgerChange {
    SignOut { session: String },
    UseTicket { session: String, ticket: String, expires: i64 },
    Serve { manager: String, address: Option<SocketAddr> },
}

/// Whether a link or a session with this end and lifetime is valid. One that would outlast its
/// lifetime is not: a clock that was ahead has dated it.
fn lasts(end: i64, lifetime: i64, now: i64) -> bool {
    now < end && end - now <= lifetime + pontoon_cluster::clock::DIFFERENCE_MAX.as_secs()
}

impl SessionRecord {
    fn new(grant: Grant, settings: Option<String>, now: i64) -> Self {
        let ends = now + i64::from(grant.lifetime.unwrap_or(SESSION_SECONDS));
        Self { grant, ends, used_tickets: BTreeMap::new(), settings }
    }

    fn has_other_settings(&self, settings: Option<&str>) -> bool {
        self.settings.is_some() && self.settings.as_deref() != settings
    }
}

impl Ledger {
    /// Adds the link with the secret `once`. `random` becomes the key that signs, if there is none.
    pub(crate) fn add_link(
        &mut self,
        once: &str,
        grant: Grant,
        seconds: i64,
        random: &str,
        now: i64,
    ) -> Result<(), Status> {
        if !(1..=LINK_SECONDS_MAX).contains(&seconds) {
            return Err(Status::bad_request("a link can be valid from 1s to 7d"));
        }
        if grant.lifetime.is_some_and(|seconds| !(1..=LIFETIME_MAX).contains(&seconds)) {
            return Err(Status::bad_request("a session can last from 1s to 365d"));
        }
        // Invitations that nobody takes must not keep an administrator out.
        let own = (seconds != LINK_SECONDS).then_some(seconds);
        if self.links.values().filter(|link| link.seconds.is_some() == own.is_some()).count()
            >= LINKS_MAX
        {
            let message =
                format!("there are already {LINKS_MAX} unused links; wait for some to expire");
            return Err(Status::too_many_requests(message, 60));
        }
        if self.secret.is_empty() {
            random.clone_into(&mut self.secret);
        }
        self.links.insert(digest(once), Link { grant, expires: now + seconds, seconds: own });
        Ok(())
    }

    pub(crate) fn has_link(&self, once: &str) -> bool {
        self.links.contains_key(&digest(once))
    }

    /// Replaces a link by a session with this id.
    pub(crate) fn use_link(&mut self, once: &str, session: &str, now: i64) -> Result<(), Status> {
        let link = self.links.remove(&digest(once));
        let link = link.filter(|link| link.is_valid(now));
        let Link { grant, .. } = link.ok_or_else(used_link)?;
        self.make_room(SESSIONS_MAX - 1, |record| usize::from(record.settings.is_none()));
        self.sessions.insert(session.to_owned(), SessionRecord::new(grant, None, now));
        Ok(())
    }

    /// Records the certificate of a session, unless the session has been ended meanwhile.
    pub(crate) fn add_certificate(
        &mut self,
        session: &str,
        serial: &str,
        now: i64,
    ) -> Result<(), Status> {
        let ends = self.session(session, now).ok_or_else(used_link)?.ends;
        self.certificates.insert(serial.to_owned(), ends);
        Ok(())
    }

    /// Adds a session from the issuer. It displaces none from a link. `random` becomes the key that
    /// signs, if there is none.
    pub(crate) fn add_from_issuer(
        &mut self,
        session: &str,
        grant: Grant,
        settings: &str,
        random: &str,
        now: i64,
    ) {
        if self.secret.is_empty() {
            random.clone_into(&mut self.secret);
        }
        let new = SessionRecord::new(grant, Some(settings.to_owned()), now);
        let is_own = |record: &SessionRecord| {
            record.settings.is_some() && record.grant.user == new.grant.user
        };
        self.make_room(ISSUER_SESSIONS_OF_USER_MAX - 1, |record| usize::from(is_own(record)));
        let bytes = |record: &SessionRecord| match record.settings {
            Some(_) => serde_json::to_vec(record).map_or(0, |json| json.len()),
            None => 0,
        };
        // Otherwise one user with many groups could sign all others out.
        let own_bytes = |record: &SessionRecord| if is_own(record) { bytes(record) } else { 0 };
        self.make_room(ISSUER_BYTES_OF_USER_MAX.saturating_sub(bytes(&new)), own_bytes);
        self.make_room(ISSUER_SESSIONS_BYTES_MAX.saturating_sub(bytes(&new)), bytes);
        self.sessions.insert(session.to_owned(), new);
    }

    /// Ends the sessions with a weight that would end first, until the rest weigh `max` at most.
    fn make_room(&mut self, max: usize, weight: impl Fn(&SessionRecord) -> usize) {
        let all =
            self.sessions.iter().map(|(id, record)| (record.ends, id.clone(), weight(record)));
        let mut all: Vec<_> = all.filter(|(.., weight)| *weight > 0).collect();
        all.sort_unstable();
        let mut kept = 0;
        for (_, id, weight) in all.into_iter().rev() {
            kept += weight;
            if kept > max {
                self.sessions.remove(&id);
            }
        }
    }

    /// Whether a session from the issuer began with other settings than these.
    pub(crate) fn has_other_settings(&self, settings: Option<&str>) -> bool {
        self.sessions.values().any(|record| record.has_other_settings(settings))
    }

    /// Ends those sessions.
    pub(crate) fn end_other_settings(&mut self, settings: Option<&str>) {
        self.sessions.retain(|_, record| !record.has_other_settings(settings));
    }

    /// The session with this id, unless it has ended.
    pub(crate) fn session(&self, id: &str, now: i64) -> Option<&SessionRecord> {
        let lifetime = |record: &SessionRecord| record.grant.lifetime.unwrap_or(SESSION_SECONDS);
        self.sessions.get(id).filter(|record| lasts(record.ends, lifetime(record).into(), now))
    }

    /// Ends all sessions and links, and drops the key that signs. Returns the number of sessions.
    pub fn end_all(&mut self) -> usize {
        self.secret.clear();
        self.links.clear();
        std::mem::take(&mut self.sessions).len()
    }

    /// Ends the sessions and links of a user. Returns their number.
    pub fn end_user(&mut self, user: &str) -> usize {
        let before = self.links.len() + self.sessions.len();
        self.links.retain(|_, link| link.grant.user != user);
        self.sessions.retain(|_, record| record.grant.user != user);
        before - self.links.len() - self.sessions.len()
    }

    /// Sets the host. Giving one up ends all sessions: browsers would hand both of their halves to
    /// whoever serves that name next.
    pub fn set_host(&mut self, host: Option<&str>) {
        if self.host.is_some() && self.host.as_deref() != host {
            self.end_all();
        }
        self.host = host.map(str::to_owned);
    }

    pub(crate) fn apply(&mut self, change: &LedgerChange) {
        match change {
            LedgerChange::SignOut { session } => drop(self.sessions.remove(session)),
            LedgerChange::UseTicket { session, ticket, expires } => {
                if let Some(record) = self.sessions.get_mut(session) {
                    record.used_tickets.insert(ticket.clone(), *expires);
                }
            }
            LedgerChange::Serve { manager, address } => {
                self.addresses.remove(manager);
                self.addresses.extend(address.map(|address| (manager.clone(), address)));
            }
        }
    }

    /// Drops what has expired.
    pub(crate) fn prune(&mut self, now: i64) {
        self.links.retain(|_, link| now < link.expires);
        self.sessions.retain(|_, record| now < record.ends);
        self.certificates.retain(|_, expires| now < *expires);
        for record in self.sessions.values_mut() {
            record.used_tickets.retain(|_, expires| now < *expires);
        }
    }
}

/// The error for a link that does not sign in.
pub(crate) fn used_link() -> Status {
    unauthorized("this link was used already, or has expired; ask an administrator for a new one")
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    fn grant(user: &str, lifetime: Option<u32>) -> Grant {
        Grant { user: user.to_owned(), groups: Vec::new(), lifetime }
    }

    /// A ledger with a session for each user, whose name is also its id, from the time 0 on.
    pub(crate) fn with_sessions(users: &[&str], lifetime: Option<u32>) -> Ledger {
        let mut ledger = Ledger::default();
        for user in users {
            ledger.add_link("once", grant(user, lifetime), LINK_SECONDS, "secret", 0).unwrap();
            ledger.use_link("once", user, 0).unwrap();
        }
        ledger
    }

    #[test]
    fn a_link_signs_in_once_within_five_minutes_and_is_not_stored() {
        let mut ledger = Ledger::default();
        ledger.add_link("the-link", grant("eve", None), LINK_SECONDS, "secret", 0).unwrap();
        assert!(!serde_json::to_string(&ledger).unwrap().contains("the-link"));
        assert_eq!(ledger.clone().use_link("the-link", "a", 300), Err(used_link()));
        assert_eq!(ledger.use_link(&digest("the-link"), "a", 299), Err(used_link()));
        assert_eq!(ledger.use_link("the-link", "a", 299), Ok(()));
        assert_eq!(ledger.use_link("the-link", "b", 299), Err(used_link()));
        assert_eq!(ledger.session("a", 300).unwrap().grant.user, "eve");
    }

    #[test]
    fn a_session_from_a_clock_that_was_ahead_is_not_valid() {
        let ledger = with_sessions(&["eve"], None);
        assert!(ledger.session("eve", -3600).is_some());
        assert!(ledger.session("eve", -365 * 86_400).is_none());
    }

    #[test]
    fn links_sessions_and_lifetimes_are_limited() {
        let mut ledger = Ledger::default();
        for lifetime in [0, LIFETIME_MAX + 1] {
            assert!(
                ledger
                    .add_link("x", grant("eve", Some(lifetime)), LINK_SECONDS, "secret", 0)
                    .is_err()
            );
        }
        let mut add = |n: usize| {
            ledger.add_link(&n.to_string(), grant("eve", None), LINK_SECONDS, "secret", 0)
        };
        assert_eq!((0..=LINKS_MAX).filter(|n| add(*n).is_ok()).count(), LINKS_MAX);
        ledger.prune(LINK_SECONDS);
        assert!(ledger.links.is_empty());

        let mut ledger = with_sessions(&["wall"], Some(LIFETIME_MAX));
        for n in 0..SESSIONS_MAX {
            ledger.add_link("x", grant("eve", None), LINK_SECONDS, "secret", 0).unwrap();
            ledger.use_link("x", &n.to_string(), 0).unwrap();
        }
        assert_eq!(ledger.sessions.len(), SESSIONS_MAX);
        assert!(ledger.session("wall", 1).is_some());
    }

    #[test]
    fn sessions_from_the_issuer_displace_only_each_other() {
        let mut ledger = with_sessions(&["admin"], Some(1));
        ledger.add_from_issuer("bob", grant("bob", None), "settings", "secret", 0);
        for n in 0..30 {
            ledger.add_from_issuer(&n.to_string(), grant("eve", None), "settings", "secret", n);
        }
        assert_eq!(ledger.sessions.len(), 2 + ISSUER_SESSIONS_OF_USER_MAX);
        assert!(ledger.session("bob", 0).is_some() && ledger.session("9", 0).is_none());
        for n in 30..50 {
            let large = Grant { groups: vec!["g".repeat(20_000)], ..grant("eve", None) };
            ledger.add_from_issuer(&n.to_string(), large, "settings", "secret", n);
        }
        assert_eq!(Vec::from_iter(ledger.sessions.keys()), ["49", "admin", "bob"]);
        for user in ["a", "b", "c"] {
            let groups = vec!["g".repeat(ISSUER_SESSIONS_BYTES_MAX / 3)];
            ledger.add_from_issuer(user, Grant { groups, ..grant(user, None) }, "settings", "", 99);
        }
        assert_eq!(Vec::from_iter(ledger.sessions.keys()), ["admin", "b", "c"]);
    }

    #[test]
    fn a_user_loses_sessions_and_links_and_others_keep_theirs() {
        let mut ledger = with_sessions(&["eve", "bob"], None);
        ledger.add_link("x", grant("eve", None), LINK_SECONDS, "secret", 0).unwrap();
        assert_eq!(ledger.end_user("eve"), 2);
        assert!(ledger.session("eve", 1).is_none() && ledger.session("bob", 1).is_some());
        assert_eq!(ledger.use_link("x", "new", 1), Err(used_link()));
    }

    #[test]
    fn a_certificate_needs_a_session_and_is_remembered_until_it_expires() {
        let mut ledger = with_sessions(&["eve"], Some(60));
        ledger.add_certificate("eve", "01", 0).unwrap();
        ledger.end_all();
        assert_eq!(ledger.add_certificate("eve", "02", 0), Err(used_link()));

        for (now, remembered) in [(59, 1), (60, 0)] {
            ledger.prune(now);
            assert_eq!(ledger.certificates.len(), remembered);
        }
    }

    #[test]
    fn giving_up_a_host_ends_all_sessions() {
        for (old, new, remaining) in [
            (None, Some("a"), 1),
            (Some("a"), Some("a"), 1),
            (Some("a"), Some("b"), 0),
            (Some("a"), None, 0),
        ] {
            let mut ledger = with_sessions(&["eve"], None);
            ledger.set_host(old);
            ledger.set_host(new);
            assert_eq!(ledger.sessions.len(), remaining, "{old:?} {new:?}");
        }
    }
}
