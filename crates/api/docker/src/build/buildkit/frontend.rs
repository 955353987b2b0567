//! The options that buildx gives to the frontend for Dockerfiles.

use std::collections::BTreeMap;

use pontoon_builder::BuildRequest;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_dockerfile::{NamedContext, is_own_frontend};
use serde_json::{Value, json};

use super::client::ContextOptions;
use crate::build::{RESOURCES, check_host_config, check_platform, set_resource, unsupported};

/// The prefix of a context that the client uploads as an archive.
const UPLOAD: &str = "http://buildkit-session";
/// Options that describe the build to a history, or that only repeat others. The job warns of caches.
const DESCRIPTIVE: [&str; 8] = [
    "cache-from",
    "cache-imports",
    "cmdline",
    "frontend.caps",
    "input",
    "input-metadata",
    "sharedkey",
    "vcs",
];

/// Returns a request that still lacks its Dockerfile, and where the client has its files.
pub(super) fn parse(
    frontend: &str,
    mut options: BTreeMap<String, String>,
) -> DockerResult<(BuildRequest, ContextOptions)> {
    match (frontend, options.remove("source")) {
        ("dockerfile.v0", _) => {}
        ("gateway.v0", Some(image)) if is_own_frontend(&image) => {}
        ("", _) => return Err(unsupported("a build graph (LLB)")),
        (_, image) => {
            return Err(unsupported(&format!(
                "the frontend {}",
                image.as_deref().unwrap_or(frontend)
            )));
        }
    }

    let (mut request, mut contexts) = (BuildRequest::default(), ContextOptions::default());
    for (option, value) in options {
        match option.split_once(':').unwrap_or((&option, "")) {
            ("build-arg", name) => drop(request.options.arguments.insert(name.to_owned(), value)),
            ("label", name) => drop(request.options.labels.insert(name.to_owned(), value)),
            ("context", "") => {
                let upload = value
                    .strip_prefix(UPLOAD)
                    .ok_or_else(|| unsupported("a context from a Git repository or a URL"))?;
                contexts.upload = Some(upload.to_owned());
            }
            ("context", name) => {
                drop(request.options.contexts.insert(name.to_owned(), named_context(&value)?))
            }
            ("local-sessionid", directory) => {
                drop(contexts.sessions.insert(directory.to_owned(), value))
            }
            ("filename", _) => contexts.filename = value,
            ("dockerfilekey", _) => contexts.has_own_dockerfile = true,
            ("target", _) => request.options.target = Some(value).filter(|name| !name.is_empty()),
            ("no-cache", _) => request.uncached = Some(list(&value).map(str::to_owned).collect()),
            ("image-resolve-mode", _) => request.pulls = value == "pull",
            ("platform", _) => check_platform(&value)?,
            ("requestid", _) => return Err(unsupported("--check or --call")),
            (name, _) if DESCRIPTIVE.contains(&name) => {}
            _ => set_container_option(&mut request, &option, value)?,
        }
    }

    contexts.target = request.options.target.clone().unwrap_or_default();
    check_host_config(&request).map(|()| (request, contexts))
}

fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').filter(|item| !item.is_empty())
}

fn named_context(value: &str) -> DockerResult<NamedContext> {
    match value.split_once(':') {
        Some(("local", directory)) => Ok(NamedContext::Directory(directory.to_owned())),
        Some(("docker-image", image)) => {
            Ok(NamedContext::Image(image.trim_start_matches('/').to_owned()))
        }
        // The request has the result of another target under this name.
        Some(("input", _)) => Ok(NamedContext::Image(value.to_owned())),
        _ => Err(unsupported(&format!(
            "a context from {}",
            value.split(':').next().unwrap_or(value)
        ))),
    }
}

/// Sets an option for the containers of the commands.
fn set_container_option(
    request: &mut BuildRequest,
    option: &str,
    value: String,
) -> DockerResult<()> {
    let (field, value) = match option {
        "hostname" => {
            request.hostname = Some(value);
            return Ok(());
        }
        "force-network-mode" => ("NetworkMode", json!(value)),
        "cgroup-parent" => ("CgroupParent", json!(value)),
        "add-hosts" => ("ExtraHosts", list(&value).collect()),
        "ulimit" => ("Ulimits", list(&value).map(ulimit).collect::<DockerResult<_>>()?),
        _ => {
            let mut resources = RESOURCES.into_iter().chain([("shm-size", "ShmSize")]);
            let known = resources.find(|(name, _)| *name == option);
            let (_, field) = known.ok_or_else(|| unsupported(&format!("the option {option}")))?;
            return set_resource(request, field, &value);
        }
    };
    request.host_config.insert(field.to_owned(), value);
    Ok(())
}

/// Parses `NAME=SOFT:HARD`.
fn ulimit(text: &str) -> DockerResult<Value> {
    let parse = || {
        let (name, limits) = text.split_once('=')?;
        let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
        Some(
            json!({"Name": name, "Soft": soft.parse::<i64>().ok()?, "Hard": hard.parse::<i64>().ok()?}),
        )
    };
    parse().ok_or_else(|| DockerError::bad_request(format!("invalid ulimit: {text}")))
}
