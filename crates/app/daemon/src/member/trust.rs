//! Replaces the node's certificate and its trusted CAs at run time, and says for which registries
//! these CAs are trusted.

use std::net::IpAddr;

use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::identity::certificate::{NodeCredentials, split_pem};
use pontoon_cluster::membership::Membership;
use pontoon_cluster::records::CaBundle;
use pontoon_cluster::tls::TlsError;
use pontoon_image::ClusterAuthorities;

use super::{ClusterMember, MemberInner};

impl ClusterMember {
    /// Uses a renewed certificate, and saves it for the next start.
    ///
    /// # Errors
    /// When it is malformed; the old one stays.
    pub(super) fn set_certificate(&self, renewed: NodeCredentials) -> Result<(), TlsError> {
        let mut membership = self.lock_membership();
        // The trusted CAs may have changed since it was requested.
        let ca_pem = membership.credentials.ca_pem.clone();
        let credentials = NodeCredentials { ca_pem, ..renewed };
        self.inner.tls.set_credentials(credentials.clone())?;
        membership.credentials = credentials;
        self.save(&membership);
        Ok(())
    }

    /// Uses these trusted CAs, and saves them for the next start. Triggers a renewal of the node's
    /// certificate if the CA that signs has changed.
    pub(super) fn trust(&self, ca_bundle: &CaBundle) {
        let mut membership = self.lock_membership();
        let Some(changed) = with_ca_bundle(&membership, ca_bundle) else { return };
        let has_changed = changed.credentials.ca_pem != membership.credentials.ca_pem;
        if has_changed
            && let Err(error) = self.inner.tls.set_credentials(changed.credentials.clone())
        {
            return tracing::error!(%error, "failed to trust the cluster's CAs");
        }
        *membership = changed;
        self.save(&membership);
        drop(membership);
        if has_changed {
            if let Some(manager) = &self.inner.manager {
                manager.view.set_root_ca(&ca_bundle.certificates);
            }
            self.inner.ca_bundle_changed.notify_one();
        }
    }
}

impl ClusterAuthorities for MemberInner {
    fn for_registry(&self, host: &str, port: u16) -> Option<String> {
        let membership = self.membership.lock();
        let is_trusted = !self.stop.is_cancelled() && is_own_registry(&membership, host, port);
        is_trusted.then(|| membership.credentials.ca_pem.clone())
    }
}

/// Whether this is the API port of a manager, by its address or name, or on a manager by
/// `localhost`.
fn is_own_registry(membership: &Membership, host: &str, port: u16) -> bool {
    let address = host.parse::<IpAddr>().ok();
    let is_this_node = host == "localhost"
        || address.is_some_and(|address| address.is_loopback() || address == membership.advertise);
    let is_listed = membership
        .managers
        .iter()
        .any(|manager| manager.name == host || address == Some(manager.address.ip()));
    port == membership.cluster_ports.kube
        && (is_listed || (is_this_node && membership.role == NodeRole::Manager))
}

/// The membership with these trusted CAs, or `None` if it has the same or newer ones.
fn with_ca_bundle(membership: &Membership, ca_bundle: &CaBundle) -> Option<Membership> {
    if ca_bundle.revision <= membership.ca_bundle_revision {
        return None;
    }
    let mut changed = membership.clone();
    changed.ca_bundle_revision = ca_bundle.revision;
    changed.credentials.ca_pem = ca_bundle.certificates.to_string();
    // During a rotation, the new CA's cross-signed certificate follows the node's own, for peers
    // that trust only the former CA. Once the new CA is the only one, it is not needed any more.
    // But if the cluster was restored from a backup made before the rotation, the only one is the
    // former CA. Managers then accept this node only by the cross-signed certificate, until it has
    // a new one.
    let has_one_ca = split_pem(&ca_bundle.certificates).count() == 1;
    if has_one_ca && changed.credentials.is_signed_by_current_ca() {
        let own_certificate = split_pem(&membership.credentials.certificate_pem).next();
        changed.credentials.certificate_pem = own_certificate.unwrap_or_default().to_owned();
    }
    Some(changed)
}

#[cfg(test)]
mod tests {
    use pontoon_cluster::identity::ca::CertificateAuthority;
    use pontoon_config::{ClusterRanges, testing};
    use pontoon_join::bootstrap_cluster;

    use super::*;

    /// The membership of a node whose CA is the only one.
    fn new_membership() -> Membership {
        let dir = tempfile::tempdir().unwrap();
        let ranges = ClusterRanges {
            pods: "10.244.0.0/16".parse().unwrap(),
            services: "10.96.0.0/16".parse().unwrap(),
        };
        let address = "192.0.2.1".parse().unwrap();
        bootstrap_cluster(&testing(dir.path()), address, ranges, false).unwrap().1
    }

    #[test]
    fn the_cas_are_trusted_only_for_the_registry_of_managers() {
        let mut membership = new_membership();
        let port = membership.cluster_ports.kube;
        for host in ["192.0.2.1", "localhost", "127.0.0.1", membership.node.as_str()] {
            assert!(is_own_registry(&membership, host, port), "{host}");
            assert!(!is_own_registry(&membership, host, 443), "{host}");
        }
        for host in ["192.0.2.2", "registry.example"] {
            assert!(!is_own_registry(&membership, host, port), "{host}");
        }

        membership.role = NodeRole::Worker;
        assert!(is_own_registry(&membership, "192.0.2.1", port));
        assert!(!is_own_registry(&membership, "127.0.0.1", port));
    }

    fn ca_bundle(revision: u64, certificates: &str) -> CaBundle {
        CaBundle { revision, certificates: certificates.into() }
    }

    #[test]
    fn newer_ca_bundles_are_used_and_older_ones_ignored() {
        let before_rotation = new_membership();
        let old_ca = before_rotation.credentials.ca_pem.clone();
        let new_ca = CertificateAuthority::create("c").unwrap().certificate_pem;
        let both = ca_bundle(7, &format!("{new_ca}{old_ca}"));
        let during_rotation = with_ca_bundle(&before_rotation, &both).unwrap();
        assert_eq!(during_rotation.credentials.ca_pem, format!("{new_ca}{old_ca}"));
        assert!(with_ca_bundle(&during_rotation, &ca_bundle(6, &old_ca)).is_none());
    }

    #[test]
    fn the_cross_signed_certificate_is_dropped_when_it_is_not_needed_any_more() {
        let mut membership = new_membership();
        let node_certificate = membership.credentials.certificate_pem.clone();
        let ca = membership.credentials.ca_pem.clone();
        let other_ca = CertificateAuthority::create("c").unwrap().certificate_pem;
        // Any second certificate can stand for the cross-signed one.
        membership.credentials.certificate_pem.push_str(&other_ca);
        // The only CA has signed the node's certificate, as after a rotation.
        let rotated = with_ca_bundle(&membership, &ca_bundle(8, &ca)).unwrap().credentials;
        assert_eq!(rotated.ca_pem, ca);
        assert_eq!(rotated.certificate_pem, node_certificate.trim_end());
        // The only CA has not signed it, as after the restore of a backup from before the rotation.
        let restored = with_ca_bundle(&membership, &ca_bundle(8, &other_ca)).unwrap();
        let kept = restored.credentials.certificate_pem;
        assert_eq!(kept, membership.credentials.certificate_pem);
    }
}
