//! The hosts that an Ingress names, their certificates, and the other objects that it refers to.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher;

use fnv::FnvHasher;
use jiff::Timestamp;
use k8s_openapi::api::networking::v1::{Ingress, IngressBackend};
use pontoon_model::names::{ANNOTATION_SHARE_HOSTS, DASHBOARD_INGRESS, NAMESPACE_SYSTEM};

use super::annotations::nginx_value;
use super::{NGINX_CLASS, class_of, own};
use crate::claim::{Claim, Rank, named_since};
use crate::table::{ANY_HOST, wildcard_of};

/// The annotations that ask cert-manager for the certificates in the named Secrets.
const ISSUERS: [&str; 2] = ["cert-manager.io/cluster-issuer", "cert-manager.io/issuer"];
const TLS_ACME: &str = "kubernetes.io/tls-acme";
/// The longest name of a Secret.
const NAME_MAX: usize = 253;

/// The certificate of a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostTls {
    /// The Secret, in the namespace of the Ingress. `None` for the proxy's default certificate.
    pub secret: Option<String>,
    /// Whether the cluster orders a certificate with this very name for the Secret, unless the
    /// leader leaves that Secret to cert-manager.
    pub is_managed: bool,
}

/// What an Ingress names.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct References {
    /// The hosts of its rules and its certificates, and their aliases with or without `www`.
    pub hosts: BTreeMap<String, Option<HostTls>>,
    /// The aliases among them, with the hosts to which they redirect.
    pub aliases: BTreeMap<String, String>,
    pub secrets: BTreeSet<String>,
    pub services: BTreeSet<String>,
}

impl References {
    #[must_use]
    pub fn of(ingress: &Ingress) -> Self {
        let Some(spec) = &ingress.spec else { return Self::default() };
        let rules = spec.rules.as_deref().unwrap_or_default();
        let rule_hosts = rules.iter().map(|rule| rule.host.as_deref().unwrap_or(ANY_HOST));
        let rule_hosts: BTreeSet<&str> = rule_hosts.collect();
        let certified = certified_hosts(ingress, &rule_hosts);
        let mut aliases = BTreeMap::new();
        if nginx_value(ingress, "from-to-www-redirect") == Some("true") {
            for host in rule_hosts.iter().filter(|host| !host.is_empty() && !host.starts_with('*'))
            {
                let alias = host.strip_prefix("www.").map_or(format!("www.{host}"), str::to_owned);
                aliases
                    .extend((!rule_hosts.contains(&*alias)).then(|| (alias, (*host).to_owned())));
            }
        }
        let names = rule_hosts.iter().copied().chain(aliases.keys().map(String::as_str));
        let names = names.chain(certified.keys().map(String::as_str));
        let names = names.chain(has_catch_all(ingress).then_some(ANY_HOST));
        let tls = |host: &str| {
            let covering = || certified.get(&wildcard_of(host)?);
            let covered = || covering().map(|tls| HostTls { is_managed: false, ..tls.clone() });
            certified.get(host).cloned().or_else(covered)
        };
        let hosts = names.map(|host| (host.to_owned(), tls(host))).collect();
        let secrets = certified.values().filter_map(|tls| tls.secret.clone());
        let secrets = secrets.chain(auth_secret(ingress).and_then(Result::ok).map(str::to_owned));
        let paths = rules.iter().flat_map(|rule| &rule.http).flat_map(|http| &http.paths);
        let backends = paths.map(|path| &path.backend).chain(&spec.default_backend);
        let service = |backend: &IngressBackend| Some(backend.service.as_ref()?.name.clone());
        let services = backends.filter_map(service);
        let services =
            services.chain(own::services(ingress).into_iter().map(|port| port.service.1));
        let services = services.collect();
        Self { hosts, secrets: secrets.collect(), services, aliases }
    }
}

/// Whether the default backend also gets the requests for hosts that no Ingress names. With
/// ingress-nginx it does not if the Ingress has rules.
pub(super) fn has_catch_all(ingress: &Ingress) -> bool {
    ingress.spec.as_ref().is_some_and(|spec| {
        let has_rules = spec.rules.as_ref().is_some_and(|rules| !rules.is_empty());
        spec.default_backend.is_some() && !(has_rules && class_of(ingress) == Some(NGINX_CLASS))
    })
}

/// Whether an Ingress names an issuer of cert-manager.
#[must_use]
pub fn names_issuer(ingress: &Ingress) -> bool {
    issuer_of(ingress).is_some()
}

/// The name of that issuer.
#[must_use]
pub fn issuer_of(ingress: &Ingress) -> Option<&str> {
    let annotations = ingress.metadata.annotations.as_ref()?;
    ISSUERS.iter().find_map(|name| annotations.get(*name)).map(String::as_str)
}

/// The hosts in `spec.tls`. An entry without hosts is for those of the rules.
fn certified_hosts(ingress: &Ingress, rule_hosts: &BTreeSet<&str>) -> BTreeMap<String, HostTls> {
    let tls_acme = ingress.metadata.annotations.as_ref().and_then(|all| all.get(TLS_ACME));
    let wants_issuer = names_issuer(ingress) || tls_acme.is_some_and(|value| value == "true");
    let mut entries =
        Vec::from_iter(ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten()));
    entries.sort_by_key(|entry| entry.hosts.as_ref().is_none_or(Vec::is_empty));
    let mut certified = BTreeMap::new();
    for entry in entries {
        let mut hosts = Vec::from_iter(entry.hosts.iter().flatten().map(String::as_str));
        if hosts.is_empty() {
            hosts.extend(rule_hosts);
            hosts.extend(has_catch_all(ingress).then_some(ANY_HOST));
        }
        for host in hosts {
            let is_name = host != ANY_HOST;
            let tls = match entry.secret_name.clone().filter(|name| !name.is_empty()) {
                Some(name) => HostTls { secret: Some(name), is_managed: is_name && wants_issuer },
                None => HostTls { secret: is_name.then(|| secret_name(host)), is_managed: is_name },
            };
            certified.entry(host.to_owned()).or_insert(tls);
        }
    }
    certified
}

/// The Secret for the certificate of a host for which the Ingress names none.
#[must_use]
pub fn secret_name(host: &str) -> String {
    let name = match host.strip_prefix("*.") {
        Some(domain) => format!("pontoon-wildcard-tls-{domain}"),
        None => format!("pontoon-tls-{host}"),
    };
    if name.len() <= NAME_MAX {
        return name;
    }
    let mut hasher = FnvHasher::default();
    hasher.write(host.as_bytes());
    let hash = hasher.finish();
    format!("{}{hash:016x}", name.get(..NAME_MAX - 16).unwrap_or_default())
}

/// The Secret with the users of basic authentication, if the Ingress names one.
pub(super) fn auth_secret(ingress: &Ingress) -> Option<Result<&str, String>> {
    let value = nginx_value(ingress, "auth-secret")
        .or_else(|| own::value(ingress, own::names::BASIC_AUTH_SECRET))?;
    Some(match value.split_once('/') {
        None => Ok(value),
        Some((namespace, name)) if ingress.metadata.namespace.as_deref() == Some(namespace) => {
            Ok(name)
        }
        Some(_) => Err("the Secret must be in the namespace of the Ingress".to_owned()),
    })
}

/// Orders Ingresses from the oldest on. Their UIDs rise within a second.
#[must_use]
pub fn age(ingress: &Ingress) -> (Option<Timestamp>, &str) {
    let meta = &ingress.metadata;
    (meta.creation_timestamp.as_ref().map(|time| time.0), meta.uid.as_deref().unwrap_or_default())
}

/// Orders Ingresses by when they have named a host.
#[must_use]
pub fn age_on<'i>(ingress: &'i Ingress, host: &str) -> (Option<Timestamp>, &'i str) {
    let (created, uid) = age(ingress);
    (named_since(created, ingress.metadata.annotations.as_ref(), host), uid)
}

/// The claim of an Ingress with these references to one of its hosts.
#[must_use]
pub fn claim_of(ingress: &Ingress, references: &References, host: &str) -> Claim {
    let (meta, (since, uid)) = (&ingress.metadata, age_on(ingress, host));
    let rank = match (meta.namespace.as_deref(), meta.name.as_deref()) {
        (Some(NAMESPACE_SYSTEM), Some(DASHBOARD_INGRESS)) => Rank::Dashboard,
        _ if references.aliases.contains_key(host) => Rank::Alias,
        _ => Rank::Usual,
    };
    let shares = meta.annotations.as_ref().and_then(|all| all.get(ANNOTATION_SHARE_HOSTS));
    Claim {
        rank,
        since,
        uid: uid.to_owned(),
        kind: "Ingress",
        namespace: meta.namespace.clone().unwrap_or_default(),
        gateway_namespace: None,
        shares: shares.cloned().unwrap_or_default(),
    }
}
