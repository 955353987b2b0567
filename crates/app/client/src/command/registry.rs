//! `pontoon registry`: a namespace's logins to registries.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{IsTerminal, Read};

use anyhow::{Context, ensure};
use http::Method;
use jiff::Timestamp;
use pontoon_admin_types::services::registries::{LoginList, NewLogin, RemovedLogin, StoredLogin};
use pontoon_build_wire::{LocalProject, UserLogin};
use pontoon_http::percent::encode;
use pontoon_image_name::{DefaultRegistry, ImageReference, RegistryCredentials};
use pontoon_model::registry_logins::LOGINS_PATH;
use serde_json::json;

use super::namespace_choice::{Subject, choose};
use crate::cli::{Global, Question, RegistryCommand, RegistryOptions};
use crate::client::{DaemonClient, Whole};
use crate::output::{self, TextTable, age};

fn path(namespace: &str, registry: &str) -> String {
    format!("{LOGINS_PATH}{}/{}", encode(namespace), encode(registry))
}

pub(super) async fn run(global: &Global, options: RegistryOptions) -> anyhow::Result<()> {
    let cluster = DaemonClient::choose(global, &options.cluster).await?;
    let subject = match &options.command {
        RegistryCommand::Ls => Subject::Listing,
        RegistryCommand::Login { registry, .. } | RegistryCommand::Logout { registry, .. } => {
            Subject::Registry(registry)
        }
    };
    let namespace = &choose(&cluster, &options.namespace, subject).await?;
    match options.command {
        RegistryCommand::Ls => {
            let list =
                cluster.get_as::<LoginList>(&format!("{LOGINS_PATH}{}", encode(namespace))).await?;
            output::print(global.output, list.document(), |_| table(&list.known))
        }
        RegistryCommand::Login { registry, username, .. } => {
            ensure!(
                !std::io::stdin().is_terminal(),
                "pipe the password into the command, as in `cat token.txt | pontoon registry login …`"
            );
            let mut content = Vec::new();
            std::io::stdin().read_to_end(&mut content).context("read the password")?;
            let password = pontoon_text::decode(&content).context("read the password")?;
            let password = password.trim_end_matches(['\r', '\n']);

            let login = NewLogin {
                username: username.clone(),
                password: password.to_owned(),
                ..NewLogin::default()
            };
            let stored = store(&cluster, namespace, &registry, &login).await?;
            if let Some(warning) = &stored.known.warning {
                output::note(&format!("warning: {warning}"));
            }

            let note = format!(
                "the namespace {namespace} pulls from {} as {username}",
                stored.known.registry
            );
            output::print_result(global.output, stored.document(), &note)
        }
        RegistryCommand::Logout { registry, confirm } => {
            let path = path(namespace, &registry);
            if confirm.dry_run {
                cluster.get(&path).await.context("check the logout")?;
            }
            let question = Question::undoable(format!(
                "This removes the credentials for {registry} from the namespace {namespace}."
            ));
            if confirm.ask(global.output, &question)?.is_dry_run() {
                return Ok(());
            }

            let removed = cluster.call(Method::DELETE, &path, None).await?;
            let removed = Whole::<RemovedLogin>::new(removed)?;
            let note = format!("removed the registry credentials for {}", removed.known.registry);
            output::print_result(global.output, removed.document(), &note)
        }
    }
}

async fn store(
    cluster: &DaemonClient,
    namespace: &str,
    registry: &str,
    login: &NewLogin,
) -> anyhow::Result<Whole<StoredLogin>> {
    let stored = cluster.call(Method::PUT, &path(namespace, registry), Some(&json!(login))).await?;
    Ok(Whole::new(stored)?)
}

fn table(list: &LoginList) -> TextTable {
    let mut table = TextTable::new(&["REGISTRY", "USERNAME", "STORED BY", "AGE"]);
    for login in &list.logins {
        let how = if login.is_automatic { " (deploy)" } else { "" };
        table.row(vec![
            login.registry.clone(),
            login.username.clone(),
            login.stored_by.clone() + how,
            age(&json!(login.stored_at), Timestamp::now()),
        ]);
    }
    table
}

/// A CI job's registry token usually ends with the job.
fn is_ci_job() -> bool {
    std::env::var_os("CI").is_some_and(|value| !value.is_empty() && value != "false")
}

fn fully_qualified(image: &str) -> Option<ImageReference> {
    Some(image.parse::<ImageReference>().ok()?.fully_qualified(&DefaultRegistry::default()))
}

pub(super) fn of_image(image: &str) -> Option<String> {
    fully_qualified(image)?.registry().map(str::to_owned)
}

/// Whether the namespace pulls from a repository with credentials from `pontoon registry login`,
/// which a deploy doesn't replace.
async fn has_manual_login(cluster: &DaemonClient, namespace: &str, repository: &str) -> bool {
    let list = cluster.get(&path(namespace, "")).await.ok();
    let list = list.and_then(|list| serde_json::from_value::<LoginList>(list).ok());
    let mut manual = list.iter().flat_map(|list| &list.logins).filter(|login| !login.is_automatic);
    manual.any(|login| format!("{repository}/").starts_with(&format!("{}/", login.registry)))
}

/// Stores this computer's `docker login` for the repositories of these images, if the project names
/// them. A failure is only a warning: the images may be public. Returns the registries for which
/// it has offered credentials, unless the namespace has kept its own.
pub(super) async fn store_own_logins(
    cluster: &DaemonClient,
    namespace: &str,
    images: &[String],
    project: &LocalProject,
) -> BTreeSet<String> {
    let mut repositories = BTreeMap::<String, BTreeSet<String>>::new();
    for image in images.iter().filter_map(|image| fully_qualified(image)) {
        let registry = image.registry().unwrap_or_default().to_owned();
        repositories.entry(registry).or_default().insert(image.name());
    }

    let mut supplied = BTreeSet::new();
    for (registry, repositories) in repositories {
        let Some(UserLogin { credentials, is_temporary }) = project.login(&registry) else {
            continue;
        };
        let RegistryCredentials { username, password } = credentials;
        let is_temporary = is_temporary || is_ci_job();
        let login = NewLogin { username, password, is_automatic: true, is_temporary };

        let mut saved = Vec::new();
        for repository in repositories {
            if has_manual_login(cluster, namespace, &repository).await {
                continue;
            }
            supplied.insert(registry.clone());
            match store(cluster, namespace, &repository, &login).await {
                Ok(answer) => saved.extend(answer.known.is_stored.then_some(repository)),
                Err(error) => output::note(&format!(
                    "warning: could not save your registry credentials for {repository}: {error:#}"
                )),
            }
        }
        if !saved.is_empty() {
            output::note(&format!(
                "saved your registry credentials for {} in the namespace {namespace}; use \
                 --no-registry-auth to skip this",
                saved.join(", ")
            ));
        }
    }
    supplied
}
