//! Explains what a visit to a site has found. Pure.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::IpAddr;

use http::Uri;
use pontoon_http::site_check::{Echo, explain_loop, is_private};
use serde::Serialize;

use super::visit::{Reply, SiteVisit, port_of};
use crate::client::route::host_of;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Outcome {
    Ok,
    /// The check proves nothing, for example because the app was slow.
    Unknown,
    WrongDns,
    ClosedPort,
    RedirectLoop,
}

/// The outcome, and its warning.
type Verdict = (Outcome, Option<String>);

/// The cluster's addresses. The first is the one that this computer has connected to, if any.
pub(super) struct KnownAddresses {
    pub addresses: Vec<IpAddr>,
    /// Whether the cluster has listed its nodes. Only such a cluster echoes the request.
    pub is_complete: bool,
}

impl KnownAddresses {
    /// What a DNS record should point to.
    fn target(&self) -> String {
        match (self.addresses.iter().find(|one| !is_private(**one)), self.addresses.first()) {
            (Some(public), _) => public.to_string(),
            (None, Some(private)) => {
                format!("your server's public address (or {private}, on a private network)")
            }
            (None, None) => "your server's public address".to_owned(),
        }
    }
}

/// The warnings to print. A closed port is reported once, however many sites use it.
pub(super) fn warnings<'v>(
    visits: impl IntoIterator<Item = (&'v Uri, &'v SiteVisit)>,
    known: &KnownAddresses,
) -> Vec<String> {
    // Ports 80 and 443 have the same fix, and both count as `None`.
    let mut closed_ports = BTreeSet::new();
    let warning = |(url, visit): (&Uri, &SiteVisit)| {
        let (outcome, warning) = judge(url, visit, known);
        let is_closed = outcome == Outcome::ClosedPort
            || matches!(visit, SiteVisit::Unresolved { is_port_closed: true });
        let is_repeated = is_closed && !closed_ports.insert(url.port_u16());
        match (is_repeated, outcome) {
            (false, _) => warning,
            (true, Outcome::ClosedPort) => None,
            (true, _) => judge(url, &SiteVisit::Unresolved { is_port_closed: false }, known).1,
        }
    };
    visits.into_iter().filter_map(warning).collect()
}

pub(super) fn judge(url: &Uri, visit: &SiteVisit, known: &KnownAddresses) -> Verdict {
    let replies = match visit {
        SiteVisit::Resolved(replies) => replies,
        SiteVisit::Unresolved { is_port_closed } => {
            let mut warning = format!(
                "{} doesn't resolve on this computer. Add a DNS record that points it to {}",
                host_of(url),
                known.target()
            );
            if *is_port_closed {
                warning += &format!(". The server's port is closed too. {}", open_ports(url));
            }
            return (Outcome::WrongDns, Some(warning));
        }
    };

    // One bad address breaks the site for some visitors, as a forgotten AAAA record does.
    let verdicts = replies.iter().map(|(address, reply)| judge_reply(url, *address, reply, known));
    let worst =
        verdicts.max_by_key(|(outcome, warning)| (warning.is_some(), *outcome == Outcome::Ok));
    worst.unwrap_or((Outcome::Unknown, None))
}

fn judge_reply(url: &Uri, address: IpAddr, reply: &Reply, known: &KnownAddresses) -> Verdict {
    let host = host_of(url);
    let port = port_of(url);
    // A published port leads straight to the app, so no proxy echoes the request.
    let is_published_port = url.port().is_some();
    let is_node = is_published_port || known.addresses.contains(&address);
    let fix_dns = format!("change the DNS record for {host} to {}", known.target());

    let (outcome, warning) = match reply {
        Reply::Unreachable(error) if address.is_ipv6() && lacks_route(error.kind()) => {
            return (Outcome::Unknown, None);
        }
        Reply::Unreachable(error) if is_node => (
            Outcome::ClosedPort,
            format!("{url} is unreachable: port {port} of {address}: {error}. {}", open_ports(url)),
        ),
        Reply::Unreachable(error) => (
            Outcome::WrongDns,
            format!(
                "{url} is unreachable: port {port} of {address}: {error}. If that isn't your \
                 server's address, {fix_dns}. Otherwise, the port is closed. {}",
                open_ports(url)
            ),
        ),
        Reply::Loop(Some(Echo::UntrustedProxy(peer))) => {
            (Outcome::RedirectLoop, explain_loop(url, Some(*peer)))
        }
        Reply::Loop(_) => (
            Outcome::RedirectLoop,
            format!(
                "{url} has a redirect loop. If a CDN or tunnel forwards HTTPS requests to port \
                 80, make it use HTTPS, or add its addresses to the cluster setting \
                 ingress-trusted-proxies. Otherwise, check your app's redirects"
            ),
        ),
        Reply::Response { may_be_ours, .. } if *may_be_ours || is_published_port => {
            return (Outcome::Ok, None);
        }
        Reply::Response { status, .. } if known.is_complete && !is_node => (
            Outcome::WrongDns,
            format!(
                "{host} points to {address}, which returned {status} without reaching the \
                 cluster. If that's your CDN or load balancer, check its origin and access rules. \
                 Otherwise, {fix_dns}"
            ),
        ),
        Reply::Broken(error) if !is_node => (
            Outcome::WrongDns,
            format!(
                "{host} points to {address}, where the request failed: {error}. If that's your \
                 CDN, check that its certificate covers {host}. Otherwise, {fix_dns}"
            ),
        ),
        Reply::Response { .. } | Reply::Broken(_) | Reply::Slow => return (Outcome::Unknown, None),
    };
    (outcome, Some(warning))
}

/// Whether this computer has no route to the address, as without IPv6.
fn lacks_route(error: ErrorKind) -> bool {
    use ErrorKind::{AddrNotAvailable, HostUnreachable, NetworkUnreachable};
    matches!(error, AddrNotAvailable | HostUnreachable | NetworkUnreachable)
}

fn open_ports(url: &Uri) -> String {
    match url.port() {
        Some(port) => {
            format!("Open port {port} in the server's firewall and in your provider's firewall")
        }
        None => {
            "Open ports 80 and 443: run `pontoon firewall allow` on the server, and check your \
                 provider's firewall"
                .to_owned()
        }
    }
}

#[cfg(test)]
mod tests {
    use http::StatusCode;

    use super::*;

    const NODE: &str = "203.0.113.1";
    const OTHER: &str = "198.51.100.7";

    fn verdict(replies: Vec<(&str, Reply)>, is_complete: bool) -> (Outcome, String) {
        let addresses = ["10.0.0.11", NODE].map(|address| address.parse().unwrap()).to_vec();
        let replies = replies.into_iter().map(|(address, reply)| (address.parse().unwrap(), reply));
        let (outcome, warning) = judge(
            &Uri::from_static("https://shop.example.com"),
            &SiteVisit::Resolved(replies.collect()),
            &KnownAddresses { addresses, is_complete },
        );
        (outcome, warning.unwrap_or_default())
    }

    fn response(may_be_ours: bool) -> Reply {
        Reply::Response { status: StatusCode::OK, may_be_ours }
    }

    #[test]
    fn each_warning_names_its_fix() {
        let refused = || Reply::Unreachable(ErrorKind::ConnectionRefused.into());
        let tunnel = Echo::UntrustedProxy([10, 0, 0, 9].into());
        let to_node = "record for shop.example.com to 203.0.113.1";
        for (replies, expected, fix) in [
            (vec![(NODE, refused())], Outcome::ClosedPort, "Open ports 80 and 443"),
            (vec![(OTHER, refused())], Outcome::WrongDns, to_node),
            (vec![(NODE, response(true)), (OTHER, response(false))], Outcome::WrongDns, to_node),
            (vec![(OTHER, Reply::Loop(Some(tunnel)))], Outcome::RedirectLoop, "(10.0.0.9)"),
            (vec![(OTHER, Reply::Loop(None))], Outcome::RedirectLoop, "ingress-trusted-proxies"),
        ] {
            let (outcome, warning) = verdict(replies, true);
            assert!(outcome == expected && warning.contains(fix), "{outcome:?}: {warning}");
        }
    }

    #[test]
    fn a_closed_port_is_reported_once_with_its_fix() {
        let node = NODE.parse().unwrap();
        let refused = || {
            let reply = Reply::Unreachable(ErrorKind::ConnectionRefused.into());
            SiteVisit::Resolved(vec![(node, reply)])
        };
        let visits = [
            (Uri::from_static("https://a.test"), refused()),
            (Uri::from_static("https://b.test"), refused()),
            (Uri::from_static("https://c.test"), SiteVisit::Unresolved { is_port_closed: true }),
            (Uri::from_static("http://203.0.113.1:32215"), refused()),
        ];
        let known = KnownAddresses { addresses: vec![node], is_complete: true };
        let printed = warnings(visits.iter().map(|(url, visit)| (url, visit)), &known);

        let [https, dns, published] = &printed[..] else { panic!("{printed:?}") };
        assert!(https.contains("`pontoon firewall allow`"), "{https}");
        assert!(dns.starts_with("c.test doesn't resolve") && !dns.contains("closed"), "{dns}");
        assert!(published.contains("Open port 32215"), "{published}");
    }

    #[test]
    fn a_cdn_an_old_cluster_and_a_laptop_without_ipv6_get_no_warning() {
        let no_route = Reply::Unreachable(ErrorKind::NetworkUnreachable.into());
        let through_cdn = vec![(OTHER, response(true)), ("2001:db8::1", no_route)];
        assert_eq!(verdict(through_cdn, true), (Outcome::Ok, String::new()));
        assert_eq!(
            verdict(vec![(OTHER, response(false))], false),
            (Outcome::Unknown, String::new())
        );
    }
}
