//! Builds: `POST /build`, the part of BuildKit's protocol that buildx speaks, and the cache.

pub(crate) mod buildkit;
pub(crate) mod cache;
mod classic;
mod lines;

use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::header::{CONNECTION, UPGRADE};
use http::{HeaderValue, Method, Response, StatusCode};
use hyper_util::rt::TokioIo;
use pontoon_builder::{
    BuildError, BuildRequest, BuildResult, BuiltImage, Reporter, STREAM_PROTOCOL, serve_build,
};
use pontoon_docker_types::call::{DockerCall, Routed};
use pontoon_docker_types::engine::image_architecture;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::respond;
use pontoon_dockerfile::is_platform;
use pontoon_http::{Body, BoxedStream};
use pontoon_image::{Digest, ImageReference};
use serde_json::Value;

use crate::server::DockerServer;
use crate::{containers, images};

/// The options that both protocols have under one name, and their fields in `HostConfig`.
const RESOURCES: [(&str, &str); 7] = [
    ("memory", "Memory"),
    ("memswap", "MemorySwap"),
    ("cpushares", "CpuShares"),
    ("cpuperiod", "CpuPeriod"),
    ("cpuquota", "CpuQuota"),
    ("cpusetcpus", "CpusetCpus"),
    ("cpusetmems", "CpusetMems"),
];
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(30);
const CACHE_WARNING: &str =
    "caches are neither imported nor exported; the build uses only this node's";

pub(crate) async fn route(server: &DockerServer, call: &mut DockerCall) -> Routed {
    if call.method != Method::POST {
        return None;
    }

    Some(match call.path()[..] {
        ["build"] => classic::build(server, call).await,
        ["build", "prune"] => cache::prune(server, call).await,
        ["build", "cancel"] => {
            Err(DockerError::unsupported("to cancel a build, close its connection"))
        }
        ["build", "stream"] => stream(server, call),
        ["commit"] => containers::commit(server, call).await,
        ["grpc"] => buildkit::upgrade_control(server, call),
        ["session"] => buildkit::upgrade_session(server, call),
        _ => return None,
    })
}

/// `POST /build/stream`, by which `pontoon build` builds.
fn stream(server: &DockerServer, call: &mut DockerCall) -> DockerResult<Response<Body>> {
    let server = server.clone();
    upgrade(call, STREAM_PROTOCOL, move |stream| {
        Box::pin(async move {
            if let Ok(built) = serve_build(server.builder.clone(), stream, None).await {
                built.names.iter().for_each(|name| images::record_tag(&server, &built.id, name));
            }
        })
    })
}

/// Switches the client's connection to a protocol, and runs `serve` with it.
fn upgrade(
    call: &mut DockerCall,
    protocol: &'static str,
    serve: impl FnOnce(BoxedStream) -> BoxFuture<'static, ()> + Send + 'static,
) -> DockerResult<Response<Body>> {
    let is_wanted = call.headers.get(UPGRADE).is_some_and(|wanted| wanted == protocol);
    let upgrade = call.upgrade.take().filter(|_| is_wanted);
    let upgrade = upgrade.ok_or_else(|| {
        DockerError::bad_request(format!("the request must ask for an upgrade to {protocol}"))
    })?;

    let serving = async move {
        if let Ok(Ok(upgraded)) = tokio::time::timeout(UPGRADE_TIMEOUT, upgrade).await {
            serve(Box::new(TokioIo::new(upgraded))).await;
        }
    };
    tokio::spawn(serving.boxed());

    let mut response = respond::empty(StatusCode::SWITCHING_PROTOCOLS);
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    response.headers_mut().insert(UPGRADE, HeaderValue::from_static(protocol));
    Ok(response)
}

/// The error for what only a real BuildKit has.
fn unsupported(what: &str) -> DockerError {
    DockerError::unsupported(format!(
        "{what} is not supported; `docker buildx create` makes a builder that has it"
    ))
}

fn check_platform(platform: &str) -> DockerResult<()> {
    match platform.is_empty() || is_platform(platform, image_architecture()) {
        true => Ok(()),
        false => Err(unsupported(&format!("the platform {platform}"))),
    }
}

/// Sets a field of `HostConfig` that is a number, or a list of CPUs.
fn set_resource(request: &mut BuildRequest, field: &str, text: &str) -> DockerResult<()> {
    let number = || {
        text.parse::<i64>()
            .map_err(|_| DockerError::bad_request(format!("{field}: {text:?} is not a number")))
    };
    let value = if field.starts_with("Cpuset") { Value::from(text) } else { number()?.into() };
    request.host_config.insert(field.to_owned(), value);
    Ok(())
}

/// Checks the options for the containers of a build, as those of any container.
fn check_host_config(request: &BuildRequest) -> DockerResult<()> {
    containers::check_host_config(&request.host_config.clone().into())
}

/// Parses the names that an image is to get.
pub(crate) fn parse_names<'t>(
    names: impl Iterator<Item = &'t str>,
) -> DockerResult<Vec<ImageReference>> {
    let parse = |name| match images::parse_name(name)? {
        name if name.digest().is_some() => {
            Err(DockerError::bad_request("a tag cannot have a digest"))
        }
        name => Ok(name),
    };
    names.filter(|name| !name.is_empty()).map(parse).collect()
}

/// Stores an image under its names, and returns its ID.
pub(crate) async fn export(
    server: &DockerServer,
    built: &BuiltImage,
    names: &[ImageReference],
    reporter: &Reporter,
) -> BuildResult<Digest> {
    let id = server.builder.export(built, names, reporter).await?.id;
    for name in names {
        images::record_tag(server, &id, name);
    }
    Ok(id)
}

fn missing_dockerfile(name: &str) -> BuildError {
    BuildError::new(format!("Cannot locate specified Dockerfile: {name}"))
}
