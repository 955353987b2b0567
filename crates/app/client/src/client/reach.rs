//! Which address of the cluster to print. A server behind 1:1 NAT knows only its private address,
//! but the client knows the address that it has connected to.

use std::net::{IpAddr, SocketAddr};

use http::Uri;
use pontoon_http::site_check::is_private;

use super::DaemonClient;
use super::route::{Route, host_of};
use super::ssh::SshHost;
use crate::output;

impl DaemonClient {
    /// The name or address at which this computer reaches a manager, without a proxy in between.
    pub(crate) fn server_host(&self) -> Option<String> {
        let remote = self.remote.as_ref()?;
        let url = match &remote.route {
            Route::Direct(url) => url,
            Route::Ssh(..) => &remote.context.server,
            Route::Dashboard(session) if session.is_public => return None,
            Route::Dashboard(session) => &session.url,
        };
        let url: Uri = url.parse().ok()?;
        let host = host_of(&url);
        let address = host.parse::<IpAddr>().ok();
        let is_tunnel = host == "localhost" || address.is_some_and(|address| address.is_loopback());
        // Other kubeconfigs may name a load balancer that forwards only the API's port.
        let is_manager = remote.context.login.is_some() || address.is_some_and(|a| !is_private(a));
        (is_manager && !is_tunnel).then(|| host.to_owned())
    }

    /// Whether this command is connected through ssh or the dashboard, rather than the API's port.
    pub(crate) fn is_indirect(&self) -> bool {
        self.remote.as_ref().is_some_and(|remote| !matches!(remote.route, Route::Direct(_)))
    }

    /// The manager that the user has logged in to with ssh.
    pub(crate) fn ssh_host(&self) -> Option<SshHost> {
        let host = self.remote.as_ref()?.context.login.as_ref()?.ssh.clone()?;
        Some(SshHost { is_unattended: false, ..host })
    }

    /// The dashboard's URL, if this command is connected through it.
    pub(crate) fn dashboard_url(&self) -> Option<&str> {
        match &self.remote.as_ref()?.route {
            Route::Dashboard(session) => Some(&session.url),
            _ => None,
        }
    }

    /// Replaces a private address in the URL of a published port with the one this computer uses.
    pub(crate) fn reachable_url(&self, url: &str) -> String {
        self.server_host().map_or_else(|| url.to_owned(), |host| with_host(url, &host))
    }
}

/// The private address in `[SCHEME://]ADDRESS:PORT[/PATH]`, and its text.
fn private_address(url: &str) -> Option<(SocketAddr, &str)> {
    let text = url.split_once("://").map_or(url, |(_, rest)| rest).split('/').next()?;
    let address: SocketAddr = text.parse().ok()?;
    is_private(address.ip()).then_some((address, text))
}

fn with_host(url: &str, host: &str) -> String {
    match private_address(url) {
        Some((address, text)) => url.replacen(text, &authority(host, address.port()), 1),
        None => url.to_owned(),
    }
}

/// `HOST:PORT`, with brackets around an IPv6 address.
pub(crate) fn authority(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// On a server, explains how to get a public address into a URL that has a private one.
pub(crate) fn note_private_address<'u>(urls: impl IntoIterator<Item = &'u String>) {
    if let Some((address, _)) = urls.into_iter().find_map(|url| private_address(url)) {
        output::note(&format!(
            "{} is a private address. If this server also has a public one, use that instead, \
             and set it with the daemon option --public-addr.",
            address.ip()
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_private_address_is_replaced() {
        for (url, host, expected) in [
            ("http://10.0.0.11:32215", "203.0.113.7", "http://203.0.113.7:32215"),
            ("10.0.0.11:5432", "2001:db8::1", "[2001:db8::1]:5432"),
            ("http://[fd00::1]:81", "a.example", "http://a.example:81"),
            ("http://198.51.100.1:81", "a.example", "http://198.51.100.1:81"),
            ("https://shop.example/a", "a.example", "https://shop.example/a"),
        ] {
            assert_eq!(with_host(url, host), expected);
        }
    }
}
