//! What the copies on a node share: ports, the filter for them, and the way to the managers.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddrV4;
use std::sync::Arc;

use parking_lot::Mutex;
use pontoon_agent_state::ReportQueue;
use pontoon_network::ReplicationGuard;
use tokio::sync::watch;

use crate::config::{PORTS, ReplicaConfig};
use crate::status;

pub(crate) struct Node {
    pub config: ReplicaConfig,
    pub reports: Arc<ReportQueue>,
    /// Whether the machine shuts down.
    pub is_leaving: watch::Sender<bool>,
    /// How many copies the kernel has, and has to give up before a shutdown.
    pub in_kernel: watch::Sender<usize>,
    /// Changes with every event of DRBD.
    pub events: watch::Sender<()>,
    ports: Mutex<BTreeMap<String, u16>>,
    links: tokio::sync::Mutex<Links>,
}

#[derive(Default)]
struct Links {
    ends: BTreeMap<u16, [SocketAddrV4; 2]>,
    /// Opened for the first link.
    guard: Option<ReplicationGuard>,
}

impl Node {
    pub(crate) fn new(config: ReplicaConfig, reports: Arc<ReportQueue>) -> Self {
        Self {
            config,
            reports,
            is_leaving: watch::Sender::default(),
            in_kernel: watch::Sender::default(),
            events: watch::Sender::default(),
            ports: Mutex::default(),
            links: tokio::sync::Mutex::default(),
        }
    }

    /// Notes the port of a copy, or that it has none any more.
    pub(crate) fn set_port(&self, volume: &str, port: Option<u16>) {
        let mut ports = self.ports.lock();
        match port {
            Some(port) => ports.insert(volume.to_owned(), port),
            None => ports.remove(volume),
        };
    }

    /// The port for a new copy. Its device must not be one of the host's owner.
    pub(crate) fn choose_port(&self, volume: &str) -> io::Result<u16> {
        let mut ports = self.ports.lock();
        let is_free = |port: &u16| {
            !ports.values().any(|taken| taken == port) && matches!(status::read(*port), Ok(None))
        };
        let port = ports.get(volume).copied().or_else(|| PORTS.clone().find(is_free));
        let port = port.ok_or_else(|| io::Error::other("the node has no free port for a copy"))?;

        ports.insert(volume.to_owned(), port);
        Ok(port)
    }

    /// Opens the port to one peer, or to none.
    pub(crate) async fn set_link(
        &self,
        port: u16,
        ends: Option<[SocketAddrV4; 2]>,
    ) -> io::Result<()> {
        let mut links = self.links.lock().await;
        match ends {
            Some(ends) => links.ends.insert(port, ends),
            None => links.ends.remove(&port),
        };
        links.apply(&self.config.table).await
    }

    /// Restores the filter if another program has removed it.
    pub(crate) async fn check_filter(&self) -> io::Result<()> {
        self.links.lock().await.apply(&self.config.table).await
    }
}

impl Links {
    async fn apply(&mut self, table: &str) -> io::Result<()> {
        let guard = match &self.guard {
            Some(guard) => guard,
            None => self.guard.insert(ReplicationGuard::new(table).map_err(io::Error::other)?),
        };
        let ends = self.ends.values().map(|[own, peer]| (*own, *peer)).collect();
        guard.set(ends).await.map_err(io::Error::other)
    }
}
