//! The additional overlay networks that this node's pods have joined. Pod workers announce their
//! pods here, and connect them. The [`NetworkReconciler`] sets up a segment for each network, and
//! reports when pods can be attached to it.

mod driver;
mod policies;
mod reconciler;
mod segment;
mod segment_services;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use imbl::OrdSet;
use parking_lot::{Mutex, MutexGuard};
use pontoon_agent_state::Assignments;
use pontoon_discovery::dns::NetworkZones;
use pontoon_ip_family::Ipv6Prefix;
use pontoon_metrics::maps::{Counted, counted_channel};
use pontoon_model::networks::NetworkAttachment;
use pontoon_network::{Netns, NetworkError, PodLink, PolicyTable};
use tokio::sync::{Notify, watch};
use tracing::{debug, info, warn};

use crate::config::NetworkConfig;
use crate::membership::NetworkPod;
use crate::node_set::NodeSet;
use crate::pair_links;
use crate::pod_network::{PodMembership, PodNetworkError};
pub(crate) use driver::{KernelSegments, SegmentDriver};
use driver::{PodGuardRules, SegmentPort};
use policies::SegmentCompiler;
pub(crate) use reconciler::NetworkReconciler;

use crate::topology::guarded_addresses;

/// How long a pod waits for its networks. Usually they are set up within milliseconds.
const READY_TIMEOUT: Duration = Duration::from_secs(5);

/// The announced pods by their uids.
pub(crate) type NetworkPods = BTreeMap<String, Arc<NetworkPod>>;
/// Whether pods can be attached to the segment of a network, or why not, by the network's uid.
/// Missing segments are being set up.
type SegmentStates = BTreeMap<String, Result<(), String>>;

/// The networks of this node's pods.
pub(crate) struct NodeNetworks {
    config: NetworkConfig,
    driver: Arc<dyn SegmentDriver>,
    assignments: watch::Receiver<Arc<Assignments>>,
    pods: watch::Sender<NetworkPods>,
    segments: watch::Sender<SegmentStates>,
    connections: Counted<BTreeMap<String, PodConnections>>,
    /// The restrictions in the kernel; `None` if they are unknown, as after an error.
    guard: tokio::sync::Mutex<Option<PodRestrictions>>,
    guarded_nodes: Mutex<NodeSet<Ipv4Addr>>,
    /// Locked during a write, so that an older table does not replace a newer one.
    policies: tokio::sync::Mutex<SegmentPolicies>,
    /// For the node's DNS server.
    zones: watch::Sender<NetworkZones>,
    /// Notified when another program may have changed the kernel's state.
    must_check: Notify,
    /// The tunnel addresses of the nodes that share an encrypted network with this node, while the
    /// pod network is not encrypted.
    pub(crate) tunnel_partners: watch::Sender<BTreeSet<Ipv4Addr>>,
}

#[derive(Default)]
struct SegmentPolicies {
    compiler: SegmentCompiler,
    /// The table in the kernel, if any, by the network's uid. A network is missing if that is
    /// unknown, as after an error.
    written: BTreeMap<String, Option<Arc<PolicyTable>>>,
}

/// A pod that this daemon has connected.
struct PodConnections {
    /// The pod's network namespace. An open file, unlike a PID, cannot refer to another namespace
    /// later.
    netns: Arc<Netns>,
    /// The pod's interfaces, by the uids of their networks.
    interfaces: BTreeMap<String, PodInterface>,
}

/// A pod's interface in a network.
#[derive(Clone)]
struct PodInterface {
    name: String,
    /// Whether the interface was created.
    is_attached: bool,
}

/// The restrictions of the pod network: which pods accept connections only from nodes, and which
/// cannot connect to addresses outside of the cluster.
#[derive(Clone, Debug, Default, PartialEq)]
struct PodRestrictions {
    isolated: BTreeSet<Ipv4Addr>,
    internal: BTreeSet<Ipv4Addr>,
    /// `None` until a manager has sent the assignments: those of an earlier daemon stay.
    links: Option<BTreeSet<PodLink>>,
    /// The addresses from which nodes connect to pods.
    nodes: OrdSet<Ipv4Addr>,
    /// The address of the node's DNS server.
    dns: Option<Ipv4Addr>,
    ipv6: Option<Ipv6Prefix>,
}

impl NodeNetworks {
    /// The networks of a node whose pods have announced none.
    pub(crate) fn new(
        config: NetworkConfig,
        driver: Arc<dyn SegmentDriver>,
        assignments: watch::Receiver<Arc<Assignments>>,
    ) -> Self {
        Self {
            config,
            driver,
            assignments,
            pods: counted_channel(),
            segments: watch::Sender::default(),
            connections: Counted::default(),
            guard: tokio::sync::Mutex::default(),
            guarded_nodes: Mutex::default(),
            policies: tokio::sync::Mutex::default(),
            zones: watch::Sender::default(),
            must_check: Notify::new(),
            tunnel_partners: watch::Sender::default(),
        }
    }

    /// The names in the networks, and which pod sees which of them.
    pub(crate) fn zones(&self) -> watch::Receiver<NetworkZones> {
        self.zones.subscribe()
    }

    /// The pods that have announced networks. Notifies of changes.
    pub(crate) fn pods(&self) -> watch::Receiver<NetworkPods> {
        self.pods.subscribe()
    }

    /// Changes the names of other networks than these.
    pub(crate) fn change_zones(&self, change: impl FnOnce(&mut NetworkZones)) {
        self.zones.send_modify(change);
    }

    /// Triggers a comparison with the kernel, whose state another program may have changed.
    pub(crate) fn check(&self) {
        self.must_check.notify_one();
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, PodConnections>> {
        // Each change is a single operation, so a panic leaves the map consistent.
        self.connections.lock()
    }

    /// Attaches a pod to a network, once its segment is set up.
    async fn attach(
        &self,
        uid: &str,
        netns: &Arc<Netns>,
        attachment: &NetworkAttachment,
    ) -> Result<(), PodNetworkError> {
        let failed = |problem: String| PodNetworkError::Joined {
            network: format!("{}/{}", attachment.namespace, attachment.network),
            problem,
        };
        let mut segments = self.segments.subscribe();
        let is_decided = |states: &SegmentStates| states.contains_key(&attachment.uid);
        let state = match tokio::time::timeout(READY_TIMEOUT, segments.wait_for(is_decided)).await {
            Ok(Ok(states)) => states.get(&attachment.uid).cloned().unwrap_or(Ok(())),
            _ => Err("it is not set up on this node yet".to_owned()),
        };
        state.map_err(failed)?;
        let protected = self.protect(attachment).await;
        protected.map_err(|error| failed(format!("cannot enforce NetworkPolicies: {error}")))?;
        let port = port(uid, netns, attachment);
        let attached = self.driver.attach(&attachment.uid, port).await;
        attached.map_err(|error| failed(error.to_string()))?;
        if let Some(connections) = self.lock().get_mut(uid)
            && let Some(interface) = connections.interfaces.get_mut(&attachment.uid)
        {
            interface.is_attached = true;
        }
        Ok(())
    }

    /// Puts a pod's NetworkPolicies in force before it is attached.
    async fn protect(&self, attachment: &NetworkAttachment) -> Result<(), NetworkError> {
        let mut policies = self.policies.lock().await;
        match self.policy_tables(&mut policies).and_then(|mut all| all.remove(&attachment.uid)) {
            Some(table) => self.write_table(&mut policies, &attachment.uid, Some(table)).await,
            None => Ok(()),
        }
    }

    /// Writes the NetworkPolicies of these networks, whose segments exist, and forgets those of all
    /// others. With `checks`, also restores what another program has changed. Returns the problems.
    async fn write_policies(&self, networks: &[String], checks: bool) -> Vec<String> {
        let mut policies = self.policies.lock().await;
        let is_known = |id: &String, table: &mut Option<_>| {
            networks.contains(id) && !(checks && table.is_some())
        };
        policies.written.retain(is_known);
        let Some(mut tables) = self.policy_tables(&mut policies) else { return Vec::new() };

        let mut problems = Vec::new();
        for id in networks {
            if let Err(error) = self.write_table(&mut policies, id, tables.remove(id)).await {
                problems.push(format!("cannot enforce NetworkPolicies in a network: {error}"));
            }
        }
        problems
    }

    /// Until a manager has sent the policies, the tables of an earlier daemon stay.
    fn policy_tables(&self, policies: &mut SegmentPolicies) -> Option<policies::SegmentTables> {
        let assignments = self.assignments.borrow().clone();
        let pods = self.pods.borrow().clone();
        assignments.complete.then(|| policies.compiler.tables(&assignments, &pods))
    }

    async fn write_table(
        &self,
        policies: &mut SegmentPolicies,
        network: &str,
        table: Option<PolicyTable>,
    ) -> Result<(), NetworkError> {
        let table = table.map(Arc::new);
        if policies.written.remove(network).as_ref() != Some(&table) {
            self.driver.set_policies(network, table.clone()).await?;
        }
        policies.written.insert(network.to_owned(), table);
        Ok(())
    }

    /// Detaches a pod from a network. Usually the pod's namespace was removed already, together
    /// with its interfaces.
    async fn detach(&self, uid: &str, network: &str) {
        if let Err(error) = self.driver.detach(network, uid).await {
            debug!(uid, network, %error, "cannot detach a pod from a network");
        }
    }

    /// Whether a pod has announced this network.
    fn is_used(&self, network: &str) -> bool {
        let pods = self.pods.borrow();
        pods.values().any(|pod| pod.attachments.iter().any(|one| one.uid == network))
    }

    /// Compares the ports of a segment with the pods: attaches pods again whose ports are missing,
    /// and detaches pods that have left the network.
    async fn check_ports(&self, network: &str) {
        // Read the pods before the ports, so that the ports of all these pods exist.
        let connected = self.attached_pods(network);
        let attached = match self.driver.attachments(network).await {
            Ok(attached) => attached,
            Err(error) => {
                debug!(network, %error, "cannot list the pods of a network");
                return;
            }
        };
        // Read after the ports: a pod is announced before it is attached.
        let pods = self.pods.borrow().clone();
        let has_left = |uid: &&String| find_attachment(&pods, uid, network).is_none();
        for uid in attached.keys().filter(has_left).collect::<Vec<_>>() {
            info!(pod = uid, network, "detaching a pod that has left a network");
            self.detach(uid, network).await;
        }
        for (uid, netns) in connected {
            let attachment = find_attachment(&pods, &uid, network);
            // A pod that has ended loses its address before its interfaces. Another pod may have
            // got it.
            let is_lost = |one: &&NetworkAttachment| {
                !attached.iter().any(|(other, address)| *other == uid || *address == one.address)
            };
            let Some(attachment) = attachment.filter(is_lost) else { continue };
            match self.driver.attach(network, port(&uid, &netns, attachment)).await {
                Ok(()) => warn!(pod = uid, network, "restored the lost interface of a pod"),
                Err(error) => debug!(pod = uid, network, %error, "cannot attach a pod again"),
            }
        }
    }

    /// Gives the pods of a network the MTU of its segment.
    async fn refresh_ports(&self, network: &str) {
        for (uid, netns) in self.attached_pods(network) {
            let attachment = find_attachment(&self.pods.borrow(), &uid, network).cloned();
            let Some(attachment) = attachment else { continue };
            if let Err(error) = self.driver.attach(network, port(&uid, &netns, &attachment)).await {
                debug!(pod = uid, network, %error, "cannot change the MTU of a pod");
            }
        }
    }

    /// The pods that this daemon has attached to a network, with their namespaces.
    fn attached_pods(&self, network: &str) -> Vec<(String, Arc<Netns>)> {
        let connections = self.lock();
        let is_attached = |pod: &PodConnections| {
            pod.interfaces.get(network).is_some_and(|interface| interface.is_attached)
        };
        let attached = connections.iter().filter(|(_, pod)| is_attached(pod));
        attached.map(|(uid, pod)| (uid.clone(), pod.netns.clone())).collect()
    }

    /// Writes the restrictions of the pod network if they have changed. With `checks`, also
    /// restores restrictions that another program has changed. Changes that arrive meanwhile are
    /// written together.
    async fn write_guard(&self, checks: bool) -> Result<(), NetworkError> {
        // Held until the end, so that older restrictions do not replace newer ones.
        let mut written = self.guard.lock().await;
        // Without the nodes' addresses, probes and published ports would not reach the pods. Until
        // they are known, the restrictions of an earlier daemon stay.
        let Some(restrictions) = self.restrictions() else { return Ok(()) };
        let is_written = written.as_ref() == Some(&restrictions);
        if is_written && (!checks || restrictions == PodRestrictions::default()) {
            return Ok(());
        }
        *written = None;
        let rules = restrictions.dns.map(|dns| PodGuardRules {
            isolated: restrictions.isolated.clone(),
            internal: restrictions.internal.clone(),
            links: restrictions.links.clone(),
            nodes: restrictions.nodes.clone(),
            cluster: self.config.cluster_cidr,
            services: self.config.service_cidr,
            dns,
            ipv6: restrictions.ipv6,
        });
        self.driver.set_guard(rules).await?;
        *written = Some(restrictions);
        Ok(())
    }

    /// The restrictions for the announced pods; the default if none is restricted. Returns `None`
    /// if the nodes are not known yet.
    fn restrictions(&self) -> Option<PodRestrictions> {
        let pods = self.pods.borrow();
        let addresses = |is_restricted: fn(&NetworkPod) -> bool| -> BTreeSet<Ipv4Addr> {
            pods.values().filter(|pod| is_restricted(pod)).filter_map(|pod| pod.address).collect()
        };
        let isolated = addresses(|pod| pod.is_isolated);
        let internal = addresses(NetworkPod::is_internal);
        if isolated.is_empty() && internal.is_empty() {
            return Some(PodRestrictions::default());
        }

        let (assignments, name) = (self.assignments.borrow().clone(), &self.config.node_name);
        let (nodes, dns) = guarded_addresses(&mut self.guarded_nodes.lock(), &assignments, name)?;
        let ipv6 = assignments.ipv6_prefix();
        let links = assignments.complete.then(|| pair_links::links(&assignments));
        Some(PodRestrictions { isolated, internal, links, nodes, dns: Some(dns), ipv6 })
    }
}

impl PodMembership for NodeNetworks {
    fn join(&self, uid: &str, pod: Option<NetworkPod>) {
        let old = self.pods.borrow().get(uid).cloned();
        if old.as_deref() == pod.as_ref() {
            return;
        }
        self.zones.send_modify(|zones| {
            if let Some(address) = old.and_then(|old| old.address) {
                zones.set_client(address, None);
            }
            if let Some(pod) = &pod
                && let Some(address) = pod.address
            {
                zones.set_client(address, Some(pod.dns_client()));
            }
        });
        self.pods.send_modify(|pods| match pod {
            Some(pod) => drop(pods.insert(uid.to_owned(), Arc::new(pod))),
            None => drop(pods.remove(uid)),
        });
    }

    fn connect<'a>(
        &'a self,
        uid: &'a str,
        netns: PathBuf,
    ) -> BoxFuture<'a, Result<(), PodNetworkError>> {
        Box::pin(async move {
            let pod = self.pods.borrow().get(uid).cloned();
            let attachments = pod.as_ref().map_or(&[][..], |pod| pod.attachments.as_slice());
            let interface = |one: &NetworkAttachment| {
                let interface = PodInterface { name: one.interface.clone(), is_attached: false };
                (one.uid.clone(), interface)
            };
            let interfaces: BTreeMap<_, _> = attachments.iter().map(interface).collect();
            // Before the first container starts.
            self.write_guard(false).await?;
            let netns = Arc::new(Netns::open(&netns)?);
            let old = if interfaces.is_empty() {
                self.lock().remove(uid)
            } else {
                let (netns, interfaces) = (netns.clone(), interfaces.clone());
                self.lock().insert(uid.to_owned(), PodConnections { netns, interfaces })
            };
            for (network, old) in old.map(|old| old.interfaces).unwrap_or_default() {
                // Detach renamed interfaces first: their old name may be that of a new one.
                if interfaces.get(&network).is_none_or(|new| new.name != old.name) {
                    self.detach(uid, &network).await;
                }
            }
            let attach = |attachment| self.attach(uid, &netns, attachment);
            // Waits for all of them, even if one fails: the kernel would connect the pod after it
            // has left the network again.
            join_all(attachments.iter().map(attach)).await.into_iter().collect()
        })
    }

    fn leave<'a>(&'a self, uid: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            // A pod that should have left all networks may still be connected, as after an error.
            let connections = self.lock().remove(uid);
            if connections.is_none() && !self.pods.borrow().contains_key(uid) {
                return;
            }
            self.join(uid, None);
            for network in connections.into_iter().flat_map(|pod| pod.interfaces.into_keys()) {
                self.detach(uid, &network).await;
            }
            if let Err(error) = self.write_guard(false).await {
                debug!(uid, %error, "cannot remove a pod from the isolation rules");
                // Remove its restrictions, which must not apply to the next pod with its address.
                self.check();
            }
        })
    }
}

/// A pod's attachment to a network, if it has announced one.
fn find_attachment<'a>(
    pods: &'a NetworkPods,
    uid: &str,
    network: &str,
) -> Option<&'a NetworkAttachment> {
    pods.get(uid)?.attachments.iter().find(|one| one.uid == network)
}

/// The port of a pod in the segment of a network.
fn port(uid: &str, netns: &Arc<Netns>, attachment: &NetworkAttachment) -> SegmentPort {
    SegmentPort {
        netns: netns.clone(),
        interface: attachment.interface.clone(),
        address: attachment.address,
        tag: uid.to_owned(),
    }
}

#[cfg(test)]
pub(crate) mod tests;
