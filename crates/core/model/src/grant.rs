//! Grants: what a stack may use besides its own objects, written as `KIND=VALUE`.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

/// Whoever may `use` its subresource `KIND` with the name `VALUE` holds that grant.
pub const RESOURCE_GRANTS: &str = "grants";
/// The value that stands for all others.
pub const ANY: &str = "*";
/// Follows a path or a volume that is only read.
pub const READ_ONLY: &str = ":ro";
/// The most grants of a stack.
pub const GRANTS_MAX: usize = 5_000;
const VALUE_BYTES_MAX: usize = 4_096;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum GrantKind {
    Domain,
    Port,
    Volume,
    Network,
    Secret,
    Config,
    Service,
    Image,
    HostPath,
    HostPort,
    Device,
    Capability,
    Privilege,
}

impl GrantKind {
    pub const ALL: [Self; 13] = [
        Self::Domain,
        Self::Port,
        Self::Volume,
        Self::Network,
        Self::Secret,
        Self::Config,
        Self::Service,
        Self::Image,
        Self::HostPath,
        Self::HostPort,
        Self::Device,
        Self::Capability,
        Self::Privilege,
    ];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Domain => "domain",
            Self::Port => "port",
            Self::Volume => "volume",
            Self::Network => "network",
            Self::Secret => "secret",
            Self::Config => "config",
            Self::Service => "service",
            Self::Image => "image",
            Self::HostPath => "host-path",
            Self::HostPort => "host-port",
            Self::Device => "device",
            Self::Capability => "capability",
            Self::Privilege => "privilege",
        }
    }

    /// Whether everybody who may write a stack holds the grants of this kind. They bind only commits.
    #[must_use]
    pub fn is_held_by_writers(self) -> bool {
        matches!(self, Self::Domain | Self::Port)
    }

    /// The grant of this kind for a value.
    pub fn of(self, value: impl Into<String>) -> Grant {
        Grant { kind: self, value: value.into() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Grant {
    pub kind: GrantKind,
    pub value: String,
}

impl Grant {
    /// Whether a stack with this grant may do what needs the other.
    #[must_use]
    pub fn covers(&self, need: &Self) -> bool {
        if self.kind != need.kind {
            return false;
        }
        if self.value == ANY || self.value == need.value {
            return true;
        }

        match self.kind {
            GrantKind::Domain => {
                let suffix = self.value.strip_prefix(ANY).filter(|rest| rest.starts_with('.'));
                suffix.is_some_and(|suffix| need.value.ends_with(suffix))
            }
            GrantKind::Port | GrantKind::HostPort => {
                let both = port_range(&self.value).zip(port_range(&need.value));
                both.is_some_and(|((granted, is_udp), (needed, needs_udp))| {
                    is_udp == needs_udp
                        && granted.contains(needed.start())
                        && granted.contains(needed.end())
                })
            }
            // Not the paths below it: a symlink there could lead anywhere.
            GrantKind::HostPath | GrantKind::Volume => {
                need.value.strip_suffix(READ_ONLY) == Some(&self.value)
            }
            _ => false,
        }
    }
}

/// Reads `FIRST[-LAST][/udp]`.
fn port_range(text: &str) -> Option<(RangeInclusive<u16>, bool)> {
    let (numbers, is_udp) = text.strip_suffix("/udp").map_or((text, false), |rest| (rest, true));
    let (first, last) = numbers.split_once('-').unwrap_or((numbers, numbers));
    Some((first.parse().ok()?..=last.parse().ok()?, is_udp))
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.kind.name(), self.value)
    }
}

impl FromStr for Grant {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (kind, value) = text.split_once('=').unwrap_or((text, ""));
        let kind = GrantKind::ALL.into_iter().find(|known| known.name() == kind);
        let Some(kind) = kind.filter(|_| !value.is_empty()) else {
            let kinds = GrantKind::ALL.map(GrantKind::name).join(", ");
            return Err(format!("must be KIND=VALUE, such as port=8080; the kinds are {kinds}"));
        };

        if value.len() > VALUE_BYTES_MAX || value.contains(char::is_control) {
            return Err(format!("must have at most {VALUE_BYTES_MAX} printable characters"));
        }
        let is_port = matches!(kind, GrantKind::Port | GrantKind::HostPort);
        if is_port && value != ANY && port_range(value.trim_start_matches("auto:")).is_none() {
            return Err("must name ports, as 80, 53/udp, 8000-8100 or auto:80 do".to_owned());
        }
        Ok(kind.of(value))
    }
}

/// A set of grants, or of the grants that something needs.
pub type Grants = BTreeSet<Grant>;

/// Reads stored grants. Those of a later version grant nothing.
pub fn parse_all<'t>(texts: impl IntoIterator<Item = &'t String>) -> Grants {
    texts.into_iter().filter_map(|text| text.parse().ok()).collect()
}

/// The stored form of grants.
#[must_use]
pub fn texts(grants: &Grants) -> Vec<String> {
    grants.iter().map(Grant::to_string).collect()
}

/// The needs that no grant covers.
#[must_use]
pub fn missing(needs: &Grants, granted: &Grants) -> Grants {
    let is_covered = |need: &Grant| {
        let same_kind = granted.range(need.kind.of("")..);
        let mut same_kind = same_kind.take_while(|grant| grant.kind == need.kind);
        granted.contains(need) || same_kind.any(|grant| grant.covers(need))
    };
    needs.iter().filter(|need| !is_covered(need)).cloned().collect()
}

/// Grants as the arguments of a command. They come from users' files, so the shell must not read them.
pub fn arguments<T: ToString>(grants: impl IntoIterator<Item = T>) -> String {
    let quoted = |grant: T| {
        let text = grant.to_string();
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "=-_./:@".contains(c);
        if text.chars().all(is_plain) { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
    };
    Vec::from_iter(grants.into_iter().map(quoted)).join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_covers_only_what_it_names() {
        for (grant, need, is_covered) in [
            ("domain=*", "domain=a.test", true),
            ("domain=*", "port=80", false),
            ("domain=*.a.test", "domain=www.a.test", true),
            ("domain=*.a.test", "domain=a.test", false),
            ("domain=*.a.test", "domain=evila.test", false),
            ("domain=*a.test", "domain=evila.test", false),
            ("domain=a.test", "domain=*", false),
            ("port=8000-8100", "port=8080", true),
            ("port=8000-8100", "port=8080-8101", false),
            ("port=53", "port=53/udp", false),
            ("port=80", "port=auto:80", false),
            ("port=80", "host-port=80", false),
            ("host-path=/srv", "host-path=/srv:ro", true),
            ("host-path=/srv:ro", "host-path=/srv", false),
            ("host-path=/srv", "host-path=/srv/link", false),
        ] {
            let [granted, needs] = [grant, need].map(|text| Grants::from([text.parse().unwrap()]));
            assert_eq!(missing(&needs, &granted).is_empty(), is_covered, "{grant} for {need}");
        }
    }

    #[test]
    fn malformed_grants_are_refused() {
        for text in ["", "port", "port=", "ports=80", "port=http", "volume=a\nb"] {
            assert!(text.parse::<Grant>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_shell_reads_no_grant() {
        let grants = ["port=80", "domain=*", "host-path=/a'; $(id)"];
        assert_eq!(arguments(grants), r"port=80 'domain=*' 'host-path=/a'\''; $(id)'");
    }
}
