//! Which names a CA can certify, and by which challenge.

use std::fmt;

use crate::config::{Config, DnsConfig};

/// Top-level domains that are reserved or in private use, so that no public CA certifies them.
const PRIVATE_DOMAINS: [&str; 17] = [
    "alt",
    "arpa",
    "consul",
    "corp",
    "docker",
    "example",
    "home",
    "internal",
    "intranet",
    "invalid",
    "lan",
    "local",
    "localdomain",
    "localhost",
    "private",
    "svc",
    "test",
];

/// Public ACME CAs, which publish every name that they certify. In lower case, with only letters.
const PUBLIC_CAS: [&str; 4] = ["buypass", "googletrust", "letsencrypt", "zerossl"];

/// Whether the name of an issuer, in cert-manager or in a certificate, is that of a public CA.
pub fn is_public_ca(issuer: &str) -> bool {
    let letters = issuer.replace(|c: char| !c.is_ascii_alphabetic(), "").to_ascii_lowercase();
    PUBLIC_CAS.iter().any(|name| letters.contains(name))
}

fn is_private(host: &str) -> bool {
    let name = host.strip_prefix("*.").unwrap_or(host);
    name.rsplit_once('.').is_none_or(|(_, top)| {
        PRIVATE_DOMAINS.contains(&top) || top.bytes().all(|byte| byte.is_ascii_digit())
    })
}

/// Why no CA is asked to certify a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstacle<'h> {
    WildcardWithoutDns(&'h str),
    PrivateName(&'h str),
    AcmeIsOff,
    /// Its Ingress asks for an issuer of cert-manager that may be private.
    UnknownIssuer {
        host: &'h str,
        issuer: &'h str,
    },
}

impl Obstacle<'_> {
    /// Whether users can be assumed to want no certificate from a CA.
    pub fn is_chosen(&self) -> bool {
        matches!(self, Self::PrivateName(_) | Self::AcmeIsOff)
    }
}

impl fmt::Display for Obstacle<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WildcardWithoutDns(host) => write!(
                f,
                "{host} is a wildcard, which needs DNS-01: run `pontoon acme enable` with \
                 --cloudflare-token-file, or --dns-server and --dns-key-file"
            ),
            Self::PrivateName(host) => write!(
                f,
                "{host} is a private name, which only a CA of your own can certify \
                 (`pontoon acme enable --private-names`)"
            ),
            Self::UnknownIssuer { host, issuer } => write!(
                f,
                "{host} needs the issuer \"{issuer:.63}\", but cert-manager isn't installed. To \
                 get a public certificate instead, replace the issuer annotation of the Ingress \
                 with kubernetes.io/tls-acme=true"
            ),
            Self::AcmeIsOff => f.write_str(
                "no CA issues or renews certificates until you run `pontoon acme enable`",
            ),
        }
    }
}

/// `None` if a CA is asked to certify this host.
pub fn obstacle<'h>(host: &'h str, config: Option<&Config>) -> Option<Obstacle<'h>> {
    if is_private(host) && !config.is_some_and(|config| config.private_names) {
        return Some(Obstacle::PrivateName(host));
    }

    let Some(config) = config else { return Some(Obstacle::AcmeIsOff) };
    (host.starts_with("*.") && config.dns.is_none()).then_some(Obstacle::WildcardWithoutDns(host))
}

/// Whether the host is validated by DNS-01, and not by HTTP-01.
pub fn uses_dns(host: &str, dns: Option<&DnsConfig>) -> bool {
    dns.is_some_and(|dns| dns.all_names || host.starts_with("*."))
}

/// Whether a certificate with these names is valid for the host.
pub fn covers(names: &[String], host: &str) -> bool {
    let parent = host.split_once('.').map(|(_, parent)| parent);
    names.iter().any(|name| name == host || parent.is_some() && name.strip_prefix("*.") == parent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn private_names_are_known() {
        for host in
            ["blog", "a.local", "a.b.internal", "nas.home.arpa", "*.lan", "*.com", "10.0.0.1"]
        {
            assert!(is_private(host), "{host}");
        }
        for host in ["blog.example.com", "local.dev", "*.example.org", "a.contest"] {
            assert!(!is_private(host), "{host}");
        }
    }

    #[test]
    fn public_cas_are_known_by_their_names() {
        for issuer in ["letsencrypt-prod", "lets-encrypt", "(STAGING) Let's Encrypt", "ZeroSSL"] {
            assert!(is_public_ca(issuer), "{issuer}");
        }
        for issuer in ["", "prod", "vault", "selfsigned", "acme-corp-ca"] {
            assert!(!is_public_ca(issuer), "{issuer}");
        }
    }

    #[test]
    fn a_wildcard_covers_one_label() {
        let names = ["*.example.com".to_owned()];
        assert!(covers(&names, "a.example.com") && covers(&names, "*.example.com"));
        assert!(!covers(&names, "example.com") && !covers(&names, "a.b.example.com"));
        assert!(!covers(&["a".to_owned()], "b"));
    }
}
