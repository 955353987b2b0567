//! What labels ask for, before it has names and owners: sites, each of which becomes an Ingress.

use std::collections::BTreeMap;

use pontoon_model::ingress_label::Scheme;
use pontoon_model::names::ANNOTATION_CLOSED;
use pontoon_routes::ingress::own::names::GUARDS;

pub(crate) const AFFINITY: &str = "nginx.ingress.kubernetes.io/affinity";
pub(crate) const BACKEND_PROTOCOL: &str = "nginx.ingress.kubernetes.io/backend-protocol";
pub(crate) const COOKIE_NAME: &str = "nginx.ingress.kubernetes.io/session-cookie-name";
pub(crate) const FORCE_SSL_REDIRECT: &str = "nginx.ingress.kubernetes.io/force-ssl-redirect";
pub(crate) const REWRITE_TARGET: &str = "nginx.ingress.kubernetes.io/rewrite-target";
pub(crate) const SOURCE_RANGES: &str = "nginx.ingress.kubernetes.io/whitelist-source-range";
pub(crate) const SSL_REDIRECT: &str = "nginx.ingress.kubernetes.io/ssl-redirect";
pub(crate) const USE_REGEX: &str = "nginx.ingress.kubernetes.io/use-regex";

/// The annotations that make routes refuse some clients, or all.
pub(crate) fn restrictions() -> impl Iterator<Item = &'static str> {
    [ANNOTATION_CLOSED, SOURCE_RANGES].into_iter().chain(GUARDS)
}

/// Annotations of an Ingress.
pub(crate) type SiteOptions = BTreeMap<&'static str, String>;

/// All that the labels of a workload ask for.
#[derive(Debug, Default)]
pub(super) struct Sites {
    pub sites: Vec<Site>,
    pub links: Vec<Link>,
    /// Labels without an effect, a sentence for each.
    pub problems: Vec<String>,
}

/// A port of another Docker service, which a URL in the options names. It gets a Service, since
/// the proxy knows no names of Docker's networks.
#[derive(Debug)]
pub(super) struct Link {
    /// The host in the URL.
    pub name: String,
    pub port: u16,
    pub selector: BTreeMap<String, String>,
}

/// Routes with the same options.
#[derive(Debug)]
pub(super) struct Site {
    /// Tells it from the workload's other sites. The name of the Ingress has its hash.
    pub id: String,
    /// Whether the hosts get certificates.
    pub has_tls: bool,
    pub options: SiteOptions,
    pub routes: Vec<SiteRoute>,
}

/// A path of an Ingress.
#[derive(Debug)]
pub(super) struct SiteRoute {
    /// Empty for all hosts.
    pub host: String,
    pub path: String,
    pub path_type: &'static str,
    pub port: u16,
}

impl Site {
    /// A site without routes.
    pub(super) fn new(id: String, scheme: Scheme, mut options: SiteOptions) -> Self {
        if scheme != Scheme::Https {
            // Also without a certificate: another Ingress may have one for the host.
            options.insert(SSL_REDIRECT, "false".to_owned());
        }
        Self { id, has_tls: scheme != Scheme::Http, options, routes: Vec::new() }
    }
}

/// Whether the options have one of the [`restrictions`].
pub(super) fn restricts(options: &SiteOptions) -> bool {
    restrictions().any(|name| options.contains_key(name))
}
