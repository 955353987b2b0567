//! The last step of `pontoon deploy` and `pontoon domain add`: requests each URL from this computer,
//! as a visitor would. The cluster has checked its own proxy by then, but it can't see DNS,
//! firewalls or a CDN.

pub(super) mod closed_ports;
mod verdict;
mod visit;

use std::time::Duration;

use futures::future::join_all;
use http::Uri;
use pontoon_admin_types::services::ingress::SiteAddresses;
use pontoon_http::percent::encode;
use serde::Serialize;
use tokio::time::timeout;

use self::verdict::{KnownAddresses, Outcome, judge, warnings};
use super::client::StackClient;
use crate::client::reach::note_private_address;
use crate::client::route::host_of;
use crate::output;

const URLS_MAX: usize = 8;
const ADDRESSES_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Serialize)]
pub(super) struct SiteCheck {
    url: String,
    result: Outcome,
    /// What is wrong, and how to fix it.
    warning: Option<String>,
}

/// Checks the URLs of a deployment, and prints the warnings. The stack had the `earlier` ones before.
pub(super) async fn run(
    client: StackClient<'_>,
    urls: &[String],
    earlier: &[String],
) -> Vec<SiteCheck> {
    let reachable = urls.iter().map(|url| client.cluster.reachable_url(url));
    let sites = reachable.filter_map(|url| Some((site_url(&url)?, url)));
    let sites = Vec::from_iter(sites.take(URLS_MAX));
    let mut checks = Vec::new();
    if !sites.is_empty() && !needs_proxy() {
        let spinner = output::spinner("checking the site");
        let server = client.cluster.server_host();
        let visits = join_all(sites.iter().map(|(url, _)| visit::site(url, server.as_deref())));
        let (known, visits) = tokio::join!(known_addresses(client, server.as_deref()), visits);
        drop(spinner);
        for ((url, text), visit) in sites.iter().zip(&visits) {
            let (result, warning) = judge(url, visit, &known);
            checks.push(SiteCheck { url: text.clone(), result, warning });
        }
        for warning in warnings(sites.iter().map(|(url, _)| url).zip(&visits), &known) {
            output::note(&format!("warning: {warning}"));
        }
    }

    if !client.cluster.is_remote() {
        let is_new = |url: &String| !earlier.contains(url);
        note_private_address(urls.iter().filter(|url| is_new(url)));
        if let Some((url, text)) = sites.iter().find(|(_, text)| is_new(text))
            && !checks.is_empty()
        {
            output::note(&format!(
                "The site was checked from the server, inside its firewall. If {text} doesn't load \
                 on your computer, open port {} and see `pontoon problems`.",
                visit::port_of(url)
            ));
        }
    }
    checks
}

pub(super) fn has_domain(url: &str, domain: &str) -> bool {
    url.parse::<Uri>().is_ok_and(|url| host_of(&url).eq_ignore_ascii_case(domain))
}

/// `None` for what can't be requested: a port that may not speak HTTP, a wildcard, or an mDNS name.
fn site_url(text: &str) -> Option<Uri> {
    let url: Uri = text.parse().ok()?;
    let is_http = matches!(url.scheme_str(), Some("http" | "https"));
    let host = host_of(&url);
    (is_http && !host.starts_with('*') && !host.ends_with(".local")).then_some(url)
}

/// Behind an HTTP proxy, a direct request says nothing about what visitors get.
fn needs_proxy() -> bool {
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    ["HTTPS_PROXY", "https_proxy"].into_iter().any(is_set)
}

async fn known_addresses(client: StackClient<'_>, server: Option<&str>) -> KnownAddresses {
    let path = format!("/pontoon/v1/site-addresses?namespace={}", encode(client.namespace));
    let listing = timeout(ADDRESSES_TIMEOUT, client.cluster.get_as::<SiteAddresses>(&path));
    let looking_up = async { visit::look_up(server?).await.ok() };
    let (listed, of_server) = tokio::join!(listing, looking_up);
    let listed = listed.ok().and_then(Result::ok).map(|listed| listed.known.addresses);

    let is_complete = listed.is_some();
    let addresses = of_server.into_iter().chain(listed).flatten().collect();
    KnownAddresses { addresses, is_complete }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_domain_matches_only_its_own_urls() {
        assert!(has_domain("https://shop.test/api", "shop.test"));
        for url in ["https://www.shop.test", "https://a.test/shop.test", "10.0.0.1:5432"] {
            assert!(!has_domain(url, "shop.test"), "{url}");
        }
    }

    #[test]
    fn only_web_urls_with_a_real_host_are_requested() {
        for url in ["https://shop.example.com/api", "http://10.0.0.1:32215"] {
            assert!(site_url(url).is_some(), "{url}");
        }
        for url in ["10.0.0.1:5432", "https://*.example.com", "https://nas.local"] {
            assert!(site_url(url).is_none(), "{url}");
        }
    }
}
