//! `GET /info`: the engine, its machine, and its membership of the cluster.

use std::collections::HashSet;
use std::fs;
use std::time::Duration;

use http::Response;
use jiff::Timestamp;
use pontoon_agent::{DockerRoot, Facts};
use pontoon_devices::cdi::{self, Specs};
use pontoon_docker_swarm::SwarmMembership;
use pontoon_docker_types::engine::{PLUGINS, PONTOON_VERSION, engine_version};
use pontoon_docker_types::error::DockerResult;
use pontoon_docker_types::{id, respond};
use pontoon_http::Body;
use pontoon_image::{RegistryConfig, RegistryMirror, builtin};
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

use super::cgroups;
use crate::server::DockerServer;

/// The timeout of the list of containers. The list waits while the membership is being changed, and
/// clients use `/info` to watch such a change.
const CONTAINERS_TIMEOUT: Duration = Duration::from_secs(2);
/// Docker Hub, as `docker login` names it.
const INDEX_SERVER: &str = "https://index.docker.io/v1/";

pub(super) async fn info(server: &DockerServer) -> DockerResult<Response<Body>> {
    let host = &server.host;
    let membership = host.swarm_membership();
    let facts = Facts::read(&server.engine.data_dir()).within(&host.cgroup_parent());
    let directories = cdi::directories(&server.engine.data_dir());
    let spec_dirs: Vec<String> = directories.iter().map(|it| it.display().to_string()).collect();
    let specs = pontoon_blocking::spawn(move || Specs::read(&directories)).await;
    let specs = specs.unwrap_or_default();
    let devices: Vec<Value> = specs.names().map(|id| json!({"Source": "cdi", "ID": id})).collect();

    let mut info = Map::new();
    for part in [
        engine(server, &facts),
        machine(&facts),
        cgroups::limits(),
        containers(server).await,
        json!({
            "RegistryConfig": registries(&host.registries()),
            "IndexServerAddress": INDEX_SERVER,
            "Swarm": pontoon_docker_swarm::info(host.as_ref(), &membership).await,
            "Warnings": warnings(&membership, &specs),
            "CDISpecDirs": spec_dirs,
            "DiscoveredDevices": devices,
        }),
    ] {
        if let Value::Object(fields) = part {
            info.extend(fields);
        }
    }
    respond::json(&info)
}

fn engine(server: &DockerServer, facts: &Facts) -> Value {
    let data_dir = server.engine.data_dir();
    let plugins = |kind: &str| PLUGINS.iter().find(|(name, _)| *name == kind).map(|(_, all)| all);
    let no_commit = json!({"ID": "", "Expected": ""});
    let digest = Sha256::digest(format!("{}{}", facts.machine_id, data_dir.display()));
    json!({
        "ID": id::hex(&digest[..16]),
        "Name": server.engine.node_name(),
        "ServerVersion": engine_version(PONTOON_VERSION),
        "DockerRootDir": DockerRoot::new(&data_dir).path().display().to_string(),
        "Driver": "overlayfs",
        "DriverStatus": [],
        "Plugins": {
            "Volume": plugins("Volume"),
            "Network": plugins("Network"),
            "Authorization": null,
            "Log": plugins("Log"),
        },
        "LoggingDriver": "json-file",
        "Runtimes": {"pontoon": {"path": "pontoon-shim"}},
        "DefaultRuntime": "pontoon",
        "InitBinary": "pontoon-init",
        "ContainerdCommit": no_commit,
        "RuncCommit": no_commit,
        "InitCommit": no_commit,
        "SecurityOptions": security_options(),
        "Labels": [],
        "Debug": false,
        "ExperimentalBuild": false,
        // Containers keep running while the daemon restarts.
        "LiveRestoreEnabled": true,
        "Isolation": "",
        "GenericResources": null,
        "HttpProxy": "",
        "HttpsProxy": "",
        "NoProxy": "",
        "NEventsListener": server.engine.events.listeners(),
        "NFd": count("/proc/self/fd"),
        "NGoroutines": count("/proc/self/task"),
        "Images": images(server),
        "SystemTime": Timestamp::now().to_string(),
    })
}

fn security_options() -> Vec<&'static str> {
    let apparmor = pontoon_container::apparmor::is_enabled().then_some("name=apparmor");
    apparmor.into_iter().chain(["name=seccomp,profile=builtin"]).collect()
}

fn machine(facts: &Facts) -> Value {
    let forwards = fs::read_to_string("/proc/sys/net/ipv4/ip_forward").unwrap_or_default();
    json!({
        "KernelVersion": facts.kernel,
        "OperatingSystem": facts.os_image,
        "OSVersion": facts.os_version,
        "OSType": "linux",
        "Architecture": std::env::consts::ARCH,
        "NCPU": facts.cpus,
        "MemTotal": facts.memory_bytes,
        "IPv4Forwarding": forwards.trim() == "1",
        // Older clients warn without these. Here nftables filters bridges, and needs neither.
        "BridgeNfIptables": true,
        "BridgeNfIp6tables": true,
    })
}

/// The number of entries of a directory.
fn count(directory: &str) -> usize {
    fs::read_dir(directory).map_or(0, Iterator::count)
}

/// The number of images on this node, whatever names they have.
fn images(server: &DockerServer) -> usize {
    let images = server.host.image_store().images();
    let is_built_in = |registry: Option<&str>| registry == Some(builtin::REGISTRY);
    let own = images.iter().filter(|image| !is_built_in(image.reference.registry()));
    own.map(|image| image.id).collect::<HashSet<_>>().len()
}

/// The number of containers in each state, from the list that clients get.
async fn containers(server: &DockerServer) -> Value {
    let list = tokio::time::timeout(CONTAINERS_TIMEOUT, server.get_json("/containers/json?all=1"));
    let list = list.await.ok().and_then(Result::ok).unwrap_or_default();
    let all = list.as_array().map(Vec::as_slice).unwrap_or_default();
    let count = |states: &[&str]| {
        let state = |container: &Value| container["State"].as_str().unwrap_or_default().to_owned();
        all.iter().filter(|container| states.contains(&state(container).as_str())).count()
    };
    let (running, paused) = (count(&["running", "restarting"]), count(&["paused"]));
    json!({
        "Containers": all.len(),
        "ContainersRunning": running,
        "ContainersPaused": paused,
        "ContainersStopped": all.len() - running - paused,
    })
}

fn registries(config: &RegistryConfig) -> Value {
    let mirrors = |name: &str| -> Vec<&str> {
        let own = config.mirrors.iter().filter(|mirror| mirror.registry() == name);
        own.map(RegistryMirror::url).collect()
    };
    let (ranges, insecure): (Vec<&str>, Vec<&str>) =
        config.insecure.iter().map(String::as_str).partition(|name| name.contains('/'));
    let index = |name: &str| {
        let (is_secure, is_official) = (!insecure.contains(&name), name == "docker.io");
        let index = json!({
            "Name": name, "Mirrors": mirrors(name), "Secure": is_secure, "Official": is_official,
        });
        (name.to_owned(), index)
    };
    let names = config.mirrors.iter().map(RegistryMirror::registry).chain(insecure.clone());
    let indexes: Map<String, Value> = names.chain(["docker.io"]).map(index).collect();
    let ranges = [vec!["::1/128", "127.0.0.0/8"], ranges].concat();
    json!({
        "AllowNondistributableArtifactsCIDRs": [],
        "AllowNondistributableArtifactsHostnames": [],
        "InsecureRegistryCIDRs": ranges,
        "IndexConfigs": indexes,
        "Mirrors": mirrors("docker.io"),
    })
}

/// The node's problems, which `docker info` prints at its end; null without one.
fn warnings(membership: &SwarmMembership, specs: &Specs) -> Value {
    let skipped = specs.faults().iter().map(|fault| format!("CDI skips {fault}"));
    let all = membership.warnings.iter().cloned().chain(skipped);
    let warnings: Vec<String> = all.map(|warning| format!("WARNING: {warning}")).collect();
    if warnings.is_empty() { Value::Null } else { json!(warnings) }
}
