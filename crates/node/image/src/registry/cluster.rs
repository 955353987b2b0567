//! Trusts the cluster's CA for the registry on its managers, and for no other registry.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use reqwest::Url;

/// Knows the managers and the CAs of the node's cluster, which both change over time.
pub trait ClusterAuthorities: Send + Sync {
    /// The certificates (PEM) of the cluster's CAs, if a manager has its registry at this host and
    /// port. The host is a name, or an IP address without brackets.
    fn for_registry(&self, host: &str, port: u16) -> Option<String>;
}

/// The node's cluster, while it has one. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct ClusterTrust(Arc<Mutex<Option<Weak<dyn ClusterAuthorities>>>>);

impl ClusterTrust {
    /// Asks this cluster from now on, until it is dropped.
    pub fn follow<C: ClusterAuthorities + 'static>(&self, cluster: &Arc<C>) {
        let cluster: Weak<C> = Arc::downgrade(cluster);
        let cluster: Weak<dyn ClusterAuthorities> = cluster;
        *self.0.lock() = Some(cluster);
    }

    /// The additional certificates (PEM) to trust for a server.
    pub(super) fn authorities(&self, server: &Url) -> Option<Vec<u8>> {
        let cluster = self.0.lock().as_ref().and_then(Weak::upgrade)?;
        let host = server.host_str()?.trim_matches(['[', ']']);
        cluster.for_registry(host, server.port_or_known_default()?).map(String::into_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct OneManager;

    impl ClusterAuthorities for OneManager {
        fn for_registry(&self, host: &str, port: u16) -> Option<String> {
            (host == "2001:db8::1" && port == 6443).then(|| "ca".to_owned())
        }
    }

    #[test]
    fn a_manager_is_trusted_while_the_node_is_in_its_cluster() {
        let trust = ClusterTrust::default();
        let copy = trust.clone();
        let is_trusted = |url: &str| copy.authorities(&Url::parse(url).unwrap()).is_some();
        let manager = "https://[2001:db8::1]:6443/v2/";
        assert!(!is_trusted(manager));

        let cluster = Arc::new(OneManager);
        trust.follow(&cluster);
        assert!(is_trusted(manager));
        assert!(!is_trusted("https://[2001:db8::1]/v2/"));

        drop(cluster);
        assert!(!is_trusted(manager));
    }
}
