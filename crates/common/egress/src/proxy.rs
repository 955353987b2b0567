//! Which requests go through a proxy. Like the variables that name it, this is a property of the
//! process.

use std::sync::LazyLock;

use http::Uri;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use ipnet::IpNet;
use tokio::sync::watch;

/// What no proxy can reach for us.
const ALWAYS_EXEMPT: &str = "localhost,127.0.0.0/8,::1,.svc,.cluster.local";
/// The list has to fit into a variable, of which the kernel allows 128 KiB.
const RANGES_MAX: usize = 2_500;

static FROM_ENVIRONMENT: LazyLock<Proxies> =
    LazyLock::new(|| Proxies::read(&|name| std::env::var(name).ok()));
static CURRENT: LazyLock<watch::Sender<Proxies>> =
    LazyLock::new(|| watch::Sender::new(Proxies::clone(&FROM_ENVIRONMENT)));

/// The URLs of the proxies with their logins; empty if a scheme has none.
#[derive(Clone)]
pub(crate) struct Proxies {
    pub(crate) http: String,
    pub(crate) https: String,
    /// In the format of `NO_PROXY`.
    pub(crate) exempt: String,
}

impl Proxies {
    pub(crate) fn current() -> Self {
        CURRENT.borrow().clone()
    }

    fn read(variable: &dyn Fn(&str) -> Option<String>) -> Self {
        let first = |names: &[&str]| {
            let mut values = names.iter().copied().filter_map(variable);
            values.find(|value| !value.is_empty()).unwrap_or_default()
        };

        let mut exempt = format!("{ALWAYS_EXEMPT},{}", first(&["NO_PROXY", "no_proxy"]));
        // For the library, `*` stands only for names.
        if exempt.split(',').any(|entry| entry.trim() == "*") {
            exempt.push_str(",0.0.0.0/0,::/0");
        }

        Self {
            http: first(&["HTTP_PROXY", "http_proxy", "ALL_PROXY", "all_proxy"]),
            https: first(&["HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy"]),
            exempt,
        }
    }

    fn except(&self, ranges: impl Iterator<Item = IpNet>) -> Self {
        let ranges: Vec<String> = ranges.take(RANGES_MAX).map(|range| range.to_string()).collect();
        Self { exempt: format!("{},{}", self.exempt, ranges.join(",")), ..self.clone() }
    }

    /// The proxy of a request to this URL.
    pub(crate) fn find(&self, url: &Uri) -> Option<Intercept> {
        let matcher = Matcher::builder().http(&self.http).https(&self.https).no(&self.exempt);
        matcher.build_lossy().intercept(url)
    }
}

/// Adds these ranges to those of `NO_PROXY`, in place of the ones from the last call.
pub fn exempt_from_proxy(ranges: impl Iterator<Item = IpNet>) {
    if !(FROM_ENVIRONMENT.http.is_empty() && FROM_ENVIRONMENT.https.is_empty()) {
        CURRENT.send_replace(FROM_ENVIRONMENT.except(ranges));
    }
}

/// The variable that gives a child process the exemptions of this one.
#[must_use]
pub fn variable_for_child() -> (&'static str, String) {
    ("NO_PROXY", Proxies::current().exempt)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(variables: &[(&str, &str)]) -> Proxies {
        Proxies::read(&|wanted| {
            variables.iter().find(|(name, _)| *name == wanted).map(|(_, value)| (*value).to_owned())
        })
    }

    fn proxy_host(proxies: &Proxies, url: &str) -> Option<String> {
        let proxy = proxies.find(&url.parse().unwrap())?;
        proxy.uri().host().map(str::to_owned)
    }

    #[test]
    fn each_scheme_has_its_proxy() {
        let proxies = read(&[("https_proxy", "http://me:pw@secure:1"), ("ALL_PROXY", "other:1")]);

        assert_eq!(proxy_host(&proxies, "https://a.test").as_deref(), Some("secure"));
        assert_eq!(proxy_host(&proxies, "http://a.test").as_deref(), Some("other"));
        assert_eq!(proxy_host(&proxies, "smtp://a.test"), None);
        assert_eq!(proxy_host(&read(&[]), "https://a.test"), None);
    }

    #[test]
    fn no_proxy_this_machine_and_the_cluster_are_exempt() {
        let proxies = read(&[("HTTP_PROXY", "proxy:1"), ("NO_PROXY", "house.test, 192.0.2.0/25")]);
        let proxies = proxies.except(std::iter::once("10.96.0.0/12".parse::<IpNet>().unwrap()));

        for host in ["git.house.test", "192.0.2.1", "localhost", "[::1]", "a.b.svc", "10.96.0.9"] {
            assert_eq!(proxy_host(&proxies, &format!("http://{host}")), None, "{host}");
        }
        for host in ["warehouse.test", "192.0.2.200"] {
            assert!(proxy_host(&proxies, &format!("http://{host}")).is_some(), "{host}");
        }
    }

    #[test]
    fn a_star_exempts_addresses_too() {
        let proxies = read(&[("HTTP_PROXY", "proxy:1"), ("no_proxy", "*")]);
        assert_eq!(proxy_host(&proxies, "http://192.0.2.1"), None);
    }
}
