//! The client certificates of administrators and other users. Revoking one also closes its open
//! connections.

mod renewal;

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

pub use self::renewal::{EXPIRED_KEPT_SECONDS, NeededCertificate};
use crate::identity::ca::ADMIN_CERTIFICATE_DAYS;
use crate::identity::certificate::CertifiedPeer;
use crate::rpc::RpcError;

/// The maximum length of the list.
const CERTIFICATES_MAX: usize = 1000;
/// How many of them are kept free for the managers' own certificates.
const RESERVED: usize = 100;
/// The most hexadecimal digits of a serial number, which has up to 20 bytes (RFC 5280).
pub const SERIAL_DIGITS: usize = 40;

/// The user that a certificate names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateUser {
    pub name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
}

/// A certificate of an administrator or another user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdminCertificate {
    /// The serial number in hexadecimal.
    pub serial: String,
    /// The manager whose kubeconfig contains it. `None` for a user's certificate, and for one that
    /// was not in the list when it was revoked.
    pub manager: Option<String>,
    /// `None` for an administrator's certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<CertificateUser>,
    /// When it expires, in seconds since the epoch.
    pub expires: i64,
    /// When it was revoked, in seconds since the epoch; `None` if it is valid.
    pub revoked: Option<i64>,
    /// When it was issued. `None` in records from before 0.6.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub issued: Option<i64>,
    /// When it was last used after being replaced, to within a day.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used: Option<i64>,
}

/// The certificates that have not expired or only just have, among them the revoked ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdminCertificates {
    pub list: Vec<AdminCertificate>,
    /// Whether certificates that are not in the list are revoked, too: those that managers of the
    /// first release signed, which had no list, and those for which it had no room.
    #[serde(default)]
    unlisted_revoked: bool,
}

/// Which certificates to revoke.
pub enum Revocation<'a> {
    All,
    Serials(&'a [String]),
}

impl AdminCertificates {
    /// Whether the certificate with this serial number is still accepted.
    pub fn accepts(&self, serial: &str) -> bool {
        let listed = self.list.iter().find(|certificate| certificate.serial == serial);
        listed.map_or(!self.unlisted_revoked, |certificate| certificate.revoked.is_none())
    }

    /// Whether another user can get a certificate. The list drops valid ones when it is full, and
    /// those could not be found to revoke them.
    pub fn has_room_for_user(&self) -> bool {
        self.list.len() < CERTIFICATES_MAX - RESERVED
    }

    /// The valid certificates that name a user, with that user.
    pub fn of_users(
        &self,
        now: i64,
    ) -> impl Iterator<Item = (&AdminCertificate, &CertificateUser)> {
        let is_valid = move |certificate: &&AdminCertificate| {
            certificate.revoked.is_none() && now <= certificate.expires
        };
        let valid = self.list.iter().filter(is_valid);
        valid.filter_map(|certificate| Some((certificate, certificate.user.as_ref()?)))
    }

    /// The serial number that begins with these hexadecimal digits. A complete one need not be in
    /// the list, see `unlisted_revoked`.
    ///
    /// # Errors
    /// When no certificate in the list has such a serial number, or several have one.
    pub fn complete_serial(&self, digits: &str) -> Result<String, RpcError> {
        if digits.len() == SERIAL_DIGITS {
            return Ok(without_padding(digits).to_owned());
        }
        // Other tools omit a first byte that is 0.
        let is_match = |serial: &&String| {
            let without_zero = serial.strip_prefix("00");
            serial.starts_with(digits)
                || without_zero.is_some_and(|serial| serial.starts_with(digits))
        };
        let serials = self.list.iter().map(|certificate| &certificate.serial);
        let matching: Vec<&String> = serials.filter(is_match).collect();
        match matching.as_slice() {
            [serial] => Ok((*serial).clone()),
            [] => Err(RpcError::not_found(format!(
                "revoke {digits}: no certificate has a serial number that begins like this; see `pontoon cert ls`. To revoke \
                 one that is missing there, give all {SERIAL_DIGITS} digits, with zeros in front if it has fewer"
            ))),
            several => Err(RpcError::conflict(format!(
                "revoke {digits}: the serial numbers of {} certificates begin like this; give more digits",
                several.len()
            ))),
        }
    }

    /// Marks certificates as revoked. Adds those that are not in the list, which would be accepted
    /// otherwise.
    pub(crate) fn revoke(&mut self, revocation: &Revocation<'_>, now: i64) {
        self.unlisted_revoked |= matches!(revocation, Revocation::All);
        let is_affected = |serial: &String| match revocation {
            Revocation::All => true,
            Revocation::Serials(serials) => serials.contains(serial),
        };
        for certificate in
            self.list.iter_mut().filter(|certificate| is_affected(&certificate.serial))
        {
            certificate.revoked.get_or_insert(now);
        }
        let Revocation::Serials(serials) = revocation else { return };
        for serial in *serials {
            if !self.list.iter().any(|certificate| certificate.serial == *serial) {
                let expires = now + ADMIN_CERTIFICATE_DAYS * 24 * 3600;
                let (serial, revoked) = (serial.clone(), Some(now));
                self.list.push(AdminCertificate {
                    serial,
                    expires,
                    revoked,
                    ..AdminCertificate::default()
                });
            }
        }
    }

    /// Drops expired certificates. If there are still too many, keeps those that would be treated
    /// differently without an entry, so that no revoked one is accepted again, then those that
    /// expire last.
    pub(crate) fn prune(&mut self, now: i64) {
        self.list.retain(|certificate| now <= certificate.listed_until());
        let unlisted_revoked = self.unlisted_revoked;
        let needs_entry =
            |certificate: &AdminCertificate| certificate.revoked.is_some() != unlisted_revoked;
        self.list
            .sort_by_key(|certificate| Reverse((needs_entry(certificate), certificate.expires)));
        self.list.truncate(CERTIFICATES_MAX);
        self.list.sort_by_key(|certificate| Reverse(certificate.expires));
    }
}

/// The serial number as it is in the certificate (DER): zero bytes in front are omitted, except for
/// one before a byte of at least 0x80.
fn without_padding(mut serial: &str) -> &str {
    while let Some(rest) = serial.strip_prefix("00")
        && rest.starts_with(|digit: char| digit < '8')
    {
        serial = rest;
    }
    serial
}

/// Checks administrators' certificates for revocation, and tracks their connections. Clones share
/// the state.
#[derive(Clone)]
pub struct Admins(Arc<AdminsState>);

struct AdminsState {
    /// Closes all connections when the manager stops.
    stop: CancellationToken,
    /// The issued certificates, or `None` until they have been read.
    certificates: watch::Sender<Option<AdminCertificates>>,
    /// For each certificate by serial number, the token that closes its connections.
    connections: Mutex<HashMap<String, CancellationToken>>,
    /// The serial numbers that [`Admins::unrecorded_uses`] returns next.
    uses: Mutex<BTreeSet<String>>,
    new_use: Notify,
    /// Serializes writes of this manager's kubeconfig.
    kubeconfig_lock: tokio::sync::Mutex<()>,
}

impl Admins {
    /// `stop` closes all connections when the manager stops.
    pub fn new(stop: CancellationToken) -> Self {
        Self(Arc::new(AdminsState {
            stop,
            certificates: watch::Sender::default(),
            connections: Mutex::default(),
            uses: Mutex::default(),
            new_use: Notify::new(),
            kubeconfig_lock: tokio::sync::Mutex::default(),
        }))
    }

    /// Locks this manager's kubeconfig for writing.
    pub async fn lock_kubeconfig(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.0.kubeconfig_lock.lock().await
    }

    /// Replaces the list of certificates and closes the connections of revoked ones.
    pub(crate) fn set_certificates(&self, certificates: AdminCertificates) {
        let changed = self.0.certificates.send_if_modified(|current| {
            let has_changed = current.as_ref() != Some(&certificates);
            *current = Some(certificates.clone());
            has_changed
        });
        if changed {
            let mut connections = self.0.connections.lock();
            connections.retain(|serial, close| {
                let accepted = certificates.accepts(serial);
                if !accepted {
                    close.cancel();
                }
                accepted
            });
        }
    }

    /// Watches the list of certificates.
    pub fn subscribe(&self) -> watch::Receiver<Option<AdminCertificates>> {
        self.0.certificates.subscribe()
    }

    /// Waits until clients connect with replaced certificates that expire soon, and returns the
    /// serial numbers. Cancel safe.
    pub async fn unrecorded_uses(&self) -> BTreeSet<String> {
        self.0.new_use.notified().await;
        std::mem::take(&mut *self.0.uses.lock())
    }

    /// Registers a new connection, whose peer is `None` if it has no certificate. Returns the peer
    /// as whom to serve it, and the token that closes the connection. A peer with a revoked
    /// certificate is served as one without a certificate.
    pub async fn connect(
        &self,
        peer: Option<CertifiedPeer>,
    ) -> (Option<CertifiedPeer>, CancellationToken) {
        let manager_stops = self.0.stop.clone();
        // A peer without a role is an administrator. Nodes are authorized by their records instead.
        let Some(admin) = peer.as_ref().filter(|peer| peer.role.is_none()) else {
            return (peer, manager_stops);
        };
        let mut certificates = self.0.certificates.subscribe();
        if certificates.wait_for(Option::is_some).await.is_err() {
            return (None, manager_stops);
        }
        let mut connections = self.0.connections.lock();
        // Check under the lock, so that a concurrent revocation also closes this connection.
        let current = certificates.borrow();
        if !current.as_ref().is_some_and(|current| current.accepts(&admin.serial)) {
            return (None, manager_stops);
        }
        let now = jiff::Timestamp::now().as_second();
        if current.as_ref().is_some_and(|current| current.should_record_use(&admin.serial, now)) {
            self.0.uses.lock().insert(admin.serial.clone());
            self.0.new_use.notify_one();
        }
        // A clock that was ahead may have closed the connections of a valid certificate.
        if connections.get(&admin.serial).is_some_and(CancellationToken::is_cancelled) {
            connections.remove(&admin.serial);
        }
        let close = connections.entry(admin.serial.clone()).or_insert_with(|| {
            let close = manager_stops.child_token();
            let mut listed = current.iter().flat_map(|certificates| &certificates.list);
            let own = listed.find(|certificate| certificate.serial == admin.serial);
            if let Some(certificate) = own.filter(|certificate| certificate.user.is_some()) {
                tokio::spawn(close_after(certificate.expires, close.clone()));
            }
            close
        });
        let close = close.clone();
        drop(current);
        (peer, close)
    }
}

/// Closes the connections of a user's certificate after its last second. It then leaves the list,
/// so that nobody could revoke it.
async fn close_after(expires: i64, close: CancellationToken) {
    let seconds = expires.saturating_sub(jiff::Timestamp::now().as_second()).max(0).unsigned_abs();
    close.run_until_cancelled(tokio::time::sleep(Duration::from_secs(seconds + 1))).await;
    close.cancel();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::NodeRole;

    #[tokio::test]
    async fn only_connections_of_revoked_certificates_are_closed() {
        let peer = |serial: &str, role| {
            let (name, serial) = ("admin".to_owned(), serial.to_owned());
            Some(CertifiedPeer { name, serial, groups: Vec::new(), role, node_id: None })
        };
        let admins = Admins::new(CancellationToken::new());
        // This connection has to wait until the list of certificates is known.
        let early = tokio::spawn({
            let (admins, admin) = (admins.clone(), peer("1", None));
            async move { admins.connect(admin).await }
        });
        admins.set_certificates(AdminCertificates::default());
        let (_, close_admin_1) = early.await.unwrap();
        let (_, close_admin_2) = admins.connect(peer("2", None)).await;
        // Only administrators are revoked by serial number, so this node is not affected.
        let (_, close_node_1) = admins.connect(peer("1", Some(NodeRole::Worker))).await;
        assert!(!close_admin_1.is_cancelled());
        let mut certificates = AdminCertificates::default();
        certificates.list.push(AdminCertificate { revoked: Some(1), ..certificate("1", 9) });
        admins.set_certificates(certificates);
        assert!(close_admin_1.is_cancelled());
        assert!(!close_admin_2.is_cancelled() && !close_node_1.is_cancelled());
        let (served_as, close) = admins.connect(peer("1", None)).await;
        assert!(
            served_as.is_none() && !close.is_cancelled(),
            "the revoked one is served without an identity, and gets a proper error"
        );
    }

    fn certificate(serial: &str, expires: i64) -> AdminCertificate {
        let (serial, manager) = (serial.to_owned(), Some("a".to_owned()));
        AdminCertificate { serial, manager, expires, ..AdminCertificate::default() }
    }

    #[test]
    fn only_valid_certificates_of_users_count() {
        let user = Some(CertificateUser { name: "eve".to_owned(), group: None });
        let of_eve = |serial| AdminCertificate { user: user.clone(), ..certificate(serial, 10) };
        let revoked = AdminCertificate { revoked: Some(1), ..of_eve("2") };
        let list = vec![certificate("0", 10), of_eve("1"), revoked];
        let certificates = AdminCertificates { list, unlisted_revoked: false };
        let serials = |now| -> Vec<&str> {
            certificates.of_users(now).map(|(certificate, _)| certificate.serial.as_str()).collect()
        };
        assert_eq!(serials(10), ["1"]);
        assert!(serials(11).is_empty(), "it has expired");
    }

    #[test]
    fn revoked_certificates_are_rejected() {
        // The list has 1 and 2, so 3 and 4 are certificates that the first release signed.
        let list = vec![certificate("1", 10), certificate("2", 20)];
        let mut certificates = AdminCertificates { list, unlisted_revoked: false };
        certificates.revoke(&Revocation::Serials(&["1".to_owned(), "3".to_owned()]), 5);
        let accepted = |certificates: &AdminCertificates| {
            ["1", "2", "3", "4"].map(|serial| certificates.accepts(serial))
        };
        assert_eq!(accepted(&certificates), [false, true, false, true]);
        certificates.prune(11);
        assert_eq!(certificates.list.len(), 2, "the first has expired");
        certificates.revoke(&Revocation::All, 12);
        certificates.list.push(certificate("5", 30));
        assert_eq!(accepted(&certificates), [false; 4]);
        assert!(certificates.accepts("5"), "it was signed after the revocation");
    }

    #[test]
    fn the_beginning_of_a_serial_number_is_enough_if_it_is_unique() {
        let [first, second, with_zero] = ["ab1", "ab2", "00c"].map(|start| format!("{start:0<40}"));
        let list = [&first, &second, &with_zero].map(|serial| certificate(serial, 10)).to_vec();
        let certificates = AdminCertificates { list, unlisted_revoked: false };
        let complete = |digits: &str| certificates.complete_serial(digits);
        for (digits, expected) in [("ab1", &first), (&second[..], &second), ("c0", &with_zero)] {
            assert_eq!(complete(digits).unwrap(), *expected, "{digits}");
        }
        assert!(complete("ab").unwrap_err().message.contains("2 certificates"));
        for unknown in ["12345", &"1".repeat(39)] {
            assert!(complete(unknown).unwrap_err().message.contains("pontoon cert ls"));
        }
        let unlisted = "1".repeat(40);
        assert_eq!(complete(&unlisted).unwrap(), unlisted, "the first release signed it");
        let short = "1".repeat(38);
        assert_eq!(complete(&format!("00{short}")).unwrap(), short, "as in the certificate");
        assert_eq!(complete(&with_zero).unwrap(), with_zero, "its next byte is at least 0x80");
    }

    #[test]
    fn a_full_list_keeps_the_revoked_certificates() {
        let mut certificates = AdminCertificates::default();
        certificates.list.push(certificate("revoked", 10));
        certificates.revoke(&Revocation::Serials(&["revoked".to_owned()]), 1);
        let valid = (0..CERTIFICATES_MAX).map(|n| certificate(&n.to_string(), 20));
        certificates.list.extend(valid);
        certificates.prune(2);
        assert_eq!(certificates.list.len(), CERTIFICATES_MAX);
        assert!(!certificates.accepts("revoked") && certificates.accepts("0"));
    }
}
