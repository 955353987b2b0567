//! The list of the cluster's credentials that a person must renew.

use jiff::Timestamp;
use pontoon_cluster::admins::{AdminCertificates, Admins, NeededCertificate};
use pontoon_cluster::identity::certificate::NodeCredentials;
use pontoon_cluster::records::ClusterRecords;
use pontoon_diagnosis::expiry::{Credential, Expiring};
use pontoon_diagnosis::{Clock, Finding};
use tokio::sync::{Mutex, watch};

pub(in crate::member) struct Expiries {
    records: ClusterRecords,
    state: Mutex<State>,
}

struct State {
    certificates: watch::Receiver<Option<AdminCertificates>>,
    list: Vec<Expiring>,
    has_authority: bool,
}

impl Expiries {
    pub(in crate::member) fn new(records: ClusterRecords, admins: &Admins) -> Self {
        let state =
            State { certificates: admins.subscribe(), list: Vec::new(), has_authority: false };
        Self { records, state: Mutex::new(state) }
    }

    /// Only reads the store after the client certificates have changed. That includes every CA
    /// rotation, because the managers then replace their admin certificates.
    pub(super) async fn findings(&self) -> Vec<Finding> {
        let mut state = self.state.lock().await;
        if !state.has_authority || state.certificates.has_changed().unwrap_or(false) {
            state.has_authority = false;
            let certificates = state.certificates.borrow_and_update().clone().unwrap_or_default();
            let authority = self.authority().await;
            state.has_authority = authority.is_some();
            state.list = certificates.needed().map(|it| of_client(&it)).chain(authority).collect();
            // A user can have several certificates from the same second.
            state.list.sort_by_cached_key(|expiring| expiring.credential.title());
            state.list.dedup_by_key(|expiring| expiring.credential.title());
        }
        let clock = Clock::new(Timestamp::now().as_second());
        state.list.iter().filter_map(|expiring| expiring.finding(&clock)).collect()
    }

    async fn authority(&self) -> Option<Expiring> {
        let certificate_pem = self.records.local_cluster().await.ok()?.ca.certificate_pem;
        let ca = NodeCredentials { certificate_pem, key_pem: String::new(), ca_pem: String::new() };
        let (issued, end) = ca.validity().ok()?;
        Some(Expiring { credential: Credential::Authority, issued: Some(issued), end, until: None })
    }
}

fn of_client(needed: &NeededCertificate<'_>) -> Expiring {
    let certificate = needed.certificate;
    let credential = match certificate.user.clone() {
        Some(user) if !needed.is_replaced => {
            Credential::User { name: user.name, group: user.group }
        }
        user => Credential::Replaced {
            user: user.map(|user| user.name),
            serial: certificate.serial.clone(),
        },
    };
    Expiring {
        credential,
        issued: certificate.issued,
        end: certificate.expires,
        until: Some(needed.until),
    }
}
