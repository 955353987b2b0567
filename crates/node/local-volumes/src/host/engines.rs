//! The plain containers on this host: those of Pontoon's own engine, and those of dockerd.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use http::{Method, Request, StatusCode, header};
use pontoon_data_wire::host::{HostFacts, HostNetwork, HostQuery};
use pontoon_http::percent::encode;
use pontoon_http::{client, full};
use pontoon_model::stack::{ContainerEngine, OriginalContainer, OriginalMount};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::net::UnixStream;

const DOCKER_SOCKET: &str = "/var/run/docker.sock";
const LABEL_PROJECT: &str = "com.docker.compose.project";
const LABEL_SERVICE: &str = "com.docker.compose.service";
/// How the labels of tasks and pods begin. Their orchestrator would replace them.
const MANAGED_LABELS: [&str; 2] = ["com.docker.swarm.task", "io.kubernetes.pod"];
/// Stopping a container takes up to its grace period.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(15);
const RESPONSE_BYTES_MAX: usize = 32 << 20;

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ListedContainer {
    id: String,
    names: Vec<String>,
    image: String,
    state: String,
    labels: Option<BTreeMap<String, String>>,
    mounts: Option<Vec<ListedMount>>,
    network_settings: Option<NetworkSettings>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct NetworkSettings {
    networks: Option<BTreeMap<String, Value>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ListedMount {
    name: String,
    source: String,
    destination: String,
    #[serde(rename = "RW")]
    is_writable: bool,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct InspectedContainer {
    host_config: HostConfig,
    mounts: Option<Vec<ListedMount>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct HostConfig {
    auto_remove: bool,
    restart_policy: RestartPolicy,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct RestartPolicy {
    name: String,
    maximum_retry_count: i64,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct InspectedVolume {
    driver: String,
    mountpoint: String,
    options: Option<BTreeMap<String, String>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ListedNetwork {
    id: String,
    name: String,
    driver: String,
    scope: String,
    internal: bool,
    #[serde(rename = "IPAM")]
    ipam: Ipam,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Ipam {
    config: Option<Vec<Range>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Range {
    subnet: String,
}

impl ListedContainer {
    fn name(&self) -> String {
        self.names.first().map_or("", |name| name.trim_start_matches('/')).to_owned()
    }

    fn label(&self, name: &str) -> Option<&String> {
        self.labels.as_ref()?.get(name)
    }

    fn is_in(&self, network: &str) -> bool {
        self.network_settings
            .iter()
            .flat_map(|it| &it.networks)
            .any(|all| all.contains_key(network))
    }

    fn matches(&self, query: &HostQuery) -> bool {
        let is_wanted = |mount: &ListedMount| {
            query.volumes.contains(&mount.name) || query.paths.contains(&mount.source)
        };
        let mut labels = self.labels.iter().flat_map(BTreeMap::keys);
        query.project.is_some()
            && !labels.any(|label| MANAGED_LABELS.iter().any(|prefix| label.starts_with(prefix)))
            && (self.label(LABEL_PROJECT) == query.project.as_ref()
                || self.mounts.iter().flatten().any(is_wanted))
    }

    fn describe(
        &self,
        engine: ContainerEngine,
        inspected: InspectedContainer,
    ) -> OriginalContainer {
        let config = inspected.host_config;
        let mount = |mount: &ListedMount| OriginalMount {
            volume: mount.name.clone(),
            source: mount.source.clone(),
            target: mount.destination.clone(),
            is_writable: mount.is_writable,
            is_in_project: false,
        };
        OriginalContainer {
            engine,
            id: self.id.clone(),
            name: self.name(),
            image: self.image.clone(),
            project: self.label(LABEL_PROJECT).cloned().unwrap_or_default(),
            // Stopping such a container would delete it, with its anonymous volumes.
            service: self
                .label(LABEL_SERVICE)
                .filter(|_| !config.auto_remove)
                .cloned()
                .unwrap_or_default(),
            is_running: !["created", "exited", "dead"].contains(&self.state.as_str()),
            restart_policy: config.restart_policy.name,
            restart_retries: config.restart_policy.maximum_retry_count,
            mounts: inspected.mounts.iter().flatten().map(mount).collect(),
        }
    }
}

pub(super) struct Engines {
    pub own_socket: PathBuf,
}

impl Engines {
    pub(super) async fn inspect(&self, query: &HostQuery, facts: &mut HostFacts) -> io::Result<()> {
        if query.project.is_none() && query.networks.is_empty() {
            return Ok(());
        }
        self.inspect_engine(ContainerEngine::Pontoon, query, facts).await?;
        let is_own =
            Path::new(DOCKER_SOCKET).canonicalize().ok() == self.own_socket.canonicalize().ok();
        if is_own || UnixStream::connect(DOCKER_SOCKET).await.is_err() {
            return Ok(());
        }

        self.inspect_engine(ContainerEngine::Docker, query, facts).await?;
        for name in &query.volumes {
            let found: InspectedVolume =
                self.get(ContainerEngine::Docker, &format!("/volumes/{}", encode(name))).await?;
            if found.driver == "local" && found.options.is_none_or(|options| options.is_empty()) {
                facts.volumes.push(OriginalMount {
                    volume: name.clone(),
                    source: found.mountpoint,
                    ..OriginalMount::default()
                });
            }
        }
        Ok(())
    }

    async fn inspect_engine(
        &self,
        engine: ContainerEngine,
        query: &HostQuery,
        facts: &mut HostFacts,
    ) -> io::Result<()> {
        let containers: Vec<ListedContainer> = self.get(engine, "/containers/json?all=1").await?;
        for listed in &containers {
            if listed.matches(query) {
                let path = format!("/containers/{}/json", encode(&listed.id));
                // dockerd leaves the paths of volumes out of its list.
                let inspected: InspectedContainer = self.get(engine, &path).await?;
                facts.containers.push(listed.describe(engine, inspected));
            }
        }
        if query.networks.is_empty() {
            return Ok(());
        }

        let networks: Vec<ListedNetwork> = self.get(engine, "/networks").await?;
        for network in networks
            .into_iter()
            .filter(|it| it.scope == "local" && query.networks.contains(&it.name))
        {
            let members = containers.iter().filter(|container| container.is_in(&network.name));
            let mut subnets = network.ipam.config.into_iter().flatten().map(|range| range.subnet);
            facts.networks.push(HostNetwork {
                engine,
                containers: members.map(ListedContainer::name).collect(),
                subnet: subnets.find(|subnet| !subnet.contains(':')),
                id: network.id,
                name: network.name,
                driver: network.driver,
                is_internal: network.internal,
            });
        }
        Ok(())
    }

    pub(super) async fn remove_network(&self, id: &str) -> io::Result<()> {
        self.send(
            ContainerEngine::Pontoon,
            Method::DELETE,
            &format!("/networks/{}", encode(id)),
            None,
        )
        .await
        .map(drop)
    }

    /// A container that is gone may have a successor, so that is an error.
    pub(super) async fn stop(&self, container: &OriginalContainer) -> io::Result<()> {
        self.post(container, "update", Some(json!({"RestartPolicy": {"Name": "no"}}))).await?;
        self.post(container, "stop", None).await
    }

    pub(super) async fn revive(&self, container: &OriginalContainer) -> io::Result<()> {
        let policy = json!({"Name": container.restart_policy, "MaximumRetryCount": container.restart_retries});
        self.post(container, "update", Some(json!({"RestartPolicy": policy}))).await?;
        if container.is_running {
            self.post(container, "start", None).await?;
        }
        Ok(())
    }

    async fn post(
        &self,
        container: &OriginalContainer,
        action: &str,
        body: Option<Value>,
    ) -> io::Result<()> {
        let path = format!("/containers/{}/{action}", encode(&container.id));
        let response = self.send(container.engine, Method::POST, &path, body).await?;
        response
            .map(drop)
            .ok_or_else(|| io::Error::new(ErrorKind::NotFound, "the container is gone"))
    }

    /// Returns the default for an object that doesn't exist.
    async fn get<T: DeserializeOwned + Default>(
        &self,
        engine: ContainerEngine,
        path: &str,
    ) -> io::Result<T> {
        let body = self.send(engine, Method::GET, path, None).await?;
        body.map_or(Ok(T::default()), |body| Ok(serde_json::from_slice(&body)?))
    }

    /// Returns `None` for 404.
    async fn send(
        &self,
        engine: ContainerEngine,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> io::Result<Option<Vec<u8>>> {
        let socket = match engine {
            ContainerEngine::Pontoon => &self.own_socket,
            ContainerEngine::Docker => Path::new(DOCKER_SOCKET),
        };
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, "docker")
            .header(header::CONTENT_TYPE, "application/json")
            .body(full(body.map(|body| body.to_string()).unwrap_or_default()))
            .map_err(io::Error::other)?;
        let stream: pontoon_http::BoxedStream = Box::new(UnixStream::connect(socket).await?);
        let sent = tokio::time::timeout(REQUEST_TIMEOUT, client::send(stream, request)).await?;
        let (response, _connection) = sent.map_err(io::Error::other)?;
        let status = response.status();
        let body =
            client::read_body_within(response.into_body(), RESPONSE_BYTES_MAX, REQUEST_TIMEOUT)
                .await
                .map_err(io::Error::other)?;
        match status {
            StatusCode::NOT_FOUND => Ok(None),
            _ if status.as_u16() < 400 => Ok(Some(body.to_vec())),
            _ => Err(io::Error::other(format!(
                "{status}: {}",
                String::from_utf8_lossy(&body).trim()
            ))),
        }
    }
}
