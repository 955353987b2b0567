//! Which addresses a client may connect to; pure.

use std::net::IpAddr;

use pontoon_ip_family::metadata::{is_link_local_or_metadata, is_metadata};
use reqwest::Url;

/// The servers that a client may reach. A cloud's metadata service is never among them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Also this machine and link-local addresses, at which some clouds have mirrors and storage.
    AnyServer,
    /// Nothing that only this machine reaches.
    OtherMachines,
}

/// An address that is out of a client's [`Reach`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Forbidden {
    #[error("{0} is the address of a cloud's metadata service")]
    Metadata(IpAddr),
    #[error("{0} is a loopback or link-local address; use one that all managers reach")]
    Local(IpAddr),
}

impl Reach {
    pub(crate) fn check(self, address: IpAddr) -> Result<(), Forbidden> {
        let address = address.to_canonical();
        if is_metadata(address) {
            return Err(Forbidden::Metadata(address));
        }

        let is_local =
            address.is_loopback() || address.is_unspecified() || is_link_local_or_metadata(address);
        if is_local && self == Self::OtherMachines {
            return Err(Forbidden::Local(address));
        }
        Ok(())
    }

    /// Checks the address in a URL. A name passes, and is checked when it is looked up.
    ///
    /// # Errors
    /// If the URL's host is an address that is out of reach, in any notation.
    pub fn check_url(self, url: &str) -> Result<(), Forbidden> {
        let url = Url::parse(url).ok();
        let host = url.as_ref().and_then(Url::host_str).unwrap_or_default();
        host.trim_matches(['[', ']']).parse().map_or(Ok(()), |address| self.check(address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_client_reaches_metadata_and_some_not_this_machine() {
        for (host, expected) in [
            ("example.com", [true, true]),
            ("10.0.0.1", [true, true]),
            ("127.0.0.2", [true, false]),
            ("0.0.0.0", [true, false]),
            ("169.254.1.1", [true, false]),
            ("[::ffff:127.0.0.1]", [true, false]),
            ("[fe80::1]", [true, false]),
            ("100.100.100.200", [false, false]),
            ("0xa9fea9fe", [false, false]),
            ("[fd00:ec2::254]", [false, false]),
        ] {
            let url = format!("http://{host}:81/path");
            let reaches = [Reach::AnyServer, Reach::OtherMachines];
            assert_eq!(reaches.map(|reach| reach.check_url(&url).is_ok()), expected, "{host}");
        }
    }
}
