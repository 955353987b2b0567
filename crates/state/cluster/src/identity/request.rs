//! Reads certificate requests (PKCS #10), which come from peers that are not trusted yet.

use rcgen::SubjectPublicKeyInfo;
use rustls::pki_types::CertificateSigningRequestDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::error::X509Error;
use x509_parser::oid_registry::{OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA};
use x509_parser::prelude::{FromDer, X509CertificationRequest};
use x509_parser::x509::AttributeTypeAndValue;

/// Why a certificate request was refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    #[error("Could not parse certificate signing request")]
    Malformed,
    #[error("The requested signature algorithm is not supported")]
    Algorithm,
    #[error("Invalid CSR signature")]
    Signature,
}

/// The public key of a certificate request (PEM), whose signature shows that the requester has the
/// private one. The names and extensions that it asks for are ignored.
pub(crate) fn requested_key(pem: &str) -> Result<SubjectPublicKeyInfo, RequestError> {
    let der = CertificateSigningRequestDer::from_pem_slice(pem.as_bytes());
    key_in(&der.map_err(|_| RequestError::Malformed)?)
}

/// The user that a certificate request names.
#[derive(Debug, PartialEq, Eq)]
pub struct RequestedUser {
    /// The common name; empty if there is none.
    pub name: String,
    /// The organizations.
    pub groups: Vec<String>,
}

/// The user that a certificate request (PEM) names. Nothing vouches for it.
///
/// # Errors
/// When the request is malformed, or has a wrong signature. One of an unknown algorithm passes:
/// other signers may know it.
pub fn requested_user(pem: &[u8]) -> Result<RequestedUser, RequestError> {
    let der = CertificateSigningRequestDer::from_pem_slice(pem);
    let der = der.map_err(|_| RequestError::Malformed)?;
    let (_, request) =
        X509CertificationRequest::from_der(&der).map_err(|_| RequestError::Malformed)?;
    if matches!(key_in(&der), Err(RequestError::Signature)) {
        return Err(RequestError::Signature);
    }
    let subject = &request.certification_request_info.subject;
    let text = |attribute: &AttributeTypeAndValue<'_>| attribute.as_str().ok().map(str::to_owned);
    let name = subject.iter_common_name().find_map(text).unwrap_or_default();
    Ok(RequestedUser { name, groups: subject.iter_organization().filter_map(text).collect() })
}

fn key_in(der: &[u8]) -> Result<SubjectPublicKeyInfo, RequestError> {
    let (_, request) =
        X509CertificationRequest::from_der(der).map_err(|_| RequestError::Malformed)?;
    // With SHA-1, the library would also accept RSA keys of 1,024 bits.
    if [OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA].contains(&request.signature_algorithm.algorithm) {
        return Err(RequestError::Algorithm);
    }
    request.verify_signature().map_err(|error| match error {
        X509Error::SignatureUnsupportedAlgorithm => RequestError::Algorithm,
        _ => RequestError::Signature,
    })?;
    SubjectPublicKeyInfo::from_der(request.certification_request_info.subject_pki.raw)
        .map_err(|_| RequestError::Algorithm)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::path::Path;

    use pontoon_store::{DetachedState, Range};
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use rcgen::{
        CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ED25519,
        PublicKeyData,
    };
    use rustls::pki_types::CertificateDer;
    use x509_parser::prelude::{ParsedExtension, X509Certificate};

    use super::*;
    use crate::identity::NodeRole;
    use crate::identity::ca::{CertificateAuthority, Subject};
    use crate::identity::certificate::CertificateRequest;
    use crate::records::{CLUSTER_KEY, ClusterRecord};

    const ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
    /// The backups of the releases, with their CAs.
    const RELEASED: [&str; 2] = [
        concat!(env!("CARGO_MANIFEST_DIR"), "/../../app/pontoon/tests/data/0.1.0.snap"),
        concat!(env!("CARGO_MANIFEST_DIR"), "/../../app/pontoon/tests/data/0.2.0.snap"),
    ];
    /// A request for an RSA key, made by `openssl req -new -newkey rsa:2048`.
    const RSA_REQUEST: &str = "-----BEGIN CERTIFICATE REQUEST-----
MIICUTCCATkCAQAwDDEKMAgGA1UEAwwBbjCCASIwDQYJKoZIhvcNAQEBBQADggEP
ADCCAQoCggEBAJdPPUnQtLaiPHNsXlvXVxK+CsxRS0tZo0HcdPhqF2hnbYF5rh6B
AaIHQoSEmwivleddmg43JGvT0iO9iKzLZvxE5YSgr5pRFa5A7DKChscWsmnvZqS8
/m0dmbv0hVc63Tk1YB+qGviWd4MBNIYSuLsqdujryOeiP38IYiy94TFS1nABesq+
C0S5KnR/CdhUD6IIjfIX823O97OLBm83+n75Mm2pJSAW0fEr9pJIYifv63HuWcpq
klZH8rmywGMXx6+rVWzExS9/vcjB4Su2CD07ppSk26/NsNl1wvJQ9uVBQz1A7r82
MQeVisLQlPkbxy8E35BtlexLFlpWrEwvKN8CAwEAAaAAMA0GCSqGSIb3DQEBCwUA
A4IBAQAfTpMMZeAeKIoc+ZXmlY7y9/kEehHDQDiJ6uclQb7udDwJbJIBczyrN6we
m4QSzUKNecuYiNgOzmAaV3b7G3CUi6DC8TKSejFKUoRSkYIRJ2aFEzcB7HXWXKGK
4EhR8G07WBNXJJPoJmv03oc7W8ylBlLUwe/Fpq00NDuo4Gn7gDeeVOafkNMET1UO
cREIzfei+dV6J+zdr8HbNbaEHD9vhtqRwUVtSjs+u8Mzts/qREOte1FxZ/3lyrD7
dvnvwlWWimHZVRZXH9sHY94NUIYYl+UKkh2gzx9l45HTXzTNL64MYVbAuw/4D+I1
7aFJUNR40mUMLH/3W969TKmjnB76
-----END CERTIFICATE REQUEST-----";

    /// The same with `-newkey rsa:1024 -sha1`.
    const WEAK_REQUEST: &str = "-----BEGIN CERTIFICATE REQUEST-----
MIIBSzCBtQIBADAMMQowCAYDVQQDDAFuMIGfMA0GCSqGSIb3DQEBAQUAA4GNADCB
iQKBgQCb6JrPc3lB1KDmSNdVF2M9ECOCyMTXFkTCyVEbp8GfKX9oKEE0oUAWduIY
C11KDdNGz0cd3Wwp3X6S+qbmTeF0uJZKyDGa9AWpBli2H3VIdNEO++U+e1RHDZDm
DAcdEb/g0M8mGDyWUUJX8IqdQZwx6vC4cIgaV28+kFGt4p+LlwIDAQABoAAwDQYJ
KoZIhvcNAQEFBQADgYEAR9YKigZLvSOT5ajOuSt6fqB+OuVNxUNmjjTL2p3BGotD
Ycmnw7wC0ZlnTM3/iIVEhv9xEyZN/ljT7EIZ8+f2//28IzaWtV/gI7jWSJAfTua7
4l8g80wKgAK3Ms84ZHkED/S4t/8QkTTYagS8Ln5yTO3kps7dg0axAjutoB51zq8=
-----END CERTIFICATE REQUEST-----";

    fn node(role: NodeRole) -> Subject<'static> {
        Subject::Node {
            name: "n1",
            node_id: 0x1f,
            role,
            address: ADDRESS.into(),
            kubernetes_ip: Ipv4Addr::new(10, 96, 0, 1),
            cluster: "c",
        }
    }

    fn der(certificate_pem: &str) -> Vec<u8> {
        CertificateDer::from_pem_slice(certificate_pem.as_bytes()).unwrap().to_vec()
    }

    /// A certificate (DER) that the CA signs for the key of a request (PEM).
    fn signed(ca: &CertificateAuthority, request: &str, subject: &Subject<'_>) -> Vec<u8> {
        der(&ca.sign(request, subject).unwrap())
    }

    fn ca_in(backup: &str) -> CertificateAuthority {
        let state = DetachedState::from_snapshot(Path::new(backup)).unwrap();
        let record = state.range(&Range::key(CLUSTER_KEY)).unwrap().kvs[0].value.clone();
        serde_json::from_slice::<ClusterRecord>(&record).unwrap().ca
    }

    /// The identifier of the CA's key: its own in a CA's certificate, and the issuer's in another.
    fn authority_key<'a>(certificate: &X509Certificate<'a>) -> &'a [u8] {
        let found = certificate.extensions().iter().find_map(|e| match e.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) if certificate.is_ca() => Some(id.0),
            ParsedExtension::AuthorityKeyIdentifier(id) => Some(id.key_identifier.as_ref()?.0),
            _ => None,
        });
        found.unwrap()
    }

    #[test]
    fn certificates_have_the_requested_key_and_the_names_of_their_subject_and_ca() {
        let subjects = [
            (node(NodeRole::Manager), "CN=n1, O=c, OU=pontoon-manager, serialNumber=1f"),
            (node(NodeRole::Worker), "CN=n1, O=c, OU=pontoon-worker, serialNumber=1f"),
            (Subject::Admin, "CN=admin, O=system:masters"),
            (Subject::User { name: "zoë", group: Some("dev") }, "CN=zoë, O=dev"),
            (Subject::User { name: "zoë", group: None }, "CN=zoë"),
        ];
        let request = CertificateRequest::create().unwrap().request_pem;
        let key = requested_key(&request).unwrap().subject_public_key_info();
        let new = CertificateAuthority::create("c").unwrap();
        for ca in RELEASED.map(ca_in).into_iter().chain([new]) {
            let own = der(&ca.certificate_pem);
            let (_, own) = X509Certificate::from_der(&own).unwrap();
            for (subject, name) in &subjects {
                let certificate = signed(&ca, &request, subject);
                let (_, parsed) = X509Certificate::from_der(&certificate).unwrap();
                assert_eq!(parsed.subject().to_string(), *name);
                assert_eq!(parsed.issuer().as_raw(), own.subject().as_raw());
                assert_eq!(parsed.public_key().raw, key);
                assert_eq!(authority_key(&parsed), authority_key(&own));
            }
        }
    }

    /// The bytes with one to three changed bits.
    fn damage(bytes: &[u8], random: &mut StdRng) -> Vec<u8> {
        let mut damaged = bytes.to_vec();
        for _ in 0..random.random_range(1..=3) {
            damaged[random.random_range(0..bytes.len())] ^= 1_u8 << random.random_range(0..8_u32);
        }
        damaged
    }

    #[test]
    fn requests_must_be_signed_with_their_key() {
        let mut random = StdRng::seed_from_u64(2);
        for algorithm in [&PKCS_ECDSA_P256_SHA256, &PKCS_ECDSA_P384_SHA384, &PKCS_ED25519] {
            let key = KeyPair::generate_for(algorithm).unwrap();
            let request = CertificateParams::default().serialize_request(&key).unwrap();
            let request: &[u8] = request.der();
            let public_key = |der: &[u8]| key_in(der).map(|key| key.subject_public_key_info());
            assert_eq!(public_key(request), Ok(key.subject_public_key_info()));
            let (last, others) = request.split_last().unwrap();
            let forged = [others, &[last ^ 1]].concat();
            assert_eq!(public_key(&forged), Err(RequestError::Signature), "{algorithm:?}");
            for length in 0..request.len() {
                assert_eq!(public_key(&request[..length]), Err(RequestError::Malformed));
            }
            // The signature does not cover the bytes around it, so some damage does not matter.
            for _ in 0..50 {
                if let Ok(found) = public_key(&damage(request, &mut random)) {
                    assert_eq!(found, key.subject_public_key_info());
                }
            }
        }
    }

    #[test]
    fn a_request_of_openssl_is_signed_and_a_weak_or_empty_one_refused() {
        assert_eq!(requested_key(WEAK_REQUEST).err(), Some(RequestError::Algorithm));
        let ca = CertificateAuthority::create("c").unwrap();
        let certificate = signed(&ca, RSA_REQUEST, &Subject::Admin);
        let (_, parsed) = X509Certificate::from_der(&certificate).unwrap();
        let requested = requested_key(RSA_REQUEST).unwrap();
        assert_eq!(requested.subject_public_key_info(), parsed.public_key().raw);
        let error = ca.sign("", &Subject::Admin).unwrap_err();
        let text = crate::rpc::error_chain(&error);
        assert!(text.ends_with(": Could not parse certificate signing request"), "{text}");
    }
}
