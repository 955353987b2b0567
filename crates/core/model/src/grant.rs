//! Grants: what a stack may use besides its own objects, written as `KIND=VALUE`.

use std::collections::btree_map::OccupiedEntry;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use crate::stack_volumes::is_time_zone_path;

/// Whoever may `use` its subresource `KIND` with the name `VALUE` holds that grant.
pub const RESOURCE_GRANTS: &str = "grants";
/// The value that stands for all others.
pub const ANY: &str = "*";
/// Follows a path or a volume that is only read.
pub const READ_ONLY: &str = ":ro";
/// The most grants of a stack.
pub const GRANTS_MAX: usize = 5_000;
const VALUE_BYTES_MAX: usize = 4_096;
/// The most labels that a name in DNS can have.
const LABELS_MAX: usize = 127;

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
    /// A login to the database of another stack, as `STACK/SERVICE`.
    Database,
    HostPath,
    HostPort,
    Device,
    Capability,
    Privilege,
}

impl GrantKind {
    pub const ALL: [Self; 14] = [
        Self::Domain,
        Self::Port,
        Self::Volume,
        Self::Network,
        Self::Secret,
        Self::Config,
        Self::Service,
        Self::Image,
        Self::Database,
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
            Self::Database => "database",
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
    /// Whether it only allows reading the node's time zone. A bind mount doesn't need that.
    #[must_use]
    pub fn is_harmless(&self) -> bool {
        self.kind == GrantKind::HostPath
            && self.value.strip_suffix(READ_ONLY).is_some_and(is_time_zone_path)
    }

    /// The values of the other grants that cover this one, besides ranges of ports.
    fn wider_values(&self) -> Vec<String> {
        let mut values = vec![ANY.to_owned()];
        match self.kind {
            GrantKind::Domain => {
                let dots = self.value.match_indices('.').take(LABELS_MAX);
                values.extend(dots.map(|(at, _)| format!("{ANY}{}", &self.value[at..])));
            }
            // Not the paths above it: a symlink below those could lead anywhere.
            GrantKind::HostPath | GrantKind::Volume => {
                values.extend(self.value.strip_suffix(READ_ONLY).map(str::to_owned));
            }
            _ => {}
        }
        values
    }

    /// Reads `[auto:]FIRST[-LAST][/udp]`.
    fn ports(&self) -> Option<(PortClass, RangeInclusive<u16>)> {
        if !matches!(self.kind, GrantKind::Port | GrantKind::HostPort) {
            return None;
        }
        let (after, before) = (self.value.strip_prefix("auto:"), self.value.strip_suffix("/udp"));
        let class =
            PortClass { kind: self.kind, is_auto: after.is_some(), is_udp: before.is_some() };

        let numbers = after.unwrap_or(&self.value);
        let numbers = numbers.strip_suffix("/udp").unwrap_or(numbers);
        let (first, last) = numbers.split_once('-').unwrap_or((numbers, numbers));
        Some((class, first.parse().ok()?..=last.parse().ok()?))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PortClass {
    kind: GrantKind,
    is_auto: bool,
    is_udp: bool,
}

/// The last port of each range of granted ports, by its first. Ranges that touch are one.
fn granted_ports(granted: &Grants) -> BTreeMap<(PortClass, u16), u16> {
    let mut ranges = Vec::from_iter(granted.iter().filter_map(Grant::ports));
    ranges.sort_by_key(|(class, range)| (*class, *range.start()));

    let mut merged = BTreeMap::<(PortClass, u16), u16>::new();
    for (class, range) in ranges {
        let is_touched = |before: &OccupiedEntry<'_, (PortClass, u16), u16>| {
            before.key().0 == class && before.get().saturating_add(1) >= *range.start()
        };
        match merged.last_entry().filter(is_touched) {
            Some(mut before) => *before.get_mut() = *before.get().max(range.end()),
            None => drop(merged.insert((class, *range.start()), *range.end())),
        }
    }
    merged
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
        if is_port && value != ANY && kind.of(value).ports().is_none() {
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
    let ports = granted_ports(granted);
    let is_in_range = |(class, needed): (PortClass, RangeInclusive<u16>)| {
        let before = ports.range(..=(class, *needed.start())).next_back();
        before.is_some_and(|((own, _), last)| *own == class && last >= needed.end())
    };
    let is_granted = |need: &Grant| {
        granted.contains(need)
            || need.ports().is_some_and(is_in_range)
            || need.wider_values().into_iter().any(|value| granted.contains(&need.kind.of(value)))
    };
    // A host port may be on any address, so its grant includes the loopback port with that number.
    let is_covered = |need: &Grant| {
        let is_numbered = need.kind == GrantKind::Port && !need.value.starts_with("auto:");
        is_granted(need) || (is_numbered && is_granted(&GrantKind::HostPort.of(&need.value)))
    };
    needs.iter().filter(|need| !is_covered(need)).cloned().collect()
}

/// Grants as the arguments of a command. They come from users' files, so the shell must not read them.
pub fn arguments<T: ToString>(grants: impl IntoIterator<Item = T>) -> String {
    pontoon_text::shell::join(grants.into_iter().map(|grant| grant.to_string()))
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
            ("port=8080 port=8081-8090 port=8085", "port=8080-8090", true),
            ("port=8080 port=8082", "port=8080-8082", false),
            ("port=auto:8000-8001", "port=auto:8000", true),
            ("port=53", "port=53/udp", false),
            ("port=80", "port=auto:80", false),
            ("port=80", "host-port=80", false),
            ("host-port=80-81", "port=80", true),
            ("host-port=*", "port=auto:80", false),
            ("host-path=/srv", "host-path=/srv:ro", true),
            ("host-path=/srv:ro", "host-path=/srv", false),
            ("host-path=/srv", "host-path=/srv/link", false),
        ] {
            let [granted, needs] = [grant, need]
                .map(|texts| Grants::from_iter(texts.split(' ').map(|text| text.parse().unwrap())));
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
        assert_eq!(arguments(grants), r#"port=80 'domain=*' "host-path=/a'; "'$(id)'"#);
    }
}
