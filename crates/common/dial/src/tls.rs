//! TLS for clients: the handshake, and which server certificates are trusted.

mod known;
#[cfg(test)]
mod openssl_tests;
mod signatures;

use std::io;
use std::sync::{Arc, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use self::known::KnownCertificates;
use self::signatures::ALGORITHMS;

/// Which server certificates a client accepts.
#[derive(Clone, Debug)]
pub enum Trust {
    /// Any certificate. The connection is encrypted but not authenticated.
    Any,
    /// Certificates that chain to these roots.
    Roots(Arc<RootCertStore>),
    /// Certificates that chain to these roots, and these very certificates. A self-signed one often
    /// claims to be a CA's, and a server cannot use such a certificate otherwise.
    RootsAndServers(Arc<RootCertStore>, Vec<CertificateDer<'static>>),
}

impl Trust {
    /// Trusts the roots in a PEM file.
    ///
    /// # Errors
    /// If the file is malformed.
    pub fn from_pem(pem: &[u8]) -> io::Result<Self> {
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(pem) {
            roots.add(certificate.map_err(io::Error::other)?).map_err(io::Error::other)?;
        }
        Ok(Self::Roots(Arc::new(roots)))
    }

    /// Trusts the certificates in a `caBundle` of Kubernetes, both as roots and as those of
    /// servers. An empty one stands for this machine's roots.
    ///
    /// # Errors
    /// If there is no certificate to trust.
    pub async fn of_bundle(pem: &[u8]) -> io::Result<Self> {
        if pem.is_empty() {
            return Ok(Self::RootsAndServers(system_roots().await?, Vec::new()));
        }
        let certificates =
            Vec::from_iter(CertificateDer::pem_slice_iter(pem).map_while(Result::ok));
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().cloned());
        if roots.is_empty() {
            return Err(io::Error::other("unable to load root certificates: caBundle has none"));
        }
        Ok(Self::RootsAndServers(Arc::new(roots), certificates))
    }

    /// Trusts this machine's roots, if it has any, and the certificates in PEM files, both as roots
    /// and as those of servers. Blocking: it reads the machine's roots from disk.
    ///
    /// # Errors
    /// If a file is malformed.
    pub fn system_and(files: &[Vec<u8>]) -> io::Result<Self> {
        let (mut roots, mut servers) = (read_system_roots(), Vec::new());
        for certificate in files.iter().flat_map(|pem| CertificateDer::pem_slice_iter(pem)) {
            let certificate = certificate.map_err(io::Error::other)?;
            roots.add(certificate.clone()).map_err(io::Error::other)?;
            servers.push(certificate);
        }
        Ok(Self::RootsAndServers(Arc::new(roots), servers))
    }
}

/// Does the TLS handshake with `host`, and offers these ALPN protocols. The host is a name or an IP
/// address; an IPv6 address may be in brackets, as in a URL.
///
/// # Errors
/// If the handshake fails or the certificate is not trusted.
pub async fn connect<S>(
    stream: S,
    host: &str,
    trust: Trust,
    protocols: &[&[u8]],
) -> io::Result<TlsStream<S>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    let name = ServerName::try_from(host).map_err(io::Error::other)?;
    let mut config = client_config(trust).map_err(io::Error::other)?;
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
    TlsConnector::from(Arc::new(config)).connect(name, stream).await
}

/// Whether the error is a server certificate from an unknown CA.
pub fn is_unknown_ca(error: &io::Error) -> bool {
    let error = error.get_ref().and_then(|error| error.downcast_ref());
    let unknown = Error::InvalidCertificate(CertificateError::UnknownIssuer);
    error == Some(&unknown)
}

/// A client configuration without a client certificate.
///
/// # Errors
/// If the provider supports no TLS version.
pub fn client_config(trust: Trust) -> Result<ClientConfig, Error> {
    let builder =
        ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    let builder = match trust {
        Trust::Any => {
            builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyCertificate))
        }
        Trust::Roots(roots) => builder.with_root_certificates(roots),
        Trust::RootsAndServers(roots, servers) => {
            let known = KnownCertificates { roots, servers, algorithms: *ALGORITHMS };
            builder.dangerous().with_custom_certificate_verifier(Arc::new(known))
        }
    };
    Ok(builder.with_no_client_auth())
}

/// The cryptography provider of all TLS connections.
#[must_use]
#[expect(deprecated, reason = "the post-quantum provider needs more build tools than gcc")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// This machine's root certificates, which are read from disk once it has some.
///
/// # Errors
/// If the machine has none.
pub async fn system_roots() -> io::Result<Arc<RootCertStore>> {
    static ROOTS: OnceLock<Arc<RootCertStore>> = OnceLock::new();
    if let Some(roots) = ROOTS.get() {
        return Ok(Arc::clone(roots));
    }
    let roots = tokio::task::spawn_blocking(read_system_roots).await?;
    if roots.is_empty() {
        let message = "this machine has no root certificates: install ca-certificates";
        return Err(io::Error::new(io::ErrorKind::NotFound, message));
    }
    Ok(Arc::clone(ROOTS.get_or_init(|| Arc::new(roots))))
}

/// The keychain would need Apple's SDK at build time.
#[cfg(target_os = "macos")]
fn read_system_roots() -> RootCertStore {
    let file = std::env::var_os("SSL_CERT_FILE").unwrap_or_else(|| "/etc/ssl/cert.pem".into());
    let certificates = CertificateDer::pem_file_iter(file).into_iter().flatten();

    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates.map_while(Result::ok));
    roots
}

#[cfg(not(target_os = "macos"))]
fn read_system_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
}

/// Accepts any certificate, even one that rustls cannot parse (X.509 version 1). Checking its
/// signature would prove nothing, since anybody can create a certificate.
#[derive(Debug)]
struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rustls::ServerConfig;
    use rustls::pki_types::PrivatePkcs8KeyDer;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio_rustls::TlsAcceptor;

    use super::*;

    /// Which certificates the client of a test accepts.
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Accepted {
        Any,
        /// Those that chain to the server's certificate.
        OfServer,
        /// None: the list of trusted roots is empty.
        None,
    }

    /// Connects as a client to `host`, whose server has a self-signed certificate for `pod`, and
    /// returns the server's response.
    async fn connect_to(host: &str, accepted: Accepted) -> io::Result<String> {
        let certificate = rcgen::generate_simple_self_signed(vec!["pod".to_owned()]).unwrap();
        let key = PrivatePkcs8KeyDer::from(certificate.signing_key.serialize_der());
        let server = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certificate.cert.der().clone()], key.into())
            .unwrap();
        let (client_end, server_end) = tokio::io::duplex(64 * 1024);
        tokio::spawn(async move {
            let handshake = TlsAcceptor::from(Arc::new(server)).accept(server_end).await;
            if let Ok(mut stream) = handshake {
                drop(stream.write_all(b"hello").await);
                drop(stream.shutdown().await);
            }
        });
        let trust = match accepted {
            Accepted::Any => Trust::Any,
            Accepted::OfServer => Trust::from_pem(certificate.cert.pem().as_bytes()).unwrap(),
            Accepted::None => Trust::from_pem(b"").unwrap(),
        };
        let mut response = String::new();
        connect(client_end, host, trust, &[b"http/1.1"])
            .await?
            .read_to_string(&mut response)
            .await?;
        Ok(response)
    }

    #[tokio::test]
    async fn certificates_are_verified_unless_any_is_accepted() {
        for (host, accepted, succeeds) in [
            ("pod", Accepted::OfServer, true),
            ("other", Accepted::OfServer, false),
            ("pod", Accepted::None, false),
            ("10.0.0.1", Accepted::Any, true),
            ("[fd00::1]", Accepted::Any, true),
        ] {
            let response = connect_to(host, accepted).await;
            assert_eq!(response.is_ok(), succeeds, "{host} {accepted:?}: {response:?}");
        }
        assert_eq!(connect_to("pod", Accepted::Any).await.unwrap(), "hello");
    }
}
