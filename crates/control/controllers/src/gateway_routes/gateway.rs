//! A Gateway of a class that nodes serve: its address, and which of its listeners are accepted.

use std::net::{IpAddr, Ipv4Addr};

use k8s_openapi::api::core::v1::Service;
use pontoon_cache::{Cache, CachedObject, GatewayObject, Key};
use pontoon_model::load_balancer::{ANNOTATION_NODE_ADDRESSES, status_addresses};
use pontoon_model::names::{NAMESPACE_SYSTEM, NODE_PORTS};
use pontoon_model::object::Meta;
use pontoon_model::resource;
use pontoon_model::selector::ParsedLabelSelector;
use pontoon_model::settings::INGRESS;
use pontoon_routes::claim::{link, named_since};
use pontoon_routes::gateway::objects::{ClassSpec, GROUP, GatewaySpec, Kind, Listener};
use pontoon_routes::gateway::{CLASS, CONTROLLER, Point, SERVICE_PREFIX, hostname};
use pontoon_routes::table::{ANY_HOST, HTTP_PORT, HTTPS_PORT, covers};

use super::references::{Refusal, check_certificate};
use super::shared_address::{has_pool, predates_pool};

const HTTP: &str = "HTTP";
const HTTPS: &str = "HTTPS";
const SSH_PORT: u16 = 22;

/// Where clients reach a Gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Placement {
    /// At the addresses of Ingresses.
    Shared,
    /// At an address of the pool.
    Own(Ipv4Addr),
    /// Nowhere, until it has one.
    Waiting,
}

pub(crate) struct OwnGateway<'c> {
    cache: &'c Cache,
    pub(crate) meta: &'c Meta,
    pub(crate) spec: &'c GatewaySpec,
    /// Why none of its listeners is served.
    pub(crate) refusal: Option<Refusal>,
    pub(crate) placement: Placement,
}

fn class<'c>(cache: &'c Cache, name: &str) -> Option<&'c ClassSpec> {
    match cache.entry(&cache.gateway_key(Kind::GatewayClass, None, name)?)?.gateway()? {
        GatewayObject::Class(spec) => Some(spec),
        _ => None,
    }
}

/// The controller of a Gateway's class. The built-in class counts even before it is created.
pub(crate) fn controller_of<'c>(cache: &'c Cache, spec: &GatewaySpec) -> Option<&'c str> {
    let named = class(cache, &spec.gateway_class_name).map(|class| &*class.controller_name);
    named.or((spec.gateway_class_name == CLASS).then_some(CONTROLLER))
}

/// The key of the Service that has a Gateway's own address.
pub(crate) fn service_key(gateway: &Meta) -> Key {
    let name = format!("{SERVICE_PREFIX}{}", gateway.uid);
    Key::new(resource::SERVICES, Some(NAMESPACE_SYSTEM), &name)
}

/// Whether a Gateway needs an address of the pool.
pub(crate) fn wants_own_address(cache: &Cache, gateway: &CachedObject, spec: &GatewaySpec) -> bool {
    let on_nodes = gateway.meta().annotations.get(ANNOTATION_NODE_ADDRESSES);
    spec.addresses.iter().any(|address| !address.value.is_empty())
        || (has_pool(cache)
            && on_nodes.is_none_or(|on| on != "true")
            && !predates_pool(cache, gateway))
}

impl<'c> OwnGateway<'c> {
    /// `None` if there is no such Gateway, or it is another controller's.
    pub(crate) fn of(cache: &'c Cache, key: &Key) -> Option<Self> {
        let entry = cache.entry(key)?;
        let (meta, GatewayObject::Gateway(spec)) = (entry.meta(), entry.gateway()?) else {
            return None;
        };
        controller_of(cache, spec).filter(|controller| *controller == CONTROLLER)?;
        let mut placement = Placement::Shared;
        if wants_own_address(cache, entry, spec) {
            let service = cache.entry(&service_key(meta)).and_then(|it| it.get::<Service>());
            let address = service.and_then(|service| status_addresses(service).next());
            placement = address.map_or(Placement::Waiting, Placement::Own);
        }
        Some(Self { cache, meta, spec, refusal: check(cache, spec).err(), placement })
    }

    pub(crate) fn namespace(&self) -> &'c str {
        self.meta.namespace.as_deref().unwrap_or_default()
    }

    /// Its own address, if it has one.
    pub(super) fn address(&self) -> Option<IpAddr> {
        match self.placement {
            Placement::Own(address) => Some(IpAddr::V4(address)),
            Placement::Shared | Placement::Waiting => None,
        }
    }

    /// Why a listener is not served.
    pub(crate) fn check_listener(&self, listener: &Listener) -> Result<(), Refusal> {
        let (port, protocol, tls) = (listener.port, listener.protocol.as_str(), &listener.tls);
        if ![HTTP, HTTPS].contains(&protocol) {
            let message = format!("the protocol {protocol} is not supported; use HTTP or HTTPS");
            return Err(Refusal::new("UnsupportedProtocol", message));
        }
        let mode = tls.mode.as_deref().filter(|mode| *mode != "Terminate");
        let fields = listener.others.keys().chain(tls.others.keys()).chain(tls.options.keys());
        if let Some(name) = mode.into_iter().chain(fields.map(String::as_str)).next() {
            return Err(Refusal::new("UnsupportedValue", format!("{name} is not supported")));
        }
        self.check_host(&listener.hostname)?;
        let is_rival = |other: &Listener| {
            other.port == port
                && other.protocol != protocol
                && [HTTP, HTTPS].contains(&&*other.protocol)
        };
        if self.spec.listeners.iter().any(is_rival) {
            let message = format!("the port {port} has listeners for both HTTP and HTTPS");
            return Err(Refusal::new("ProtocolConflict", message));
        }
        match self.port_obstacle(port, protocol) {
            Some(why) => Err(Refusal::new("PortUnavailable", format!("the port {port} {why}"))),
            None => Ok(()),
        }
    }

    /// Why a listener or a route cannot have a host name.
    pub(super) fn check_host(&self, host: &str) -> Result<(), Refusal> {
        if self.placement == Placement::Shared && hostname::is_too_wide(host) {
            let message = format!("the hostname {host} needs a Gateway with an address of its own");
            return Err(Refusal::new("UnsupportedValue", message));
        }
        Ok(())
    }

    /// The proxy listens on all addresses of a node, whichever the Gateway has.
    fn port_obstacle(&self, port: u16, protocol: &str) -> Option<String> {
        let (first, last) = NODE_PORTS;
        Some(match (port, protocol) {
            (HTTP_PORT, HTTPS) => "is kept for HTTP".to_owned(),
            (HTTPS_PORT, HTTP) => "is kept for HTTPS".to_owned(),
            (0, _) => "does not exist".to_owned(),
            (SSH_PORT, _) => "is kept for the nodes' SSH servers".to_owned(),
            _ if (first..=last).contains(&port) => {
                format!("is in the range of node ports, {first}-{last}")
            }
            _ => {
                let purpose = self.cache.settings.own_ports.get(&format!("{port}/TCP"))?;
                format!("is used by the cluster itself, for {purpose}")
            }
        })
    }

    /// The listeners that are served.
    pub(crate) fn accepted(&self) -> impl Iterator<Item = &'c Listener> {
        let all = self.spec.listeners.iter().filter(|_| self.refusal.is_none());
        all.filter(|listener| self.check_listener(listener).is_ok())
    }

    /// The kinds of routes that a listener takes.
    pub(crate) fn kinds(listener: &Listener) -> impl Iterator<Item = Kind> {
        let named = &listener.allowed_routes.kinds;
        Kind::ROUTES.into_iter().filter(move |kind| {
            [HTTP, HTTPS].contains(&listener.protocol.as_str())
                && (named.is_empty() || named.iter().any(|one| one.is(GROUP, kind.name())))
        })
    }

    /// Whether a listener takes routes of this kind from this namespace.
    pub(crate) fn allows(&self, listener: &Listener, kind: Kind, namespace: &str) -> bool {
        let allowed = &listener.allowed_routes.namespaces;
        let is_selected = || {
            let selector = ParsedLabelSelector::of_typed(allowed.selector.as_ref()?).ok()?;
            let entry = self.cache.entry(&Key::new(resource::NAMESPACES, None, namespace))?;
            Some(selector.matches(&entry.meta().labels))
        };
        Self::kinds(listener).any(|own| own == kind)
            && match allowed.from.as_deref().unwrap_or("Same") {
                "All" => true,
                "Same" => namespace == self.namespace(),
                "Selector" => is_selected() == Some(true),
                _ => false,
            }
    }

    /// A host on one of its listeners. `namer` is the object that names the host, if any does.
    pub(crate) fn point(&self, listener: &Listener, host: &str, namer: Option<&Meta>) -> Point {
        let is_narrower = |other: &&Listener| {
            other.port == listener.port
                && other.hostname != listener.hostname
                && covers(&listener.hostname, &other.hostname)
                && hostname::intersection(&other.hostname, host).is_some()
        };
        // A claim is no older than the links through which it is served.
        let since = namer.filter(|_| host != ANY_HOST).map(|meta| {
            let parent = link(&format!("{}/{}", self.namespace(), self.meta.name));
            let class = link(&self.spec.gateway_class_name);
            let times = [(meta, host), (meta, &parent), (self.meta, &class)].map(|(meta, name)| {
                named_since(meta.creation_timestamp, Some(&meta.annotations), name)
            });
            times.into_iter().flatten().max().unwrap_or_default()
        });
        let narrower = self.spec.listeners.iter().filter(is_narrower);
        Point {
            host: host.to_owned(),
            address: self.address(),
            port: listener.port,
            is_tls: listener.protocol == HTTPS,
            gateway_namespace: self.namespace().to_owned(),
            except: narrower.map(|other| other.hostname.clone()).collect(),
            since,
            is_invited: host == listener.hostname,
            certificates: Vec::new(),
        }
    }

    /// The listeners as nodes get them, with the certificates that they may use.
    pub(crate) fn points(&self) -> impl Iterator<Item = Point> {
        let listeners = self.accepted().filter(|_| self.placement != Placement::Waiting);
        listeners.map(|listener| {
            let point = self.point(listener, &listener.hostname, Some(self.meta));
            let named = listener.tls.certificate_refs.iter().filter(|_| point.is_tls);
            let keys = named.flat_map(|one| check_certificate(self.cache, self.namespace(), one));
            let certificates = keys.map(|key| format!("{}/{}", key.namespace(), key.name));
            Point { certificates: certificates.collect(), except: Vec::new(), ..point }
        })
    }
}

/// Why a Gateway is refused as a whole.
fn check(cache: &Cache, spec: &GatewaySpec) -> Result<(), Refusal> {
    if !INGRESS.is_on(cache.setting_annotations()) {
        return Err(Refusal::new("Disabled", "the setting ingress is false"));
    }
    let of_class = class(cache, &spec.gateway_class_name).and_then(|it| it.parameters_ref.as_ref());
    if of_class.or(spec.infrastructure.get("parametersRef")).is_some() {
        let message = "parametersRef is not supported, neither in a Gateway nor in its class";
        return Err(Refusal::new("InvalidParameters", message));
    }
    let is_usable = |kind: Option<&str>, value: &str| {
        kind.is_none_or(|kind| kind == "IPAddress")
            && (value.is_empty() || value.parse::<Ipv4Addr>().is_ok())
    };
    if spec.addresses.len() > 1
        || !spec.addresses.iter().all(|one| is_usable(one.kind.as_deref(), &one.value))
    {
        return Err(Refusal::new("UnsupportedAddress", "a Gateway can have one IPv4 address"));
    }
    let from = spec.allowed_listeners["namespaces"]["from"].as_str();
    let refused = [("allowedListeners", from), ("defaultScope", spec.default_scope.as_deref())];
    let refused = refused.into_iter().filter(|(_, value)| value.is_some_and(|it| it != "None"));
    match refused.map(|(field, _)| field).chain(spec.others.keys().map(String::as_str)).next() {
        Some(field) => {
            Err(Refusal::new("UnsupportedValue", format!("the field {field} is not supported")))
        }
        None => Ok(()),
    }
}
