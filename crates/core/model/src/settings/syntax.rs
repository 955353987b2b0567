//! Parses the values of settings.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnet::{IpNet, Ipv4Net};

/// The addresses from one to another of the same family.
pub type AddressRange = RangeInclusive<IpAddr>;

pub(super) fn network(text: &str) -> Option<Ipv4Net> {
    text.parse().ok().filter(|range: &Ipv4Net| range.trunc() == *range && range.prefix_len() >= 8)
}

/// Parses a list such as `192.0.2.1, 192.0.2.16/28, 192.0.2.40-192.0.2.49`, which may be empty.
#[must_use]
pub fn address_ranges(text: &str) -> Option<Vec<AddressRange>> {
    let range = |text: &str| {
        if let Ok(network) = text.parse::<IpNet>() {
            return Some(network.network()..=network.broadcast());
        }
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let (first, last): (IpAddr, IpAddr) =
            (first.trim().parse().ok()?, last.trim().parse().ok()?);
        (first <= last && first.is_ipv4() == last.is_ipv4()).then_some(first..=last)
    };
    text.split(',').map(str::trim).filter(|text| !text.is_empty()).map(range).collect()
}

/// Parses a list such as `team=web,tier=1`, which may be empty.
#[must_use]
pub fn pairs(text: &str) -> Option<Vec<(&str, &str)>> {
    let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
    items.map(|item| item.split_once('=').filter(|(name, _)| !name.is_empty())).collect()
}

pub(super) fn is_https_url(text: &str) -> bool {
    let Some(rest) = text.strip_prefix("https://") else { return false };
    let host = rest.split('/').next().unwrap_or_default();
    let is_allowed = |c: char| c.is_ascii_graphic() && !"?#".contains(c);
    !host.is_empty() && !host.contains('@') && rest.chars().all(is_allowed)
}

/// Everybody who may see namespaces can read a setting, so it must not have a key.
pub(super) fn has_only_certificates(text: &str) -> bool {
    let certificates = text.matches("-----BEGIN CERTIFICATE-----").count();
    certificates > 0 && certificates == text.matches("-----BEGIN").count()
}
