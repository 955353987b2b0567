//! Decides who may use the API on an address that other hosts can reach. Its clients need ACLs to
//! be on, unless the node has an exception because it served them without ACLs before an upgrade.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use pontoon_dialect::DialectContext;
use tokio::net::TcpStream;

use super::acl;
use crate::Caller;
use crate::acl::DefaultPolicy;

/// How often a node with the exception checks whether ACLs are on.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

pub(super) struct Exposure {
    /// Exists while the node has the exception.
    file: PathBuf,
    has_exception: AtomicBool,
}

impl Exposure {
    /// Ends the exception if other hosts can't reach the API's `address`.
    pub(super) fn new(address: Option<SocketAddr>, file: PathBuf) -> Self {
        let exposure = Self { has_exception: AtomicBool::new(file.exists()), file };
        if address.is_none_or(|address| address.ip().is_loopback()) {
            exposure.end_exception();
        }
        exposure
    }

    fn has_exception(&self) -> bool {
        self.has_exception.load(Ordering::Relaxed)
    }

    fn end_exception(&self) {
        if self.has_exception.swap(false, Ordering::Relaxed)
            && let Err(error) = fs::remove_file(&self.file)
        {
            tracing::warn!(path = %self.file.display(), %error, "cannot remove an exception");
        }
    }

    /// Ends the exception once ACLs are on, so that turning them off doesn't open the API again.
    pub(super) async fn end_exception_with_acls(&self, context: &DialectContext) {
        while self.has_exception() {
            match acl::default_policy(context).await {
                Ok(Some(_)) => self.end_exception(),
                Ok(None) | Err(_) => tokio::time::sleep(CHECK_INTERVAL).await,
            }
        }
    }

    /// # Errors
    /// When the connection has ended.
    pub(super) fn caller(&self, stream: &TcpStream, is_exposed: bool) -> io::Result<Caller> {
        if !is_exposed {
            return Caller::local(stream);
        }
        // A client on loopback is no different here, because it may be a proxy for other hosts.
        let caller = Caller::unrestricted().at(Some(stream.peer_addr()?.ip()));
        Ok(caller.needing_acls(!self.has_exception()))
    }

    pub(super) async fn warning(
        &self,
        address: SocketAddr,
        context: &DialectContext,
    ) -> Option<String> {
        if address.ip().is_loopback() {
            return None;
        }
        let risk = match acl::default_policy(context).await {
            // This is true for every policy.
            Ok(Some(DefaultPolicy::Deny)) | Err(_) => {
                "has no TLS: anyone on the network path can read tokens and data"
            }
            Ok(Some(DefaultPolicy::Allow)) => {
                "allows everything that no policy denies: anyone who can reach it can read and \
                 write most data"
            }
            Ok(None) if self.has_exception() => {
                "has neither TLS nor access control (`pontoon acl enable`): anyone who can reach \
                 it can read and write all data, and make nodes leave"
            }
            Ok(None) => {
                return Some(format!(
                    "Consul's API at {address} refuses requests until you run `pontoon acl enable`"
                ));
            }
        };
        Some(format!(
            "Consul's API at {address} {risk}; omit --client-addr to serve it on 127.0.0.1 only, or \
             protect it with a firewall"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exception_ends_for_good_when_the_api_is_on_loopback() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("exception");
        let starts_with_exception = |address: &str| {
            Exposure::new(Some(address.parse().unwrap()), file.clone()).has_exception()
        };

        fs::write(&file, "").unwrap();
        assert!(starts_with_exception("0.0.0.0:8500"));
        assert!(!starts_with_exception("127.0.0.1:8500"));
        assert!(!starts_with_exception("0.0.0.0:8500"));
    }
}
