//! Which service a short name such as `web` means.

use std::path::Path;

use anyhow::Context;

use super::workload::Workload;
use crate::client::pin::has_compose_files;
use crate::client::{DaemonClient, is_refusal};
use crate::command::project;

const COMPOSE_FILES: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
/// What makes a directory without a Compose file a project.
const PROJECT_FILES: [&str; 8] = [
    "Containerfile",
    "Dockerfile",
    "go.mod",
    "index.html",
    "package.json",
    "public/index.html",
    "pyproject.toml",
    "requirements.txt",
];

/// The name of the working directory's stack, which may not exist. `None` outside of a project, and
/// for a user who may not have a Compose file read. Without such a file, the cluster is not asked.
pub async fn directory_stack(
    client: &DaemonClient,
    namespace: &str,
) -> anyhow::Result<Option<String>> {
    let Ok(directory) = std::env::current_dir() else { return Ok(None) };
    let has_any = |files: &[&str]| files.iter().any(|file| directory.join(file).is_file());

    if has_any(&COMPOSE_FILES) || std::env::var_os("COMPOSE_FILE").is_some() {
        return compose_stack(client, namespace).await;
    }

    let mut name = directory.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    name.retain(|letter| letter.is_ascii_alphanumeric() || "_-".contains(letter));
    Ok(has_any(&PROJECT_FILES).then(|| name.trim_start_matches(['_', '-']).to_owned()))
}

/// Like [`directory_stack`], but also in a subdirectory of a Compose project.
pub(super) async fn enclosing_stack(
    client: &DaemonClient,
    namespace: &str,
) -> anyhow::Result<Option<String>> {
    match has_compose_files(Path::new(".")) {
        true => compose_stack(client, namespace).await,
        false => directory_stack(client, namespace).await,
    }
}

async fn compose_stack(client: &DaemonClient, namespace: &str) -> anyhow::Result<Option<String>> {
    match project::current_stack(client, namespace).await {
        Err(error) if is_refusal(&error) => Ok(None),
        name => name.map(Some).context("can't find this directory's stack; add --stack NAME"),
    }
}

pub(super) fn is_in_project() -> bool {
    has_compose_files(Path::new(".")) || PROJECT_FILES.iter().any(|file| Path::new(file).is_file())
}

/// The services that have this name in their stacks' files, or a sidecar with it.
pub(super) fn namesakes(mut services: Vec<Workload>, name: &str) -> Vec<Workload> {
    services.retain(|service| is_namesake(service, name));
    services
}

pub(super) fn is_namesake(service: &Workload, name: &str) -> bool {
    service.stack_service().is_some_and(|(_, short)| short == name)
        || service.sidecar(name).is_some()
}

fn of_stack(services: Vec<Workload>, name: &str) -> Option<Workload> {
    services
        .into_iter()
        .find(|service| service.stack_service().is_some_and(|(stack, _)| stack.name == name))
}

/// Chooses the service of the directory's stack, or outside of a project the only one.
pub(super) fn choose(
    mut namesakes: Vec<Workload>,
    name: &str,
    stack: Option<&str>,
) -> anyhow::Result<Workload> {
    let names = Vec::from_iter(namesakes.iter().map(Workload::title)).join(" or ");
    let Some(stack) = stack else {
        let only = namesakes.pop().filter(|_| namesakes.is_empty());
        return only.with_context(|| format!("{name} could mean {names}; specify which one"));
    };

    of_stack(namesakes, stack).with_context(|| {
        format!("the current project ({stack}) has no service {name}; did you mean {names}?")
    })
}
