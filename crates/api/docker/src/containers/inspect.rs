//! `GET /containers/{id}/json`.

use http::Response;
use pontoon_agent::DockerRoot;
use pontoon_container::apparmor;
use pontoon_docker_types::call::DockerCall;
use pontoon_docker_types::error::DockerResult;
use pontoon_docker_types::{engine, respond};
use pontoon_engine::containers::{FoundContainer, RunPhase};
use pontoon_http::Body;
use serde_json::{Value, json};

use super::view::{ContainerView, complete_view};
use super::{ports, sizes, status};
use crate::images;
use crate::server::DockerServer;

/// The digits of an id that name the network namespace.
const SANDBOX_DIGITS: usize = 12;
/// The fields with the paths that a container's files in `/etc` have on the host.
const ETC_FILES: [(&str, &str); 3] =
    [("HostnamePath", "hostname"), ("HostsPath", "hosts"), ("ResolvConfPath", "resolv.conf")];

pub(super) async fn inspect(
    server: &DockerServer,
    call: &DockerCall,
    found: &FoundContainer,
) -> DockerResult<Response<Body>> {
    let view = complete_view(server, found).await;
    let pid = match (&view.key, server.engine.access().await) {
        (Some(key), Ok(agent)) => agent.container_info(key).await.ok().and_then(|info| info.pid),
        _ => None,
    };
    let mut answer = describe(&view, pid, server.execs.of_container(&view.id));
    answer["GraphDriver"] = graph_driver(found);
    let directory = DockerRoot::new(&server.engine.data_dir()).container(&view.id);
    for (field, name) in ETC_FILES.into_iter().filter(|(_, name)| directory.join(name).exists()) {
        answer[field] = json!(directory.join(name).display().to_string());
    }
    // A task's pod has only a link to its log.
    if let Ok(log) = std::fs::read_link(answer["LogPath"].as_str().unwrap_or_default()) {
        answer["LogPath"] = json!(log.display().to_string());
    }
    if call.flag("size") {
        let written = sizes::of_view(server, &view).await;
        answer["SizeRw"] = json!(written);
        answer["SizeRootFs"] = json!(images::size(server, &view.image_id).saturating_add(written));
    }
    respond::json(&answer)
}

pub(super) fn describe(view: &ContainerView, pid: Option<u32>, execs: Vec<String>) -> Value {
    let (program, arguments) = match view.command.split_first() {
        Some((program, arguments)) => (program.as_str(), arguments),
        None => ("", &[][..]),
    };
    let has_log = view.run.phase != RunPhase::Created && view.host["LogConfig"]["Type"] != "none";
    let log = if has_log { view.log.display().to_string() } else { String::new() };
    json!({
        "Id": view.id,
        "Created": engine::time(view.created),
        "Path": program,
        "Args": arguments,
        "State": state(view, pid),
        "Image": view.image_id,
        "ResolvConfPath": "",
        "HostnamePath": "",
        "HostsPath": "",
        "LogPath": log,
        "Name": format!("/{}", view.name),
        "RestartCount": view.run.restarts,
        "Driver": "overlay2",
        "Platform": "linux",
        "MountLabel": "",
        "ProcessLabel": "",
        "AppArmorProfile": pid.and_then(apparmor::profile_of).unwrap_or_default(),
        "ExecIDs": if execs.is_empty() { Value::Null } else { json!(execs) },
        "HostConfig": view.host,
        "Mounts": view.mounts,
        "Config": view.config,
        "NetworkSettings": network_settings(view),
    })
}

fn state(view: &ContainerView, pid: Option<u32>) -> Value {
    let run = &view.run;
    let is_running = matches!(run.phase, RunPhase::Running | RunPhase::Restarting);
    let finished = run.finished_at.filter(|_| run.phase != RunPhase::Created);
    let mut state = json!({
        "Status": status::state(view),
        "Running": is_running,
        "Paused": view.is_paused,
        "Restarting": run.phase == RunPhase::Restarting,
        "OOMKilled": run.oom_killed,
        "Dead": false,
        "Pid": pid.unwrap_or(0),
        "ExitCode": run.exit_code,
        "Error": run.error,
        "StartedAt": engine::time(run.started_at),
        "FinishedAt": engine::time(finished),
    });
    if let Some(health) = &view.health {
        state["Health"] = json!(health);
    }
    state
}

/// The networks of a container. The fields beside `Networks` are those of `bridge`.
fn network_settings(view: &ContainerView) -> Value {
    let is_running = view.run.is_active();
    let pod = view.pod.as_deref().filter(|_| is_running);
    let ports = pod.map(|pod| ports::inspect(pod, &view.config)).unwrap_or_default();
    let sandbox = if is_running { view.id.as_str() } else { "" };
    let namespace = sandbox.get(..SANDBOX_DIGITS).unwrap_or_default();
    let mut settings = json!({
        "Bridge": "",
        "SandboxID": sandbox,
        "HairpinMode": false,
        "LinkLocalIPv6Address": "",
        "LinkLocalIPv6PrefixLen": 0,
        "Ports": ports,
        "SandboxKey": if is_running { format!("/var/run/docker/netns/{namespace}") } else { String::new() },
        "SecondaryIPAddresses": null,
        "SecondaryIPv6Addresses": null,
        "EndpointID": "",
        "Gateway": "",
        "GlobalIPv6Address": "",
        "GlobalIPv6PrefixLen": 0,
        "IPAddress": "",
        "IPPrefixLen": 0,
        "IPv6Gateway": "",
        "MacAddress": "",
        "Networks": view.networks,
    });
    if let Some(bridge) = view.networks.get("bridge") {
        for name in ["EndpointID", "Gateway", "IPAddress", "IPPrefixLen", "MacAddress"] {
            settings[name] = bridge[name].clone();
        }
    }
    settings
}

/// Where the files of a container are.
fn graph_driver(found: &FoundContainer) -> Value {
    let FoundContainer::Own(container) = found else {
        return json!({"Data": null, "Name": "overlay2"});
    };
    let layers = container.directory.image_layers();
    let layers: Vec<String> =
        layers.iter().rev().map(|layer| layer.display().to_string()).collect();
    let layer = container.directory.layer();
    json!({
        "Data": {
            "ID": container.id,
            "LowerDir": layers.join(":"),
            "MergedDir": "",
            "UpperDir": layer.join("upper").display().to_string(),
            "WorkDir": layer.join("work").display().to_string(),
        },
        "Name": "overlay2",
    })
}
