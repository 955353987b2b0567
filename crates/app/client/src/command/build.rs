//! `pontoon build`, and the builds of `pontoon deploy`.

mod progress;

use std::io::{self, ErrorKind, Read};
use std::path::Path;

use anyhow::Context;
use pontoon_build_wire::{
    BUILDS_PATH, BuildOrder, BuildSummary, DockerLogins, EarlyAnswers, LocalBuild, LocalProject,
    Mentions, ProjectEvent, STREAM_PROTOCOL, order_build,
};
use pontoon_dockerfile::{DOCKERFILE_BYTES_MAX, MAIN_CONTEXT};
use pontoon_http::BoxedStream;
use pontoon_image_name::ImageReference;
use pontoon_model::names::NAMESPACE_DEFAULT;
use serde_json::{Value, json};

use self::progress::BuildProgress;
use crate::cli::{BuildOptions, Global, SecretSource};
use crate::client::DaemonClient;
#[cfg(unix)]
use crate::client::upgrade::{upgrade_request, upgraded};
use crate::output;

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
    let directories = [(MAIN_CONTEXT.to_owned(), directory.clone())].into();
    let mut build = LocalBuild { order, directories, ..LocalBuild::default() };
    let dockerfile = options.file.unwrap_or_else(|| directory.join("Dockerfile"));
    read_dockerfile(&dockerfile, &mut build)?;
    build.secrets = options.secret.into_iter().map(read_secret).collect::<anyhow::Result<_>>()?;

    let mut choice = options.cluster;
    choice.project = Some(directory);
    let cluster = DaemonClient::choose(global, &choice).await?;
    build.confinement = cluster.is_remote().then(|| mentions_of(&build.order));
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

/// Reads a Dockerfile, and its own list of ignored files if it has one.
fn read_dockerfile(path: &Path, build: &mut LocalBuild) -> anyhow::Result<()> {
    let text = read_text(path).or_else(|error| match error.kind() {
        ErrorKind::NotFound if path.ends_with("Dockerfile") => {
            read_text(&path.with_file_name("dockerfile"))
        }
        _ => Err(error),
    });
    build.order.dockerfile = text.with_context(|| format!("read {}", path.display()))?;

    let list = path.with_added_extension("dockerignore");
    build.ignored = match read_text(&list) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        text => Some(text.with_context(|| format!("read {}", list.display()))?),
    };
    Ok(())
}

/// Reads more than a builder accepts, so that its error names the limit.
fn read_text(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(2 * DOCKERFILE_BYTES_MAX as u64).read_to_end(&mut bytes)?;
    pontoon_text::decode_commented(&bytes).map_err(io::Error::other)
}

fn mentions_of(order: &BuildOrder) -> Mentions {
    let mut mentions = Mentions::default();
    for text in order.arguments.values().chain([&order.dockerfile]) {
        mentions.add(text.as_bytes());
    }
    mentions
}

/// # Errors
/// If a name is invalid.
fn parse_names(names: &[String]) -> anyhow::Result<Vec<ImageReference>> {
    let parse = |name: &String| {
        name.parse().with_context(|| {
            format!("{name:?} is not a valid image name; choose another with --tag")
        })
    };
    names.iter().map(parse).collect()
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
            let value = std::env::var_os(&name).with_context(|| {
                format!("the environment variable {name} for the secret {id} is not set")
            })?;
            value.into_encoded_bytes()
        }
    };
    Ok((id, value))
}

/// Has a builder build, with the user's logins at registries, and shows its progress.
///
/// # Errors
/// Why the build has failed.
async fn order(stream: BoxedStream, build: LocalBuild) -> anyhow::Result<BuildSummary> {
    let build = LocalBuild { logins: DockerLogins::of_user(), ..build };
    let mut progress = BuildProgress::start();
    let built = order_build(stream, &build, &mut |event| progress.show(&event)).await;
    built.map_err(anyhow::Error::msg)
}

/// Sends a manager an order for a project, answers its questions, and shows its progress.
pub(super) async fn order_project(
    stream: BoxedStream,
    order: &Value,
    answers: Option<EarlyAnswers>,
    project: &mut LocalProject,
) -> anyhow::Result<Value> {
    let mut progress = BuildProgress::start();
    let mut report = |event| match event {
        ProjectEvent::Note(text) => progress.spinner.note(&text),
        ProjectEvent::Build(event) => progress.show(&event),
        ProjectEvent::Hashing { path, done, total } => progress.show_hashing(&path, done, total),
    };
    let result =
        pontoon_build_wire::order_project(stream, order, answers, project, &mut report).await;
    result.map_err(anyhow::Error::msg)
}

/// Opens a stream to this node's builder.
///
/// # Errors
/// If the daemon cannot be reached.
#[cfg(unix)]
async fn connect_to_node(global: &Global) -> anyhow::Result<BoxedStream> {
    let socket = global.run_dir.join("docker.sock");
    let stream = tokio::net::UnixStream::connect(&socket)
        .await
        .with_context(|| format!("connect to {}", socket.display()))?;
    let request = upgrade_request("/build/stream", STREAM_PROTOCOL)?;
    let (response, _connection) = pontoon_http::client::send(Box::new(stream), request).await?;
    upgraded(response).await
}

#[cfg(windows)]
async fn connect_to_node(_: &Global) -> anyhow::Result<BoxedStream> {
    anyhow::bail!("this computer is not a node; choose a cluster with `pontoon login`")
}

/// Opens a stream to a manager's builder, for a stack or for none.
///
/// # Errors
/// If the manager cannot be reached, or refuses.
async fn connect_to_manager(
    cluster: &DaemonClient,
    namespace: &str,
    stack: &str,
) -> anyhow::Result<BoxedStream> {
    cluster.announce();
    let path = format!("{BUILDS_PATH}/{stack}?namespace={namespace}");
    Ok(cluster.upgrade(&path, STREAM_PROTOCOL).await?.0)
}
