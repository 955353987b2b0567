//! When a context's credentials expire, and how to renew them.

use std::time::Duration;

use jiff::Timestamp;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, RootCertStore};

use crate::client::kubeconfig::ClusterContext;

const KUBECONFIG_ADVICE: &str = "create a new kubeconfig on a manager with `pontoon user add NAME \
                                 --file FILE`, or with `pontoon kubeconfig` for the administrator";

/// When the credentials expire and what to do then, if that is before this time.
pub(super) fn expiry_before(
    context: &ClusterContext,
    time: Timestamp,
) -> Option<(Timestamp, String)> {
    let Some(login) = &context.login else {
        let end = certificate_end_before(context.certificate.as_deref()?, time)?;
        return Some((end, KUBECONFIG_ADVICE.to_owned()));
    };
    let end = login.expires.filter(|end| *end < time)?;
    Some((end, login.renewal_advice(&context.name)))
}

/// rustls checks the dates before anything else, which saves the client a second X.509 parser.
fn certificate_end_before(pem: &[u8], time: Timestamp) -> Option<Timestamp> {
    let der = CertificateDer::from_pem_slice(pem).ok()?;
    let certificate = ParsedCertificate::try_from(&der).ok()?;
    let time = UnixTime::since_unix_epoch(Duration::from_secs(time.as_second().try_into().ok()?));
    let roots = RootCertStore::empty();
    match verify_server_cert_signed_by_trust_anchor(&certificate, &roots, &[], time, &[]) {
        Err(Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => {
            Timestamp::from_second(not_after.as_secs().try_into().ok()?).ok()
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CERTIFICATE: &[u8] = b"-----BEGIN CERTIFICATE-----
MIIBETCBxKADAgECAhRKHR8tbCJn5HrAUT7TMsTCO70tRDAFBgMrZXAwDTELMAkG
A1UEAwwCY2kwHhcNMjcwMTAyMjA1NDI5WhcNMjgwMTAyMjA1NDI5WjANMQswCQYD
VQQDDAJjaTAqMAUGAytlcAMhABXRTpHgKPT1S2vQQzbYVATVJpK8aueqhAksjxrq
fr4dozYwNDATBgNVHSUEDDAKBggrBgEFBQcDAjAdBgNVHQ4EFgQUhJh8IC48ZATj
XNpDK5bwu0jqgvswBQYDK2VwA0EA33rGk6itjkUbma+rrkhp1JshOClwbteaA0Tx
sp1ccrYDrvcwHrKthugyu5KrDMhZFHZSdeRAP/2DA1GSpVs9DQ==
-----END CERTIFICATE-----
";

    #[test]
    fn the_end_of_a_client_certificate_is_read() {
        let end: Timestamp = "2028-01-02T20:54:29Z".parse().unwrap();
        assert_eq!(certificate_end_before(CERTIFICATE, Timestamp::MAX), Some(end));
        assert_eq!(certificate_end_before(CERTIFICATE, end), None);
        assert_eq!(certificate_end_before(b"garbage", Timestamp::MAX), None);
    }
}
