//! The ways to a cluster: the API's port, that port through ssh, and the dashboard's host.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use anyhow::{Context, anyhow};
use http::header::{AUTHORIZATION, COOKIE};
use http::{HeaderMap, Uri};
use pontoon_dial::resolver;
use pontoon_dial::tls::{self, Trust};
use pontoon_http::BoxedStream;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::net::TcpStream;
use tokio::process::Child;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::kubeconfig::ClusterContext;
use super::login::{ANY_MANAGER, DashboardSession};
use super::reach::authority;
use super::ssh::SshHost;

pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// ssh may ask questions, for which sshd allows two minutes.
const SSH_TIMEOUT: Duration = Duration::from_secs(120);
pub(super) const HTTP1: &[u8] = b"http/1.1";
pub(super) const HTTP2: &[u8] = b"h2";

#[derive(Clone)]
pub(crate) enum Route {
    /// To the API at this URL.
    Direct(String),
    /// From this host to the API at this URL.
    Ssh(SshHost, String),
    Dashboard(DashboardSession),
}

impl Route {
    /// The routes of a context in the order of their turns. Those of one turn race.
    pub(crate) fn turns(context: &ClusterContext) -> Vec<Vec<Self>> {
        let mut direct = vec![Self::Direct(context.server.clone())];
        let Some(login) = &context.login else { return vec![direct] };
        direct.extend(login.other_servers.iter().cloned().map(Self::Direct));

        let mut turns = Vec::new();
        if let Some(host) = &login.ssh {
            let servers = login.ssh_servers.iter();
            turns.extend(servers.map(|server| vec![Self::Ssh(host.clone(), server.clone())]));
        }
        turns.extend(login.session.clone().map(|session| vec![Self::Dashboard(session)]));

        if context.certificate.is_some() || turns.is_empty() {
            turns.insert(if login.is_direct { 0 } else { turns.len() }, direct);
        }
        turns
    }

    pub(super) fn url(&self) -> anyhow::Result<Uri> {
        let (Self::Direct(url) | Self::Ssh(_, url) | Self::Dashboard(DashboardSession { url, .. })) =
            self;
        url.parse().context("read `server`")
    }

    /// The headers that name the user.
    pub(super) fn credentials(&self, context: &ClusterContext) -> anyhow::Result<HeaderMap> {
        let mut headers = HeaderMap::new();
        if let Self::Dashboard(session) = self {
            headers.insert(COOKIE, session.cookie.parse()?);
            headers.insert("x-pontoon-key", session.key.parse()?);
        } else if let Some(token) = &context.token {
            headers.insert(AUTHORIZATION, format!("Bearer {}", token.trim()).parse()?);
        }
        Ok(headers)
    }

    /// Connects, and offers these protocols. `max_wait` limits the wait for the port. Dropping the
    /// process of ssh ends the stream.
    pub(super) async fn dial(
        &self,
        context: &ClusterContext,
        protocols: &[&[u8]],
        max_wait: Duration,
    ) -> anyhow::Result<(TlsStream<BoxedStream>, Option<Child>)> {
        let url = self.url()?;
        let (connector, name) = self.connector(context, &url, protocols)?;
        let Self::Ssh(host, _) = self else {
            let stream = connect_tcp(&url, max_wait).await?;
            return Ok((within(CONNECT_TIMEOUT, connector.connect(name, stream)).await?, None));
        };

        let address = url.authority().map_or("", |authority| authority.as_str());
        let (stream, process) =
            timeout(SSH_TIMEOUT, host.connect(address)).await.context("wait for ssh")??;
        match within(SSH_TIMEOUT, connector.connect(name, stream)).await {
            Ok(stream) => Ok((stream, Some(process))),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(error.into()),
            // ssh has printed the cause.
            Err(_) => Err(anyhow!("no connection to {address}")),
        }
    }

    fn connector(
        &self,
        context: &ClusterContext,
        url: &Uri,
        protocols: &[&[u8]],
    ) -> anyhow::Result<(TlsConnector, ServerName<'static>)> {
        let (ca, name) = match self {
            Self::Dashboard(session) if session.is_public => (None, None),
            Self::Dashboard(_) => (context.ca.as_deref(), Some(ANY_MANAGER)),
            _ => (context.ca.as_deref(), context.server_name.as_deref()),
        };
        let trust = ca.map_or_else(|| Trust::system_and(&[]), Trust::from_pem)?;
        let mut config = tls::client_config(trust)?;
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();

        if let (Some(chain), Some(key)) = (&context.certificate, &context.key) {
            let chain = CertificateDer::pem_slice_iter(chain).collect::<Result<_, _>>();
            let chain = chain.context("read the certificate")?;
            let key = PrivateKeyDer::from_pem_slice(key).context("read the key")?;
            let certified = CertifiedKey::from_der(chain, key, &tls::provider())?;
            config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certified));
        }
        Ok((Arc::new(config).into(), name.unwrap_or(host_of(url)).to_owned().try_into()?))
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Direct(url) | Self::Dashboard(DashboardSession { url, .. }) => f.write_str(url),
            Self::Ssh(host, _) => write!(f, "ssh {}", host.destination),
        }
    }
}

/// The host of a URL, without the brackets of an IPv6 address.
pub(crate) fn host_of(url: &Uri) -> &str {
    url.host().unwrap_or_default().trim_matches(['[', ']'])
}

/// The URL of a port at a name or an IP address.
pub(crate) fn server_url(host: &str, port: u16) -> String {
    format!("https://{}", authority(host, port))
}

pub(crate) async fn connect_tcp(url: &Uri, max_wait: Duration) -> io::Result<BoxedStream> {
    let addresses = resolve(host_of(url), url.port_u16().unwrap_or(443));
    let stream = within(max_wait, async { TcpStream::connect(&*addresses.await?).await }).await?;
    stream.set_nodelay(true)?;
    Ok(Box::new(stream))
}

/// The binary for Linux is static, so it cannot use the C library's resolver.
pub(crate) async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if !cfg!(target_os = "linux") {
        return Ok(tokio::net::lookup_host((host, port)).await?.collect());
    }
    let addresses = resolver::addresses(host).await.map_err(io::Error::other)?;
    Ok(addresses.into_iter().map(|address| SocketAddr::new(address, port)).collect())
}

pub(crate) async fn within<T>(
    limit: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    timeout(limit, work).await?
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::login::Login;

    #[test]
    fn the_route_of_the_login_is_first_and_the_port_needs_a_certificate() {
        for (is_direct, has_certificate, expected) in
            [(true, true, "a b, page"), (false, true, "page, a b"), (true, false, "page")]
        {
            let session =
                Some(DashboardSession { url: "page".to_owned(), ..DashboardSession::default() });
            let other_servers = vec!["b".to_owned()];
            let context = ClusterContext {
                server: "a".to_owned(),
                certificate: has_certificate.then(Vec::new),
                login: Some(Login { is_direct, other_servers, session, ..Login::default() }),
                ..ClusterContext::default()
            };

            let names =
                |turn: &Vec<Route>| Vec::from_iter(turn.iter().map(Route::to_string)).join(" ");
            let turns = Vec::from_iter(Route::turns(&context).iter().map(names));
            assert_eq!(turns.join(", "), expected);
        }
    }
}
