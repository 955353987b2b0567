//! `GET /containers/json`, which `docker ps` prints.

use http::Response;
use jiff::Timestamp;
use pontoon_docker_types::call::DockerCall;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::filters::Filters;
use pontoon_docker_types::respond;
use pontoon_engine::containers::{FoundContainer, RunPhase, find};
use pontoon_http::Body;
use serde_json::{Map, Value, json};

use super::view::{ContainerView, ContainerViewer};
use super::{ports, sizes, status};
use crate::images;
use crate::server::DockerServer;

const FILTERS: &[&str] = &[
    "ancestor",
    "before",
    "exited",
    "expose",
    "health",
    "id",
    "is-task",
    "isolation",
    "label",
    "name",
    "network",
    "publish",
    "since",
    "status",
    "volume",
];
const STATES: [&str; 7] =
    ["created", "dead", "exited", "paused", "removing", "restarting", "running"];
const HEALTH: [&str; 4] = ["healthy", "none", "starting", "unhealthy"];

pub(super) async fn list(server: &DockerServer, call: &DockerCall) -> DockerResult<Response<Body>> {
    let filters = Filters::parse(call.parameter("filters"), FILTERS)?;
    check_values(&filters)?;
    let limit = match call.parameter("limit") {
        None => 0,
        Some(text) => text.parse::<i64>().map_err(|_| {
            DockerError::internal(format!("strconv.Atoi: parsing \"{text}\": invalid syntax"))
        })?,
    };
    // These also select containers that do not run.
    let includes_all = call.flag("all")
        || limit > 0
        || ["before", "exited", "since", "status"]
            .iter()
            .any(|n| filters.values(n).next().is_some());
    let viewer = ContainerViewer::new(server).await;
    let mut views = viewer.all(server).await;
    let bounds = CreationBounds::new(server, &viewer, &filters).await?;
    let images: Vec<String> = filters.values("ancestor").map(str::to_owned).collect();
    let images = images::ids(server, &images);
    views.retain(|view| {
        (includes_all || is_running(view))
            && bounds.contain(view)
            && matches(view, &filters)
            && (images.is_empty()
                || images.contains(&view.image_id)
                || images.contains(&view.image))
    });
    if let Ok(limit) = usize::try_from(limit)
        && limit > 0
    {
        views.truncate(limit);
    }
    let now = Timestamp::now();
    let mut entries = Vec::with_capacity(views.len());
    for view in &views {
        let mut entry = entry(view, now);
        if call.flag("size") {
            add_sizes(server, view, &mut entry).await;
        }
        entries.push(entry);
    }
    respond::json(&entries)
}

fn check_values(filters: &Filters) -> DockerResult<()> {
    for (name, known) in [("status", &STATES[..]), ("health", &HEALTH)] {
        if let Some(value) = filters.values(name).find(|value| !known.contains(value)) {
            return Err(DockerError::bad_request(format!("Invalid filter '{name}={value}'")));
        }
    }
    if let Some(value) = filters.values("exited").find(|value| value.parse::<i64>().is_err()) {
        return Err(DockerError::bad_request(format!("Invalid filter 'exited={value}'")));
    }
    Ok(())
}

fn is_running(view: &ContainerView) -> bool {
    matches!(view.run.phase, RunPhase::Running | RunPhase::Restarting)
}

/// The containers before and after which others must have been created.
struct CreationBounds {
    before: Option<Timestamp>,
    since: Option<Timestamp>,
}

impl CreationBounds {
    async fn new(
        server: &DockerServer,
        viewer: &ContainerViewer,
        filters: &Filters,
    ) -> DockerResult<Self> {
        let mut times = [None, None];
        for (time, name) in times.iter_mut().zip(["before", "since"]) {
            let wanted = filters.values(name).next().map(str::to_owned);
            if let Some(wanted) = wanted {
                let found: FoundContainer = find(&server.engine, &wanted).await?;
                *time = viewer.view(&found).created;
            }
        }
        let [before, since] = times;
        Ok(Self { before, since })
    }

    fn contain(&self, view: &ContainerView) -> bool {
        self.before.is_none_or(|time| view.created < Some(time))
            && self.since.is_none_or(|time| view.created > Some(time))
    }
}

fn matches(view: &ContainerView, filters: &Filters) -> bool {
    let state = status::state(view);
    let health = view.health.as_ref().map_or(json!("none"), |health| json!(health.status));
    let mounts = |wanted: &str| {
        let fields = ["Name", "Source", "Destination"];
        view.mounts.iter().any(|mount| fields.iter().any(|field| mount[*field] == wanted))
    };
    let networks = |wanted: &str| {
        let is_wanted = |(name, place): (&String, &Value)| {
            let id = place["NetworkID"].as_str().unwrap_or_default();
            name == wanted || (!wanted.is_empty() && id.starts_with(wanted))
        };
        view.networks.iter().any(is_wanted)
    };
    let is_task = view.labels.contains_key("com.docker.swarm.task.id").to_string();
    filters.patterns("id", &view.id)
        // Clients write names with and without the slash.
        && (filters.patterns("name", &view.name)
            || filters.patterns("name", &format!("/{}", view.name)))
        && filters.labels("label", &view.labels)
        && filters.any("status", |wanted| wanted == state)
        && filters.any("health", |wanted| health == wanted)
        && filters.any("exited", |wanted| {
            view.run.phase == RunPhase::Exited && wanted == view.run.exit_code.to_string()
        })
        && filters.any("is-task", |wanted| wanted == is_task)
        && filters.any("isolation", |wanted| wanted == "default")
        && filters.any("volume", mounts)
        && filters.any("network", networks)
        && matches_ports(view, filters)
}

/// The filters `publish` and `expose`: `80`, `80/udp` or `8000-8010`.
fn matches_ports(view: &ContainerView, filters: &Filters) -> bool {
    let pod = view.pod.as_deref();
    let published = pod.map(|pod| ports::list(pod, &view.config)).unwrap_or_default();
    let is_in = |wanted: &str, number: u64, protocol: &str| {
        let (range, wanted_protocol) = wanted.split_once('/').unwrap_or((wanted, "tcp"));
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let number_of = |text: &str| text.parse::<u64>().ok();
        wanted_protocol == protocol
            && number_of(first).is_some_and(|first| first <= number)
            && number_of(last).is_some_and(|last| number <= last)
    };
    let has_port = |wanted: &str, field: &str| {
        published.iter().any(|port| {
            let protocol = port["Type"].as_str().unwrap_or_default();
            port[field].as_u64().is_some_and(|number| is_in(wanted, number, protocol))
        })
    };
    let is_exposed = |wanted: &str| {
        let exposed = view.config["ExposedPorts"].as_object();
        exposed.into_iter().flat_map(Map::keys).any(|port| {
            let (number, protocol) = port.split_once('/').unwrap_or((port, "tcp"));
            number.parse().is_ok_and(|number| is_in(wanted, number, protocol))
        })
    };
    filters.any("publish", |wanted| has_port(wanted, "PublicPort"))
        && filters.any("expose", |wanted| is_exposed(wanted) || has_port(wanted, "PrivatePort"))
}

/// The entry of a container.
fn entry(view: &ContainerView, now: Timestamp) -> Value {
    let pod = view.pod.as_deref().filter(|_| is_running(view));
    let ports = pod.map(|pod| ports::list(pod, &view.config)).unwrap_or_default();
    json!({
        "Id": view.id,
        "Names": [format!("/{}", view.name)],
        "Image": view.image,
        "ImageID": view.image_id,
        "Command": command_line(&view.command),
        "Created": view.created.map_or(0, Timestamp::as_second),
        "Ports": ports,
        "Labels": view.labels,
        "State": status::state(view),
        "Status": status::status(view, now),
        "HostConfig": {"NetworkMode": view.host["NetworkMode"]},
        "NetworkSettings": {"Networks": view.networks},
        "Mounts": view.mounts,
    })
}

/// The program with its arguments. Those with spaces are in quotes.
fn command_line(command: &[String]) -> String {
    let mut words = command.iter().enumerate().map(|(index, word)| {
        if index > 0 && word.contains(' ') { format!("'{word}'") } else { word.clone() }
    });
    let first = words.next().unwrap_or_default();
    words.fold(first, |line, word| line + " " + &word)
}

async fn add_sizes(server: &DockerServer, view: &ContainerView, entry: &mut Value) {
    let written = sizes::of_view(server, view).await;
    if written > 0 {
        entry["SizeRw"] = json!(written);
    }
    entry["SizeRootFs"] = json!(images::size(server, &view.image_id).saturating_add(written));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_lines_are_readable() {
        let line = |words: &[&str]| {
            command_line(&words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>())
        };
        assert_eq!(line(&["sh", "-c", "exit 7"]), "sh -c 'exit 7'");
        assert_eq!(line(&[]), "");
    }
}
