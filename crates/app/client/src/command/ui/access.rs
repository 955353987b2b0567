//! Finds a way from this computer to the dashboard: its port, or else a tunnel through ssh.

use std::io::{self, IsTerminal};
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use http::Uri;
use pontoon_http::site_check::is_private;
use tokio::net::{TcpListener, TcpStream};

use crate::cli::{OutputFormat, UiOptions};
use crate::client::DaemonClient;
use crate::client::reach::authority;
use crate::client::route::{connect_tcp, host_of, server_url};
use crate::client::ssh::SshHost;
use crate::{output, terminal};

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Further connections wait until one ends. By default, sshd allows ten sessions on a connection.
const CONNECTIONS_MAX: usize = 8;
const RETRY_PAUSE: Duration = Duration::from_millis(250);

pub(super) struct Access {
    /// `https://HOST[:PORT]`
    pub origin: String,
    pub tunnel: Option<Tunnel>,
}

/// A port on this computer that leads to the dashboard's port on a manager.
pub(super) struct Tunnel {
    listener: TcpListener,
    host: SshHost,
    /// `HOST:PORT`, as the manager reaches it.
    address: String,
}

impl Access {
    /// `origin` is the one in the manager's link, which `is_published` if it's the dashboard's
    /// domain.
    pub(super) async fn choose(
        client: &DaemonClient,
        options: &UiOptions,
        origin: &str,
        is_published: bool,
        output: OutputFormat,
    ) -> anyhow::Result<Self> {
        let direct = |origin: &str| Self { origin: origin.to_owned(), tunnel: None };
        let url: Uri = origin.parse().context("read the sign-in link")?;
        if options.tunnel {
            let host = client.ssh_host().context("--tunnel needs `pontoon login USER@SERVER`")?;
            ensure!(!is_published, "the dashboard is published at {origin}; omit --tunnel");
            return Tunnel::open(host, &url).await;
        }
        if !client.is_remote() || is_published || options.server.is_some() {
            return Ok(direct(origin));
        }
        if let Some(working) = client.dashboard_url() {
            return Ok(direct(working));
        }

        // A link for somebody else must not lead to this computer.
        let is_invitation = options.user.is_some() || options.valid.is_some();
        // A program that reads the link expects the command to exit.
        let may_wait = matches!(output, OutputFormat::Table | OutputFormat::Wide)
            && io::stdout().is_terminal();
        let ssh = client.ssh_host().filter(|_| may_wait && !is_invitation);
        let port = url.port_u16().unwrap_or(443);
        let mut origins = Vec::from_iter(client.server_host().map(|host| server_url(&host, port)));
        // On this computer's network, a private address may belong to another machine.
        if origins.is_empty() || !host_of(&url).parse().is_ok_and(is_private) {
            origins.push(origin.to_owned());
        }
        let probes = join_all(origins.iter().map(|origin| is_open(origin))).await;
        if let Some(index) = probes.iter().position(|is_open| *is_open) {
            return Ok(direct(&origins[index]));
        }
        if let Some(host) = ssh {
            return Tunnel::open(host, &url).await;
        }

        let hint = client.ssh_host().map_or("", |_| ". To use SSH instead, add --tunnel");
        output::note(&format!(
            "warning: this computer can't connect to {}. Open port {port} in the firewall, or \
             publish the dashboard on port 443 with `pontoon ui --host NAME`{hint}",
            origins[0]
        ));
        Ok(direct(&origins[0]))
    }
}

async fn is_open(origin: &str) -> bool {
    let Ok(url) = origin.parse() else { return false };
    connect_tcp(&url, PROBE_TIMEOUT).await.is_ok()
}

impl Tunnel {
    /// Opens a tunnel to the dashboard that a manager says is at `url`.
    async fn open(host: SshHost, url: &Uri) -> anyhow::Result<Access> {
        let port = url.port_u16().unwrap_or(443);
        let address = Self::find_address(&host, host_of(url), port).await?;
        // With the same port each time, the browser remembers the session and the certificate.
        let listener = match TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await {
            Ok(listener) => listener,
            Err(_) => TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.context("open a port")?,
        };
        let origin = format!("https://{}", listener.local_addr()?);
        Ok(Access { origin, tunnel: Some(Self { listener, host, address }) })
    }

    /// The manager may listen only on the address that it advertises.
    async fn find_address(host: &SshHost, advertised: &str, port: u16) -> anyhow::Result<String> {
        for address in [authority("127.0.0.1", port), authority(advertised, port)] {
            if host.connect(&address).await.is_ok() {
                return Ok(address);
            }
        }
        bail!("could not reach the dashboard through ssh {}", host.destination)
    }

    /// Forwards connections until Ctrl-C.
    pub(super) async fn serve(&self) {
        let mut connections = FuturesUnordered::new();
        let mut interrupted = std::pin::pin!(terminal::interrupted());
        loop {
            tokio::select! {
                accepted = self.listener.accept(), if connections.len() < CONNECTIONS_MAX => {
                    match accepted {
                        Ok((stream, _)) => connections.push(self.forward(stream)),
                        Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
                    }
                }
                Some(()) = connections.next() => {}
                () = &mut interrupted => return,
            }
        }
    }

    async fn forward(&self, mut browser: TcpStream) {
        let (stream, _ssh) = match self.host.connect(&self.address).await {
            Ok(connected) => connected,
            Err(error) => return output::note(&format!("connection failed: {error:#}")),
        };
        browser.set_nodelay(true).ok();
        let (mut from_browser, mut to_browser) = browser.split();
        let (mut from_manager, mut to_manager) = tokio::io::split(stream);
        // A pipe to ssh can't be shut down, so the end of either direction ends both.
        tokio::select! {
            _ = tokio::io::copy(&mut from_browser, &mut to_manager) => {}
            _ = tokio::io::copy(&mut from_manager, &mut to_browser) => {}
        }
    }
}
