//! Verifies servers by roots, and by a list of their own certificates.

use std::io;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, DigitallySignedStruct, Error, OtherError, RootCertStore, SignatureScheme,
};

/// Accepts certificates that chain to a root or are in the list. Either must be valid at present,
/// and for the server's name.
#[derive(Debug)]
pub(crate) struct KnownCertificates {
    pub(crate) roots: Arc<RootCertStore>,
    pub(crate) servers: Vec<CertificateDer<'static>>,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for KnownCertificates {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let (parsed, all) = (ParsedCertificate::try_from(own)?, self.algorithms.all);
        let is_listed = self.servers.iter().any(|known| known.as_ref() == own.as_ref());
        let roots = &self.roots;
        match verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, all) {
            // The dates are checked first, so they are right if the error is another one.
            Err(error) if !is_listed || is_about_dates(&error) => return Err(explain(error)),
            _ => verify_server_name(&parsed, name)?,
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Says what to do about a certificate that other clients may accept. The library's own errors for
/// these are a code word, or a kilobyte of object identifiers.
fn explain(error: Error) -> Error {
    let advice = match &error {
        Error::InvalidCertificate(CertificateError::Other(OtherError(cause)))
            if cause.downcast_ref() == Some(&webpki::Error::CaUsedAsEndEntity) =>
        {
            "the server's certificate has CA:TRUE; issue it with CA:FALSE, or add that very \
             certificate to the trusted ones"
        }
        Error::InvalidCertificate(
            CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        ) => {
            "a certificate of the server has an unsupported signature; sign it with Ed25519, or \
             with RSA, P-256, P-384 or P-521 and SHA-256, SHA-384 or SHA-512"
        }
        _ => return error,
    };
    // It begins like the library's own errors, after which callers add their advice.
    let message = format!("invalid peer certificate: {advice}");
    Error::Other(OtherError(Arc::new(io::Error::other(message))))
}

fn is_about_dates(error: &Error) -> bool {
    matches!(
        error,
        Error::InvalidCertificate(
            CertificateError::Expired
                | CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYet
                | CertificateError::NotValidYetContext { .. }
        )
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};

    use super::*;

    /// A self-signed certificate as `openssl req -x509` makes it, for the 2020s.
    fn self_signed() -> CertificateDer<'static> {
        let mut params = CertificateParams::new(["registry".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(2030, 1, 1);
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
    }

    #[test]
    fn a_listed_certificate_counts_for_its_name_and_its_time() {
        let (listed, other) = (self_signed(), self_signed());
        let mut roots = RootCertStore::empty();
        roots.add(listed.clone()).unwrap();
        let known = KnownCertificates {
            roots: Arc::new(roots),
            servers: vec![listed.clone()],
            algorithms: crate::tls::provider().signature_verification_algorithms,
        };
        for (certificate, name, year, refusal) in [
            (&listed, "registry", 2025, None),
            (&listed, "other", 2025, Some("NotValidForName")),
            (&listed, "registry", 2031, Some("Expired")),
            (&listed, "registry", 2019, Some("NotValidYet")),
            (&other, "registry", 2025, Some("CA:TRUE")),
        ] {
            let now = UnixTime::since_unix_epoch(Duration::from_secs((year - 1970) * 31_557_600));
            let name = ServerName::try_from(name).unwrap();
            let result = known.verify_server_cert(certificate, &[], &name, &[], now);
            let shown = format!("{result:?}");
            assert!(shown.contains(refusal.unwrap_or("Ok(")), "{name:?} in {year}: {shown}");
        }
    }
}
