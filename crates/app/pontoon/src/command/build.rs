//! `pontoon build`, and the builds of `pontoon deploy` and `pontoon compose up`.

use std::io::Write;
use std::path::PathBuf;

use anyhow::{Context, bail};
use http::header::{CONNECTION, UPGRADE};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use pontoon_builder::{
    BuildEvent, BuildOrder, BuildSummary, LocalBuild, STREAM_PROTOCOL, order_build,
};
use pontoon_compose::ImageBuild;
use pontoon_config::docker_socket_in;
use pontoon_deploy::BUILDS_PATH;
use pontoon_http::{Body, BoxedStream, client, full};
use pontoon_image::ImageReference;
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_stacks::{BuildLines, SourceTree, build_of, read_dockerfile};
use pontoon_units::format_progress;
use serde_json::{Value, json};
use tokio::net::UnixStream;

use crate::cli::{BuildOptions, Global, SecretSource};
use crate::client::{DaemonClient, error_for_status, request};
use crate::output::{self, Spinner};

/// The name of the context among a build's directories.
const CONTEXT: &str = "";

/// Builds a Dockerfile.
pub(super) async fn run(global: &Global, options: BuildOptions) -> anyhow::Result<()> {
    let directory = std::fs::canonicalize(&options.directory)
        .with_context(|| format!("open {}", options.directory.display()))?;
    // Not `latest`: a directory is often named after the image that its Dockerfile begins with.
    let default_name =
        || directory.file_name().unwrap_or_default().to_string_lossy().to_lowercase() + ":local";
    let names = if options.tag.is_empty() { vec![default_name()] } else { options.tag };

    let order = BuildOrder {
        names: parse_names(&names)?,
        target: options.target,
        arguments: options.build_arg.into_iter().filter_map(with_variable).collect(),
        labels: options.label.into_iter().collect(),
        ignores_cache: options.no_cache,
        pulls: options.pull,
        network: options.network,
        ..BuildOrder::default()
    };
    let directories = [(CONTEXT.to_owned(), directory.clone())].into();
    let mut build = LocalBuild { order, directories, ..LocalBuild::default() };
    let dockerfile = options.file.unwrap_or_else(|| directory.join("Dockerfile"));
    read_dockerfile(&SourceTree::Local, &dockerfile, &mut build).map_err(anyhow::Error::msg)?;
    build.secrets = options.secret.into_iter().map(read_secret).collect::<anyhow::Result<_>>()?;

    let cluster = DaemonClient::choose(global, &options.cluster).await?;
    let stream = match cluster.is_remote() {
        true => connect_to_manager(&cluster, NAMESPACE_DEFAULT, "").await?,
        false => connect_to_node(global).await?,
    };
    let id = self::order(stream, build).await?.id;
    let result = json!({ "id": id.to_string(), "references": names });
    output::print_result(
        global.output,
        &result,
        &format!("built {} ({})", names.join(", "), id.short()),
    )
}

/// Builds the image of a service.
pub(super) async fn build_service(global: &Global, wanted: &ImageBuild) -> anyhow::Result<()> {
    let ImageBuild { service, image, build: from } = wanted;
    output::note(&format!("building {image} for the service {service}"));
    from.notices.iter().for_each(|notice| output::note(&format!("warning: {notice}")));

    let mut build = build_of(&SourceTree::Local, wanted).map_err(anyhow::Error::msg)?;
    build.order.names = parse_names(&[std::slice::from_ref(image), &from.tags].concat())?;
    let built = order(connect_to_node(global).await?, build).await;
    built.map(drop).with_context(|| format!("build the service {service}"))
}

fn parse_names(names: &[String]) -> anyhow::Result<Vec<ImageReference>> {
    let parse = |name: &String| {
        name.parse()
            .with_context(|| format!("{name:?} cannot name an image; choose another with --tag"))
    };
    names.iter().map(parse).collect()
}

/// The file in which `docker login` keeps credentials.
pub(super) fn docker_config() -> Option<Value> {
    let default = || std::env::home_dir().map(|home| home.join(".docker"));
    let directory = std::env::var_os("DOCKER_CONFIG").map(PathBuf::from).or_else(default)?;
    serde_json::from_slice(&std::fs::read(directory.join("config.json")).ok()?).ok()
}

/// `NAME=VALUE`, or `NAME` with the value of that variable if it is set.
fn with_variable(argument: String) -> Option<(String, String)> {
    match argument.split_once('=') {
        Some((name, value)) => Some((name.to_owned(), value.to_owned())),
        None => std::env::var(&argument).ok().map(|value| (argument, value)),
    }
}

fn read_secret((id, source): (String, SecretSource)) -> anyhow::Result<(String, Vec<u8>)> {
    let value = match source {
        SecretSource::File(path) => std::fs::read(&path)
            .with_context(|| format!("read the secret {id} from {}", path.display()))?,
        SecretSource::Variable(name) => {
            let value = std::env::var_os(&name)
                .with_context(|| format!("the variable {name} of the secret {id} is not set"))?;
            value.into_encoded_bytes()
        }
    };
    Ok((id, value))
}

/// Has a builder build, with the user's logins at registries, and shows its progress.
pub(super) async fn order(stream: BoxedStream, build: LocalBuild) -> anyhow::Result<BuildSummary> {
    let build = LocalBuild { docker_config: docker_config().unwrap_or_default(), ..build };
    let (spinner, mut lines) = (output::spinner(""), BuildLines::default());
    Ok(order_build(stream, &build, &mut |event| show(&spinner, &mut lines, &event)).await?)
}

/// Opens a stream to this node's builder.
async fn connect_to_node(global: &Global) -> anyhow::Result<BoxedStream> {
    let socket = docker_socket_in(&global.run_dir);
    let stream = UnixStream::connect(&socket)
        .await
        .with_context(|| format!("connect to {}", socket.display()))?;
    let (response, _connection) =
        client::send(Box::new(stream), upgrade_request("/build/stream")?).await?;
    upgraded(response).await
}

/// Opens a stream to a manager's builder, for a stack or for none.
pub(super) async fn connect_to_manager(
    cluster: &DaemonClient,
    namespace: &str,
    stack: &str,
) -> anyhow::Result<BoxedStream> {
    let response = cluster
        .send(upgrade_request(&format!("{BUILDS_PATH}/{stack}?namespace={namespace}"))?)
        .await?;
    match response.status() {
        StatusCode::NOT_FOUND => upgraded(response).await,
        _ => upgraded(error_for_status(response).await?).await,
    }
}

fn upgrade_request(path: &str) -> anyhow::Result<Request<Body>> {
    let mut request = request(Method::POST, path, full(""))?;
    request.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    request.headers_mut().insert(UPGRADE, HeaderValue::from_static(STREAM_PROTOCOL));
    Ok(request)
}

async fn upgraded(response: Response<Incoming>) -> anyhow::Result<BoxedStream> {
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        bail!(
            "the daemon cannot build for this version of the command; upgrade the daemon, or use its own binary"
        );
    }
    Ok(Box::new(TokioIo::new(hyper::upgrade::on(response).await?)))
}

/// Shows an event of a build on standard error.
fn show(spinner: &Spinner, lines: &mut BuildLines, event: &BuildEvent) {
    let text = lines.text(event);
    if !text.is_empty() {
        spinner.suspend(|| drop(std::io::stderr().write_all(&text)));
    }

    let (step, amount) = match event {
        BuildEvent::Begin { step, .. } => (step, String::new()),
        BuildEvent::Transfer { step, current, total, .. } => {
            (step, format!(": {}", format_progress(*current, *total)))
        }
        BuildEvent::Output { .. } | BuildEvent::End { .. } => return,
    };
    lines
        .title(*step)
        .into_iter()
        .for_each(|title| spinner.set_message(format!("{title}{amount}")));
}
