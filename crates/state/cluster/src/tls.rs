//! TLS configuration for connections between nodes and from API clients. Replaced atomically when
//! the certificate is renewed or the trusted CAs change. While one CA replaces another, a manager
//! has a certificate of each.

mod browsers;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::TcpMaxSeg;
pub use pontoon_dial::tls::provider;
use pontoon_dial::tls::{Trust, is_unknown_ca};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

use crate::identity::certificate::{CertifiedPeer, CredentialsError, NodeCredentials};
use crate::identity::{is_name_for_nodes, node_dns_name};

/// ALPN protocol of a raft stream between managers.
pub const ALPN_STORE: &[u8] = b"pontoon-store";
/// ALPN protocol of HTTP/2.
pub const ALPN_H2: &[u8] = b"h2";
/// ALPN protocol of HTTP/1.1.
pub const ALPN_HTTP1: &[u8] = b"http/1.1";

/// Timeout for connecting, including the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a client's handshake.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The largest TCP segment between daemons, in both directions. It fits links of 1200 bytes. A node
/// must join and report across a path that silently loses large packets, before any probe has
/// measured that path. On Ethernet, the further headers cost 2 %.
const SEGMENT_BYTES_MAX: u32 = 1140;

/// Why TLS could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("use the node's credentials")]
    Credentials(#[from] CredentialsError),
    #[error("configure TLS")]
    Rustls(#[from] rustls::Error),
    #[error("configure the verification of client certificates")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
}

/// A node's TLS configuration as client and server. Cheap to clone; clones share renewals.
#[derive(Clone)]
pub struct Tls {
    configs: Arc<watch::Sender<Configs>>,
    /// What replaces the server's configuration on a port of browsers.
    for_browsers: Option<Arc<ServerConfig>>,
}

/// The TLS configurations for one set of credentials.
struct Configs {
    credentials: NodeCredentials,
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    /// Verifies the certificates of clients.
    verifier: Arc<dyn ClientCertVerifier>,
    /// `None` except on a manager during a CA rotation.
    former_certificate: Option<Arc<FormerCertificate>>,
    /// Incremented when the trusted CAs change.
    trust_generation: u64,
}

/// A manager's second server certificate during a CA rotation, signed by the former CA. API clients
/// with an older kubeconfig trust only that one.
#[derive(Debug)]
pub struct FormerCertificate {
    certificate: Arc<CertifiedKey>,
    /// The server name (SNI) that clients send if they trust the current CA.
    current_ca_name: String,
}

impl FormerCertificate {
    /// The certificate in these credentials, which the former CA has signed. `current_ca_name` is
    /// the [`CertificateAuthority::server_name`] of the current CA.
    ///
    /// [`CertificateAuthority::server_name`]: crate::identity::ca::CertificateAuthority::server_name
    ///
    /// # Errors
    /// When the credentials are malformed.
    pub fn new(credentials: &NodeCredentials, current_ca_name: String) -> Result<Self, TlsError> {
        Ok(Self { certificate: certified_key(credentials)?, current_ca_name })
    }
}

/// Selects the server certificate by the server name that the client sends (SNI). The certificate
/// of the current CA is for nodes, and for API clients that send this CA's server name. Others get
/// that of the former CA while there is one.
#[derive(Debug)]
struct ServerCertificates {
    current: Arc<CertifiedKey>,
    former: Option<Arc<FormerCertificate>>,
}

impl ResolvesServerCert for ServerCertificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let accepts_current_ca = |former: &FormerCertificate| {
            let name = hello.server_name();
            name.is_some_and(|name| is_name_for_nodes(name) || name == former.current_ca_name)
        };
        let former = self.former.as_ref().filter(|former| !accepts_current_ca(former));
        Some(former.map_or(&self.current, |former| &former.certificate).clone())
    }
}

impl Tls {
    /// TLS with these credentials. A client's certificate must be from this cluster. Clients
    /// without one are accepted, too, for joins and for proper 401 responses; the caller of
    /// [`Tls::accept`] must restrict what they may do.
    ///
    /// # Errors
    /// When the credentials are malformed.
    pub fn new(credentials: NodeCredentials) -> Result<Self, TlsError> {
        let configs = Arc::new(watch::Sender::new(Configs::new(credentials, None)?));
        Ok(Self { configs, for_browsers: None })
    }

    /// Uses renewed credentials for new connections.
    ///
    /// # Errors
    /// When the credentials are malformed; the old ones stay.
    pub fn set_credentials(&self, credentials: NodeCredentials) -> Result<(), TlsError> {
        self.replace(|current| Configs::new(credentials, current.former_certificate.clone()))
    }

    /// Sets or removes the certificate of the former CA.
    ///
    /// # Errors
    /// When the credentials in use are malformed.
    pub fn set_former_certificate(
        &self,
        former: Option<FormerCertificate>,
    ) -> Result<(), TlsError> {
        self.replace(|current| Configs::new(current.credentials.clone(), former.map(Arc::new)))
    }

    /// Replaces the configurations by those that `create_new` makes from the current ones. Notifies
    /// [`Tls::wait_until_distrusted`] only if the trusted CAs have changed.
    fn replace(
        &self,
        create_new: impl FnOnce(&Configs) -> Result<Configs, TlsError>,
    ) -> Result<(), TlsError> {
        let mut result = Ok(());
        self.configs.send_if_modified(|current| match create_new(current) {
            Ok(new) => {
                let has_new_cas = new.credentials.ca_pem != current.credentials.ca_pem;
                let trust_generation = current.trust_generation + u64::from(has_new_cas);
                *current = Configs { trust_generation, ..new };
                has_new_cas
            }
            Err(error) => {
                result = Err(error);
                false
            }
        });
        result
    }

    /// How often the trusted CAs have changed, for [`Tls::wait_until_distrusted`].
    #[must_use]
    pub fn trust_generation(&self) -> u64 {
        self.read().trust_generation
    }

    /// Returns when the client's certificate is not trusted any more because the CAs have changed
    /// since `trust_generation`. Expiry does not count, so the certificate is always verified as of
    /// the time when the connection was accepted.
    pub(crate) async fn wait_until_distrusted(
        &self,
        chain: Vec<CertificateDer<'static>>,
        mut trust_generation: u64,
    ) {
        let (mut configs, accepted_at) = (self.configs.subscribe(), UnixTime::now());
        let Some((leaf, intermediates)) = chain.split_first() else {
            return std::future::pending().await;
        };
        loop {
            {
                let current = configs.borrow_and_update();
                let generation = current.trust_generation;
                let has_new_cas =
                    std::mem::replace(&mut trust_generation, generation) != generation;
                let verifier = &current.verifier;
                if has_new_cas
                    && verifier.verify_client_cert(leaf, intermediates, accepted_at).is_err()
                {
                    return;
                }
            }
            if configs.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// The credentials in use.
    #[must_use]
    pub fn credentials(&self) -> NodeCredentials {
        self.read().credentials.clone()
    }

    /// Accepts a connection with one of these ALPN protocols.
    ///
    /// # Errors
    /// When the handshake fails or takes longer than [`HANDSHAKE_TIMEOUT`].
    pub async fn accept(
        &self,
        stream: TcpStream,
        protocols: &[&[u8]],
    ) -> io::Result<(server::TlsStream<TcpStream>, Option<CertifiedPeer>)> {
        let mut config =
            ServerConfig::clone(self.for_browsers.as_ref().unwrap_or(&self.read().server));
        config.alpn_protocols = protocols.iter().map(|p| p.to_vec()).collect();
        let handshake = TlsAcceptor::from(Arc::new(config)).accept(stream);
        let stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await??;
        let peer =
            stream.get_ref().1.peer_certificates().and_then(<[_]>::first).map(CertifiedPeer::of);
        let peer = peer.transpose().map_err(io::Error::other)?;
        Ok((stream, peer))
    }

    /// Connects to a node whose certificate must be valid for `name` (see
    /// [`crate::identity::ANY_MANAGER`]).
    ///
    /// # Errors
    /// When the connection times out, or the server's certificate is not valid for `name`.
    pub(crate) async fn connect(
        &self,
        address: SocketAddr,
        name: &str,
        protocol: &[u8],
    ) -> io::Result<client::TlsStream<TcpStream>> {
        let mut config = ClientConfig::clone(&self.read().client);
        config.alpn_protocols = vec![protocol.to_vec()];
        dial(config, address, name).await
    }

    /// Whether this node of the cluster has a certificate from a CA that is not trusted here. Then
    /// the CA was replaced while the node or this one was off.
    ///
    /// # Errors
    /// When nothing answers at the address, or its certificate is invalid for another reason.
    pub(crate) async fn has_other_ca(
        &self,
        address: SocketAddr,
        node: &str,
        cluster: &str,
    ) -> io::Result<bool> {
        let name = node_dns_name(node);
        match self.connect(address, &name, ALPN_H2).await {
            Ok(_) => return Ok(false),
            Err(error) if is_unknown_ca(&error) => {}
            Err(error) => return Err(error),
        }
        // The machine may be in another cluster by now, so read what the certificate says.
        let stream = connect_anonymous(address, &name, None).await?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let peer = chain.first().and_then(|certificate| CertifiedPeer::of(certificate).ok());
        // The organization in a node's certificate is its cluster.
        let is_of_cluster = |peer: &CertifiedPeer| peer.groups.iter().any(|group| group == cluster);
        Ok(peer.is_some_and(|peer| peer.name == node && is_of_cluster(&peer)))
    }

    #[cfg(test)]
    pub(crate) fn verifier(&self) -> Arc<dyn ClientCertVerifier> {
        self.read().verifier.clone()
    }

    fn read(&self) -> watch::Ref<'_, Configs> {
        self.configs.borrow()
    }
}

impl Configs {
    fn new(
        credentials: NodeCredentials,
        former_certificate: Option<Arc<FormerCertificate>>,
    ) -> Result<Self, TlsError> {
        let roots = Arc::new(roots(&credentials.ca_pem)?);
        let provider = provider();
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
            .allow_unauthenticated()
            .build()?;
        let certificates = ServerCertificates {
            current: certified_key(&credentials)?,
            former: former_certificate.clone(),
        };
        let server = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(verifier.clone())
            .with_cert_resolver(Arc::new(certificates));
        let client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(credentials.chain()?, credentials.key()?)?;
        Ok(Self {
            credentials,
            server: Arc::new(server),
            client: Arc::new(client),
            verifier,
            former_certificate,
            trust_generation: 0,
        })
    }
}

/// The certificate chain and its key, as rustls needs them.
fn certified_key(credentials: &NodeCredentials) -> Result<Arc<CertifiedKey>, TlsError> {
    let (chain, key) = (credentials.chain()?, credentials.key()?);
    Ok(Arc::new(CertifiedKey::from_der(chain, key, &provider())?))
}

/// Connects without a client certificate. Verifies the server against `ca_pem`; `None`
/// disables verification, which is only safe for fetching the CA certificate.
///
/// # Errors
/// When the connection times out, or the server's certificate cannot be verified.
pub(crate) async fn connect_anonymous(
    address: SocketAddr,
    name: &str,
    ca_pem: Option<&str>,
) -> io::Result<client::TlsStream<TcpStream>> {
    let trust = match ca_pem {
        Some(pem) => Trust::Roots(Arc::new(roots(pem).map_err(io::Error::other)?)),
        None => Trust::Any,
    };
    let mut config = pontoon_dial::tls::client_config(trust).map_err(io::Error::other)?;
    config.alpn_protocols = vec![ALPN_H2.to_vec()];
    dial(config, address, name).await
}

/// The time between two unanswered probes of TCP keepalive.
pub(crate) const KEEPALIVE_SECONDS: u32 = 2;

/// Enables TCP keepalive, so that a dead peer is detected on idle connections, such as `logs
/// --follow`.
///
/// # Errors
/// When the kernel does not support it.
pub(crate) fn set_keepalive(stream: &TcpStream) -> io::Result<()> {
    use rustix::net::sockopt;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, Duration::from_secs(5))?;
    sockopt::set_tcp_keepintvl(stream, Duration::from_secs(KEEPALIVE_SECONDS.into()))?;
    sockopt::set_tcp_keepcnt(stream, 3)?;
    // Keepalives are sent on idle connections only. With unacknowledged data, the connection is
    // closed after these milliseconds.
    sockopt::set_tcp_user_timeout(stream, 12_000)?;
    Ok(())
}

/// Lets the peer of an accepted or opened connection stop reading for any time, as `kubectl` does
/// when its output is shown page by page. The timeout for unacknowledged data would end that, too:
/// the kernel also applies it to data for which the peer has no space.
pub fn allow_stalled_reader(stream: &TcpStream) {
    if let Err(error) = rustix::net::sockopt::set_tcp_user_timeout(stream, 0) {
        tracing::debug!(%error, "failed to set a connection's options");
    }
}

/// Opens a TCP connection and does the TLS handshake, within [`CONNECT_TIMEOUT`].
fn dial(
    config: ClientConfig,
    address: SocketAddr,
    name: &str,
) -> BoxFuture<'_, io::Result<client::TlsStream<TcpStream>>> {
    Box::pin(async move {
        let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
        let connect = async {
            let stream = connect_tcp(address).await?;
            stream.set_nodelay(true)?;
            set_keepalive(&stream)?;
            TlsConnector::from(Arc::new(config)).connect(name, stream).await
        };
        tokio::time::timeout(CONNECT_TIMEOUT, connect).await?
    })
}

async fn connect_tcp(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    setsockopt(&socket, TcpMaxSeg, &SEGMENT_BYTES_MAX)?;
    socket.connect(address).await
}

/// Parses the trusted CAs (PEM).
fn roots(ca_pem: &str) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in crate::identity::certificate::certificates(ca_pem)? {
        roots.add(certificate)?;
    }
    Ok(roots)
}

#[cfg(test)]
mod tests;
