//! The certificates in Secrets of the type `kubernetes.io/tls`.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::extensions::GeneralName;
use x509_parser::time::ASN1Time;

use crate::table::{Certificate, wildcard_of};

/// What a certificate says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateInfo {
    /// Its DNS names, in lower case.
    pub names: Vec<String>,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    /// The issuer's organization, or else its common name.
    pub issuer: String,
    pub is_self_signed: bool,
}

impl CertificateInfo {
    /// Whether clients accept it for this host, or it has this wildcard.
    #[must_use]
    pub fn covers(&self, host: &str) -> bool {
        let wildcard = wildcard_of(host);
        self.names.iter().any(|name| name == host || Some(name) == wildcard.as_ref())
    }
}

impl Certificate {
    /// The certificate in a Secret, if it has one.
    #[must_use]
    pub fn of(secret: &Secret) -> Option<Self> {
        let text = |key: &str| {
            Some(pontoon_text::decode_lossy(&secret.data.as_ref()?.get(key)?.0).into_owned())
        };
        Some(Self { chain: text("tls.crt")?, key: text("tls.key")? })
    }

    /// The certificate as a server uses it.
    ///
    /// # Errors
    /// When chain or key are malformed, or do not belong together.
    pub fn load(&self) -> Result<CertifiedKey, String> {
        let chain =
            CertificateDer::pem_slice_iter(self.chain.as_bytes()).collect::<Result<Vec<_>, _>>();
        let chain = chain.ok().filter(|chain| !chain.is_empty());
        let chain = chain.ok_or("tls.crt has no certificate in the PEM format")?;
        let key = PrivateKeyDer::from_pem_slice(self.key.as_bytes())
            .map_err(|_| "tls.key has no private key in the PEM format without a passphrase")?;
        let key = rustls::crypto::ring::sign::any_supported_type(&key).map_err(
            |_| "tls.key is not RSA with 2048 to 4096 bits, ECDSA with P-256 or P-384, or Ed25519",
        )?;
        let certified = CertifiedKey::new(chain, key);
        match certified.keys_match() {
            Err(rustls::Error::InconsistentKeys(rustls::InconsistentKeys::KeyMismatch)) => {
                Err("tls.key is not the key of the first certificate in tls.crt".to_owned())
            }
            // It is for clients to judge a certificate that rustls cannot parse.
            _ => Ok(certified),
        }
    }
}

/// Reads the certificate in a Secret.
///
/// # Errors
/// When a server cannot use it, with the reason.
pub fn inspect(secret: &Secret) -> Result<CertificateInfo, String> {
    let certificate = Certificate::of(secret).ok_or("it lacks tls.crt or tls.key")?;
    certificate.load()?;
    describe(&certificate)
}

/// Reads a certificate without its key, which takes much longer.
///
/// # Errors
/// When it is malformed.
pub fn describe(certificate: &Certificate) -> Result<CertificateInfo, String> {
    let first = CertificateDer::from_pem_slice(certificate.chain.as_bytes());
    let first = first.map_err(|error| error.to_string())?;
    let (_, certificate) = x509_parser::parse_x509_certificate(&first)
        .map_err(|error| format!("tls.crt is malformed: {error}"))?;
    let alternatives = certificate.subject_alternative_name().ok().flatten();
    let names = alternatives.iter().flat_map(|all| &all.value.general_names);
    let names = names.filter_map(|name| match name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        _ => None,
    });
    let time = |time: ASN1Time| Timestamp::from_second(time.timestamp()).unwrap_or(Timestamp::MAX);
    let issuer = certificate.issuer();
    let issuer_name = issuer.iter_organization().chain(issuer.iter_common_name()).next();
    Ok(CertificateInfo {
        names: names.collect(),
        not_before: time(certificate.validity().not_before),
        not_after: time(certificate.validity().not_after),
        issuer: issuer_name.and_then(|name| name.as_str().ok()).unwrap_or_default().to_owned(),
        is_self_signed: issuer.as_raw() == certificate.subject().as_raw(),
    })
}

#[cfg(test)]
mod tests {
    use k8s_openapi::ByteString;

    use super::*;

    fn secret(chain: &str, key: &str) -> Secret {
        let data = [("tls.crt", chain), ("tls.key", key)];
        let data = data.map(|(name, text)| (name.to_owned(), ByteString(text.into())));
        Secret { data: Some(data.into()), ..Secret::default() }
    }

    #[test]
    fn a_certificate_is_read_or_refused_by_cause() {
        let new = || rcgen::generate_simple_self_signed(["*.Example.com".to_owned()]).unwrap();
        let (chain, key) = {
            let made = new();
            (made.cert.pem(), made.signing_key.serialize_pem())
        };
        let from_windows = format!("\u{feff}{}", chain.replace('\n', "\r\n"));
        let info = inspect(&secret(&from_windows, &key)).unwrap();
        assert!(
            info.is_self_signed && info.covers("a.example.com") && info.covers("*.example.com")
        );
        assert!(!info.covers("example.com") && !info.covers("a.b.example.com"));
        let other_key = new().signing_key.serialize_pem();
        for (chain, key, cause) in [
            (&chain, &other_key, "not the key"),
            (&key, &key, "no certificate"),
            (&chain, &chain, "no private key"),
        ] {
            assert!(inspect(&secret(chain, key)).unwrap_err().contains(cause), "{cause}");
        }
    }
}
