//! The settings of a cluster that administrators can change while it runs. Each is an annotation of
//! the namespace `kube-system`, so that all managers have the same value.

mod catalog;
pub mod dns;
mod syntax;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use pontoon_ip_family::Ipv6Prefix;

pub use catalog::*;
pub use syntax::{AddressRange, address_ranges, pairs};
use syntax::{has_only_certificates, is_https_url, network};

/// The prefix of the annotations.
pub const ANNOTATION_PREFIX: &str = "settings.pontoon.io/";

const HOUR: i64 = 3_600;
const DAY: i64 = 24 * HOUR;

/// A setting of the cluster.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    pub name: &'static str,
    pub help: &'static str,
    /// The default, as a user would write it.
    pub default: &'static str,
    unit: Unit,
    /// The least and the greatest value.
    range: (i64, i64),
}

#[derive(Clone, Copy, Debug)]
enum Unit {
    Seconds,
    Count,
    /// A quantity such as `2Gi`, or 0 whatever the range.
    Bytes,
    /// `true` or `false`.
    Flag,
    /// An IPv4 address, or nothing.
    Address,
    /// An IPv4 network of up to a /8, or nothing.
    Network,
    /// See [`address_ranges`].
    Ranges,
    Ipv4Ranges,
    /// An [`Ipv6Prefix`], or nothing.
    Ipv6Prefix,
    /// One line.
    Text,
    /// One line that is not empty.
    Name,
    /// The beginning of the names of users or groups.
    Prefix,
    /// A URL without a query, or nothing.
    HttpsUrl,
    /// In PEM, or nothing.
    Certificates,
    /// See [`pairs`].
    Pairs,
    /// See [`dns::Records`], which has its own limits.
    DnsRecords,
    /// See [`dns::ForwardedZones`], which has its own limits.
    DnsZones,
}

impl Setting {
    /// The setting with this name.
    ///
    /// # Errors
    /// When there is none, with the names of all.
    pub fn named(name: &str) -> Result<Self, String> {
        ALL.into_iter().find(|setting| setting.name == name).ok_or_else(|| {
            let names = ALL.map(|setting| setting.name).join(", ");
            format!("unknown setting {name:?}; valid settings are {names}")
        })
    }

    /// The name of the annotation.
    #[must_use]
    pub fn annotation(&self) -> String {
        format!("{ANNOTATION_PREFIX}{}", self.name)
    }

    /// The value in these annotations of `kube-system`, or the default. Times are in seconds.
    #[must_use]
    pub fn value(&self, annotations: Option<&BTreeMap<String, String>>) -> i64 {
        let text = annotations.and_then(|all| all.get(&self.annotation()));
        let value = text.and_then(|text| self.parse(text).ok());
        value.unwrap_or_else(|| self.parse(self.default).expect("the default is valid"))
    }

    /// Whether a setting that is `true` or `false` is `true`.
    #[must_use]
    pub fn is_on(&self, annotations: Option<&BTreeMap<String, String>>) -> bool {
        self.value(annotations) != 0
    }

    /// The addresses in a setting that has some.
    #[must_use]
    pub fn ranges(&self, annotations: Option<&BTreeMap<String, String>>) -> Vec<AddressRange> {
        let text = annotations.and_then(|all| all.get(&self.annotation()));
        let valid = text.filter(|text| self.parse(text).is_ok());
        valid.and_then(|text| address_ranges(text)).unwrap_or_default()
    }

    /// The text in these annotations of `kube-system`, or the default; `None` if it is invalid.
    #[must_use]
    pub fn text<'a>(&self, annotations: &'a BTreeMap<String, String>) -> Option<&'a str> {
        let text = annotations.get(&self.annotation()).map_or(self.default, String::as_str);
        self.parse(text).is_ok().then_some(text)
    }

    /// Whether the setting decides who can sign in, and as whom. Only administrators change those.
    #[must_use]
    pub fn is_of_sign_in(&self) -> bool {
        self.name.starts_with("oidc-")
    }

    /// Parses a value. Times are in seconds, `true` is 1, ranges of addresses are counted, and so
    /// are the bytes of a text.
    ///
    /// # Errors
    /// When it is malformed or out of range, with what is allowed.
    pub fn parse(&self, text: &str) -> Result<i64, String> {
        let (least, most) = self.range;
        let length = |is_valid: bool| i64::try_from(text.len()).ok().filter(|_| is_valid);
        let is_line = !text.contains(char::is_control) && text.trim() == text;
        let value = match self.unit {
            Unit::Seconds => pontoon_units::parse_seconds(text),
            Unit::Count => text.parse().ok(),
            Unit::Bytes if text == "0" => return Ok(0),
            Unit::Bytes => crate::quantity::bytes(text.strip_suffix('B').unwrap_or(text)).ok(),
            Unit::Flag => text.parse::<bool>().ok().map(i64::from),
            Unit::Address | Unit::Network if text.is_empty() => Some(0),
            Unit::Network => network(text).map(|_| 1),
            Unit::Address => text.parse::<Ipv4Addr>().ok().map(|_| 1),
            Unit::Ipv6Prefix if text.is_empty() => Some(0),
            Unit::Ipv6Prefix => text.parse::<Ipv6Prefix>().ok().map(|_| 1),
            Unit::Ranges => address_ranges(text).and_then(|all| all.len().try_into().ok()),
            Unit::Ipv4Ranges => address_ranges(text)
                .filter(|all| all.iter().all(|range| range.start().is_ipv4()))
                .and_then(|all| all.len().try_into().ok()),
            Unit::Text | Unit::Name => length(is_line),
            Unit::Prefix => length(is_line && !text.starts_with("system:")),
            Unit::HttpsUrl => length(text.is_empty() || is_https_url(text)),
            Unit::Certificates => length(text.is_empty() || has_only_certificates(text)),
            Unit::Pairs => length(is_line && pairs(text).is_some()),
            Unit::DnsRecords => return dns::count::<dns::Records>(text),
            Unit::DnsZones => return dns::count::<dns::ForwardedZones>(text),
        };
        value.filter(|value| (least..=most).contains(value)).ok_or_else(|| match self.unit {
            Unit::Seconds => format!(
                "must be a time in whole seconds from {least}s to {}d, such as 90s or 5m",
                most / DAY
            ),
            Unit::Count => format!("must be a number from {least} to {most}"),
            Unit::Bytes => {
                format!(
                    "must be 0, or a size from {}Mi to {}Gi, such as 4Gi",
                    least >> 20,
                    most >> 30
                )
            }
            Unit::Flag => "must be true or false".to_owned(),
            Unit::Address => "must be an IPv4 address".to_owned(),
            Unit::Network => {
                "must be an IPv4 range of up to a /8 without host bits, such as 10.240.0.0/12"
                    .into()
            }
            Unit::Ipv6Prefix => Ipv6Prefix::EXPECTED.to_owned(),
            Unit::Ranges | Unit::Ipv4Ranges => format!(
                "must be up to {most} {}addresses or ranges with commas between them, such as \
                 192.0.2.0/28,192.0.2.40-192.0.2.49",
                if matches!(self.unit, Unit::Ipv4Ranges) { "IPv4 " } else { "" }
            ),
            Unit::Text | Unit::Name | Unit::DnsRecords | Unit::DnsZones => {
                format!("must be one line of {least} to {most} bytes")
            }
            Unit::Prefix => format!("must have up to {most} bytes, and not begin with system:"),
            Unit::HttpsUrl => "must be a URL with https://, and without a query".to_owned(),
            Unit::Certificates => format!("must be up to {most} bytes of certificates in PEM"),
            Unit::Pairs => format!("must be up to {most} bytes such as team=web,tier=1"),
        })
    }
}

/// The value of [`IPV6_PREFIX`] in these annotations of `kube-system`.
#[must_use]
pub fn ipv6_prefix(annotations: Option<&BTreeMap<String, String>>) -> Option<Ipv6Prefix> {
    annotations?.get(&IPV6_PREFIX.annotation())?.parse().ok()
}

/// The value of [`CLUSTER_CIDR`] in these annotations of `kube-system`, if it widens `current`.
#[must_use]
pub fn wider_pod_range(
    annotations: Option<&BTreeMap<String, String>>,
    current: Ipv4Net,
) -> Option<Ipv4Net> {
    let range = network(annotations?.get(&CLUSTER_CIDR.annotation())?)?;
    (range != current && range.contains(&current)).then_some(range)
}

/// What is wrong with the annotation of a setting; `None` for other annotations.
pub(crate) fn fault(annotation: &str, value: &str) -> Option<String> {
    let name = annotation.strip_prefix(ANNOTATION_PREFIX)?;
    Setting::named(name).and_then(|setting| setting.parse(value)).err()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_parsed_and_checked() {
        for setting in ALL {
            assert!(setting.parse(setting.default).is_ok(), "{}", setting.name);
        }
        for (text, seconds) in [("0", 0), ("90s", 90), ("1h30m", 5_400), ("2d", 172_800)] {
            assert_eq!(FAILOVER_GRACE_PERIOD.parse(text), Ok(seconds));
        }
        for text in ["", "5", "-1s", "500ms", "31d", "1 month", "soon"] {
            assert!(fault("settings.pontoon.io/failover-grace-period", text).is_some(), "{text}");
        }
        assert!(fault("settings.pontoon.io/snapshot-retention", "0").is_some());
        assert!(fault("settings.pontoon.io/failover", "1s").unwrap().contains("failover-delay"));
        assert_eq!(fault("example.com/failover", "soon"), None);
    }

    #[test]
    fn a_size_is_zero_or_in_its_range() {
        for (text, bytes) in [("0", 0), ("1Mi", 1 << 20), ("8GiB", 8 << 30), ("3G", 3_000_000_000)]
        {
            assert_eq!(STORE_QUOTA.parse(text), Ok(bytes));
        }
        for text in ["", "2", "500m", "-1Gi", "2Ti", "much"] {
            assert!(STORE_QUOTA.parse(text).unwrap_err().contains("from 1Mi to 1024Gi"), "{text}");
        }
    }

    #[test]
    fn texts_are_checked() {
        let certificate = "-----BEGIN CERTIFICATE-----\nAA==\n-----END CERTIFICATE-----\n";
        let with_key = format!("{certificate}-----BEGIN PRIVATE KEY-----");
        for (setting, valid, invalid) in [
            (OIDC_ISSUER_URL, "https://id.example/realm", "http://id.example"),
            (OIDC_ISSUER_URL, "https://[::1]:5556", "https://id.example?a"),
            (OIDC_ISSUER_URL, "", "https://eve@id.example"),
            (OIDC_CA, certificate, with_key.as_str()),
            (OIDC_CA, "", "/etc/ca.pem"),
            (OIDC_CLIENT_ID, "pontoon", "pontoon\n"),
            (OIDC_USERNAME_CLAIM, "email", ""),
            (OIDC_GROUPS_PREFIX, "", "system:oidc:"),
            (OIDC_REQUIRED_CLAIMS, "a=b, c=d=e", "a=b,c"),
        ] {
            let annotations = |value: &str| BTreeMap::from([(setting.annotation(), value.into())]);
            assert_eq!(setting.text(&annotations(valid)), Some(valid));
            assert_eq!(setting.text(&annotations(invalid)), None, "{invalid}");
        }
    }
}
