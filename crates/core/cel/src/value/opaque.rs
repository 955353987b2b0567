//! The values of Kubernetes' libraries.

use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;

use super::{Outcome, Value};
use crate::access::{AccessCheck, AccessTarget, Decision};
use crate::meter::Meter;
use crate::pattern::Pattern;
use crate::url::Url;

/// The names of types that have a dot.
pub(crate) mod names {
    pub(crate) const TIMESTAMP: &str = "google.protobuf.Timestamp";
    pub(crate) const DURATION: &str = "google.protobuf.Duration";
    pub(crate) const IP: &str = "net.IP";
    pub(crate) const CIDR: &str = "net.CIDR";
    pub(crate) const URL: &str = "kubernetes.URL";
    pub(crate) const QUANTITY: &str = "kubernetes.Quantity";
    pub(crate) const SEMVER: &str = "kubernetes.Semver";
    pub(crate) const FORMAT: &str = "kubernetes.NamedFormat";
    pub(crate) const AUTHORIZER: &str = "kubernetes.authorization.Authorizer";
    pub(crate) const PATH_CHECK: &str = "kubernetes.authorization.PathCheck";
    pub(crate) const GROUP_CHECK: &str = "kubernetes.authorization.GroupCheck";
    pub(crate) const RESOURCE_CHECK: &str = "kubernetes.authorization.ResourceCheck";
    pub(crate) const DECISION: &str = "kubernetes.authorization.Decision";
}

#[derive(Debug, PartialEq)]
pub enum Opaque {
    Ip(IpAddr),
    Cidr(IpNet),
    Url(Box<Url>),
    /// In billionths.
    Quantity(i128),
    /// Without its build metadata.
    Semver(semver::Version),
    /// A format, by its name.
    Format(&'static str),
    /// A string literal that is used as a regular expression.
    Pattern(Pattern),
    /// Asks about a service account, by namespace and name, or else about the request's user.
    Authorizer(Option<(String, String)>),
    /// A question, as far as it is known. The name of its type says what can be added.
    Check(&'static str, Box<AccessCheck>),
    Decision(Decision),
}

impl Opaque {
    pub(crate) fn into_value<'a>(self, meter: &Meter) -> Outcome<'a> {
        meter.allocate(size_of::<Opaque>())?;
        Ok(Value::Opaque(Arc::new(self)))
    }

    pub(super) fn type_name(&self) -> &'static str {
        match self {
            Opaque::Ip(_) => names::IP,
            Opaque::Cidr(_) => names::CIDR,
            Opaque::Url(_) => names::URL,
            Opaque::Quantity(_) => names::QUANTITY,
            Opaque::Semver(_) => names::SEMVER,
            Opaque::Format(_) => names::FORMAT,
            Opaque::Pattern(_) => "string",
            Opaque::Authorizer(_) => names::AUTHORIZER,
            Opaque::Check(name, _) => name,
            Opaque::Decision(_) => names::DECISION,
        }
    }

    /// The bytes of text in it that a user can make long.
    pub(super) fn byte_len(&self) -> usize {
        match self {
            Opaque::Url(url) => url.byte_len(),
            Opaque::Semver(version) => version.pre.len(),
            Opaque::Check(_, check) => match &check.target {
                AccessTarget::Path(path) => path.len(),
                AccessTarget::Resource(it) => {
                    let names = [&it.group, &it.resource, &it.subresource, &it.namespace, &it.name];
                    let selectors = it.field_selector.len() + it.label_selector.len();
                    names.map(String::len).iter().sum::<usize>() + selectors
                }
            },
            _ => 0,
        }
    }
}
