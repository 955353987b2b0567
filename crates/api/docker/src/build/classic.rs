//! `POST /build`. The context is the body, or with `version=2` may come from a session.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use futures::future::BoxFuture;
use futures::{FutureExt, TryStreamExt};
use http::{HeaderMap, Response};
use http_body_util::BodyExt;
use pontoon_builder::{
    BuildClient, BuildContext, BuildError, BuildRequest, BuildResult, Reporter, StepReporter,
};
use pontoon_docker_types::call::DockerCall;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_dockerfile::{Patterns, clean_path};
use pontoon_http::Body;
use pontoon_image::{ImageReference, Keychain};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::buildkit::{ContextOptions, SessionClient};
use super::lines::{LineFormat, respond};
use super::{
    CACHE_WARNING, RESOURCES, check_host_config, check_platform, export, missing_dockerfile,
    parse_names, set_resource, unsupported,
};
use crate::server::DockerServer;

/// The value of `remote` if the context comes from the client's session.
const FROM_SESSION: &str = "client-session";

pub(super) async fn build(
    server: &DockerServer,
    call: &mut DockerCall,
) -> DockerResult<Response<Body>> {
    let mut request = parse_request(call)?;
    let names = parse_names(call.query.all("t").map(String::as_str))?;
    let filename = call.parameter("dockerfile").unwrap_or("Dockerfile").to_owned();
    let cache_sources: Vec<String> = json_parameter(call, "cachefrom")?;
    let imports_cache = !cache_sources.is_empty();
    let format = match call.parameter("version") {
        _ if call.flag("q") => LineFormat::Quiet,
        Some("2") => LineFormat::BuildKit,
        _ => LineFormat::Classic,
    };

    // To Docker's first builder, these images are the only cache.
    let is_missing = |name: &String| crate::images::find(server, name).is_err();
    if imports_cache && format != LineFormat::BuildKit && cache_sources.iter().all(is_missing) {
        request.uncached = Some(Vec::new());
    }

    let client = match (call.parameter("remote"), call.parameter("session")) {
        (Some(FROM_SESSION), Some(session)) => {
            let options = ContextOptions { filename, ..ContextOptions::default() };
            let client = SessionClient::open(server, session, options).await;
            let (client, dockerfile) =
                client.map_err(|error| DockerError::bad_request(error.message))?;
            request.dockerfile = dockerfile;
            Box::new(client) as Box<dyn BuildClient>
        }
        (Some(_), _) => return Err(unsupported("a context from a URL")),
        (None, _) => {
            let keychain = keychain(&call.headers)?;
            let archive = call.take_body()?.into_data_stream().map_err(io::Error::other);
            let received = server.builder.unpack_context(Box::pin(archive)).await;
            let opened = received.and_then(|context| take_dockerfile(context, &filename));
            let (context, dockerfile) =
                opened.map_err(|error| DockerError::bad_request(error.message))?;
            request.dockerfile = dockerfile;
            Box::new(ArchiveClient { context: Arc::new(context), keychain })
        }
    };

    let (server, (reporter, events)) = (server.clone(), Reporter::channel());
    let tags = names.clone();
    let building = async move {
        if imports_cache {
            reporter.warn(CACHE_WARNING).await;
        }
        let built = server.builder.build(request, &*client, &reporter).await?;
        export(&server, &built, &names, &reporter).await
    };
    Ok(respond(format, events, building.boxed(), tags))
}

fn parse_request(call: &DockerCall) -> DockerResult<BuildRequest> {
    check_platform(call.parameter("platform").unwrap_or_default())?;
    let refused = [
        (call.flag("squash"), "--squash"),
        (!json_parameter::<Vec<Value>>(call, "outputs")?.is_empty(), "--output"),
        (call.parameter("isolation").is_some_and(|mode| mode != "default"), "--isolation"),
        (!json_parameter::<Vec<String>>(call, "securityopt")?.is_empty(), "--security-opt"),
    ];
    if let Some((_, option)) = refused.into_iter().find(|(is_set, _)| *is_set) {
        return Err(unsupported(option));
    }

    let mut request = BuildRequest { pulls: call.flag("pull"), ..BuildRequest::default() };
    request.uncached = call.flag("nocache").then(Vec::new);
    request.allows_host_network = call.parameter("networkmode") == Some("host");
    request.options.target = call.parameter("target").map(str::to_owned);
    request.options.labels = json_parameter(call, "labels")?;
    // An argument without a value keeps its default.
    let arguments: BTreeMap<String, Option<String>> = json_parameter(call, "buildargs")?;
    request.options.arguments =
        arguments.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();

    for (parameter, field) in RESOURCES.into_iter().chain([("shmsize", "ShmSize")]) {
        call.parameter(parameter).map_or(Ok(()), |text| set_resource(&mut request, field, text))?;
    }
    let network = call.parameter("networkmode").filter(|mode| *mode != "default");
    let host = &mut request.host_config;
    host.extend(network.map(|mode| ("NetworkMode".to_owned(), json!(mode))));
    host.insert("CgroupParent".to_owned(), json!(call.parameter("cgroupparent")));
    host.insert("ExtraHosts".to_owned(), json!(call.query.all("extrahosts").collect::<Vec<_>>()));
    host.insert("Ulimits".to_owned(), json_parameter(call, "ulimits")?);

    check_host_config(&request).map(|()| request)
}

fn json_parameter<T: DeserializeOwned + Default>(call: &DockerCall, name: &str) -> DockerResult<T> {
    let parsed = serde_json::from_str::<Option<T>>(call.parameter(name).unwrap_or("null"));
    parsed
        .map(Option::unwrap_or_default)
        .map_err(|error| DockerError::bad_request(format!("invalid {name}: {error}")))
}

/// The credentials in `X-Registry-Config`, by their registry.
fn keychain(headers: &HeaderMap) -> DockerResult<Keychain> {
    let invalid = |why: &dyn std::fmt::Display| {
        DockerError::bad_request(format!("invalid X-Registry-Config header: {why}"))
    };
    let text = headers
        .get("x-registry-config")
        .and_then(|header| header.to_str().ok())
        .unwrap_or_default();
    let text = text.trim().trim_end_matches('=').replace('-', "+").replace('_', "/");
    if text.is_empty() {
        return Ok(Keychain::default());
    }

    let json = STANDARD_NO_PAD.decode(text).map_err(|error| invalid(&error))?;
    let sent: Option<BTreeMap<String, Map<String, Value>>> =
        serde_json::from_slice(&json).map_err(|error| invalid(&error))?;

    // Clients send all their logins. One that cannot be used must not stop builds that need another.
    let mut keychain = Keychain::default();
    for (registry, login) in sent.into_iter().flatten() {
        let login: Map<_, _> =
            login.into_iter().map(|(name, value)| (name.to_ascii_lowercase(), value)).collect();
        let config = json!({"auths": {registry: login}}).to_string();
        keychain.extend(Keychain::of_config_json(config.as_bytes()).unwrap_or_default());
    }
    Ok(keychain)
}

/// Reads the Dockerfile. Clients send it and `.dockerignore` even if that lists them, and then they
/// are removed.
fn take_dockerfile(
    mut context: BuildContext,
    filename: &str,
) -> BuildResult<(BuildContext, String)> {
    let dockerfile =
        context.read_dockerfile(filename)?.ok_or_else(|| missing_dockerfile(filename))?;
    let ignored = context.read_text(".dockerignore")?.unwrap_or_default();
    let ignored = Patterns::of_ignore_file(&ignored)
        .map_err(|why| BuildError::new(format!(".dockerignore: {why}")))?;

    for path in [&clean_path(filename), ".dockerignore"] {
        if ignored.matches(path.as_bytes()) {
            context.remove(path);
        }
    }
    Ok((context, dockerfile))
}

/// A client that has sent all it has with its request.
struct ArchiveClient {
    context: Arc<BuildContext>,
    keychain: Keychain,
}

impl BuildClient for ArchiveClient {
    fn context<'a>(
        &'a self,
        _: &'a str,
        _: &'a BTreeSet<String>,
        _: &'a StepReporter,
    ) -> BoxFuture<'a, BuildResult<Arc<BuildContext>>> {
        Box::pin(async { Ok(Arc::clone(&self.context)) })
    }

    fn secret<'a>(&'a self, _: &'a str) -> BoxFuture<'a, BuildResult<Option<Vec<u8>>>> {
        Box::pin(async { Ok(None) })
    }

    fn keychain<'a>(&'a self, _: &'a ImageReference) -> BoxFuture<'a, BuildResult<Keychain>> {
        Box::pin(async { Ok(self.keychain.clone()) })
    }
}
