//! Keys, certificate requests and self-signed certificates.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use instant_acme::CertificateIdentifier;
use jiff::Timestamp;
use pontoon_acme_state::failure::Failure;
use rcgen::{CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

const SELF_SIGNED_LIFETIME: Duration = Duration::from_hours(365 * 24);
/// A self-signed certificate is valid from so long ago, for clients whose clock is behind.
const BACKDATING: Duration = Duration::from_hours(1);

/// A key for an account: PKCS #8 in base64.
///
/// # Errors
/// When the machine has no randomness.
pub fn new_account_key() -> Result<String, Failure> {
    Ok(BASE64_STANDARD.encode(
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(failed)?.serialize_der(),
    ))
}

/// A key for a certificate: ECDSA P-256 in PEM.
///
/// # Errors
/// When the machine has no randomness.
pub fn new_certificate_key() -> Result<String, Failure> {
    Ok(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(failed)?.serialize_pem())
}

/// A self-signed certificate and its key, both in PEM. It cannot sign others, so a client that
/// trusts it trusts these hosts alone.
///
/// # Errors
/// When a host is not in ASCII.
pub fn self_signed(hosts: &[String], now: Timestamp) -> Result<(String, String), Failure> {
    let mut params = CertificateParams::new(hosts).map_err(failed)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, "Pontoon self-signed");
    params.is_ca = IsCa::ExplicitNoCa;
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let since_epoch = Duration::from_secs(now.as_second().unsigned_abs());
    params.not_before = rcgen::date_time_ymd(1970, 1, 1) + since_epoch - BACKDATING;
    params.not_after = params.not_before + SELF_SIGNED_LIFETIME;
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(failed)?;
    Ok((params.self_signed(&key).map_err(failed)?.pem(), key.serialize_pem()))
}

/// A certificate request (DER) for a key in PEM.
pub(crate) fn request(hosts: &[String], key: &str) -> Result<Vec<u8>, Failure> {
    let mut params = CertificateParams::new(hosts).map_err(failed)?;
    params.distinguished_name = DistinguishedName::new();
    let key = KeyPair::from_pem(key).map_err(failed)?;
    Ok(params.serialize_request(&key).map_err(failed)?.der().to_vec())
}

/// How ARI names the first certificate of a chain in PEM. `None` if it has no issuer's key id.
#[must_use]
pub fn certificate_id(chain: &[u8]) -> Option<String> {
    let certificate = CertificateDer::from_pem_slice(chain).ok()?;
    Some(CertificateIdentifier::try_from(&certificate).ok()?.to_string())
}

fn failed(error: rcgen::Error) -> Failure {
    Failure::refused(format!("cannot make a key or a certificate: {error}"))
}
