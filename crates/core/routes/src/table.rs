//! The route table, which knows no API objects. It has the shape of Gateway API's HTTPRoute: a host
//! has routes, and a route has matches, filters and weighted backends. The daemon sends it to the
//! proxy as differences.

mod borders;
mod filter;
mod find;
mod response;

use std::borrow::Cow;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use ipnet::IpNet;
use pontoon_ip_family::Ipv6Prefix;
use serde::{Deserialize, Serialize};

pub use borders::{Borders, Tenant};
pub use filter::{
    AnswerRelay, BasicAuth, Cors, ExternalAuth, Filter, HeaderChanges, RateLimit, RedirectTarget,
    UrlRedirect,
};
pub use find::{Condition, Found, PathMatch, Pattern, RequestHead, cookie, covers, wildcard_of};
pub use response::{
    Compression, EditMode, Encoding, ErrorPages, ErrorSource, HeaderEdit, HeaderSource, Maintenance,
};

/// The name of the host that has the requests for all others.
pub const ANY_HOST: &str = "";
/// The ports of Ingresses: that without TLS, and that with it.
pub const HTTP_PORT: u16 = 80;
pub const HTTPS_PORT: u16 = 443;

/// The key of a host in [`RouteTable::hosts`]. A Gateway with an address of its own has hosts of
/// its own there.
#[must_use]
pub fn host_key(name: &str, address: Option<IpAddr>) -> Cow<'_, str> {
    address.map_or(name.into(), |address| format!("{name}@{address}").into())
}

/// The name and the address in such a key.
#[must_use]
pub fn split_host_key(key: &str) -> (&str, Option<IpAddr>) {
    key.split_once('@').map_or((key, None), |(name, address)| (name, address.parse().ok()))
}

/// All that a proxy serves. Cheap to clone, and to compare with an earlier state.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RouteTable {
    pub settings: Arc<ProxySettings>,
    /// By [`host_key`]. A name is `example.com`, `*.example.com` or [`ANY_HOST`].
    pub hosts: OrdMap<String, Arc<Host>>,
    /// By `TENANT/NAME`.
    pub backends: OrdMap<String, Arc<Backend>>,
    pub certificates: OrdMap<String, Arc<Certificate>>,
    /// The daemon opens them, so they are not sent.
    pub ports: Arc<GatewayPorts>,
}

/// The ports of Gateways other than [`HTTP_PORT`] and [`HTTPS_PORT`], from the oldest Gateway on.
#[derive(Debug, Default, PartialEq)]
pub struct GatewayPorts {
    pub wanted: Vec<u16>,
    /// Those that exceed the share of their namespace.
    pub excess: Vec<u16>,
}

/// What applies to all routes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ProxySettings {
    /// The peers whose `X-Forwarded-*` headers count.
    pub trusted_proxies: Vec<RangeInclusive<IpAddr>>,
    /// Whether these may also begin a connection with the PROXY protocol.
    pub proxy_protocol: bool,
    pub access_log: bool,
    /// That of the ACME account, with which every node answers HTTP-01 challenges.
    pub acme_thumbprint: Option<String>,
    /// The node's address in the pod network. It has the DNS server, and connections to pods come
    /// from it, so that NetworkPolicies can tell them from those through node ports.
    pub gateway: Option<Ipv4Addr>,
    /// The address range of all pods.
    pub pod_range: Option<IpNet>,
    /// That of the Services, which lead to pods.
    pub service_range: Option<IpNet>,
    /// With dual stack, both ranges also have their addresses behind this prefix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ipv6_prefix: Option<Ipv6Prefix>,
    /// The addresses of lost nodes and of their pods, which cannot close their connections.
    pub unreachable: Vec<IpNet>,
    pub borders: Borders,
}

/// A virtual host.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Host {
    /// Who owns the name. Requests without a route here go to this tenant's routes of [`ANY_HOST`].
    pub tenant: String,
    /// The same holds for these: the tenants whose Gateways, and their routes, have the name.
    pub guests: Vec<String>,
    pub listeners: Vec<ListenerCertificates>,
    /// A key of [`RouteTable::certificates`].
    pub certificate: Option<String>,
    /// Whether the cluster orders the certificate, and so answers the CA's challenges.
    pub answers_challenges: bool,
    /// The route that gets the TLS connections as they are, if any.
    pub passthrough: Option<Arc<Route>>,
    /// The first that matches applies.
    pub routes: Vec<Arc<Route>>,
}

/// The keys of [`RouteTable::certificates`] that a listener of a Gateway has.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ListenerCertificates {
    pub tenant: String,
    pub port: u16,
    pub certificates: Vec<String>,
}

/// The listener of a Gateway to which a route is attached.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Listener {
    pub port: u16,
    pub is_tls: bool,
    /// The names and wildcards whose requests other listeners get.
    pub except: Vec<String>,
}

/// What happens to the requests that match.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Route {
    /// The object that it comes from, as `TENANT/NAME`, or else `TENANT/KIND/NAME`.
    pub source: String,
    /// Without one, it is a route of an Ingress, and has [`HTTP_PORT`] and [`HTTPS_PORT`].
    pub listener: Option<Arc<Listener>>,
    pub path: PathMatch,
    /// All must hold.
    pub conditions: Vec<Condition>,
    /// Applied in order. Each may answer the request itself.
    pub filters: Vec<Filter>,
    pub backends: Vec<WeightedBackend>,
    pub forwarding: Forwarding,
}

/// A key of [`RouteTable::backends`], with its share of the requests.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WeightedBackend {
    pub name: String,
    pub weight: u32,
    /// Applied to these requests, after those of the route.
    pub filters: Vec<Filter>,
}

/// How requests are passed to a backend.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Forwarding {
    /// Takes precedence over that of the backend.
    pub protocol: Option<Protocol>,
    /// In bytes.
    pub max_body: Option<u64>,
    /// In seconds: to connect, until the backend sends more, and until it takes more.
    pub connect_timeout: u32,
    pub read_timeout: u32,
    pub send_timeout: u32,
    pub sticky_cookie: Option<Box<StickyCookie>>,
    /// Whether headers are as with nginx: none with an underscore, and `X-Request-ID`.
    pub nginx_headers: bool,
    /// From the head of a request to the end of its response.
    pub time_limit: Option<Duration>,
}

impl Default for Forwarding {
    /// The timeouts between reads and writes are long: WebSockets and event streams may be silent.
    fn default() -> Self {
        Self {
            protocol: None,
            max_body: None,
            connect_timeout: 5,
            read_timeout: 3_600,
            send_timeout: 3_600,
            sticky_cookie: None,
            nginx_headers: false,
            time_limit: None,
        }
    }
}

/// The cookie by which a client keeps its endpoint.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StickyCookie {
    pub name: String,
    /// What follows the value, such as `; Path=/; HttpOnly`.
    pub attributes: String,
}

/// The protocol of a backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Protocol {
    Http,
    Https,
    /// HTTP/2 without TLS, as for gRPC.
    H2c,
    H2,
}

/// Where a backend's requests go.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Backend {
    pub endpoints: Vec<SocketAddr>,
    /// A DNS name with a port, instead of endpoints.
    pub external: Option<(String, u16)>,
    /// Without one, gRPC's requests use HTTP/2, and others HTTP/1.1.
    pub protocol: Option<Protocol>,
    /// Former endpoints that stop as soon as the proxies have closed their connections.
    pub draining: Vec<IpAddr>,
    /// Whether it has no endpoint but expects one, for which requests wait.
    pub holds_requests: bool,
}

/// A certificate chain with its private key, as PEM.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Certificate {
    pub chain: String,
    pub key: String,
}

impl std::fmt::Debug for Certificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Certificate").finish_non_exhaustive()
    }
}

/// The new values of a map by their keys; `None` for a removed one.
pub type Changes<V> = Vec<(String, Option<Arc<V>>)>;

/// The difference between two tables.
#[derive(Debug, Serialize, Deserialize)]
pub struct TableUpdate {
    pub settings: Arc<ProxySettings>,
    pub hosts: Changes<Host>,
    pub backends: Changes<Backend>,
    pub certificates: Changes<Certificate>,
}

impl RouteTable {
    /// What makes this table of `old`. The cost depends on the size of the result.
    #[must_use]
    pub fn changes_since(&self, old: &Self) -> TableUpdate {
        TableUpdate {
            settings: self.settings.clone(),
            hosts: changes(&old.hosts, &self.hosts),
            backends: changes(&old.backends, &self.backends),
            certificates: changes(&old.certificates, &self.certificates),
        }
    }
}

impl TableUpdate {
    /// Whether a table with these settings stays the same.
    #[must_use]
    pub fn is_empty(&self, old: &ProxySettings) -> bool {
        self.hosts.is_empty()
            && self.backends.is_empty()
            && self.certificates.is_empty()
            && *self.settings == *old
    }
}

fn changes<V: PartialEq>(old: &OrdMap<String, Arc<V>>, new: &OrdMap<String, Arc<V>>) -> Changes<V> {
    let change = |item: DiffItem<'_, '_, String, Arc<V>>| match item {
        DiffItem::Add(key, value) | DiffItem::Update { new: (key, value), .. } => {
            (key.clone(), Some(value.clone()))
        }
        DiffItem::Remove(key, _) => (key.clone(), None),
    };
    old.diff(new).map(change).collect()
}

/// Applies changes to a map.
pub fn apply<V>(map: &mut OrdMap<String, Arc<V>>, changes: Changes<V>) {
    for (key, value) in changes {
        match value {
            Some(value) => map.insert(key, value),
            None => map.remove(&key),
        };
    }
}

impl Route {
    /// Who owns the route.
    #[must_use]
    pub fn tenant(&self) -> &str {
        self.source.split_once('/').map_or("", |(tenant, _)| tenant)
    }
}
