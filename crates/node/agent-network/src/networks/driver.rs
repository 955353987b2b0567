//! The trait between the networks of pods and the kernel, so that they can be tested without it.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_network::segments::{PodGuard, Segments};
pub(crate) use pontoon_network::segments::{PodGuardRules, SegmentPort, SegmentSpec};
use pontoon_network::{PolicyTable, Result, ServiceTable};

use crate::config::NetworkConfig;

/// Manages the segments of this node, one for each network, and the restrictions of its pods in the
/// pod network. The ID of a segment is the network's uid, and the tag of a port is the pod's uid.
pub(crate) trait SegmentDriver: Send + Sync + 'static {
    /// Creates or repairs a segment.
    fn ensure<'a>(&'a self, id: &'a str, spec: SegmentSpec) -> BoxFuture<'a, Result<()>>;
    /// The ids of all segments, also those of an earlier daemon.
    fn list(&self) -> BoxFuture<'_, Result<Vec<String>>>;
    fn remove<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<()>>;
    /// Attaches a pod, or corrects its port.
    fn attach<'a>(&'a self, id: &'a str, port: SegmentPort) -> BoxFuture<'a, Result<()>>;
    fn detach<'a>(&'a self, id: &'a str, tag: &'a str) -> BoxFuture<'a, Result<()>>;
    /// The addresses of the attached pods by their tags.
    fn attachments<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<BTreeMap<String, Ipv4Addr>>>;
    /// Sets the members on other nodes, with the addresses of these nodes.
    fn set_members<'a>(
        &'a self,
        id: &'a str,
        remote: BTreeMap<Ipv4Addr, Ipv4Addr>,
    ) -> BoxFuture<'a, Result<()>>;
    fn sync_services<'a>(
        &'a self,
        id: &'a str,
        table: Arc<ServiceTable>,
    ) -> BoxFuture<'a, Result<()>>;
    /// Filters the members by NetworkPolicies; `None` ends that.
    fn set_policies<'a>(
        &'a self,
        id: &'a str,
        table: Option<Arc<PolicyTable>>,
    ) -> BoxFuture<'a, Result<()>>;
    /// Sets the restrictions of the pod network; `None` removes them.
    fn set_guard(&self, rules: Option<PodGuardRules>) -> BoxFuture<'_, Result<()>>;
}

/// The kernel of this machine.
pub(crate) struct KernelSegments {
    segments: Segments,
    guard: PodGuard,
}

impl KernelSegments {
    /// Opens the calling thread's network namespace.
    pub(crate) fn new(config: &NetworkConfig) -> Result<Self> {
        Ok(Self {
            segments: Segments::new(&config.table, &config.run_dir.join("networks"))?,
            guard: PodGuard::new(&format!("{}-isolation", config.table))?,
        })
    }

    /// Removes everything, when the node leaves the cluster.
    pub(crate) async fn remove_all(&self) -> Result<()> {
        self.segments.cleanup().await?;
        self.guard.remove().await?;
        Ok(())
    }
}

impl SegmentDriver for KernelSegments {
    fn ensure<'a>(&'a self, id: &'a str, spec: SegmentSpec) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.segments.ensure(id, spec))
    }

    fn list(&self) -> BoxFuture<'_, Result<Vec<String>>> {
        Box::pin(self.segments.list())
    }

    fn remove<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.segments.remove(id).await?;
            Ok(())
        })
    }

    fn attach<'a>(&'a self, id: &'a str, port: SegmentPort) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.segments.attach(id, port))
    }

    fn detach<'a>(&'a self, id: &'a str, tag: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.segments.detach(id, tag).await?;
            Ok(())
        })
    }

    fn attachments<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<BTreeMap<String, Ipv4Addr>>> {
        Box::pin(self.segments.attachments(id))
    }

    fn set_members<'a>(
        &'a self,
        id: &'a str,
        remote: BTreeMap<Ipv4Addr, Ipv4Addr>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.segments.set_members(id, remote))
    }

    fn sync_services<'a>(
        &'a self,
        id: &'a str,
        table: Arc<ServiceTable>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let synced = self.segments.sync_services(id, table).await?;
            for name in synced.not_served {
                tracing::warn!(network = id, name, "a service is not served in a network");
            }
            Ok(())
        })
    }

    fn set_policies<'a>(
        &'a self,
        id: &'a str,
        table: Option<Arc<PolicyTable>>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.segments.set_policies(id, table))
    }

    fn set_guard(&self, rules: Option<PodGuardRules>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            match rules {
                Some(rules) => {
                    self.guard.set(rules).await?;
                }
                None => {
                    self.guard.remove().await?;
                }
            }
            Ok(())
        })
    }
}
