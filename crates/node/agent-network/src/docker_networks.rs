//! Connects pods to all their networks but the pod network, and gives those of Docker what its
//! containers expect: bridge networks, and a name server at 127.0.0.11.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use futures::future::{BoxFuture, FutureExt};
use parking_lot::MutexGuard;
use pontoon_discovery::dns::{
    ClusterZone, DnsClient, DnsServer, EmbeddedResolver, Resolver, SocketSource,
};
use pontoon_metrics::maps::Counted;
use pontoon_network::{NameServerSockets, Netns, NetworkError};
use tokio::net::TcpSocket;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::bridges::NodeBridges;
use crate::config::NetworkConfig;
use crate::membership::{NetworkPod, bridge_zone};
use crate::networks::NodeNetworks;
use crate::pod_network::{PodMembership, PodNetworkError};
use crate::resolv_conf;

pub(crate) struct DockerNetworks {
    config: NetworkConfig,
    overlays: Arc<NodeNetworks>,
    bridges: Arc<NodeBridges>,
    zone: watch::Receiver<Arc<ClusterZone>>,
    /// Created for the first container.
    resolver: OnceLock<Arc<Resolver>>,
    /// Docker's pods by their uids.
    pods: Counted<BTreeMap<String, DockerPod>>,
}

struct DockerPod {
    announced: Arc<NetworkPod>,
    /// How its name server answers.
    client: watch::Sender<Arc<DnsClient>>,
    /// `None` until this daemon has connected it.
    netns: Option<Arc<Netns>>,
    /// Stops its name server when dropped.
    name_server: Option<DropGuard>,
    /// The IDs of the bridge networks to which it may be connected.
    networks: Vec<String>,
}

impl DockerNetworks {
    pub(crate) fn new(
        config: NetworkConfig,
        overlays: Arc<NodeNetworks>,
        bridges: Arc<NodeBridges>,
        zone: watch::Receiver<Arc<ClusterZone>>,
    ) -> Self {
        bridges.forget_members();
        Self {
            config,
            overlays,
            bridges,
            zone,
            resolver: OnceLock::new(),
            pods: Counted::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, DockerPod>> {
        // Each change is a single assignment, so a panic leaves the map consistent.
        self.pods.lock()
    }

    /// Announces the bridge networks of a pod, and updates their names.
    fn join_bridges(&self, uid: &str, pod: Option<&NetworkPod>) {
        // In one step, so that older names do not replace newer ones.
        self.overlays.change_zones(|zones| {
            for (network, names) in self.bridges.join(uid, pod.and_then(|pod| pod.docker.as_ref()))
            {
                zones.set_network(&bridge_zone(&network), names);
            }
        });
    }

    /// Connects one of Docker's pods to its bridge networks, and starts its name server.
    async fn connect_docker(&self, uid: &str, netns: Netns) -> Result<(), PodNetworkError> {
        let (pod, netns, left, client) = {
            let mut pods = self.lock();
            let Some(known) = pods.get_mut(uid) else { return Ok(()) };
            // The pod has a new sandbox if its last one has died.
            let same = known.netns.take().filter(|old| old.is_same(&netns).unwrap_or(false));
            if same.is_none() {
                known.name_server = None;
            }
            let netns = known.netns.insert(same.unwrap_or_else(|| Arc::new(netns))).clone();
            let joined = known.announced.bridges().iter().map(|one| one.network.clone());
            let mut left = std::mem::replace(&mut known.networks, joined.collect());
            left.retain(|network| !known.networks.contains(network));
            let is_needed = known.name_server.is_none() && known.announced.has_name_server();
            (known.announced.clone(), netns, left, is_needed.then(|| known.client.subscribe()))
        };
        if !left.is_empty() {
            self.bridges.disconnect(uid, left).await;
        }
        let connecting = async {
            match pod.bridges() {
                [] => Ok(()),
                bridges => self.bridges.connect(uid, &netns, bridges, pod.address.is_none()).await,
            }
        };
        let serving = async {
            match client {
                Some(client) => self.serve_names(uid, &pod, &netns, client).await,
                None => Ok(()),
            }
        };
        let (connected, served) = tokio::join!(connecting, serving);
        connected.and(served)
    }

    async fn serve_names(
        &self,
        uid: &str,
        pod: &NetworkPod,
        netns: &Arc<Netns>,
        client: watch::Receiver<Arc<DnsClient>>,
    ) -> Result<(), PodNetworkError> {
        let NameServerSockets { udp, tcp } = NameServerSockets::open(netns.clone()).await?;
        // An internal pod can look up names, but the pod network lets none of its packets out.
        let can_send = pod.address.is_none() || !pod.is_internal();
        let source =
            can_send.then(|| Arc::new(ContainerSockets(netns.clone())) as Arc<dyn SocketSource>);
        let responder = Arc::new(EmbeddedResolver::new(self.resolver(), client, source));
        let server = DnsServer::from_std(udp, tcp, responder).map_err(NetworkError::Socket)?;
        let stop = CancellationToken::new();
        tokio::spawn(server.run(stop.clone()).boxed());
        let stop = stop.drop_guard();
        if let Some(known) = self.lock().get_mut(uid) {
            known.name_server = Some(stop);
        }
        Ok(())
    }

    fn resolver(&self) -> Arc<Resolver> {
        let create = || {
            // It can forward to any server of the host, the pods' own included.
            let upstream = resolv_conf::follow(&self.config, Ipv4Addr::UNSPECIFIED);
            let (zone, other_domain) = (self.zone.clone(), self.config.other_domain.clone());
            Arc::new(Resolver::new(zone, self.overlays.zones(), other_domain, upstream))
        };
        self.resolver.get_or_init(create).clone()
    }
}

/// Opens sockets in a container's namespace.
struct ContainerSockets(Arc<Netns>);

impl SocketSource for ContainerSockets {
    fn udp(&self) -> io::Result<UdpSocket> {
        self.0.run(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))).map_err(io::Error::other)?
    }

    fn tcp(&self) -> io::Result<TcpSocket> {
        self.0.run(TcpSocket::new_v4).map_err(io::Error::other)?
    }
}

impl PodMembership for DockerNetworks {
    fn join(&self, uid: &str, pod: Option<NetworkPod>) {
        if let Some(pod) = pod.as_ref().filter(|pod| pod.docker.is_some()) {
            self.join_bridges(uid, Some(pod));
            let (announced, mut pods) = (Arc::new(pod.clone()), self.lock());
            let known = pods.entry(uid.to_owned()).or_insert_with(|| DockerPod {
                announced: announced.clone(),
                client: watch::Sender::default(),
                netns: None,
                name_server: None,
                networks: pod.bridges().iter().map(|one| one.network.clone()).collect(),
            });
            known.client.send_replace(Arc::new(pod.embedded_dns_client()));
            known.announced = announced;
        }
        self.overlays.join(uid, pod.filter(NetworkPod::concerns_cluster));
    }

    fn connect<'a>(
        &'a self,
        uid: &'a str,
        netns: PathBuf,
    ) -> BoxFuture<'a, Result<(), PodNetworkError>> {
        Box::pin(async move {
            // First, since the routes in other networks depend on the default route.
            self.connect_docker(uid, Netns::open(&netns)?).await?;
            self.overlays.connect(uid, netns).await
        })
    }

    fn leave<'a>(&'a self, uid: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let networks = self.lock().remove(uid).map(|known| known.networks);
            if let Some(networks) = networks {
                self.join_bridges(uid, None);
                self.bridges.disconnect(uid, networks).await;
            }
            self.overlays.leave(uid).await;
        })
    }

    fn namespace_of(&self, uid: &str) -> Option<Arc<Netns>> {
        self.lock().get(uid)?.netns.clone()
    }
}
