//! The networks of a container's run. Those of the node need no manager. For a network of the
//! cluster, a manager gives the address to the mirror of the container's pod.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use http::StatusCode;
use k8s_openapi::api::core::v1::Pod;
use pontoon_agent::{Agent, container_hostname};
use pontoon_agent_network::LocalNetworking;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::networks::builtin;
use pontoon_model::docker::{ContainerSettings, annotation};
use pontoon_model::names::ANNOTATION_CONTAINER;
use pontoon_model::networks::NetworkRequest;
use serde_json::Value;

use super::find::find;
use super::found::running_key;
use super::links;
use super::record::ContainerRecord;
use super::request::ContainerRequest;
use crate::engine::Engine;
use crate::host::MemberState;
use crate::networks::bridges::default_network;
use crate::networks::{
    BridgeNetwork, DEFAULT_ID, EndpointBody, find as find_network, member_address,
};

/// The prefix of the network mode that names another container.
pub const CONTAINER_MODE: &str = "container:";
/// The digits of an ID that are a name of the container.
const ID_DIGITS: usize = 12;

/// Whose network namespace a container has.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) enum Namespace {
    #[default]
    Own,
    /// Its own, with nothing but the loopback interface.
    Empty,
    Host,
    /// That of the pod with this uid, whose host name it has, too.
    Shared {
        pod: String,
        hostname: String,
    },
}

/// Where a container's next or present run is connected.
#[derive(Default)]
pub(super) struct Connections {
    pub namespace: Namespace,
    pub in_pod_network: bool,
    /// Whether one of the networks of the cluster leads outside.
    needs_gateway: bool,
    /// The networks of the cluster.
    pub requests: Vec<NetworkRequest>,
    bridges: Vec<(Arc<BridgeNetwork>, EndpointBody)>,
    /// The names of containers by their aliases.
    links: BTreeMap<String, String>,
}

impl Connections {
    /// Looks up the networks in a container's record, for its next run or the `present` one.
    ///
    /// # Errors
    /// 404 if one is missing, 503 if only a manager could tell, and others for wrong settings.
    pub(super) async fn of(
        engine: &Engine,
        record: &ContainerRecord,
        present: Option<&Pod>,
    ) -> DockerResult<Self> {
        let (request, node) = (&record.request, engine.host.node_name());
        let mode = request.host().network_mode;
        let namespace = if let Some(other) = mode.strip_prefix(CONTAINER_MODE) {
            // Nothing changes in a present run.
            if present.is_some() { Namespace::Empty } else { namespace_of(engine, other).await? }
        } else if builtin::HOST.is_local(&mode, &node) {
            Namespace::Host
        } else if request.config().network_disabled || builtin::NONE.is_local(&mode, &node) {
            Namespace::Empty
        } else {
            Namespace::Own
        };
        let mut connections = Self { namespace, ..Self::default() };
        if connections.namespace != Namespace::Own {
            return Ok(connections);
        }
        for (name, endpoint) in requested_endpoints(request, &node) {
            connections.add(engine, record, &name, EndpointBody::parse(&endpoint)?).await?;
        }
        // As Docker's gateway bridge, it leads out of overlay networks.
        let has_gateway = connections.bridges.iter().any(|(network, _)| !network.bridge.internal);
        if present.and_then(settings).is_none_or(|settings| !settings.no_network) {
            connections.in_pod_network |= !connections.requests.is_empty() && !has_gateway;
        } else if connections.needs_gateway && !has_gateway {
            // A running container cannot join the pod network.
            connections.bridges.push((default_network(engine).await?, EndpointBody::default()));
        }
        if connections.in_pod_network && engine.cluster.membership().state != MemberState::Running {
            return Err(DockerError::unavailable(
                "the pod network exists only while this node runs in a swarm; use the network bridge",
            ));
        }
        Ok(connections)
    }

    /// Looks up one network, and checks the settings in it.
    pub(super) async fn add(
        &mut self,
        engine: &Engine,
        record: &ContainerRecord,
        name: &str,
        endpoint: EndpointBody,
    ) -> DockerResult<()> {
        let node = engine.host.node_name();
        let is_default = is_default(name, &node);
        if builtin::GATEWAY.is_local(name, &node) {
            endpoint.request(name)?;
            self.in_pod_network = true;
            return Ok(());
        }
        if is_default {
            self.bridges.push((default_network(engine).await?, endpoint));
            return Ok(());
        }
        let network = find_network(engine, name).await?;
        for (container, alias) in endpoint.links.iter().map(|link| links::parse(link)) {
            // The link may be to a container that is created later.
            let named = engine.containers.get(container).map(|one| one.record().name);
            self.links.insert(alias.to_owned(), named.unwrap_or_else(|| container.to_owned()));
        }
        if let Some(bridge) = network.bridge {
            if !self.bridges.iter().any(|(other, _)| other.id == bridge.id) {
                self.bridges.push((bridge, endpoint));
            }
            return Ok(());
        }
        if network.builtin.is_some() || network.spec.attachable == Some(false) {
            let why = format!(
                "Could not attach to network {0}: rpc error: code = PermissionDenied desc = network \
                 {0} not attachable: only services can join it, unless it was created with \
                 --attachable (in a Compose file, `attachable: true`)",
                network.name
            );
            return Err(DockerError::new(StatusCode::FORBIDDEN, why));
        }
        self.needs_gateway |= network.spec.internal != Some(true);
        let mut request = endpoint.request(&network.meta.name)?;
        // Containers are found by their names, as in Docker.
        request.aliases.push(record.name.clone());
        request.aliases.sort();
        request.aliases.dedup();
        self.requests.push(request);
        Ok(())
    }

    /// Whether the container is in the default bridge network.
    pub(super) fn has_default_bridge(&self) -> bool {
        self.bridges.iter().any(|(network, _)| network.id == DEFAULT_ID)
    }

    /// The names of the pods that have ended, and still have an address that this container wants.
    pub(super) fn predecessors(&self, engine: &Engine, agent: &Agent) -> Vec<String> {
        let wanted = self.bridges.iter().filter_map(|(_, endpoint)| endpoint.address().ok()?);
        let wanted: Vec<Ipv4Addr> = wanted.collect();
        if wanted.is_empty() {
            return Vec::new();
        }
        let (pods, live) = (agent.local_runs().specs(), engine.containers.live(agent));
        let is_in_the_way = |pod: &Pod| {
            let bridges = LocalNetworking::of(pod).unwrap_or_default().bridges;
            bridges.iter().any(|endpoint| wanted.contains(&endpoint.address))
                && !live.iter().any(|(_, other)| other.metadata.uid == pod.metadata.uid)
        };
        pods.iter()
            .filter(|(_, pod)| is_in_the_way(pod))
            .map(|((_, name), _)| name.clone())
            .collect()
    }

    /// Chooses the addresses in the bridge networks. A running container keeps those that it has.
    /// The caller holds the lock on starts until the agent has the result.
    pub(super) fn networking(
        &self,
        engine: &Engine,
        agent: &Agent,
        (id, record): (&str, &ContainerRecord),
    ) -> DockerResult<Option<LocalNetworking>> {
        let shares = match &self.namespace {
            Namespace::Own => None,
            Namespace::Shared { pod, .. } => Some(pod.clone()),
            Namespace::Empty | Namespace::Host => return Ok(None),
        };
        let (mut own, mut taken) = (BTreeMap::new(), BTreeMap::<_, BTreeSet<Ipv4Addr>>::new());
        let pods = agent.local_runs().specs();
        // A pod that has ended has its addresses until it is removed.
        for ((_, name), pod) in &pods {
            for endpoint in LocalNetworking::of(pod).unwrap_or_default().bridges {
                if record.run.pod.as_ref().is_some_and(|run| run.name == *name) {
                    own.insert(endpoint.network, endpoint.address);
                } else {
                    taken.entry(endpoint.network).or_default().insert(endpoint.address);
                }
            }
        }
        let mut bridges = Vec::new();
        for (network, endpoint) in &self.bridges {
            // It may have been removed since it was looked up.
            let missing = || DockerError::not_found(format!("network {} not found", network.name));
            engine.bridges.get(&network.id).ok_or_else(missing)?;
            let wanted = endpoint.address()?.or(own.get(&network.id).copied());
            let address =
                member_address(network, wanted, taken.entry(network.id.clone()).or_default())?;
            // As in Docker, the default network has no names.
            let names = if network.id == DEFAULT_ID {
                Vec::new()
            } else {
                names(id, record, &endpoint.aliases)
            };
            bridges.push(endpoint.on_bridge(network, address, names)?);
        }
        Ok(Some(LocalNetworking { bridges, links: self.links.clone(), shares }))
    }
}

/// The names of a container in a network, its own first.
fn names(id: &str, record: &ContainerRecord, aliases: &[String]) -> Vec<String> {
    let others = [format!("{id:.ID_DIGITS$}"), record.request.config().hostname];
    let mut seen = BTreeSet::new();
    let all = [&record.name].into_iter().chain(aliases).chain(&others);
    all.filter(|name| !name.is_empty() && seen.insert(*name)).cloned().collect()
}

/// Whether this is a name or the ID of the default network.
pub fn is_default(network: &str, node: &str) -> bool {
    network == "default" || builtin::BRIDGE.is_local(network, node)
}

/// The container's networks as the client has named them, with its settings in each. The one of its
/// network mode comes first.
pub fn requested_endpoints(request: &ContainerRequest, node: &str) -> Vec<(String, Value)> {
    let mode = request.host().network_mode;
    let is_main = |name: &str| name == mode || (is_default(name, node) && is_default(&mode, node));
    let mut all: Vec<(String, Value)> = request.endpoints.clone().into_iter().collect();
    all.sort_by_key(|(name, _)| !is_main(name));
    all.dedup_by(|(second, _), (first, _)| is_main(first) && is_main(second));
    let has_main = all.first().is_some_and(|(name, _)| is_main(name));
    if !has_main && !request.has_left && !mode.starts_with(CONTAINER_MODE) {
        all.insert(0, (mode, Value::Null));
    }
    all
}

fn settings(pod: &Pod) -> Option<ContainerSettings> {
    annotation(pod.metadata.annotations.as_ref(), ANNOTATION_CONTAINER)
}

/// The network namespace of a running container, for one that shares it.
async fn namespace_of(engine: &Engine, wanted: &str) -> DockerResult<Namespace> {
    let found = find(engine, wanted).await?;
    let not_running = || {
        DockerError::conflict(format!(
            "cannot join network namespace of a non running container: container {wanted} is exited"
        ))
    };
    let key = running_key(&found).map_err(|_| not_running())?;
    let pod: Arc<Pod> = engine.agent().await?.pod(&key.pod).ok_or_else(not_running)?;
    if pod.spec.as_ref().is_some_and(|spec| spec.host_network == Some(true)) {
        return Ok(Namespace::Host);
    }
    if settings(&pod).is_none() {
        return Err(DockerError::unsupported(
            "the network of a Kubernetes pod cannot be shared; use `kubectl debug`",
        ));
    }
    let owner = LocalNetworking::of(&pod).and_then(|networking| networking.shares);
    let restarts = 0;
    Ok(Namespace::Shared {
        pod: owner.unwrap_or(key.pod),
        hostname: container_hostname(&pod, restarts),
    })
}
