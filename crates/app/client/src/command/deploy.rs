//! `pontoon deploy`: makes a version of a stack from a directory or an image, or has the stack follow
//! a branch.

mod commits;
mod files;
pub(super) mod git;
mod settings;

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, anyhow, bail, ensure};
use pontoon_build_wire::ANNOTATION_REQUIRED_REGISTRIES;
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::resource::STACKS;
use pontoon_model::stack::{ANNOTATION_LIMITED_WRITER, DeploymentPhase, StackName};
use pontoon_stack_edits::add_grants;
use pontoon_stack_types::plan::DeploymentPlan;
use pontoon_stack_types::requests::VersionOrder;
use pontoon_stack_types::{
    Checkout, RetainedVariables, Stack, StackSpec, StackVersion, image_repository,
};
use serde_json::json;

use self::commits::{Candidate, CommitReview};
use self::files::{confine_root, project_of, scan, share};
use super::namespace_choice::{Subject, choose, read_stack_name};
use super::project::SharedFiles;
use super::stack::client::{StackClient, new_request};
use super::stack::plan::Deployer;
use super::stack::written::Written;
use super::stack::{previews, retained, wait};
use super::{checkout, registry, resolver};
use crate::cli::{AppOptions, DeployOptions, Global, KeptOption};
use crate::client::Whole;
use crate::client::pin::pinned_context;
use crate::client::{DaemonClient, is_not_found};
use crate::output;

const NAMESPACES: &str = "/api/v1/namespaces";

pub(super) async fn run(global: &Global, mut options: DeployOptions) -> anyhow::Result<()> {
    if let Some(path) = options.file.iter().find(|path| is_dockerfile(path)) {
        bail!("--file takes a Compose file; use --dockerfile {}", path.display());
    }

    // With --git, the directory is in the repository.
    if options.repository.git.is_none() {
        let directory = options.project_directory();
        // As with other fields, the last file that has a pin wins.
        let files = || options.file.iter().map(|file| directory.join(file));
        let file =
            files().rfind(|file| !matches!(pinned_context(file), Ok(None))).or(files().next());
        options.cluster.project = Some(file.unwrap_or_else(|| directory.to_owned()));
    }
    let cluster = &DaemonClient::choose(global, &options.cluster).await?;
    cluster.announce();

    let files = &mut SharedFiles::none(cluster);
    // The name is read without `--env` and the stored options, which can select other files.
    files.check_context(false);
    let mut name = name(cluster, files, &options).await?;
    files.check_context(true);
    if let Some(why) = (STACKS.validate_name)(&name).first() {
        return Err(anyhow!("the name {name:?} {why}; choose another with --stack"));
    }
    let namespace = choose(cluster, &options.namespace, Subject::Stack(&name)).await?;
    let id = StackName::new(&namespace, &name);
    let lacks_namespace = lacks_namespace(cluster, &id.namespace).await;
    if lacks_namespace || options.preview.is_some() {
        check_context(files, &id, &options).await?;
    }
    if let Some(preview) = &options.preview {
        name = previews::open(cluster, &id, preview, options.plan.dry_run).await?;
    }
    let client = StackClient { cluster, namespace: &namespace, name: &name };
    if lacks_namespace {
        create_namespace(client, options.plan.dry_run).await?;
    }

    let names = [&options.name, &options.preview, &options.template, &options.app.image];
    let is_implied = names.iter().all(|name| name.is_none());
    let deployer = Deployer::new(client, options.plan, global.output).implied(is_implied);
    let written = match (&options.repository.git, &options.template) {
        (Some(url), _) => git::follow(deployer, &options, url).await?.map(Written::without_version),
        (None, Some(template)) => super::template::deploy(deployer, &options, template).await?,
        (None, None) => send(deployer, files, &options).await?,
    };
    let Some(written) = written else { return Ok(()) };

    if options.detach {
        let text =
            format!("{name} is being deployed; see `pontoon stack history {}`", client.argument());
        return output::print_result(global.output, &json!({ "stack": name }), &text);
    }
    let is_commit = options.repository.git.is_some();
    match (options.no_site_check, is_commit) {
        (false, _) => wait::for_sites(client, &written, is_commit, None, global.output).await,
        (true, true) => wait::for_commit(client, &written.stack, global.output).await,
        (true, false) => wait::for_version(client, &written, global.output).await,
    }
}

fn is_dockerfile(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    let has_part = |parts: &[&str]| name.split(['.', '-', '_']).any(|part| parts.contains(&part));
    has_part(&["dockerfile", "containerfile"]) && !has_part(&["yaml", "yml", "json"])
}

/// Checks the project's `x-context` ahead of the writes that come before its version is made.
async fn check_context(
    files: &mut SharedFiles<'_>,
    stack: &StackName,
    options: &DeployOptions,
) -> anyhow::Result<()> {
    let other_sources = [&options.repository.git, &options.template, &options.app.image];
    // If the deployment needs a directory that cannot be shared, it says so later.
    if other_sources.iter().all(|source| source.is_none()) && share(files, options, true).is_ok() {
        scan(files, stack, options).await?;
    }
    Ok(())
}

/// A user who may not look up the namespace learns later that it is missing.
pub(super) async fn lacks_namespace(cluster: &DaemonClient, name: &str) -> bool {
    let path = format!("{NAMESPACES}/{name}");
    name != NAMESPACE_DEFAULT && cluster.get(&path).await.is_err_and(|error| is_not_found(&error))
}

pub(super) async fn create_namespace(
    client: StackClient<'_>,
    is_dry_run: bool,
) -> anyhow::Result<()> {
    let name = client.namespace;
    ensure!(
        !is_dry_run,
        "a dry run needs an existing namespace; create the namespace with `kubectl create \
         namespace {name}`, or deploy without --dry-run"
    );
    let created = client.cluster.post(NAMESPACES, &json!({"metadata": {"name": name}})).await;
    created.with_context(|| format!("create the namespace {name}"))?;
    output::note(&format!("created namespace {name}"));
    Ok(())
}

/// Sets what the options say for all sources of a stack.
pub(super) fn apply_options(spec: &mut StackSpec, options: &DeployOptions) {
    spec.version.variables.extend(options.env.clone());
    spec.timeout_seconds = options.timeout.or(spec.timeout_seconds);
    add_grants(spec, &options.grant);
}

async fn name(
    cluster: &DaemonClient,
    files: &mut SharedFiles<'_>,
    options: &DeployOptions,
) -> anyhow::Result<String> {
    let remote =
        options.repository.git.as_deref().or(options.app.image.as_deref().map(image_repository));
    Ok(match (options.name.as_ref().or(options.template.as_ref()), remote) {
        (Some(name), _) => name.clone(),
        (None, None) => {
            let project = project_of(options)?;
            share(files, options, true)?;
            let read = async |namespace: &str| files.stack_name(namespace, project.clone()).await;
            read_stack_name(cluster, &options.namespace, read).await?
        }
        (None, Some(url)) => {
            let last = url.trim_end_matches('/').rsplit(['/', ':']).next().unwrap_or_default();
            last.trim_end_matches(".git").to_lowercase().replace('.', "-")
        }
    })
}

/// Makes a directory or an image the stack's version. `None` after a dry run.
async fn send(
    deployer: Deployer<'_>,
    files: &mut SharedFiles<'_>,
    options: &DeployOptions,
) -> anyhow::Result<Option<Written>> {
    let client = deployer.client;
    let present = client.find_whole().await?.unwrap_or_default();
    if let Some(git) = &present.known.spec.git {
        output::note(&format!(
            "warning: {} deploys from {}, so the next commit replaces this version",
            client.name, git.url
        ));
    }

    let version = make_version(deployer, files, &present, options).await;
    if version.is_err() && options.preview.is_some() && !present.known.spec.version.has_source() {
        let stack = client.argument();
        output::note(&format!("the preview is empty; remove it with `pontoon stack rm {stack}`"));
    }

    let NewVersion { version, supplied_logins, found } = version?;
    let required =
        required_registries(supplied_logins, options.app.image.as_deref(), options.plan.dry_run);
    let request = new_request();
    let replace = |stack: &mut Stack| {
        // A preview that has ended would come back as an ordinary stack, without its isolation.
        let was_preview = options.preview.is_some() || present.known.preview().is_some();
        ensure!(
            !was_preview || stack.preview().is_some(),
            "the preview {} was removed while this command was running; nothing was deployed",
            client.name
        );

        let annotations = stack.metadata.annotations.get_or_insert_default();
        annotations.insert(ANNOTATION_REQUIRED_REGISTRIES.to_owned(), required.clone());

        let spec = &mut stack.spec;
        // Others may have changed them during the build.
        spec.version = version.known.inheriting(&spec.version);
        (spec.request, spec.rollback_to) = (request.clone(), None);
        apply_options(spec, options);
        Ok(())
    };
    deployer.submit_reviewed(&version, replace, found).await
}

/// The registries that fail the deploy if they deny access to a tag that the stack already runs.
/// A dry run has none, because it doesn't save the credentials that the real deploy would use.
fn required_registries(
    mut supplied_logins: BTreeSet<String>,
    image: Option<&str>,
    is_dry_run: bool,
) -> String {
    supplied_logins.extend(image.filter(|_| !is_dry_run).and_then(registry::of_image));
    Vec::from_iter(supplied_logins).join(",")
}

struct NewVersion {
    version: Whole<StackVersion>,
    /// The registries for which this deploy has supplied the credentials.
    supplied_logins: BTreeSet<String>,
    /// What the checks of its commit add to the plan.
    found: DeploymentPlan,
}

/// Has the manager read the project with the settings of the present version, and build its images.
async fn make_version(
    deployer: Deployer<'_>,
    files: &mut SharedFiles<'_>,
    stack: &Whole<Stack>,
    options: &DeployOptions,
) -> anyhow::Result<NewVersion> {
    let client = deployer.client;
    let present = stack.version();
    let mut project = project_of(options)?;
    let mut earlier = present.known.clone();
    if let Some(running) = rolled_back_to(client, &stack.known).await? {
        settings::discard_failed_sizes(&mut earlier, &running, options);
    }
    settings::update_version(&mut earlier, options);
    settings::inherit(&mut project, &earlier, options)?;

    let image = earlier
        .app
        .as_ref()
        .map(|app| image_repository(&app.image))
        .filter(|name| !name.is_empty());
    ensure!(
        image.is_some() || options.app.args.is_empty(),
        "arguments after -- only apply to --image; set `command` in your Compose file, or CMD in \
         your Dockerfile"
    );
    if image.is_some() && options.app.image.is_none() {
        ensure!(
            resolver::directory_stack(client.cluster, client.namespace).await?.is_none(),
            "{} runs a prebuilt image, but this directory has a project. Add `.` to deploy the \
             directory, or pass --image to keep using an image",
            client.name
        );
    }
    let keeps_env_files = options.env_file.is_empty() && !project.env_files.is_empty();
    share(files, options, image.is_none() || keeps_env_files)?;

    let candidate = match image {
        Some(image) => Candidate::of_image(image),
        None => Candidate::read(options.project_directory(), &project.directory),
    };
    let is_project = image.is_none();
    let mut review = CommitReview::new(deployer, options);
    review.check_directory(&stack.known, &candidate).await?;
    let restored =
        restore_variables(client, &stack.known, &candidate, options, &mut earlier).await?;

    let order = VersionOrder {
        project,
        earlier: present.edited(&earlier),
        commit: candidate.commit(),
        has_app_options: options.app != AppOptions::default(),
        ignores_cache: options.no_cache,
        pulls: options.pull,
        overwrite: options.overwrite.clone(),
    };
    confine_root(files, client, &restored, options, &order, is_project).await?;
    let built = files.order(&client.id(), &order).await?;
    let mut version = Whole::<StackVersion>::new(built.version)?;
    check_version(client.name, &version.known, options)?;
    // Someone else may have deployed during the build.
    let found = review.check_directory(&stack.known, &candidate).await?;

    let mut supplied_logins = BTreeSet::new();
    // A preview must not replace the logins with which its parent pulls.
    if !options.no_registry_auth && !options.plan.dry_run && earlier.preview.is_none() {
        let (cluster, images) = (client.cluster, &built.pulled_images);
        supplied_logins =
            registry::store_own_logins(cluster, client.namespace, images, &files.local).await;
    }

    // An image only comes from a checkout if it uses an env file there.
    let checkout = (is_project || !built.env_files.is_empty()).then(|| Checkout {
        symlinks: files.local.symlinks().clone(),
        ..checkout::describe(options.project_directory(), &built.env_files)
    });
    candidate.record(&mut version.known, checkout);
    Ok(NewVersion { version, supplied_logins, found })
}

/// The version that runs, if the last deployment was rolled back.
async fn rolled_back_to(
    client: StackClient<'_>,
    stack: &Stack,
) -> anyhow::Result<Option<StackVersion>> {
    if stack.status.phase != Some(DeploymentPhase::RolledBack) {
        return Ok(None);
    }
    Ok(client.deployment(stack.status.current).await?.map(|running| running.spec.version))
}

/// Lets the project be read with the variables that it had before its stack was removed. The
/// manager adds them to the stack itself. Returns the stack with the user who may have set them.
async fn restore_variables(
    client: StackClient<'_>,
    stack: &Stack,
    candidate: &Candidate,
    options: &DeployOptions,
    earlier: &mut StackVersion,
) -> anyhow::Result<Stack> {
    let mut stack = stack.clone();
    let origin = earlier.origin.as_ref();
    if earlier.preview.is_some() || origin.is_some_and(|it| it.project == candidate.project) {
        return Ok(stack);
    }
    let all = retained::read(client).await?;
    if let Some(retained) = RetainedVariables::for_project(&all, &candidate.project) {
        retained.add_variables(earlier);
        if !options.reset.contains(&KeptOption::Shell) {
            retained.add_shell_variables(earlier);
        }
        let writer = retained.limited_writer.clone();
        let annotations = stack.metadata.annotations.get_or_insert_default();
        annotations.extend(writer.map(|user| (ANNOTATION_LIMITED_WRITER.to_owned(), user)));
    }
    Ok(stack)
}

/// Refuses options that had no effect, and names the variables that an earlier shell has left.
fn check_version(
    stack: &str,
    version: &StackVersion,
    options: &DeployOptions,
) -> anyhow::Result<()> {
    ensure!(
        !version.builds.is_empty()
            || (options.build_arg.is_empty() && options.app.target.is_none()),
        "--build-arg and --target only apply to builds, and {stack} has no images to build; \
         remove these options"
    );

    // A manager of the previous release drops them.
    let has_arguments = version.app.as_ref().is_some_and(|app| !app.args.is_empty());
    ensure!(
        has_arguments || options.app.args.is_empty(),
        "this cluster is too old for arguments after --; upgrade it, or set `command` in a \
         Compose file"
    );

    let has_limits = version.app.as_ref().is_some_and(|app| !app.limits.is_empty());
    ensure!(
        has_limits || (options.app.memory.is_none() && options.app.cpus.is_none()),
        "this cluster is too old for --memory and --cpus; upgrade it, or set `mem_limit` and \
         `cpus` in a Compose file"
    );

    for name in version.environment.keys().filter(|name| std::env::var(name).is_err()) {
        output::note(&format!(
            "{name} is not set in your shell, so it keeps its previous value; use `--reset shell` \
             to clear it"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deploy_requires_the_registries_of_its_logins_and_its_image() {
        let logins = BTreeSet::from(["r.test".to_owned()]);
        assert_eq!(required_registries(logins.clone(), None, false), "r.test");
        assert_eq!(required_registries(logins, Some("team/app:1"), false), "docker.io,r.test");
        assert_eq!(required_registries(BTreeSet::new(), Some("team/app:1"), true), "");
    }
}
