//! `pontoon deploy`: makes a version of a stack from a directory, or has the stack follow a branch.

use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use futures::future::BoxFuture;
use http::Method;
use pontoon_builder::{BuildSummary, LocalBuild};
use pontoon_compose::{LocalFiles, ProjectOptions};
use pontoon_deploy::{KEY_WEBHOOK, webhook_path};
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::resource::STACKS;
use pontoon_model::stack::{AppSettings, GitSource, Stack, StackSpec};
use pontoon_stacks::{
    KEY_CA, KEY_KNOWN_HOSTS, KEY_PASSWORD, KEY_SSH_KEY, KEY_USERNAME, Source, SourceBuilder,
    SourceTree,
};
use serde_json::{Map, Value, json};

use super::stack::client::{StackClient, new_request};
use super::stack::{grants, wait};
use super::{build, registry};
use crate::cli::{AppOptions, DeployOptions, GitOptions, Global};
use crate::client::{DaemonClient, is_not_found};
use crate::output;

const ONLY_FOR_APPS: &str = "--host, --port, --publish, --replicas and --pre-deploy are for a \
    project without a Compose file; write `x-ports`, `ports`, `deploy.replicas` or `x-pre_deploy` there";
const NEEDS_EDIT: &str = "the repository's credentials need a Secret; if you may not create one, ask somebody with the role edit";
const NAMESPACES: &str = "/api/v1/namespaces";

pub(super) async fn run(global: &Global, options: DeployOptions) -> anyhow::Result<()> {
    let name = name(&options)?;
    if let Some(why) = (STACKS.validate_name)(&name).first() {
        return Err(anyhow!("the name {name:?} {why}; choose another with --name"));
    }
    let cluster = &DaemonClient::choose(global, &options.cluster).await?;
    let client = StackClient { cluster, namespace: &options.namespace.namespace, name: &name };
    create_namespace(client).await?;

    let stack = match (&options.repository.git, &options.template) {
        (Some(url), _) => follow(client, &options, url).await?,
        (None, Some(template)) => super::template::deploy(client, &options, template).await?,
        (None, None) => send(client, &options).await?,
    };
    if options.detach {
        let text = format!(
            "{name} is being deployed; see `pontoon stack history {}`",
            client.id().argument()
        );
        return output::print_result(global.output, &json!({ "stack": name }), &text);
    }
    match options.repository.git {
        Some(_) => wait::for_commit(client, &stack, global.output).await,
        None => wait::for_version(client, &stack, global.output).await,
    }
}

/// Creates the stack's namespace if it is missing. Whoever may not look it up learns that later.
async fn create_namespace(client: StackClient<'_>) -> anyhow::Result<()> {
    let name = client.namespace;
    if name == NAMESPACE_DEFAULT
        || !client
            .cluster
            .get(&format!("{NAMESPACES}/{name}"))
            .await
            .is_err_and(|error| is_not_found(&error))
    {
        return Ok(());
    }

    let created = client.cluster.post(NAMESPACES, &json!({"metadata": {"name": name}})).await;
    created.with_context(|| format!("create the namespace {name}"))?;
    output::note(&format!("created namespace {name}"));
    Ok(())
}

/// Sets what the options say for all sources of a stack.
pub(super) fn apply_options(spec: &mut StackSpec, options: &DeployOptions) {
    spec.version.variables.extend(options.env.clone());
    spec.timeout_seconds = options.timeout.or(spec.timeout_seconds);
    grants::add(spec, &options.grant);
}

/// The project in a directory, with the variables of the shell.
pub(super) fn project(directory: &Path) -> anyhow::Result<ProjectOptions> {
    let directory =
        directory.canonicalize().with_context(|| format!("open {}", directory.display()))?;
    Ok(ProjectOptions {
        directory,
        environment: super::compose::environment(),
        ..ProjectOptions::default()
    })
}

fn project_of(options: &DeployOptions) -> anyhow::Result<ProjectOptions> {
    Ok(ProjectOptions {
        files: options.file.clone(),
        name: options.name.clone(),
        profiles: options.profile.clone(),
        env_files: options.env_file.clone(),
        ..project(options.directory.as_deref().unwrap_or(Path::new(".")))?
    })
}

fn name(options: &DeployOptions) -> anyhow::Result<String> {
    Ok(match (options.name.as_ref().or(options.template.as_ref()), &options.repository.git) {
        (Some(name), _) => name.clone(),
        (None, None) => pontoon_compose::kept_name(&project_of(options)?, &LocalFiles)?,
        (None, Some(url)) => {
            let last = url.trim_end_matches('/').rsplit(['/', ':']).next().unwrap_or_default();
            last.trim_end_matches(".git").to_lowercase().replace('.', "-")
        }
    })
}

/// Changes the settings that the options name.
fn configure(app: &mut Option<AppSettings>, given: &AppOptions) {
    if *given == AppOptions::default() {
        return;
    }

    let app = app.get_or_insert_default();
    if !given.host.is_empty() {
        app.hosts.clone_from(&given.host);
    }
    app.port = given.port.or(app.port);
    app.published_port = given.publish.or(app.published_port).filter(|port| *port != 0);
    app.replicas = given.replicas.or(app.replicas);
    given.pre_deploy.iter().for_each(|command| app.pre_deploy.clone_from(command));
}

/// Builds a directory, and makes it the stack's version.
async fn send(client: StackClient<'_>, options: &DeployOptions) -> anyhow::Result<Stack> {
    let project = project_of(options)?;
    ensure!(
        !pontoon_compose::has_compose_file(&project, &LocalFiles)?
            || options.app == AppOptions::default(),
        ONLY_FOR_APPS
    );
    let present = client.find().await?.unwrap_or_default().spec;
    if let Some(git) = &present.git {
        output::note(&format!(
            "warning: {} follows {}, whose next commit replaces this version",
            client.name, git.url
        ));
    }

    let mut earlier = present.version;
    earlier.variables.extend(options.env.clone());
    configure(&mut earlier.app, &options.app);
    let source = Source {
        stack: &client.id(),
        tree: &SourceTree::Local,
        options: &project,
        earlier: &earlier,
    };
    let mut builder =
        ClusterBuilder { client, ignores_cache: options.no_cache, pulls: options.pull };
    let mut version = source.build(&mut builder).await.map_err(anyhow::Error::msg)?;
    version.commit = pontoon_git::head(&project.directory).unwrap_or_default();

    if !options.no_registry_auth {
        let images = pontoon_compose::load_kept(&client.id(), &version)?.pulled_images();
        registry::store_own_logins(client.cluster, client.namespace, &images).await;
    }

    let request = new_request();
    let replace = |stack: &mut Stack| {
        let spec = &mut stack.spec;
        // Others may have changed them during the build.
        spec.version = version.inheriting(&spec.version);
        (spec.request, spec.rollback_to) = (request.clone(), None);
        apply_options(spec, options);
        Ok(())
    };
    client.change(replace).await
}

struct ClusterBuilder<'c> {
    client: StackClient<'c>,
    ignores_cache: bool,
    pulls: bool,
}

impl SourceBuilder for ClusterBuilder<'_> {
    fn note(&mut self, text: &str) {
        output::note(text);
    }

    fn build(&mut self, mut wanted: LocalBuild) -> BoxFuture<'_, Result<BuildSummary, String>> {
        wanted.order.ignores_cache |= self.ignores_cache;
        wanted.order.pulls |= self.pulls;
        Box::pin(async move {
            let built = async {
                build::order(
                    build::connect_to_manager(
                        self.client.cluster,
                        self.client.namespace,
                        self.client.name,
                    )
                    .await?,
                    wanted,
                )
                .await
            };
            built.await.map_err(|error| format!("{error:#}"))
        })
    }
}

/// Has the stack follow a branch.
async fn follow(
    client: StackClient<'_>,
    options: &DeployOptions,
    url: &str,
) -> anyhow::Result<Stack> {
    let (given, request) = (&options.repository, new_request());
    let StackSpec { git: present, version, .. } = client.find().await?.unwrap_or_default().spec;
    let has_compose_file = version.has_source() && version.app.is_none();
    ensure!(!has_compose_file || options.app == AppOptions::default(), ONLY_FOR_APPS);
    // The credentials of one repository are not sent to another.
    let same = present.filter(|git| git.url == url).unwrap_or_default();

    let credentials = credentials(given)?;
    let secrets = format!("{NAMESPACES}/{}/secrets", client.namespace);
    let mut secret_name = same.secret_name.clone();
    let is_ssh = GitSource { url: url.to_owned(), ..same.clone() }.ssh_authority().is_some();
    ensure!(
        !is_ssh || !secret_name.is_empty() || given.git_key_file.is_some(),
        "{url} is read over SSH; name a key for it with --git-key-file"
    );

    let is_new = secret_name.is_empty() && !credentials.is_empty();
    if is_new {
        secret_name = format!("{}-git-{request:.6}", client.name.replace('_', "-"));
        let secret = json!({"metadata": {"name": secret_name}, "stringData": credentials});
        client.cluster.post(&secrets, &secret).await.context(NEEDS_EDIT)?;
    } else if !credentials.is_empty() {
        client
            .cluster
            .merge(&format!("{secrets}/{secret_name}"), &json!({ "stringData": credentials }))
            .await?;
    }

    let git = GitSource {
        url: url.to_owned(),
        secret_name: secret_name.clone(),
        request,
        ..with_options(same, version.app, options)
    };
    let follow = |stack: &mut Stack| {
        stack.spec.git = Some(git.clone());
        apply_options(&mut stack.spec, options);
        Ok(())
    };
    let stack = client.change(follow).await;

    if is_new {
        let path = format!("{secrets}/{secret_name}");
        match &stack {
            Ok(stack) => drop(client.cluster.merge(&path, &owned_by(stack)).await?),
            Err(_) => drop(client.cluster.call(Method::DELETE, &path, None).await),
        }
    }
    if let (Ok(_), Some(Value::String(secret))) = (&stack, credentials.get(KEY_WEBHOOK)) {
        let path = webhook_path(&client.id());
        output::note(&format!(
            "webhook: https://HOST{path}, where HOST is the page's, or a manager with port 6443"
        ));
        if given.webhook {
            output::note(&format!("secret of the webhook: {secret}"));
        }
    }
    stack
}

/// The settings of a repository after the options. `app` is that of the present version.
fn with_options(
    mut git: GitSource,
    app: Option<AppSettings>,
    options: &DeployOptions,
) -> GitSource {
    let text = |path: &PathBuf| path.to_string_lossy().into_owned();
    let lists = [
        (&mut git.compose_files, options.file.iter().map(text).collect()),
        (&mut git.env_files, options.env_file.iter().map(text).collect()),
        (&mut git.profiles, options.profile.clone()),
    ];
    for (list, given) in lists.into_iter().filter(|(_, given)| !given.is_empty()) {
        *list = given;
    }

    git.branch = options.repository.branch.clone().unwrap_or(git.branch);
    git.directory = options.directory.as_ref().map_or(git.directory, text);
    git.poll_seconds = options.repository.poll.or(git.poll_seconds);
    git.app = git.app.or(app);
    configure(&mut git.app, &options.app);
    git
}

/// The patch by which an object is deleted together with a stack.
fn owned_by(stack: &Stack) -> Value {
    let (name, uid) = (&stack.metadata.name, &stack.metadata.uid);
    let owner =
        json!({"apiVersion": STACKS.api_version(), "kind": STACKS.kind, "name": name, "uid": uid});
    json!({"metadata": {"ownerReferences": [owner]}})
}

/// What the options add to the repository's Secret.
fn credentials(options: &GitOptions) -> anyhow::Result<Map<String, Value>> {
    let read = |path: &PathBuf| {
        let text = match path == Path::new("-") {
            true => std::io::read_to_string(std::io::stdin()),
            false => std::fs::read_to_string(path),
        };
        text.with_context(|| format!("read {}", path.display()))
    };
    let generated = options.webhook.then(|| new_request() + &new_request());
    let values = [
        (KEY_USERNAME, options.git_user.clone()),
        (KEY_PASSWORD, options.git_token_file.as_ref().map(read).transpose()?),
        (KEY_CA, options.git_ca.as_ref().map(read).transpose()?),
        (KEY_SSH_KEY, options.git_key_file.as_ref().map(read).transpose()?),
        (KEY_KNOWN_HOSTS, options.git_known_hosts.as_ref().map(read).transpose()?),
        (KEY_WEBHOOK, options.webhook_secret_file.as_ref().map(read).transpose()?.or(generated)),
    ];
    Ok(values
        .into_iter()
        .filter_map(|(key, value)| Some((key.to_owned(), json!(value?))))
        .collect())
}
