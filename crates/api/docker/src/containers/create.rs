//! `POST /containers/create`.

use std::sync::Arc;

use http::header::CONTENT_TYPE;
use http::{Response, StatusCode};
use jiff::Timestamp;
use pontoon_docker_types::call::DockerCall;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::networks::builtin;
use pontoon_docker_types::{id, respond};
use pontoon_engine::containers::{
    ContainerRecord, ContainerResources, DockerRun, FoundContainer, HostConfig, add, check_name,
    find, forget, has_unified_cgroups,
};
use pontoon_http::Body;
use pontoon_image::Image;
use pontoon_model::ingress_label::LABEL_ROUTES;
use serde_json::{Map, Value, json};

use super::defaults::image_defaults;
use super::mounts::mounts;
use super::request::parse_request;
use super::{network_options, options};
use crate::images;
use crate::server::DockerServer;
use crate::system::cgroups;

/// Docker's least limit of memory.
const MEMORY_MIN: i64 = 6 << 20;
/// The most containers of a node, whether they run or not.
const CONTAINERS_MAX: usize = 10_000;

pub(super) async fn create(
    server: &DockerServer,
    call: &mut DockerCall,
) -> DockerResult<Response<Body>> {
    let name = call.query.first("name").cloned().unwrap_or_default();
    let name = if name.is_empty() { None } else { Some(check_name(&name)?.to_owned()) };
    let content_type = call.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let content_type = content_type.unwrap_or_default();
    if !content_type.starts_with("application/json") {
        return Err(DockerError::bad_request(format!(
            "Content-Type specified ({content_type}) must be 'application/json'"
        )));
    }
    let body: Value = call.json().await?;
    let mut members = body.as_object().into_iter().flat_map(Map::keys);
    if members.all(|name| name.eq_ignore_ascii_case("HostConfig")) {
        let why = "Config cannot be empty in order to create a container";
        return Err(DockerError::bad_request(why));
    }
    if server.engine.containers.all().len() >= CONTAINERS_MAX {
        let why = "this node has too many containers; `docker container prune` removes old ones";
        return Err(DockerError::unavailable(why));
    }
    let id = id::random();
    let (mut record, image) = prepare(server, &id, body, call.parameter("platform")).await?;
    let mut warnings = match has_unified_cgroups() {
        true => options::discard_those_of_v1(&mut Arc::make_mut(&mut record.request).host),
        false => Vec::new(),
    };
    let parent = record.request.host().cgroup_parent;
    warnings.extend(cgroups::parent_warning(&server.host.cgroup_parent(), &parent));
    if record.request.config().labels.contains_key(LABEL_ROUTES) {
        warnings.push(format!(
            "The label {LABEL_ROUTES} has no effect on a container; give it to a service, with \
             `docker service create --label`."
        ));
    }
    let container = add(&server.engine, &id, name, record, Arc::clone(&image)).await?;
    // The image may have been removed meanwhile, by a client that did not see this container.
    if !server.host.image_store().images().iter().any(|other| other.id == image.id) {
        let volumes = true;
        forget(&server.engine, &container, volumes);
        return Err(DockerError::not_found(format!("No such image: {}", image.reference)));
    }
    respond::json_with(StatusCode::CREATED, &json!({"Id": id, "Warnings": warnings}))
}

/// Checks a request, and adds the defaults of the image.
async fn prepare(
    server: &DockerServer,
    id: &str,
    body: Value,
    platform: Option<&str>,
) -> DockerResult<(ContainerRecord, Arc<Image>)> {
    let mut request = parse_request(body)?;
    let host = request.host();
    check_host(&host)?;
    network_options::check(server, &mut request)?;
    let mut config = request.config();
    options::check(&config, &host)?;
    let image = images::find(server, &config.image)?;
    images::check_platform(&image, platform)?;
    let of_image = image_defaults(server, &image).await?;
    // With the host's network, a container also has its name.
    let is_on_host = builtin::HOST.is_local(&host.network_mode, &server.engine.node_name());
    let id = if is_on_host { "" } else { id };
    config = config.with_image(of_image, id)?;
    let mut others = Vec::new();
    for from in &host.volumes_from {
        let (name, mode) = from.split_once(':').unwrap_or((from, "rw"));
        let FoundContainer::Own(other) = find(&server.engine, name).await? else {
            let why = "the volumes of pods cannot be shared with containers; mount them by name";
            return Err(DockerError::unsupported(why));
        };
        others.push((other.read(|record| record.mounts.clone()), mode == "ro"));
    }
    let mounts = mounts(&config, &host, &others)?;
    request.config = config.view();
    let record = ContainerRecord {
        name: String::new(),
        created: Timestamp::now(),
        image: config.image.clone(),
        image_id: image.id.to_string(),
        request: Arc::new(request),
        mounts,
        run: DockerRun::default(),
        is_removed: false,
        is_restarting: false,
    };
    Ok((record, image))
}

/// Checks what Docker refuses with specific messages.
pub(super) fn check_host(host: &HostConfig) -> DockerResult<()> {
    check_resources(&host.resources)?;
    options::check_cpu(&host.resources)?;
    let policy = &host.restart_policy;
    let policies = ["", "no", "always", "unless-stopped", "on-failure"];
    if !policies.contains(&policy.name.as_str()) {
        let name = &policy.name;
        return Err(DockerError::bad_request(format!("invalid restart policy '{name}'")));
    }
    if policy.maximum_retry_count != 0 && policy.name != "on-failure" {
        return Err(DockerError::bad_request(format!(
            "maximum retry count cannot be used with restart policy '{}'",
            policy.name
        )));
    }
    if host.auto_remove && !["", "no"].contains(&policy.name.as_str()) {
        let why = "can't create 'AutoRemove' container with restart policy";
        return Err(DockerError::bad_request(why));
    }
    Ok(())
}

fn check_resources(resources: &ContainerResources) -> DockerResult<()> {
    let ContainerResources { memory, memory_swap, nano_cpus, cpu_period, cpu_quota, .. } =
        *resources;
    let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let most = i64::try_from(cpus).unwrap_or(i64::MAX).saturating_mul(1_000_000_000);
    if nano_cpus != 0 && !(10_000_000..=most).contains(&nano_cpus) {
        return Err(DockerError::bad_request(format!(
            "Range of CPUs is from 0.01 to {cpus}.00, as there are only {cpus} CPUs available"
        )));
    }
    let refused = [
        (memory != 0 && memory < MEMORY_MIN, "Minimum memory limit allowed is 6MB"),
        (
            (1..memory).contains(&memory_swap),
            "Minimum memoryswap limit should be larger than memory limit, see usage",
        ),
        (
            memory == 0 && memory_swap > 0,
            "You should always set the Memory limit when using Memoryswap limit, see usage",
        ),
        (
            nano_cpus > 0 && cpu_period > 0,
            "Conflicting options: Nano CPUs and CPU Period cannot both be set",
        ),
        (
            nano_cpus > 0 && cpu_quota > 0,
            "Conflicting options: Nano CPUs and CPU Quota cannot both be set",
        ),
    ];
    let why = refused.into_iter().find(|(is_met, _)| *is_met);
    why.map_or(Ok(()), |(_, why)| Err(DockerError::bad_request(why)))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use pontoon_model::names::DOCKER_VOLUMES_DIRECTORY;

    use super::*;
    use crate::tests::containers;
    use crate::tests::images::{IMAGE, with_image};

    #[tokio::test]
    async fn a_container_that_cannot_be_created_leaves_no_volumes() {
        let Some(node) = with_image().await else { return };
        containers::create(&node, "web", json!({"Image": IMAGE})).await;
        // Nobody can create the volume `damaged`, which comes after the anonymous one.
        let volumes = node.server.engine.data_dir().join(DOCKER_VOLUMES_DIRECTORY);
        fs::create_dir_all(&volumes).unwrap();
        fs::write(volumes.join("damaged"), "").unwrap();
        for (name, binds, expected) in [
            // Another request was faster.
            ("web", json!(["/anonymous"]), StatusCode::CONFLICT),
            ("app", json!(["/anonymous", "damaged:/data"]), StatusCode::INTERNAL_SERVER_ERROR),
        ] {
            let id = id::random();
            let body = json!({"Image": IMAGE, "HostConfig": {"Binds": binds}});
            let (record, image) = prepare(&node.server, &id, body, None).await.unwrap();
            let added = add(&node.server.engine, &id, Some(name.to_owned()), record, image).await;
            assert_eq!(added.err().unwrap().status, expected);
            let left: Vec<_> =
                fs::read_dir(&volumes).unwrap().map(|e| e.unwrap().file_name()).collect();
            assert_eq!(left, ["damaged"], "{name}");
        }
    }

    #[test]
    fn impossible_requests_are_refused_with_dockers_texts() {
        for (host, message) in [
            (json!({"Memory": 1000}), "Minimum memory limit allowed is 6MB"),
            (json!({"Memory": 8_000_000, "MemorySwap": 7_000_000}), "should be larger than memory"),
            (json!({"MemorySwap": 7_000_000}), "always set the Memory limit"),
            (json!({"NanoCpus": 1}), "Range of CPUs is from 0.01"),
            (json!({"NanoCpus": 500_000_000, "CpuQuota": 5000}), "CPU Quota cannot both be set"),
            (json!({"RestartPolicy": {"Name": "often"}}), "invalid restart policy 'often'"),
            (
                json!({"RestartPolicy": {"Name": "always", "MaximumRetryCount": 1}}),
                "maximum retry count cannot be used",
            ),
            (json!({"AutoRemove": true, "RestartPolicy": {"Name": "always"}}), "AutoRemove"),
        ] {
            let host = HostConfig::parse(&mut host.clone()).unwrap();
            let error = check_host(&host).unwrap_err();
            assert!(error.message.contains(message), "{}", error.message);
        }
        check_host(&HostConfig::default()).unwrap();
    }
}
