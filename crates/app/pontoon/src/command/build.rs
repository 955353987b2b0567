//! `pontoon build`, and the builds of `pontoon compose up`.

use std::collections::HashMap;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use http::header::{CONNECTION, HOST, UPGRADE};
use http::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use indicatif::HumanBytes;
use pontoon_builder::{
    BuildEvent, BuildOrder, LocalBuild, STREAM_PROTOCOL, StepKind, StepOutcome, order_build,
};
use pontoon_compose::{BuildSource, ImageBuild};
use pontoon_config::docker_socket_in;
use pontoon_http::{BoxedStream, client, full};
use pontoon_image::Digest;
use serde_json::{Value, json};
use tokio::net::UnixStream;

use crate::cli::{BuildOptions, Global, SecretSource};
use crate::client::DaemonClient;
use crate::output::{self, Spinner};

/// The name of the context among a build's directories.
const CONTEXT: &str = "";

/// Builds a Dockerfile.
pub(super) async fn run(
    daemon: &DaemonClient,
    global: &Global,
    options: BuildOptions,
) -> anyhow::Result<()> {
    let directory = std::fs::canonicalize(&options.directory)
        .with_context(|| format!("open {}", options.directory.display()))?;
    // Not `latest`: a directory is often named after the image that its Dockerfile begins with.
    let default_name =
        || directory.file_name().unwrap_or_default().to_string_lossy().to_lowercase() + ":local";
    let names = if options.tag.is_empty() { vec![default_name()] } else { options.tag };

    let order = BuildOrder {
        target: options.target,
        arguments: options.build_arg.into_iter().filter_map(with_variable).collect(),
        labels: options.label.into_iter().collect(),
        ignores_cache: options.no_cache,
        pulls: options.pull,
        network: options.network,
        ..BuildOrder::default()
    };
    let mut build = local_build(order, &names, directory.clone())?;
    read_dockerfile(&mut build, &options.file.unwrap_or_else(|| directory.join("Dockerfile")))?;
    build.secrets = options.secret.into_iter().map(read_secret).collect::<anyhow::Result<_>>()?;

    // Its error says how to start the daemon.
    daemon.connect().await?;
    let id = send(global, &build).await?;
    let result = json!({ "id": id.to_string(), "references": names });
    output::print_result(
        global.output,
        &result,
        &format!("built {} ({})", names.join(", "), id.short()),
    )
}

/// Builds the image of a service.
pub(super) async fn build_service(global: &Global, wanted: &ImageBuild) -> anyhow::Result<()> {
    let ImageBuild { service, image, build: from } = wanted.clone();
    output::note(&format!("building {image} for the service {service}"));
    from.notices.iter().for_each(|notice| output::note(&format!("warning: {notice}")));

    let order = BuildOrder {
        target: from.target,
        arguments: from.arguments,
        labels: from.labels,
        ignores_cache: from.ignores_cache,
        pulls: from.pulls,
        network: from.network,
        extra_hosts: from.extra_hosts,
        ..BuildOrder::default()
    };
    let mut build = local_build(order, &[vec![image], from.tags].concat(), from.context)?;
    build.secrets = from.secrets;
    for (name, source) in from.contexts {
        match source {
            BuildSource::Directory(path) => drop(build.directories.insert(name, path)),
            BuildSource::Image(image) | BuildSource::Service(image) => {
                drop(build.order.aliases.insert(name, image))
            }
        }
    }
    match from.inline_dockerfile {
        Some(text) => build.order.dockerfile = text,
        None => read_dockerfile(&mut build, &from.dockerfile)?,
    }

    send(global, &build).await.map(drop).with_context(|| format!("build the service {service}"))
}

fn local_build(
    mut order: BuildOrder,
    names: &[String],
    context: PathBuf,
) -> anyhow::Result<LocalBuild> {
    let parse = |name: &String| {
        name.parse()
            .with_context(|| format!("{name:?} cannot name an image; choose another with --tag"))
    };
    order.names = names.iter().map(parse).collect::<anyhow::Result<_>>()?;

    let directories = [(CONTEXT.to_owned(), context)].into();
    Ok(LocalBuild {
        order,
        directories,
        docker_config: docker_config().unwrap_or_default(),
        ..LocalBuild::default()
    })
}

/// The file in which `docker login` keeps credentials.
fn docker_config() -> Option<Value> {
    let default = || std::env::home_dir().map(|home| home.join(".docker"));
    let directory = std::env::var_os("DOCKER_CONFIG").map(PathBuf::from).or_else(default)?;
    serde_json::from_slice(&std::fs::read(directory.join("config.json")).ok()?).ok()
}

/// Reads a Dockerfile, and its own list of ignored files if it has one.
fn read_dockerfile(build: &mut LocalBuild, path: &Path) -> anyhow::Result<()> {
    let read =
        |path: &Path| std::fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    let lower_case = path.ends_with("Dockerfile").then(|| path.with_file_name("dockerfile"));
    let text =
        read(path).or_else(|error| lower_case.and_then(|path| read(&path).ok()).ok_or(error));

    build.order.dockerfile = text.with_context(|| format!("read {}", path.display()))?;
    build.ignored = read(&path.with_added_extension("dockerignore")).ok();
    Ok(())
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

async fn send(global: &Global, build: &LocalBuild) -> anyhow::Result<Digest> {
    let mut progress = BuildProgress { spinner: output::spinner(""), steps: HashMap::new() };
    Ok(order_build(connect(global).await?, build, &mut |event| progress.show(event)).await?)
}

/// Opens a stream to this node's builder.
async fn connect(global: &Global) -> anyhow::Result<BoxedStream> {
    let socket = docker_socket_in(&global.run_dir);
    let stream = UnixStream::connect(&socket)
        .await
        .with_context(|| format!("connect to {}", socket.display()))?;
    let request =
        Request::post("/build/stream").header(HOST, "pontoon").header(CONNECTION, "Upgrade");
    let request = request.header(UPGRADE, STREAM_PROTOCOL).body(full(""))?;

    let (response, _connection) = client::send(Box::new(stream), request).await?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        bail!(
            "the daemon cannot build for this version of the command; upgrade the daemon, or use its own binary"
        );
    }
    Ok(Box::new(TokioIo::new(hyper::upgrade::on(response).await?)))
}

/// Shows a build on standard error.
struct BuildProgress {
    spinner: Spinner,
    /// The title of each running step, until it is printed with its first output or at its end.
    steps: HashMap<u32, (String, bool)>,
}

impl BuildProgress {
    fn show(&mut self, event: BuildEvent) {
        match event {
            BuildEvent::Begin { step, text, kind } => {
                let (title, is_instruction) = match kind {
                    StepKind::Internal => (text, false),
                    StepKind::Instruction { label: Some(label), .. } => {
                        (format!("[{label}] {text}"), true)
                    }
                    StepKind::Instruction { label: None, .. } => return,
                };
                self.spinner.set_message(title.clone());
                self.steps.insert(step, (output::one_line(&title), is_instruction));
            }
            BuildEvent::Output { step, bytes, .. } => {
                self.steps
                    .remove(&step)
                    .into_iter()
                    .for_each(|(title, _)| self.spinner.note(&title));
                self.spinner.suspend(|| drop(std::io::stderr().write_all(&bytes)));
            }
            BuildEvent::Transfer { step, current, total, .. } => {
                let Some((title, _)) = self.steps.get(&step) else { return };
                let total =
                    total.map(|total| format!(" of {}", HumanBytes(total))).unwrap_or_default();
                self.spinner.set_message(format!("{title}: {}{total}", HumanBytes(current)));
            }
            BuildEvent::End { step, outcome } => match (self.steps.remove(&step), outcome) {
                (Some((title, true)), StepOutcome::Cached) => {
                    self.spinner.note(&format!("{title} (cached)"))
                }
                (Some((title, true)), _) => self.spinner.note(&title),
                _ => {}
            },
        }
    }
}
