//! Classifies the name of a query: in the cluster, reverse, or for the upstream servers.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use hickory_proto::rr::Name;

/// A name without the cluster's suffixes.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Question<'a> {
    /// A name in the cluster's domain, as its key in the zone (`service.namespace`, perhaps with
    /// labels before it). It is never forwarded.
    InCluster(&'a str),
    /// A name that may be a key without the domain: it is answered from the zone if that has the
    /// key, and forwarded otherwise.
    MaybeInCluster(&'a str),
    /// `a-b-c-d.namespace.pod.<domain>`.
    Pod { address: IpAddr, namespace: &'a str },
    /// The domain itself, or a name that has only subdomains, such as `svc.<domain>`.
    Apex,
    /// An invalid name in the cluster's domain, which does not exist.
    NonExistent,
    /// `d.c.b.a.in-addr.arpa`, or a name in `ip6.arpa`.
    Reverse(IpAddr),
    /// A name for the upstream servers.
    External,
}

/// The name in lower case without the final dot; `None` if it has bytes that no name in the cluster
/// can have.
pub(super) fn lower_case(name: &Name) -> Option<String> {
    let mut text = String::with_capacity(name.len());
    for label in name.iter() {
        if !text.is_empty() {
            text.push('.');
        }
        for &byte in label {
            if !(byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_')) {
                return None;
            }
            text.push(char::from(byte.to_ascii_lowercase()));
        }
    }
    Some(text)
}

/// Classifies `name` (from `lower_case`) for the cluster's `domain` (in lower case, without a final
/// dot).
pub(super) fn classify<'a>(name: &'a str, domain: &str) -> Question<'a> {
    if let Some(address) = name.strip_suffix(".in-addr.arpa") {
        return reverse(address);
    }
    if let Some(digits) = name.strip_suffix(".ip6.arpa") {
        return reverse_ipv6(digits).map_or(Question::External, |it| Question::Reverse(it.into()));
    }
    match name.strip_suffix(domain) {
        Some("") => Question::Apex,
        Some(below) if below.ends_with('.') => in_domain(&below[..below.len() - 1]),
        _ => without_domain(name),
    }
}

fn in_domain(name: &str) -> Question<'_> {
    if matches!(name, "svc" | "pod") {
        return Question::Apex;
    }
    if let Some(key) = name.strip_suffix(".svc") {
        return Question::InCluster(key);
    }
    match name.strip_suffix(".pod").map(|pod| pod.split_once('.')) {
        None => Question::NonExistent,
        Some(None) => Question::Apex,
        Some(Some((address, namespace))) => pod(address, namespace),
    }
}

/// Classifies a name without the cluster's domain. One without a dot may be a host in the local
/// network, so it is left to the upstream servers.
fn without_domain(name: &str) -> Question<'_> {
    match name.strip_suffix(".svc") {
        Some(key) if key.contains('.') => Question::InCluster(key),
        Some(_) => Question::NonExistent,
        None if name.contains('.') => Question::MaybeInCluster(name),
        None => Question::External,
    }
}

fn pod<'a>(address: &str, namespace: &'a str) -> Question<'a> {
    let with = |separator| address.replace('-', separator).parse::<IpAddr>();
    match with(".").or_else(|_| with(":")) {
        Ok(address) if !namespace.contains('.') => Question::Pod { address, namespace },
        _ => Question::NonExistent,
    }
}

fn reverse(labels: &str) -> Question<'_> {
    match labels.parse::<Ipv4Addr>() {
        Ok(reversed) => {
            let [d, c, b, a] = reversed.octets();
            Question::Reverse([a, b, c, d].into())
        }
        Err(_) => Question::External,
    }
}

/// The address whose 32 hexadecimal digits are these labels, the last one first.
fn reverse_ipv6(labels: &str) -> Option<Ipv6Addr> {
    let digits: String = labels.rsplit('.').collect();
    let is_whole = digits.len() == 32 && labels.split('.').all(|label| label.len() == 1);
    u128::from_str_radix(&digits, 16).ok().filter(|_| is_whole).map(Ipv6Addr::from_bits)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lower(name: &str) -> String {
        lower_case(&Name::from_ascii(name).unwrap()).unwrap()
    }

    /// Classifies a name in the domain `cluster.local`. A macro, since the result borrows a
    /// temporary.
    macro_rules! classify_name {
        ($name:literal) => {
            classify(&lower($name), "cluster.local")
        };
    }

    #[test]
    fn long_and_short_names_have_one_key() {
        assert_eq!(
            classify_name!("Web.Default.svc.cluster.LOCAL."),
            Question::InCluster("web.default")
        );
        assert_eq!(classify_name!("web.default.svc."), Question::InCluster("web.default"));
        assert_eq!(classify_name!("web.default."), Question::MaybeInCluster("web.default"));
        assert_eq!(
            classify_name!("tasks.web.default."),
            Question::MaybeInCluster("tasks.web.default")
        );
    }

    #[test]
    fn names_in_the_domain_are_never_forwarded() {
        assert_eq!(classify_name!("cluster.local."), Question::Apex);
        assert_eq!(classify_name!("svc.cluster.local."), Question::Apex);
        assert_eq!(classify_name!("nonsense.cluster.local."), Question::NonExistent);
        assert_eq!(classify_name!("a.b.c.pod.cluster.local."), Question::NonExistent);
    }

    #[test]
    fn names_outside_the_zone_are_forwarded() {
        assert_eq!(
            classify_name!("notcluster.local."),
            Question::MaybeInCluster("notcluster.local")
        );
        assert_eq!(classify_name!("nas."), Question::External);
        assert_eq!(classify_name!("web.svc."), Question::NonExistent);
        assert_eq!(classify_name!("."), Question::External);
        assert_eq!(classify_name!("example.org."), Question::MaybeInCluster("example.org"));
        assert_eq!(lower_case(&Name::from_ascii("a\\.b.org.").unwrap()), None);
    }

    #[test]
    fn pods_and_addresses() {
        let address = IpAddr::from([10, 244, 1, 5]);
        let pod = Question::Pod { address, namespace: "default" };
        assert_eq!(classify_name!("10-244-1-5.default.pod.cluster.local."), pod);
        assert_eq!(classify_name!("10-244-1.default.pod.cluster.local."), Question::NonExistent);
        assert_eq!(classify_name!("5.1.244.10.in-addr.arpa."), Question::Reverse(address));

        let address: IpAddr = "fd00::af4:105".parse().unwrap();
        let pod = Question::Pod { address, namespace: "default" };
        assert_eq!(classify_name!("fd00--af4-105.default.pod.cluster.local."), pod);
        let reverse = lower(&Name::from(address).to_ascii());
        assert_eq!(classify(&reverse, "cluster.local"), Question::Reverse(address));
        assert_eq!(classify(&reverse[2..], "cluster.local"), Question::External);
        assert_eq!(classify_name!("244.10.in-addr.arpa."), Question::External);
    }
}
