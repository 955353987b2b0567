//! Pontoon's own options of a site, which are annotations of an Ingress and labels of a service.
//!
//! Older nodes close an Ingress with an annotation that they don't know, if its prefix has
//! `ingress` and its name has a word such as `auth` or `allow`. So whatever restricts access must
//! have such a name.

mod guards;
pub mod names;
mod responses;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use http::Uri;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::api::networking::v1::Ingress;
use pontoon_model::ingress_label::quoted;

use super::ServicePort;
use super::annotations::{flag, nginx_value};
use crate::table::{Filter, HTTP_PORT, HTTPS_PORT};

/// The longest value of an option.
const VALUE_BYTES_MAX: usize = 32 << 10;

type Values = BTreeMap<String, String>;

/// What is wrong with an option.
#[derive(Debug, PartialEq, Eq)]
pub struct Fault {
    pub text: String,
    /// Whether the site may be less protected without the option.
    pub closes: bool,
}

/// The filters of the options, by their place in a route.
#[derive(Debug, Default)]
pub(super) struct OwnFilters {
    /// Those on the client's address.
    pub(super) clients: Vec<Filter>,
    /// Maintenance, redirects and rate limits, and what applies to responses.
    pub(super) early: Vec<Filter>,
    pub(super) before_auth: Vec<Filter>,
    pub(super) auth: Vec<Filter>,
    pub(super) after_auth: Vec<Filter>,
    pub(super) faults: Vec<Fault>,
}

/// What the options of an Ingress refer to.
pub(super) struct Surroundings<'s> {
    pub(super) namespace: &'s str,
    /// That with the users, if the Secret exists.
    pub(super) secret: Option<&'s Secret>,
    /// Whether a client chooses the value of `$host`.
    pub(super) has_any_host: bool,
}

/// Reads values, and collects their faults.
struct Reader<'v> {
    values: &'v Values,
    read: BTreeSet<&'static str>,
    faults: Vec<Fault>,
}

impl OwnFilters {
    pub(super) fn read(values: &Values, around: &Surroundings<'_>) -> Self {
        let mut reader = Reader { values, read: BTreeSet::new(), faults: Vec::new() };
        let mut early = Vec::from_iter(responses::maintenance(&mut reader));
        early.extend(guards::redirects(&mut reader));
        early.extend(guards::rate_limits(&mut reader));
        early.extend(responses::headers(&mut reader));
        early.extend(responses::error_pages(&mut reader, around.namespace));
        early.extend(responses::compression(&mut reader));

        let basic_auth = guards::basic_auth(&mut reader, around.secret);
        let auth =
            basic_auth.into_iter().chain(guards::forward_auth(&mut reader, around)).collect();
        let clients = guards::clients(&mut reader);
        let [before_auth, after_auth] =
            [names::REQUEST_HEADERS_BEFORE_AUTH, names::REQUEST_HEADERS]
                .map(|name| guards::request_headers(&mut reader, name));

        Self { clients, early, before_auth, auth, after_auth, faults: reader.finish() }
    }
}

impl<'v> Reader<'v> {
    fn has(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    /// A parsed value. A malformed one is a fault, and counts as missing. So does an empty one,
    /// which is what a Compose file makes of a variable that is not set.
    fn parse<T>(
        &mut self,
        name: &'static str,
        parse: impl FnOnce(&'v str) -> Result<T, String>,
    ) -> Option<T> {
        self.read.insert(name);
        let parsed = match self.values.get(name)?.trim() {
            "" => Err("the value is empty".to_owned()),
            text if text.len() > VALUE_BYTES_MAX => Err("the value exceeds 32 KiB".to_owned()),
            text => parse(text),
        };
        parsed.map_err(|why| self.refuse(name, &format!("is invalid: {why}"))).ok()
    }

    fn flag(&mut self, name: &'static str) -> Option<bool> {
        self.parse(name, flag)
    }

    fn refuse(&mut self, name: &str, why: &str) {
        let closes = !names::COSMETIC.contains(&name);
        self.faults.push(Fault { text: format!("{name} {why}"), closes });
    }

    /// The faults, with one for each option that is unknown or lacks the one that it refines.
    fn finish(mut self) -> Vec<Fault> {
        let values = self.values;
        for name in values.keys().filter(|name| name.starts_with(names::PREFIX)) {
            if !names::ALL.contains(&name.as_str()) {
                let text =
                    format!("{} is unknown; see docs/reference/site-options.md", quoted(name));
                self.faults.push(Fault { text, closes: true });
            } else if !self.read.contains(name.as_str()) {
                let main = names::ALL.iter().find(|main| name.starts_with(**main));
                let main = main.filter(|main| **main != name.as_str());
                let why = match main {
                    Some(main) => format!("needs {main}"),
                    None => format!("needs {} or {}", names::ERROR_PAGE, names::ERROR_SERVICE),
                };
                self.refuse(name, &why);
            }
        }
        self.faults
    }
}

/// What is wrong with the options among these labels, whichever site gets them.
#[must_use]
pub fn faults(labels: &Values) -> Vec<Fault> {
    let data = [("auth".to_owned(), k8s_openapi::ByteString::default())].into();
    let secret = Secret { data: Some(data), ..Secret::default() };
    let around = Surroundings { namespace: "", secret: Some(&secret), has_any_host: false };
    OwnFilters::read(labels, &around).faults
}

/// The name and the port of the Service in a URL: its host, if that has no dot.
#[must_use]
pub fn service_in(url: &str) -> Option<(&str, u16)> {
    let (scheme, rest) = url.trim().split_once("://")?;
    let server = rest.split(['/', '?']).next()?;
    let (name, port) = match server.split_once(':') {
        Some((name, port)) => (name, port.parse().ok()?),
        None => (server, if scheme == "https" { HTTPS_PORT } else { HTTP_PORT }),
    };
    let is_name = name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b));
    (is_name && port != 0 && server.parse::<Uri>().is_ok()).then_some((name, port))
}

fn service_port(namespace: &str, url: &str) -> Option<ServicePort> {
    let (name, port) = service_in(url)?;
    Some(ServicePort::of_backend(&(namespace.to_owned(), name.to_ascii_lowercase(), port)))
}

/// The first port of the Service that the annotation `default-backend` of ingress-nginx names.
pub(super) fn default_backend(ingress: &Ingress) -> Option<ServicePort> {
    let name = nginx_value(ingress, "default-backend").filter(|name| !name.is_empty())?;
    let service = (ingress.metadata.namespace.clone().unwrap_or_default(), name.to_owned());
    Some(ServicePort { service, port: String::new(), by_cluster_ip: false })
}

/// The value of an option, without the space around it.
pub(super) fn value<'i>(ingress: &'i Ingress, name: &str) -> Option<&'i str> {
    Some(ingress.metadata.annotations.as_ref()?.get(name)?.trim())
}

/// The Services that annotations name: those that authenticate, and those with error pages.
pub(super) fn services(ingress: &Ingress) -> Vec<ServicePort> {
    let namespace = ingress.metadata.namespace.as_deref().unwrap_or_default();
    let urls = names::WITH_SERVICES.iter().filter_map(|name| value(ingress, name));
    urls.filter_map(|url| service_port(namespace, url)).chain(default_backend(ingress)).collect()
}
