//! The events around the start and the exit of a container: those of its networks and volumes.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent::TaskPlaceholders;
use pontoon_agent_network::LocalNetworking;
use pontoon_docker_types::events::DockerEvent;
use pontoon_docker_types::id;
use pontoon_docker_types::local::LocalContainer;
use pontoon_docker_types::networks::builtin;
use pontoon_docker_types::spec::{DockerContainerSpec, read_container};
use pontoon_model::docker::{ContainerSettings, annotation};
use pontoon_model::names::ANNOTATION_CONTAINER;
use pontoon_model::networks::{NetworkAttachment, attachments};
use pontoon_model::signal::{self, SIGTERM};

use crate::engine::Engine;
use crate::networks::DEFAULT_ID;
use crate::networks::find;

/// How long the events wait for the name of one of the cluster's networks.
const NAME_TIMEOUT: Duration = Duration::from_millis(200);
/// The most networks whose names are remembered.
const NAMES_MAX: usize = 1024;

/// A network, as its events describe it.
#[derive(Clone)]
struct NetworkActor {
    id: String,
    name: String,
    driver: String,
}

impl NetworkActor {
    /// One of the cluster's networks, by the name of its object.
    fn of_attachment(place: NetworkAttachment) -> Self {
        let id = id::from_uid(&place.uid).unwrap_or_default();
        Self { id, name: place.network, driver: "overlay".to_owned() }
    }
}

/// What the events of a run need to know about its node.
#[derive(Default)]
pub(super) struct RunEvents {
    pub node_name: String,
    /// The node's Swarm id.
    pub node_id: String,
    /// The cluster's networks that pods of this node have joined, by uid.
    networks: BTreeMap<String, NetworkActor>,
}

impl RunEvents {
    /// Looks up Docker's names for the networks of a pod, once for each.
    pub(super) async fn learn_networks(&mut self, engine: &Engine, pod: &Pod) {
        for place in attachments_of(pod) {
            if self.networks.contains_key(&place.uid) {
                continue;
            }

            let (uid, mut actor) = (place.uid.clone(), NetworkActor::of_attachment(place));
            if let Ok(Ok(known)) = tokio::time::timeout(NAME_TIMEOUT, find(engine, &actor.id)).await
            {
                let driver = known.driver().to_owned();
                actor = NetworkActor { id: known.id, name: known.name, driver };
            }
            if self.networks.len() >= NAMES_MAX {
                self.networks.clear();
            }
            self.networks.insert(uid, actor);
        }
    }

    /// The events before a container starts.
    pub(super) fn set_up(&self, container: &LocalContainer) -> Vec<DockerEvent> {
        self.events(container, "connect", "mount")
    }

    /// The events after the program of a container has ended, or could not be started.
    pub(super) fn torn_down(&self, container: &LocalContainer) -> Vec<DockerEvent> {
        self.events(container, "disconnect", "unmount")
    }

    /// The signal with which the agent stops a container, unless its image names another one.
    pub(super) fn stop_signal(&self, container: &LocalContainer) -> i32 {
        signal::number(&self.spec(container).stop_signal).unwrap_or(SIGTERM)
    }

    fn events(
        &self,
        container: &LocalContainer,
        of_network: &str,
        of_volume: &str,
    ) -> Vec<DockerEvent> {
        // The networks and volumes of other pods are not Docker's.
        let annotations = container.pod.metadata.annotations.as_ref();
        let Some(settings) = annotation(annotations, ANNOTATION_CONTAINER) else {
            return Vec::new();
        };
        let event = |kind, action: &str, id: &str, attributes: &[(&str, &str)]| {
            let all = attributes.iter().copied().chain([("container", container.id.as_str())]);
            let all = all.map(|(name, value)| (name.to_owned(), value.to_owned()));
            DockerEvent::local(kind, action, id, all.collect())
        };

        let mut events = Vec::new();
        for NetworkActor { id, name, driver } in self.networks_of(&container.pod, &settings) {
            events.push(event("network", of_network, &id, &[("name", &name), ("type", &driver)]));
        }

        let mounts = self.spec(container).mounts.into_iter();
        for mount in mounts.filter(|mount| mount.r#type == "volume" && !mount.source.is_empty()) {
            let mut attributes = vec![("driver", "local")];
            if of_volume == "mount" {
                let is_writable = if mount.read_only { "false" } else { "true" };
                let target = mount.target.as_str();
                attributes.extend([
                    ("destination", target),
                    ("read/write", is_writable),
                    ("propagation", ""),
                ]);
            }
            events.push(event("volume", of_volume, &mount.source, &attributes));
        }
        events
    }

    fn networks_of(&self, pod: &Pod, settings: &ContainerSettings) -> Vec<NetworkActor> {
        let built_in = |network: builtin::BuiltinNetwork| NetworkActor {
            id: network.local_id(&self.node_name),
            name: network.name.to_owned(),
            driver: network.driver.to_owned(),
        };
        let local = LocalNetworking::of(pod);
        let bridges = local.iter().flat_map(|local| &local.bridges).map(|endpoint| {
            let (id, name) = (endpoint.network.clone(), endpoint.network_name.clone());
            match id == DEFAULT_ID {
                true => built_in(builtin::BRIDGE),
                false => NetworkActor { id, name, driver: builtin::BRIDGE.driver.to_owned() },
            }
        });
        let of_cluster = attachments_of(pod).into_iter().map(|place| {
            let known = self.networks.get(&place.uid).cloned();
            known.unwrap_or_else(|| NetworkActor::of_attachment(place))
        });
        let networks: Vec<NetworkActor> = bridges.chain(of_cluster).collect();
        if !networks.is_empty() || local.is_some() {
            return networks;
        }

        let is_on_host = pod.spec.as_ref().is_some_and(|spec| spec.host_network == Some(true));
        vec![built_in(match (is_on_host, settings.no_network) {
            (true, _) => builtin::HOST,
            (false, true) => builtin::NONE,
            (false, false) => builtin::BRIDGE,
        })]
    }

    /// The specification of a container, with the values of its placeholders.
    fn spec(&self, local: &LocalContainer) -> DockerContainerSpec {
        let (node_name, node_id) = (self.node_name.as_str(), Some(self.node_id.clone()));
        let restarts = local.restarts;
        let pod = TaskPlaceholders { pod: &local.pod, restarts, node_name, node_id }.filled_in();
        let mut containers = pod.spec.iter().flat_map(|spec| &spec.containers);
        let container = containers.find(|container| container.name == local.container);
        container.and_then(|one| read_container(&pod, one)).unwrap_or_default().container_spec
    }
}

fn attachments_of(pod: &Pod) -> Vec<NetworkAttachment> {
    pod.metadata.annotations.as_ref().map(attachments).unwrap_or_default()
}
