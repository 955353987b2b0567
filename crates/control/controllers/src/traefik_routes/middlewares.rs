//! Applies Middleware objects to a router. Each is flattened into the options that its labels would
//! have, after its references to other objects are resolved.

use std::collections::BTreeMap;

use pontoon_model::ingress_label::{Scheme, quoted};
use pontoon_model::names::{CLUSTER_DOMAIN, NAMESPACE_SYSTEM};
use pontoon_model::traefik::MIDDLEWARES;
use pontoon_routes::ingress::ServicePort;
use pontoon_routes::ingress::own::names::ALLOWLIST;
use serde::Deserialize;
use serde_json::Value;

use super::chart_config::ORIGIN;
use super::lookup::{Found, Lookup, Reference};
use super::router::Exposure;
use super::tls;
use crate::label_routes::site::{SOURCE_RANGES, SiteOptions};
use crate::label_routes::traefik::middleware::{
    self, LIST_MAX, PathEdit, USERS_SECRET, is_skipped,
};

const BODY_SIZE: &str = "nginx.ingress.kubernetes.io/proxy-body-size";
/// The deepest nesting in a Middleware that's read. No supported option is deeper.
const DEPTH_MAX: usize = 8;

/// The options of a middleware, named as in labels.
type Flat = BTreeMap<String, String>;

/// A change of the path, like [`PathEdit`].
#[derive(Debug)]
pub(super) enum OwnedEdit {
    Strip(Vec<String>),
    Add(String),
}

/// What the middlewares of a router do.
#[derive(Debug, Default)]
pub(super) struct Effects {
    pub options: SiteOptions,
    pub edits: Vec<OwnedEdit>,
    pub redirects_to_https: bool,
}

/// Where a list of middlewares is written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Annotation,
    CustomResource,
}

/// Applies the middlewares of a router's entry points, and then its own.
pub(super) fn apply(
    references: &[Reference],
    origin: Origin,
    exposure: &Exposure,
    lookup: &mut Lookup<'_>,
) -> Result<Effects, String> {
    let entry_points = lookup.entry_points.as_ref().map_err(ToString::to_string)?.clone();
    let scheme = if let Exposure::On(scheme) = exposure { *scheme } else { Scheme::Both };
    let mut effects =
        Effects { redirects_to_https: entry_points.redirects_to_https, ..Effects::default() };
    let with_origin = |why: String| format!("{why} ({ORIGIN})");
    if let Some(name) = entry_points.tls_options.as_ref().filter(|_| exposure.may_use_tls()) {
        tls::check_router(Some(&Reference::named(name)), lookup).map_err(with_origin)?;
    }
    let shared = Vec::from_iter(entry_points.middlewares(scheme).into_iter().map(Reference::named));
    effects.add_all(&shared, NAMESPACE_SYSTEM, Origin::Annotation, lookup).map_err(with_origin)?;

    let own = lookup.namespace;
    effects.add_all(references, own, origin, lookup)?;
    // An annotation of ingress-nginx on the source could replace the former, but not the latter.
    let ranges = effects.options.remove(SOURCE_RANGES);
    effects.options.extend(ranges.map(|ranges| (ALLOWLIST, ranges)));
    Ok(effects)
}

impl Effects {
    /// Adds the middlewares that an object in the namespace `from` names, with the members of
    /// chains in their place.
    fn add_all(
        &mut self,
        references: &[Reference],
        from: &str,
        origin: Origin,
        lookup: &mut Lookup<'_>,
    ) -> Result<(), String> {
        let named = references.iter().rev().map(|one| (from.to_owned(), one.clone(), origin));
        let mut pending = Vec::from_iter(named);
        for _ in 0..LIST_MAX {
            let Some((from, reference, origin)) = pending.pop() else { break };
            let wrong = |why: String| format!("the Middleware {} {why}", quoted(&reference.name));
            let found = match origin {
                Origin::Annotation => lookup.anywhere(MIDDLEWARES, &from, &reference),
                Origin::CustomResource => lookup.referenced(MIDDLEWARES, &from, &reference),
            };
            let found = found.map_err(wrong)?;
            let members = self.add(&found, lookup).map_err(wrong)?.into_iter().rev();
            pending
                .extend(members.map(|one| (found.namespace.clone(), one, Origin::CustomResource)));
        }
        match pending.is_empty() {
            true => Ok(()),
            false => {
                Err(format!("it has more than {LIST_MAX} middlewares, or a chain contains itself"))
            }
        }
    }

    /// Adds one Middleware, and returns its members if it's a chain. An error completes "the
    /// Middleware NAME".
    pub(super) fn add(
        &mut self,
        found: &Found,
        lookup: &mut Lookup<'_>,
    ) -> Result<Vec<Reference>, String> {
        let kinds = found.spec.as_object().into_iter().flatten();
        let kinds = Vec::from_iter(kinds.filter(|(_, options)| !options.is_null()));
        let [(kind, options)] = kinds[..] else {
            return Err("must do exactly one thing".to_owned());
        };
        match kind.as_str() {
            "chain" => {
                return Vec::<Reference>::deserialize(&options["middlewares"])
                    .map_err(|_| "needs a list of names in chain.middlewares".to_owned());
            }
            "basicAuth" if options["secret"].is_null() && options["users"].is_null() => {
                return Err("needs the name of a Secret in basicAuth.secret".to_owned());
            }
            "plugin" => return Err("is a plugin, which needs a real Traefik".to_owned()),
            _ => {}
        }

        let mut flat = Flat::new();
        flatten(kind.to_ascii_lowercase(), options, 0, &mut flat);
        // As in `compress: {}`. The parser refuses the kinds that need options.
        if flat.is_empty() && kind != "headers" {
            flat.insert(kind.to_ascii_lowercase(), "true".to_owned());
        }
        resolve(&mut flat, &found.namespace, lookup)?;
        let limit = flat.remove("buffering.maxrequestbodybytes");
        let limit = limit.map(|bytes| (BODY_SIZE, bytes)).into_iter().collect();
        middleware::join(&mut self.options, limit)?;
        for option in flat.keys().filter(|option| option.contains('.') && is_skipped(option)) {
            lookup.note(format!("the Middleware option {} has no effect", quoted(option)));
        }
        if kind == "buffering" {
            return Ok(Vec::new());
        }

        let borrowed = flat.iter().map(|(name, value)| (name.clone(), value.as_str())).collect();
        let effect = middleware::translate(&borrowed)?;
        middleware::join(&mut self.options, effect.options)?;
        self.redirects_to_https |= effect.redirects_to_https;
        self.edits.extend(effect.edit.map(|edit| match edit {
            PathEdit::Strip(all) => OwnedEdit::Strip(all.into_iter().map(str::to_owned).collect()),
            PathEdit::Add(prefix) => OwnedEdit::Add(prefix.to_owned()),
        }));
        Ok(Vec::new())
    }
}

fn flatten(name: String, value: &Value, depth: usize, flat: &mut Flat) {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    match value {
        Value::Null => {}
        Value::Object(fields) if depth < DEPTH_MAX => {
            for (field, value) in fields {
                flatten(format!("{name}.{}", field.to_ascii_lowercase()), value, depth + 1, flat);
            }
        }
        Value::Array(items) if items.is_empty() => {}
        Value::Array(items) => {
            flat.insert(name, Vec::from_iter(items.iter().map(text)).join(","));
        }
        other => {
            flat.insert(name, text(other));
        }
    }
}

/// Replaces the references of a Middleware in `namespace` by what the route's namespace can use.
fn resolve(flat: &mut Flat, namespace: &str, lookup: &mut Lookup<'_>) -> Result<(), String> {
    let is_local = namespace == lookup.namespace;
    if let Some(secret) = flat.remove("basicauth.secret") {
        if !is_local {
            return Err(format!(
                "uses a Secret in another namespace; copy the Middleware and its Secret to {}, \
                 and refer to the copy",
                lookup.namespace
            ));
        }
        flat.insert(format!("basicauth.{USERS_SECRET}"), secret);
    }
    if let Some(address) = flat.get_mut("forwardauth.address") {
        *address = auth_address(address, namespace, lookup);
    }
    if let Some(name) = flat.remove("errors.service.name") {
        let other = flat.remove("errors.service.namespace").filter(|other| other != namespace);
        if !is_local || other.is_some() {
            return Err("gets its error pages from another namespace, which isn't supported".into());
        }
        flat.retain(|option, kind| option != "errors.service.kind" || kind.as_str() != "Service");
        let port = flat.remove("errors.service.port").unwrap_or_default();
        let service = (namespace.to_owned(), name.clone());
        let wanted = ServicePort { service, port, by_cluster_ip: false };
        let found = lookup.service(namespace, &name).and_then(|service| wanted.find(service));
        let port = found.map_or(wanted.port.clone(), |port| port.port.to_string());
        flat.insert("errors.service".to_owned(), format!("http://{name}:{port}"));
    }
    Ok(())
}

/// Completes the name of a Service in an auth server's URL. The proxy has no DNS search path, and
/// takes a name without dots for a Service in the route's namespace.
fn auth_address(address: &str, namespace: &str, lookup: &mut Lookup<'_>) -> String {
    let Some((scheme, rest)) = address.split_once("://") else { return address.to_owned() };
    let (host, tail) = rest.split_at(rest.find([':', '/', '?']).unwrap_or(rest.len()));
    let full_suffix = format!(".svc.{CLUSTER_DOMAIN}");
    let short = host.trim_end_matches('.');
    let short = short.strip_suffix(&full_suffix).or_else(|| short.strip_suffix(".svc"));
    let (name, namespace) = match short.unwrap_or(host).split('.').collect::<Vec<_>>()[..] {
        [name] if !name.starts_with('[') => (name, namespace),
        [name, other] if short.is_some() || lookup.service(other, name).is_some() => (name, other),
        _ => return address.to_owned(),
    };
    if namespace == lookup.namespace {
        return format!("{scheme}://{name}{tail}");
    }
    lookup.note(
        "the auth server is in another namespace, so visitors get its redirects but not its error \
         pages",
    );
    format!("{scheme}://{name}.{namespace}{full_suffix}{tail}")
}
