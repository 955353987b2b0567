//! A container as clients see it, whoever has created it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use ipnet::IpNet;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Node, Pod};
use pontoon_agent::{
    ContainerAccess, ContainerHealth, ContainerKey, DockerRoot, TaskPlaceholders,
    container_hostname,
};
use pontoon_agent_network::{BridgeEndpoint, LocalNetworking};
use pontoon_docker_types::id;
use pontoon_docker_types::local::LocalContainer;
use pontoon_docker_types::names::{Labels, shown_name};
use pontoon_docker_types::networks::builtin;
use pontoon_docker_types::spec::{DockerContainerSpec, TaskMount, read_container};
use pontoon_engine::containers::{
    ContainerConfig, ContainerRecord, DockerRun, FoundContainer, RunPhase, is_default, key_of_run,
    others, requested_endpoints,
};
use pontoon_engine::networks::{BridgeTable, DEFAULT_ID, format_mac};
use pontoon_go_compat::json as go_json;
use pontoon_model::names::LABEL_DOCKER_SERVICE;
use pontoon_model::networks::{NetworkAttachment, attachments};
use pontoon_model::resource::NETWORKS;
use pontoon_mounts::NamedVolumes;
use serde_json::{Map, Value, json};

use super::defaults::image_defaults;
use super::mounts;
use super::task_host::host_config;
use crate::images;
use crate::networks::endpoint_id;
use crate::server::DockerServer;

/// Everything that lists and `docker inspect` show of a container.
pub(super) struct ContainerView {
    pub id: String,
    /// Without a slash.
    pub name: String,
    pub image: String,
    pub image_id: String,
    pub created: Option<Timestamp>,
    /// `Config` and `HostConfig` in Docker's API.
    pub config: Value,
    pub host: Value,
    pub labels: Labels,
    pub command: Vec<String>,
    pub run: DockerRun,
    pub is_paused: bool,
    pub health: Option<ContainerHealth>,
    /// The present pod.
    pub pod: Option<Arc<Pod>>,
    pub key: Option<ContainerKey>,
    pub mounts: Vec<Value>,
    /// By name.
    pub networks: Map<String, Value>,
    pub log: PathBuf,
}

/// What all views of a request have in common.
pub(super) struct ContainerViewer {
    agent: Option<ContainerAccess>,
    /// The pods of `docker run`, by name.
    runs: BTreeMap<String, Arc<Pod>>,
    volumes: NamedVolumes,
    root: DockerRoot,
    node: String,
    /// The Swarm id of the node.
    node_id: String,
    /// The address range of this node's pods, if it is known.
    range: Option<IpNet>,
    /// Docker's names of the `Network`s by uid. Workers do not know them.
    networks: BTreeMap<String, String>,
    bridges: Arc<BridgeTable>,
}

impl ContainerViewer {
    pub(super) async fn new(server: &DockerServer) -> Self {
        let agent = server.engine.access().await.ok();
        let runs = agent
            .iter()
            .flat_map(|agent| agent.local_pods())
            .map(|pod| (pod.metadata.name.clone().unwrap_or_default(), Arc::new(pod)));
        let runs = runs.collect();
        let node = server.engine.node_name();
        let (mut range, mut networks) = (None, BTreeMap::new());
        if let Some(access) = server.cluster_now().await {
            let cache = access.view.read();
            let object = cache.get::<Node>(None, &node);
            range = object.and_then(|node| node.spec.as_ref()?.pod_cidr.as_ref()?.parse().ok());
            let all = cache.entries(NETWORKS, None).map(|(_, entry)| entry.meta());
            networks = all.map(|meta| (meta.uid.clone(), shown_name(meta))).collect();
        }
        let volumes = NamedVolumes::new(&server.engine.data_dir());
        let node_id = server.host.swarm_membership().node_id();
        let bridges = server.engine.bridges.clone();
        let root = DockerRoot::new(&server.engine.data_dir());
        Self { agent, runs, volumes, root, node, node_id, range, networks, bridges }
    }

    /// All containers of the node, the newest first.
    pub(super) async fn all(&self, server: &DockerServer) -> Vec<ContainerView> {
        let others = others(&server.engine)
            .await
            .into_iter()
            .map(|other| FoundContainer::Other(Box::new(other)));
        let mut views: Vec<ContainerView> = others.map(|found| self.view(&found)).collect();
        add_defaults(server, &mut views).await;
        let own = server.engine.containers.all().into_iter().map(FoundContainer::Own);
        views.extend(own.map(|found| self.view(&found)));
        views.sort_by_key(|view| std::cmp::Reverse(view.created));
        views
    }

    pub(super) fn view(&self, found: &FoundContainer) -> ContainerView {
        let mut view = match found {
            FoundContainer::Own(container) => {
                let log = container.directory.log();
                self.own(&container.id, log, container.record())
            }
            FoundContainer::Other(container) => self.other(container),
        };
        if let (Some(agent), Some(key)) = (&self.agent, &view.key)
            && view.run.phase == RunPhase::Running
        {
            view.is_paused = agent.is_frozen(key);
            view.health = agent.container_health(key);
        }
        view
    }

    fn own(&self, id: &str, log: PathBuf, record: ContainerRecord) -> ContainerView {
        let config = record.request.config();
        let run_pod = record.run.pod.as_ref();
        let pod = run_pod.and_then(|run| self.runs.get(&run.name)).cloned();
        let networks = self.networks(&record, pod.as_deref());
        // Clients read the file systems of `--tmpfs` in the host configuration.
        let tmpfs = record.request.host().tmpfs;
        let shown = record.mounts.iter().filter(|mount| !tmpfs.contains_key(&mount.target));
        ContainerView {
            id: id.to_owned(),
            name: record.name,
            image: record.image,
            image_id: record.image_id,
            created: Some(record.created),
            config: record.request.config.clone(),
            host: record.request.host.clone(),
            command: config.command(),
            labels: config.labels,
            is_paused: false,
            health: None,
            key: key_of_run(&record.run),
            pod: pod.filter(|_| record.run.is_active()),
            mounts: shown.map(|mount| self.mount(mount)).collect(),
            run: record.run,
            networks,
            log,
        }
    }

    fn mount(&self, mount: &TaskMount) -> Value {
        mounts::view(mount, |name| {
            let volume = self.volumes.get(name).ok().flatten();
            volume
                .map(|volume| self.root.volume(&volume.name).display().to_string())
                .unwrap_or_default()
        })
    }

    /// The container's endpoints in its networks.
    fn networks(&self, record: &ContainerRecord, pod: Option<&Pod>) -> Map<String, Value> {
        let pod = pod.filter(|_| record.run.is_active());
        let annotations = pod.and_then(|pod| pod.metadata.annotations.as_ref());
        let mut places = annotations.map(attachments).unwrap_or_default().into_iter();
        let endpoints = pod.and_then(LocalNetworking::of).unwrap_or_default().bridges;
        let mut networks = Map::new();
        for (name, settings) in requested_endpoints(&record.request, &self.node) {
            let is_default = is_default(&name, &self.node);
            let name = if is_default { builtin::BRIDGE.name.to_owned() } else { name };
            let builtin = builtin::LOCAL.into_iter().find(|one| one.is_local(&name, &self.node));
            let bridge = self.bridges.get(&name);
            let is_here = |one: &&BridgeEndpoint| {
                one.network_name == name || (!is_default && one.network.starts_with(&name))
            };
            let mut view = endpoint_view(&settings);
            match (pod, endpoints.iter().find(is_here), builtin) {
                (Some(pod), Some(endpoint), _) => self.set_bridge(&mut view, endpoint, pod),
                (Some(pod), None, Some(builtin)) => self.set_builtin(&mut view, builtin, pod),
                (Some(pod), None, None) => {
                    if let Some(place) = places.next() {
                        set_place(&mut view, &place, pod);
                    }
                }
                (None, ..) => {}
            }
            networks.insert(bridge.map_or(name, |bridge| bridge.name.clone()), view);
        }
        networks
    }

    /// Sets the IDs and addresses of an endpoint in a bridge network of this node.
    fn set_bridge(&self, view: &mut Value, endpoint: &BridgeEndpoint, pod: &Pod) {
        let id = match endpoint.network.as_str() {
            DEFAULT_ID => builtin::BRIDGE.local_id(&self.node),
            id => id.to_owned(),
        };
        view["EndpointID"] = json!(endpoint_id(&id, pod));
        view["NetworkID"] = json!(id);
        view["IPAddress"] = json!(endpoint.address);
        view["IPPrefixLen"] = json!(endpoint.bridge.address.prefix_len());
        view["MacAddress"] = json!(format_mac(endpoint.mac));
        if !endpoint.bridge.internal {
            view["Gateway"] = json!(endpoint.bridge.address.addr());
        }
        if let Some(address) = endpoint.bridge.ipv6_of(endpoint.address) {
            view["GlobalIPv6Address"] = json!(address.addr());
            view["GlobalIPv6PrefixLen"] = json!(address.prefix_len());
        }
        if let Some(gateway) = endpoint.bridge.ipv6_gateway().filter(|_| !endpoint.bridge.internal)
        {
            view["IPv6Gateway"] = json!(gateway.addr());
        }
        if !endpoint.names.is_empty() {
            view["DNSNames"] = json!(endpoint.names);
        }
    }

    /// Sets the IDs and addresses of an endpoint in a built-in network.
    fn set_builtin(&self, view: &mut Value, network: builtin::BuiltinNetwork, pod: &Pod) {
        let id = network.local_id(&self.node);
        view["EndpointID"] = json!(endpoint_id(&id, pod));
        view["NetworkID"] = json!(id);
        let address = pod.status.as_ref().and_then(|status| status.pod_ip.as_ref());
        if let Some(address) = address.filter(|_| network.driver == builtin::BRIDGE.driver) {
            let gateway = self.range.and_then(|range| range.hosts().next());
            view["IPAddress"] = json!(address);
            view["IPPrefixLen"] = json!(self.range.map_or(0, |range| range.prefix_len()));
            view["Gateway"] = json!(gateway.map(|ip| ip.to_string()).unwrap_or_default());
        }
    }

    fn other(&self, local: &LocalContainer) -> ContainerView {
        let (node_name, node_id) = (self.node.as_str(), Some(self.node_id.clone()));
        let restarts = local.restarts;
        let pod = TaskPlaceholders { pod: &local.pod, restarts, node_name, node_id }.filled_in();
        let pod: &Pod = &pod;
        let spec = pod.spec.as_ref();
        let init = spec.and_then(|spec| spec.init_containers.as_ref()).into_iter().flatten();
        let mut all = init.chain(spec.into_iter().flat_map(|spec| &spec.containers));
        let container = all.find(|container| container.name == local.container);
        let container = container.cloned().unwrap_or_default();
        let uid = pod.metadata.uid.clone().unwrap_or_default();
        let key = ContainerKey { pod: uid, container: local.container.clone() };
        let log = self.agent.as_ref().map(|agent| agent.log_of_run(&key, local.restarts));
        let failure = self.agent.as_ref().and_then(|agent| agent.start_failure(&key));
        let is_on_host = spec.is_some_and(|spec| spec.host_network == Some(true));
        let mode = if is_on_host { builtin::HOST } else { builtin::BRIDGE };
        let image_id = local.status().map(|status| status.image_id.clone()).unwrap_or_default();
        let task = read_container(pod, &container).unwrap_or_default();
        let host = host_config(&task, pod, &container, mode.name);
        let labels = pod.metadata.labels.as_ref();
        let mounts = if labels.is_some_and(|all| all.contains_key(LABEL_DOCKER_SERVICE)) {
            task.container_spec.mounts.iter().map(|mount| self.mount(mount)).collect()
        } else {
            pod_mounts(&container)
        };
        let mut config = pod_config(task.container_spec, &container, local);
        config.hostname = container_hostname(pod, restarts);
        ContainerView {
            id: local.id.clone(),
            name: local.name.clone(),
            image: local.image.clone(),
            image_id: image_id.rsplit('@').next().unwrap_or_default().to_owned(),
            created: pod.metadata.creation_timestamp.as_ref().map(|time| time.0),
            config: config.view(),
            host,
            command: config.command(),
            labels: config.labels,
            run: DockerRun::of_status(local.status(), failure),
            is_paused: false,
            health: None,
            key: Some(key),
            mounts,
            networks: self.pod_networks(pod, mode),
            pod: Some(Arc::clone(&local.pod)),
            log: log.unwrap_or_default(),
        }
    }

    /// The endpoints of a container of another pod: in the networks that the pod has joined, or
    /// else in the built-in one.
    fn pod_networks(&self, pod: &Pod, builtin: builtin::BuiltinNetwork) -> Map<String, Value> {
        let places = pod.metadata.annotations.as_ref().map(attachments).unwrap_or_default();
        if places.is_empty() {
            let mut view = endpoint_view(&Value::Null);
            self.set_builtin(&mut view, builtin, pod);
            return Map::from_iter([(builtin.name.to_owned(), view)]);
        }
        let endpoint = |place: NetworkAttachment| {
            let mut view = endpoint_view(&Value::Null);
            set_place(&mut view, &place, pod);
            (self.networks.get(&place.uid).cloned().unwrap_or(place.network), view)
        };
        places.into_iter().map(endpoint).collect()
    }
}

/// The view of one container, with the defaults of its image.
pub(super) async fn complete_view(server: &DockerServer, found: &FoundContainer) -> ContainerView {
    let mut view = ContainerViewer::new(server).await.view(found);
    if let FoundContainer::Other(_) = found {
        add_defaults(server, std::slice::from_mut(&mut view)).await;
    }
    view
}

/// Sets the IDs and addresses of an endpoint.
fn set_place(view: &mut Value, place: &NetworkAttachment, pod: &Pod) {
    let id = id::from_uid(&place.uid).unwrap_or_default();
    view["EndpointID"] = json!(endpoint_id(&id, pod));
    view["NetworkID"] = json!(id);
    view["IPAddress"] = json!(place.address);
    view["IPPrefixLen"] = json!(place.subnet.prefix_len());
    view["Gateway"] = json!(place.gateway);
}

/// Endpoint settings as clients have requested them, without addresses.
fn endpoint_view(endpoint: &Value) -> Value {
    let own = |name: &str| endpoint.get(name).cloned().unwrap_or_default();
    json!({
        "IPAMConfig": own("IPAMConfig"),
        "Links": own("Links"),
        "Aliases": own("Aliases"),
        "NetworkID": "",
        "EndpointID": "",
        "Gateway": "",
        "IPAddress": "",
        "IPPrefixLen": 0,
        "IPv6Gateway": "",
        "GlobalIPv6Address": "",
        "GlobalIPv6PrefixLen": 0,
        "MacAddress": endpoint["MacAddress"].as_str().unwrap_or_default(),
        "DriverOpts": own("DriverOpts"),
        "GwPriority": endpoint["GwPriority"].as_i64().unwrap_or_default(),
        "DNSNames": null,
    })
}

/// The configuration of a container of another pod.
fn pod_config(
    spec: DockerContainerSpec,
    container: &Container,
    local: &LocalContainer,
) -> ContainerConfig {
    ContainerConfig {
        user: spec.user,
        tty: spec.tty,
        open_stdin: spec.open_stdin,
        stdin_once: container.stdin_once == Some(true),
        env: spec.env,
        cmd: spec.args,
        entrypoint: spec.command,
        image: local.image.clone(),
        working_dir: spec.dir,
        labels: local.labels.clone(),
        stop_signal: spec.stop_signal,
        healthcheck: spec.healthcheck,
        ..ContainerConfig::default()
    }
}

/// Adds the IDs and the defaults of their images to other pods' containers. The status of a pod has
/// a digest, which is not the ID.
async fn add_defaults(server: &DockerServer, views: &mut [ContainerView]) {
    let mut known = BTreeMap::new();
    for view in views {
        let Ok(found) = images::find(server, &view.image_id) else { continue };
        view.image_id = found.id.to_string();
        let image = match known.get(&view.image_id) {
            Some(image) => Option::clone(image),
            None => image_defaults(server, &found).await.ok(),
        };
        known.insert(view.image_id.clone(), image.clone());
        let own: Option<ContainerConfig> = go_json::decode(&mut view.config).ok();
        let merged = own.zip(image).map(|(own, image)| own.with_image(image, ""));
        if let Some(Ok(config)) = merged {
            (view.config, view.command) = (config.view(), config.command());
            view.labels = config.labels;
        }
    }
}

fn pod_mounts(container: &Container) -> Vec<Value> {
    let mounts = container.volume_mounts.iter().flatten().map(|mount| {
        let is_read_only = mount.read_only == Some(true);
        json!({
            "Type": "volume",
            "Name": mount.name,
            "Source": "",
            "Destination": mount.mount_path,
            "Driver": "local",
            "Mode": if is_read_only { "ro" } else { "" },
            "RW": !is_read_only,
            "Propagation": "",
        })
    });
    mounts.collect()
}

#[cfg(test)]
mod tests {
    use pontoon_docker_types::local;
    use pontoon_model::names::{
        ANNOTATION_ATTACHMENTS, ANNOTATION_CONTAINER, ANNOTATION_SERVICE_UID,
    };

    use super::*;

    fn viewer(dir: &std::path::Path) -> ContainerViewer {
        ContainerViewer {
            agent: None,
            runs: BTreeMap::new(),
            volumes: NamedVolumes::new(dir),
            root: DockerRoot::new(dir),
            node: "n1".to_owned(),
            node_id: "node1".to_owned(),
            range: None,
            networks: BTreeMap::new(),
            bridges: Arc::new(BridgeTable::open(dir)),
        }
    }

    #[test]
    fn tasks_are_shown_as_they_run() {
        let uid = "00000000-0000-4000-8000-000000000007";
        let settings = json!({"templates": true}).to_string();
        let container = json!({
            "name": "main", "image": "app:1", "env": [{"name": "A", "value": "{{.Node.Hostname}}"}],
            "ports": [{"containerPort": 80, "hostPort": 88}],
            "securityContext": {"privileged": true, "capabilities": {"add": ["CAP_NET_ADMIN"]}},
        });
        let annotations = json!({ANNOTATION_CONTAINER: settings, ANNOTATION_SERVICE_UID: uid});
        let hosts = json!([{"ip": "192.0.2.1", "hostnames": ["a", "b"]}]);
        let pod = json!({
            "metadata": {"name": "web", "uid": "u", "annotations": annotations},
            "spec": {"containers": [container], "hostAliases": hosts},
        });
        let local =
            local::containers(&Arc::new(serde_json::from_value(pod).unwrap()), "").remove(0);
        let view = viewer(tempfile::tempdir().unwrap().path()).other(&local);
        assert_eq!(view.config["Env"], json!(["A=n1"]));
        assert_eq!(view.config["Hostname"], view.id[..12]);
        assert_eq!(view.labels.get("com.docker.swarm.service.id"), id::from_uid(uid).as_ref());
        assert_ne!(view.networks["bridge"]["EndpointID"], "");
        for (name, value) in [
            ("Privileged", json!(true)),
            ("CapAdd", json!(["CAP_NET_ADMIN"])),
            ("CapDrop", Value::Null),
            ("ExtraHosts", json!(["a:192.0.2.1", "b:192.0.2.1"])),
            ("PortBindings", json!({"80/tcp": [{"HostIp": "0.0.0.0", "HostPort": "88"}]})),
        ] {
            assert_eq!(view.host[name], value, "{name}");
        }
    }

    #[test]
    fn tasks_have_their_networks_and_volumes() {
        let attachment = json!({
            "namespace": "default", "network": "shop-back-1a2b3c",
            "uid": "00000000-0000-4000-8000-000000000007", "vni": 4096,
            "address": "10.0.1.5", "subnet": "10.0.1.0/24", "gateway": "10.0.1.1",
        });
        let settings = json!({"volumes": {"mount-0": {"name": "data"}}});
        let annotations = json!({
            ANNOTATION_ATTACHMENTS: json!([attachment]).to_string(),
            ANNOTATION_CONTAINER: settings.to_string(),
        });
        let mounts = json!([
            {"name": "mount-0", "mountPath": "/data"},
            {"name": "config-0", "mountPath": "/etc/app.conf"},
        ]);
        let pod = json!({
            "metadata": {"name": "db", "uid": "u", "annotations": annotations,
                         "labels": {LABEL_DOCKER_SERVICE: "db"}},
            "spec": {
                "containers": [{"name": "main", "image": "db:1", "volumeMounts": mounts}],
                "volumes": [{"name": "mount-0", "emptyDir": {}},
                            {"name": "config-0", "configMap": {"name": "c"}}],
            },
        });
        let pod: Arc<Pod> = Arc::new(serde_json::from_value(pod).unwrap());
        let local = local::containers(&pod, "").remove(0);
        let dir = tempfile::tempdir().unwrap();
        let mut viewer = viewer(dir.path());
        let view = viewer.other(&local);
        assert_eq!(view.networks["shop-back-1a2b3c"]["IPAddress"], "10.0.1.5");
        assert_eq!((view.mounts.len(), &view.mounts[0]["Name"]), (1, &json!("data")));
        let uid = "00000000-0000-4000-8000-000000000007".to_owned();
        viewer.networks.insert(uid, "shop_back".to_owned());
        assert!(viewer.other(&local).networks.contains_key("shop_back"));
    }

    #[test]
    fn tasks_have_what_only_dockers_containers_have() {
        let check = json!({"Test": ["CMD", "true"], "Retries": 3});
        let settings = json!({"healthcheck": check, "user": "web:web"}).to_string();
        let container = json!({
            "name": "main", "image": "app:1", "command": ["echo", "$$(id)"],
            "lifecycle": {"stopSignal": "INT"}, "env": [{"name": "A", "value": "$$(b)"}],
        });
        let annotations = json!({ANNOTATION_CONTAINER: settings});
        let pod = json!({
            "metadata": {"name": "web", "uid": "u", "annotations": annotations},
            "spec": {"containers": [container]},
        });
        let pod: Arc<Pod> = Arc::new(serde_json::from_value(pod).unwrap());
        let container = &pod.spec.as_ref().unwrap().containers[0];
        let task = read_container(&pod, container).unwrap();
        let local = local::containers(&pod, "").remove(0);
        let view = pod_config(task.container_spec, container, &local).view();
        for (name, value) in [
            ("Healthcheck", json!({"Test": ["CMD", "true"], "Retries": 3})),
            ("User", json!("web:web")),
            ("StopSignal", json!("INT")),
            ("Entrypoint", json!(["echo", "$(id)"])),
            ("Env", json!(["A=$(b)"])),
        ] {
            assert_eq!(view[name], value, "{name}");
        }
    }
}
