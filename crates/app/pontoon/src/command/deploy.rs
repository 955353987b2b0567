//! `pontoon deploy`: makes a version of a stack from a directory or an image, or has the stack follow
//! a branch.

pub(super) mod git;
mod settings;

use std::path::Path;

use anyhow::{Context, anyhow, bail, ensure};
use futures::future::BoxFuture;
use pontoon_builder::{BuildSummary, LocalBuild};
use pontoon_compose::{LocalFiles, ProjectOptions};
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::resource::STACKS;
use pontoon_model::stack::{AppSettings, ProjectOrigin, Stack, StackSpec, StackVersion};
use pontoon_stacks::{Source, SourceBuilder, SourceTree};
use serde_json::json;

use super::stack::client::{StackClient, new_request};
use super::stack::plan::Deployer;
use super::stack::{grants, wait};
use super::{build, registry};
use crate::cli::{AppOptions, DeployOptions, Global};
use crate::client::{DaemonClient, is_not_found};
use crate::output;

const ONLY_FOR_APPS: &str = "--host, --port, --publish, --replicas, --pre-deploy, --target and \
    --volume are for a project without a Compose file; write `x-ports`, `ports`, `deploy.replicas`, \
    `x-pre_deploy`, `build.target` or `volumes` there";
const NAMESPACES: &str = "/api/v1/namespaces";

pub(super) async fn run(global: &Global, options: DeployOptions) -> anyhow::Result<()> {
    if let Some(path) = options.file.iter().find(|path| is_dockerfile(path)) {
        bail!("--file takes a Compose file; use --dockerfile {}", path.display());
    }
    let name = name(&options)?;
    if let Some(why) = (STACKS.validate_name)(&name).first() {
        return Err(anyhow!("the name {name:?} {why}; choose another with --name"));
    }
    let cluster = &DaemonClient::choose(global, &options.cluster).await?;
    let client = StackClient { cluster, namespace: &options.namespace.namespace, name: &name };
    create_namespace(client, options.plan.dry_run).await?;

    let deployer = Deployer { client, options: options.plan, output: global.output };
    let written = match (&options.repository.git, &options.template) {
        (Some(url), _) => git::follow(deployer, &options, url).await?,
        (None, Some(template)) => super::template::deploy(deployer, &options, template).await?,
        (None, None) => send(deployer, &options).await?,
    };
    let Some(stack) = written else { return Ok(()) };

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

fn is_dockerfile(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    let has_part = |parts: &[&str]| name.split(['.', '-', '_']).any(|part| parts.contains(&part));
    has_part(&["dockerfile", "containerfile"]) && !has_part(&["yaml", "yml", "json"])
}

/// Creates the stack's namespace if it is missing. Whoever may not look it up learns that later.
async fn create_namespace(client: StackClient<'_>, is_dry_run: bool) -> anyhow::Result<()> {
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

    ensure!(!is_dry_run, "a dry run needs its namespace; run `kubectl create namespace {name}`");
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
    let remote = options.repository.git.as_deref().or(options.app.image.as_deref().map(repository));
    Ok(match (options.name.as_ref().or(options.template.as_ref()), remote) {
        (Some(name), _) => name.clone(),
        (None, None) => pontoon_compose::kept_name(&project_of(options)?, &LocalFiles)?,
        (None, Some(url)) => {
            let last = url.trim_end_matches('/').rsplit(['/', ':']).next().unwrap_or_default();
            last.trim_end_matches(".git").to_lowercase().replace('.', "-")
        }
    })
}

/// The name of an image without its tag and digest.
fn repository(image: &str) -> &str {
    let name = image.split_once('@').map_or(image, |(name, _)| name);
    name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(name, |(name, _)| name)
}

/// Makes a directory or an image the stack's version. `None` after a dry run.
async fn send(deployer: Deployer<'_>, options: &DeployOptions) -> anyhow::Result<Option<Stack>> {
    let client = deployer.client;
    let present = client.find().await?.unwrap_or_default().spec;
    if let Some(git) = &present.git {
        output::note(&format!(
            "warning: {} follows {}, whose next commit replaces this version",
            client.name, git.url
        ));
    }

    let version = make_version(client, present.version, options).await?;
    if !options.no_registry_auth && !options.plan.dry_run {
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
    deployer.submit(replace).await
}

/// Reads the project with the settings of the earlier version, and builds its images.
async fn make_version(
    client: StackClient<'_>,
    mut earlier: StackVersion,
    options: &DeployOptions,
) -> anyhow::Result<StackVersion> {
    let mut project = project_of(options)?;
    settings::update_version(&mut earlier, options);
    settings::inherit(&mut project, &earlier, options)?;
    let is_app = earlier.app.as_ref().is_some_and(AppSettings::names_source)
        || !pontoon_compose::has_compose_file(&project, &LocalFiles)?;
    ensure!(is_app || options.app == AppOptions::default(), ONLY_FOR_APPS);

    let image =
        earlier.app.as_ref().map(|app| repository(&app.image)).filter(|name| !name.is_empty());
    let is_ambiguous = image.is_some()
        && options.app.image.is_none()
        && pontoon_compose::has_compose_file(&project, &LocalFiles).is_ok();
    ensure!(
        !is_ambiguous,
        "{} runs an image, and this directory has a project; add `.` to deploy that, or --image",
        client.name
    );

    let head =
        pontoon_git::head(&project.directory).filter(|_| image.is_none()).unwrap_or_default();
    let source = Source {
        stack: &client.id(),
        tree: &SourceTree::Local,
        options: &project,
        earlier: &earlier,
        commit: &head.id,
    };
    let mut builder =
        ClusterBuilder { client, ignores_cache: options.no_cache, pulls: options.pull };
    let version = source.build(&mut builder).await.map_err(anyhow::Error::msg)?;
    ensure!(
        !version.builds.is_empty()
            || (options.build_arg.is_empty() && options.app.target.is_none()),
        "--build-arg and --target are for builds, and {} builds nothing",
        client.name
    );

    for name in version.environment.keys().filter(|name| !project.environment.contains_key(*name)) {
        output::note(&format!(
            "{name} is not set here, and keeps its value; `--reset shell` forgets that"
        ));
    }
    let place = image.map(str::to_owned).or(head.project);
    let place = place.unwrap_or_else(|| project.directory.display().to_string());
    let origin = Some(ProjectOrigin { project: place, branch: head.branch });
    Ok(StackVersion { message: head.subject, origin, ..version })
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
