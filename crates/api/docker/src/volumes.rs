//! `/volumes`: named volumes, which are directories of this node.

mod needs;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{Method, Response, StatusCode};
use k8s_openapi::api::core::v1::Pod;
use pontoon_agent::{ContainerAccess, DockerRoot};
use pontoon_docker_types::call::{ApiVersion, DockerCall, Routed};
use pontoon_docker_types::error::{DockerError, DockerResult, ErrorReason};
use pontoon_docker_types::filters::{Filters, is_true};
use pontoon_docker_types::names::Labels;
use pontoon_docker_types::spec::take_volume_options;
use pontoon_docker_types::{id, local, respond};
use pontoon_engine::containers::{
    ANONYMOUS, ContainerVolumes, check_pods_known, container_volumes,
};
use pontoon_engine::events::record_volume_event;
use pontoon_http::Body;
use pontoon_model::docker_volumes;
use pontoon_model::pod_state::PodExt;
use pontoon_mounts::{NamedVolume, NamedVolumes};
use pontoon_volumes::needs::{Deletion, NodeDeletion};
use serde::Deserialize;
use serde_json::{Value, json};

use self::needs::ClusterNeeds;
use crate::containers::check_volume_name;
use crate::server::DockerServer;
use crate::system::record_prune;

/// How long the removal of a volume waits for pods that are ending, and how often it looks.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
const RELEASE_INTERVAL: Duration = Duration::from_millis(20);
/// Stands for the containers that a volume gets again with the next request.
const SLEEPING_USER: &str = "a sleeping stack";
const DRIVER: &str = "local";
/// The options of the driver, as `mount` has them.
const OPTIONS: [&str; 3] = ["type", "device", "o"];
const LIST_FILTERS: &[&str] = &["dangling", "driver", "label", "name"];
const PRUNE_FILTERS: &[&str] = &["all", "label", "label!"];
/// Older clients prune all volumes.
const ANONYMOUS_ONLY_SINCE: ApiVersion = ApiVersion(1, 42);
/// The most volumes of a node.
const VOLUMES_MAX: usize = 10_000;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct VolumeRequest {
    name: String,
    driver: String,
    driver_opts: Option<BTreeMap<String, String>>,
    labels: Option<Labels>,
    cluster_volume_spec: Option<Value>,
}

pub(crate) async fn route(server: &DockerServer, call: &mut DockerCall) -> Routed {
    let segments = call.segments.clone();
    let path: Vec<&str> = segments.iter().map(String::as_str).collect();
    let answer = match (&call.method, path.as_slice()) {
        (&Method::GET, ["volumes"]) => list(server, call).await,
        (&Method::POST, ["volumes", "create"]) => create(server, call).await,
        (&Method::POST, ["volumes", "prune"]) => prune(server, call).await,
        (&Method::GET, ["volumes", name]) => {
            get(server, name).await.and_then(|volume| respond::json(&view(&root(server), &volume)))
        }
        (&Method::DELETE, ["volumes", name]) => remove(server, name, call).await,
        (&Method::PUT, ["volumes", _]) => Err(DockerError::unsupported(
            "volumes cannot be changed; create another one, and mount that",
        )),
        _ => return None,
    };
    Some(answer)
}

/// Reads or changes the volumes, which takes long for large ones.
async fn with_volumes<T: Send + 'static>(
    server: &DockerServer,
    work: impl FnOnce(&NamedVolumes) -> std::io::Result<T> + Send + 'static,
) -> DockerResult<T> {
    let volumes = NamedVolumes::new(&server.engine.data_dir());
    let worked = pontoon_blocking::spawn(move || work(&volumes)).await;
    worked.map_err(DockerError::internal)?.map_err(DockerError::internal)
}

async fn get(server: &DockerServer, name: &str) -> DockerResult<NamedVolume> {
    let wanted = name.to_owned();
    let volume = with_volumes(server, move |volumes| volumes.get(&wanted)).await?;
    volume.ok_or_else(|| DockerError::not_found(format!("get {name}: no such volume")))
}

/// The containers and pods that use the volumes of this node.
struct VolumeUsers {
    server: DockerServer,
    containers: Vec<ContainerVolumes>,
    agent: Option<ContainerAccess>,
}

impl VolumeUsers {
    async fn new(server: &DockerServer) -> Self {
        let (server, agent) = (server.clone(), server.engine.access().await.ok());
        Self { containers: container_volumes(&server.engine), server, agent }
    }

    /// The same for the removal of volumes. Fails if there may be unknown users.
    async fn for_removal(server: &DockerServer) -> DockerResult<Self> {
        server.engine.containers.check_complete()?;
        check_pods_known(&server.engine).await?;
        Ok(Self::new(server).await)
    }

    /// Finds the containers that were created meanwhile.
    fn refresh(&mut self) {
        self.containers = container_volumes(&self.server.engine);
    }

    /// The ids of the containers of `docker run`, running or not, and the uids of other pods.
    fn of(&self, volume: &NamedVolume) -> std::io::Result<Vec<String>> {
        let containers = self.containers.iter();
        let own: Vec<_> = containers.filter(|own| own.volumes.contains(&volume.name)).collect();
        let pods = self.agent.as_ref().map(|agent| agent.volume_users(&volume.path)).transpose()?;
        let mut users: Vec<String> = own.iter().map(|container| container.id.clone()).collect();
        let is_other = |pod: &String| !own.iter().any(|container| container.pod == *pod);
        users.extend(pods.into_iter().flatten().filter(is_other));
        if users.is_empty() && self.agent.iter().any(|agent| agent.may_have_sleeping_user(volume)) {
            users.push(SLEEPING_USER.to_owned());
        }
        Ok(users)
    }

    /// Waits for the pods that have ended or are being deleted, such as that of a container which
    /// was removed just now. Returns the remaining users of the volume.
    async fn wait_for_release(&mut self, volume: &NamedVolume) -> DockerResult<Vec<String>> {
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        loop {
            self.refresh();
            let users = self.of(volume).map_err(DockerError::internal)?;
            if users.is_empty() || self.is_kept_by(&users) || Instant::now() > deadline {
                return Ok(users);
            }
            tokio::time::sleep(RELEASE_INTERVAL).await;
        }
    }

    /// Whether one of these users is a container of `docker run`, or a pod that is not ending.
    fn is_kept_by(&self, users: &[String]) -> bool {
        let pods = self.agent.iter().flat_map(|agent| agent.pods()).filter(|pod| pod.is_active());
        let active: Vec<String> = pods.filter_map(|pod| pod.metadata.uid).collect();
        let is_container = |user: &String| self.containers.iter().any(|own| own.id == *user);
        users.iter().any(|user| is_container(user) || active.contains(user))
    }
}

/// The IDs of these users as `docker ps` shows them: for the uid of a pod, those of its containers.
fn shown_ids(users: Vec<String>, pods: Vec<Pod>) -> Vec<String> {
    let pods: Vec<Arc<Pod>> = pods.into_iter().map(Arc::new).collect();
    let ids = |user: String| -> Vec<String> {
        match pods.iter().find(|pod| pod.metadata.uid.as_ref() == Some(&user)) {
            Some(pod) => local::containers(pod, "").into_iter().map(|found| found.id).collect(),
            None => vec![user],
        }
    };
    users.into_iter().flat_map(ids).collect()
}

fn root(server: &DockerServer) -> DockerRoot {
    DockerRoot::new(&server.engine.data_dir())
}

fn view(root: &DockerRoot, volume: &NamedVolume) -> Value {
    let or_null = |map: &Labels| if map.is_empty() { Value::Null } else { json!(map) };
    json!({
        "CreatedAt": volume.created_at.strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
        "Driver": DRIVER,
        "Labels": or_null(&volume.labels),
        "Mountpoint": root.volume(&volume.name).display().to_string(),
        "Name": volume.name,
        "Options": or_null(&volume.options),
        "Scope": "local",
    })
}

async fn list(server: &DockerServer, call: &DockerCall) -> DockerResult<Response<Body>> {
    let filters = Filters::parse(call.parameter("filters"), LIST_FILTERS)?;
    let users = VolumeUsers::new(server).await;
    // Only `/system/df` sends this parameter.
    let with_usage = call.flag("usage");
    let root = root(server);
    let volumes = with_volumes(server, move |volumes| {
        let mut views = Vec::new();
        for volume in volumes.list()? {
            let count = users.of(&volume)?.len();
            let is_dangling = |wanted: &str| is_true(wanted) == (count == 0);
            let is_wanted = filters.any("dangling", is_dangling)
                && filters.any("driver", |driver| driver == DRIVER)
                && filters.labels("label", &volume.labels)
                && filters.patterns("name", &volume.name);
            if !is_wanted {
                continue;
            }
            let mut view = view(&root, &volume);
            if with_usage {
                view["UsageData"] = json!({"Size": volume.size(), "RefCount": count});
            }
            views.push(view);
        }
        Ok(views)
    });
    let volumes = volumes.await?;
    respond::json(&json!({"Volumes": volumes, "Warnings": null}))
}

async fn create(server: &DockerServer, call: &mut DockerCall) -> DockerResult<Response<Body>> {
    let mut request: VolumeRequest = call.json().await?;
    let name = if request.name.is_empty() { id::random() } else { request.name.clone() };
    let mut labels = request.labels.take().unwrap_or_default();
    take_volume_options(&request.driver, request.driver_opts.get_or_insert_default(), &mut labels)
        .map_err(|why| DockerError::bad_request(format!("create {name}: {why}")))?;
    check(&request, &name)?;
    let own = docker_volumes::options(&labels);
    labels.retain(|key, value| !(own.contains_key(key) && value.is_empty()));
    if request.name.is_empty() {
        labels.insert(ANONYMOUS.to_owned(), String::new());
    }
    let options = request.driver_opts.unwrap_or_default();
    let (volume, is_new) = with_volumes(server, move |volumes| {
        let is_new = volumes.get(&name)?.is_none();
        if is_new && volumes.list()?.len() >= VOLUMES_MAX {
            let why = "this node has too many volumes; `docker volume prune` removes unused ones";
            return Err(std::io::Error::other(why));
        }
        Ok((volumes.ensure(&name, &options, &labels)?, is_new))
    })
    .await?;
    let volume = change_options(server, volume, own).await?;
    if is_new {
        record_volume_event(&server.engine, "create", &volume.name);
    }
    respond::json_with(StatusCode::CREATED, &view(&root(server), &volume))
}

/// Gives a volume Pontoon's options, and removes those with an empty value. Docker has no other way
/// to change a volume than to create it again.
async fn change_options(
    server: &DockerServer,
    volume: NamedVolume,
    options: Labels,
) -> DockerResult<NamedVolume> {
    let mut labels = volume.labels.clone();
    labels.retain(|key, _| !options.contains_key(key));
    labels.extend(options.into_iter().filter(|(_, value)| !value.is_empty()));
    if labels == volume.labels {
        return Ok(volume);
    }

    take_volume_options(DRIVER, &mut volume.options.clone(), &mut labels)
        .map_err(|why| DockerError::bad_request(format!("create {}: {why}", volume.name)))?;
    with_volumes(server, move |volumes| {
        volumes.set_labels(&volume.name, &labels)?;
        Ok(NamedVolume { labels, ..volume })
    })
    .await
}

/// Checks a request for a volume. The errors have Docker's messages.
fn check(request: &VolumeRequest, name: &str) -> DockerResult<()> {
    if request.cluster_volume_spec.is_some() {
        return Err(DockerError::unsupported(
            "cluster volumes are not supported; use a PersistentVolumeClaim, or an NFS volume: `-o type=nfs`",
        ));
    }
    if !["", DRIVER].contains(&request.driver.as_str()) {
        let driver = &request.driver;
        return Err(DockerError::not_found(format!(
            "create {name}: error looking up volume plugin {driver}: plugin \"{driver}\" not found; only the volume of a service can have a StorageClass as its driver"
        )));
    }
    check_volume_name(name).map_err(|error| match error.reason {
        // The other messages begin with the name already.
        Some(ErrorReason::VolumeNameTooShort) => {
            DockerError::bad_request(format!("create {name}: {error}"))
        }
        _ => error,
    })?;
    let options = request.driver_opts.iter().flatten();
    match options.map(|(option, _)| option).find(|option| !OPTIONS.contains(&option.as_str())) {
        Some(option) => {
            Err(DockerError::bad_request(format!("create {name}: invalid option: \"{option}\"")))
        }
        None => Ok(()),
    }
}

async fn remove(
    server: &DockerServer,
    name: &str,
    call: &DockerCall,
) -> DockerResult<Response<Body>> {
    let force = call.flag("force");
    let volume = match get(server, name).await {
        Err(error) if force && error.status == StatusCode::NOT_FOUND => {
            return Ok(respond::empty(StatusCode::NO_CONTENT));
        }
        volume => volume?,
    };
    let users = VolumeUsers::for_removal(server).await?;
    let request = NodeDeletion { name: Some(name.to_owned()), deletion: Deletion::Docker };
    let needs = ClusterNeeds::ask(server, request).await?;
    remove_unused(server, volume, users, &needs).await?;
    Ok(respond::empty(StatusCode::NO_CONTENT))
}

impl DockerServer {
    /// Removes a volume for `pontoon volume rm`. The manager has already checked what needs the
    /// volume, and asking again would lose the user's `--force`. No route leads here.
    ///
    /// # Errors
    /// If a container uses the volume, or its files can't be moved.
    pub async fn remove_volume_for_manager(&self, name: &str) -> DockerResult<()> {
        let volume = match get(self, name).await {
            Err(error) if error.status == StatusCode::NOT_FOUND => return Ok(()),
            volume => volume?,
        };
        let users = VolumeUsers::for_removal(self).await?;
        remove_unused(self, volume, users, &ClusterNeeds::Known(BTreeMap::new())).await
    }
}

async fn remove_unused(
    server: &DockerServer,
    volume: NamedVolume,
    mut users: VolumeUsers,
    needs: &ClusterNeeds,
) -> DockerResult<()> {
    let name = volume.name.clone();
    let remaining = users.wait_for_release(&volume).await?;
    if !remaining.is_empty() {
        let pods = users.agent.iter().flat_map(|agent| agent.pods()).collect();
        return Err(DockerError::conflict(format!(
            "remove {name}: volume is in use - [{}]",
            shown_ids(remaining, pods).join(", ")
        )));
    }
    if let Some(error) = needs.refusal(&volume) {
        return Err(error);
    }
    with_volumes(server, move |volumes| volumes.remove(&volume.name)).await?;
    record_volume_event(&server.engine, "destroy", &name);
    Ok(())
}

/// Removes unused volumes: those without a name, and with `all` the others, too.
async fn prune(server: &DockerServer, call: &DockerCall) -> DockerResult<Response<Body>> {
    let filters = Filters::parse(call.parameter("filters"), PRUNE_FILTERS)?;
    let all = call.version < ANONYMOUS_ONLY_SINCE || filters.values("all").any(is_true);
    let mut users = VolumeUsers::for_removal(server).await?;
    let request = NodeDeletion { name: None, deletion: Deletion::Prune };
    let needs = ClusterNeeds::ask(server, request).await?;
    let (removed, bytes) = with_volumes(server, move |volumes| {
        let (mut removed, mut bytes) = (Vec::new(), 0);
        for volume in volumes.list()? {
            let is_pruned = (all || volume.labels.contains_key(ANONYMOUS))
                && filters.prune(&volume.labels, None).unwrap_or_default()
                && needs.refusal(&volume).is_none()
                && users.of(&volume)?.is_empty();
            if !is_pruned {
                continue;
            }
            let size = volume.size();
            // That takes long, like the removal of the volumes before.
            users.refresh();
            if users.of(&volume)?.is_empty() {
                volumes.remove(&volume.name)?;
                bytes += size;
                removed.push(volume.name);
            }
        }
        Ok((removed, bytes))
    })
    .await?;
    for name in &removed {
        record_volume_event(&server.engine, "destroy", name);
    }
    record_prune(server, "volume", bytes);
    respond::json(&json!({"VolumesDeleted": removed, "SpaceReclaimed": bytes}))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::containers;
    use crate::tests::images::{IMAGE, with_image};

    #[test]
    fn services_use_volumes_by_their_containers() {
        let status = json!({
            "name": "main", "restartCount": 2, "ready": true, "image": "", "imageID": "",
        });
        let pod = json!({
            "metadata": {"uid": "u"}, "spec": {"containers": [{"name": "main"}]},
            "status": {"containerStatuses": [status]},
        });
        let pods = vec![serde_json::from_value(pod).unwrap()];
        let ids = shown_ids(vec!["own".to_owned(), "u".to_owned()], pods);
        assert_eq!(ids, ["own".to_owned(), id::container_id("u", "main", 2)]);
    }

    #[tokio::test]
    async fn a_volume_is_kept_for_a_container_that_is_created_during_the_removal() {
        let Some(node) = with_image().await else { return };
        node.send(Method::POST, "/volumes/create", &json!({"Name": "data1"})).await;
        let volume = get(&node.server, "data1").await.unwrap();
        let mut users = VolumeUsers::for_removal(&node.server).await.unwrap();
        let host = json!({"Binds": ["data1:/data"]});
        let id =
            containers::create(&node, "web", json!({"Image": IMAGE, "HostConfig": host})).await;
        assert_eq!(users.wait_for_release(&volume).await.unwrap(), [id]);
    }
}
