//! Renewal of a certificate that expired while its node was off, or is not valid yet: the node
//! proves that it has the certificate's key. Possible for a limited time after the expiry.

use std::net::SocketAddr;
use std::time::Duration;

use http::Method;
use jiff::Timestamp;
use rcgen::PublicKeyData;
use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, UnixTime, pem::PemObject};
use rustls::server::WebPkiClientVerifier;
use serde::{Deserialize, Serialize};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::identity::ca::EXPIRED_RENEWAL_DAYS;
use crate::identity::certificate::{CertificateRequest, CertifiedPeer, certificates};
use crate::identity::request::requested_key;
use crate::membership::Membership;
use crate::records::ClusterRecords;
use crate::rpc::{RpcError, client, error_chain};
use crate::signing::{RenewResponse, sign_until};

/// The request of the node.
#[derive(Serialize, Deserialize)]
pub struct ExpiredCertificateRequest {
    /// The expired certificate.
    pub certificate_pem: String,
    /// A certificate request (CSR) that is signed with the expired certificate's key. A replay is
    /// useless: the new certificate needs the same key.
    pub request_pem: String,
}

/// Requests a renewal from the managers, one after the other. Returns the membership with the new
/// certificate.
///
/// # Errors
/// The manager's error, or that no manager can be reached.
pub async fn request_renewal(membership: &Membership) -> Result<Membership, RpcError> {
    let credentials = &membership.credentials;
    let request =
        CertificateRequest::with_key(&credentials.key_pem).map_err(|e| RpcError::internal(&e))?;
    let body = ExpiredCertificateRequest {
        certificate_pem: credentials.certificate_pem.clone(),
        request_pem: request.request_pem,
    };
    let mut last_error = RpcError::unavailable("no manager is known");
    for manager in membership.managers.iter().filter(|m| m.name != membership.node) {
        match request_from(manager.address, &credentials.ca_pem, &body).await {
            Ok(response) => {
                let mut renewed = membership.clone();
                (renewed.role, renewed.raft_id) = (response.role, response.raft_id);
                renewed.credentials.certificate_pem = response.certificate_pem;
                return Ok(renewed);
            }
            // The manager has no quorum or cannot be reached, so try the next one.
            Err(error) if error.status >= 500 => last_error = error,
            // All managers would refuse the request for the same reason.
            Err(error) => return Err(error),
        }
    }
    Err(last_error)
}

async fn request_from(
    manager: SocketAddr,
    ca_pem: &str,
    body: &ExpiredCertificateRequest,
) -> Result<RenewResponse, RpcError> {
    let ca_pem = Some(ca_pem);
    client::call_without_certificate(manager, ca_pem, Method::POST, "/v1/revive", body).await
}

/// Handles the request on a manager.
///
/// # Errors
/// When the certificate is not from this cluster, does not match the request's key, expired too
/// long ago, or belongs to a removed node.
pub async fn handle_request(
    records: &ClusterRecords,
    ca_pem: &str,
    request: &ExpiredCertificateRequest,
    now: i64,
) -> Result<RenewResponse, RpcError> {
    let (peer, end) = check(ca_pem, request, now)?;
    records.authorize_node(&peer).await?;
    let cluster = records.cluster().await?;
    let newest = records.node(&peer.name, pontoon_store::Read::Linearizable).await?;
    let node = newest.filter(|node| node.matches_certificate(&peer));
    let node = node.ok_or_else(|| crate::records::no_such_node(&peer.name))?;
    // This manager's clock may be behind. If the new certificate ended before the old one, the
    // right time could find it expired for too long.
    let end = u64::try_from(end).unwrap_or_default();
    let certificate_pem = sign_until(&cluster, &node, &request.request_pem, end)?;
    tracing::info!(node = peer.name, "renewed a certificate that was out of date");
    Ok(RenewResponse { certificate_pem, role: node.role, raft_id: node.raft_id })
}

/// Authenticates the node: it must have the key of a certificate that has not expired long ago.
/// Also returns the end of that certificate's validity.
fn check(
    ca_pem: &str,
    request: &ExpiredCertificateRequest,
    now: i64,
) -> Result<(CertifiedPeer, i64), RpcError> {
    let invalid = |e: &(dyn std::error::Error + 'static)| {
        RpcError::forbidden(format!("renew an expired certificate: {}", error_chain(e)))
    };
    let leaf = CertificateDer::from_pem_slice(request.certificate_pem.as_bytes());
    let leaf = leaf.map_err(|e| invalid(&e))?;
    let (_, certificate) = X509Certificate::from_der(&leaf).map_err(|e| invalid(&e))?;
    let expired_at = certificate.validity().not_after.timestamp();
    // Everything but the dates must be right, so verify the certificate as of the last second of
    // its validity.
    verify(ca_pem, &leaf, expired_at).map_err(|e| invalid(&*e))?;
    // The request's signature shows that the node has this key.
    let key = requested_key(&request.request_pem).map_err(|e| invalid(&e))?;
    if key.subject_public_key_info() != certificate.public_key().raw {
        return Err(RpcError::forbidden(
            "renew an expired certificate: the request is not signed with the certificate's key",
        ));
    }
    let peer = CertifiedPeer::of(&leaf).map_err(|e| invalid(&e))?;
    if peer.role.is_none() {
        return Err(RpcError::forbidden(
            "renew an expired certificate: it is not a node's certificate",
        ));
    }
    if now > expired_at + EXPIRED_RENEWAL_DAYS * 24 * 3600 {
        let name = &peer.name;
        return Err(RpcError::forbidden(format!(
            "the certificate of node {name} expired more than {EXPIRED_RENEWAL_DAYS} days ago, at {}: \
             if the clocks are right, run `pontoon node rm {name} --force` on a manager and `pontoon leave --force` on {name}, then join again",
            Timestamp::from_second(expired_at).unwrap_or_default()
        )));
    }
    Ok((peer, expired_at))
}

/// Verifies a client certificate as of a given time, in seconds since the epoch.
fn verify(
    ca_pem: &str,
    leaf: &CertificateDer<'_>,
    time: i64,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let mut roots = RootCertStore::empty();
    for ca in certificates(ca_pem)? {
        roots.add(ca)?;
    }
    let provider = crate::tls::provider();
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider).build()?;
    let time = UnixTime::since_unix_epoch(Duration::from_secs(u64::try_from(time)?));
    verifier.verify_client_cert(leaf, &[], time)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::NodeRole;
    use crate::identity::ca::{CertificateAuthority, Subject};
    use std::net::Ipv4Addr;

    const DAY: i64 = 24 * 3600;

    /// A certificate (PEM) for the key of this request: of a node with this role, or, with `None`,
    /// of an administrator.
    fn signed(
        ca: &CertificateAuthority,
        request: &CertificateRequest,
        role: Option<NodeRole>,
    ) -> String {
        let node = |role| Subject::Node {
            name: "n1",
            node_id: 7,
            role,
            address: "192.0.2.1".parse().unwrap(),
            kubernetes_ip: Ipv4Addr::new(10, 96, 0, 1),
            cluster: "c",
        };
        let subject = role.map_or(Subject::Admin, node);
        ca.sign(&request.request_pem, &subject).unwrap()
    }

    /// The result of the check this many days after the certificate has expired.
    fn check_after(
        ca: &CertificateAuthority,
        request: &ExpiredCertificateRequest,
        days: i64,
    ) -> Result<CertifiedPeer, String> {
        let leaf = CertificateDer::from_pem_slice(request.certificate_pem.as_bytes()).unwrap();
        let (_, certificate) = X509Certificate::from_der(&leaf).unwrap();
        let now = certificate.validity().not_after.timestamp() + days * DAY;
        check(&ca.certificate_pem, request, now)
            .map(|(peer, _)| peer)
            .map_err(|error| error.message)
    }

    #[test]
    fn the_owner_of_an_expired_certificate_can_renew_it_for_a_while() {
        let ca = CertificateAuthority::create("c").unwrap();
        let join_request = CertificateRequest::create().unwrap();
        let certificate_pem = signed(&ca, &join_request, Some(NodeRole::Worker));
        let request_pem = CertificateRequest::with_key(&join_request.key_pem).unwrap().request_pem;
        let request = ExpiredCertificateRequest { certificate_pem, request_pem };
        // The first is before the certificate's validity, and the next two are within it.
        for days in [-455, -60, -1, 1, EXPIRED_RENEWAL_DAYS - 1] {
            let peer = check_after(&ca, &request, days).unwrap();
            assert_eq!((peer.name.as_str(), peer.node_id), ("n1", Some(7)), "{days}");
        }
        let late = check_after(&ca, &request, EXPIRED_RENEWAL_DAYS + 1).unwrap_err();
        assert!(late.contains("30 days") && late.contains("pontoon leave --force"), "{late}");
    }

    #[test]
    fn a_renewal_does_not_end_before_the_certificate_that_it_replaces() {
        let ca = CertificateAuthority::create("c").unwrap();
        let request = CertificateRequest::create().unwrap();
        let end_of = |end: i64| {
            let pem = ca.sign_until(&request.request_pem, &Subject::Admin, end.unsigned_abs());
            let der = certificates(&pem.unwrap()).unwrap().remove(0);
            X509Certificate::from_der(&der).unwrap().1.validity().not_after.timestamp()
        };
        let now = Timestamp::now().as_second();
        assert_eq!(end_of(now + 900 * DAY), now + 900 * DAY);
        assert!(end_of(now - DAY) > now + 300 * DAY);
    }

    #[test]
    fn others_cannot_renew_an_expired_certificate() {
        let (ca, other_ca) = (
            CertificateAuthority::create("c").unwrap(),
            CertificateAuthority::create("c").unwrap(),
        );
        let (request, thief) =
            (CertificateRequest::create().unwrap(), CertificateRequest::create().unwrap());
        // The renewal of this certificate by the owner of the key in `request`.
        let renewal = |certificate_pem| ExpiredCertificateRequest {
            certificate_pem,
            request_pem: CertificateRequest::with_key(&request.key_pem).unwrap().request_pem,
        };
        let stolen = ExpiredCertificateRequest {
            certificate_pem: signed(&ca, &request, Some(NodeRole::Manager)),
            request_pem: thief.request_pem,
        };
        let refused = check_after(&ca, &stolen, 1).unwrap_err();
        assert!(refused.contains("not signed with the certificate's key"), "{refused}");
        let foreign = renewal(signed(&other_ca, &request, Some(NodeRole::Worker)));
        assert!(check_after(&ca, &foreign, 1).is_err(), "it is from another CA");
        let admin = renewal(signed(&ca, &request, None));
        assert!(check_after(&ca, &admin, 1).unwrap_err().contains("not a node's"));
        for garbage in ["", "hello", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----"]
        {
            let request = renewal(garbage.to_owned());
            assert!(check(&ca.certificate_pem, &request, 0).is_err(), "{garbage:?}");
        }
    }
}
