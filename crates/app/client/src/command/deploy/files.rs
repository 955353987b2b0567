//! Which local files a deployment may read.
//!
//! Root on a manager may use any path. But a stack's stored variables and options can end up in
//! paths, and a user who can set them can also read the deployed files. If the stack has such a
//! user, the project is first scanned without the stored settings. Outside the project, the
//! deployment then gets only the paths that the scan has used.

use std::path::PathBuf;

use pontoon_model::stack::StackName;
use pontoon_stack_types::previews::Preview;
use pontoon_stack_types::requests::{ProjectChoice, ProjectScan, ScanOrder, VersionOrder};
use pontoon_stack_types::{Stack, StackVersion};
use serde::Deserialize;
use serde_json::json;

use super::settings;
use crate::cli::DeployOptions;
use crate::command::project::{self, SharedFiles, confined_scope};
use crate::command::stack::client::StackClient;

pub(super) fn project_of(options: &DeployOptions) -> anyhow::Result<ProjectChoice> {
    Ok(ProjectChoice {
        files: settings::paths(&options.file).unwrap_or_default(),
        env_files: settings::paths(&options.env_file).unwrap_or_default(),
        profiles: options.profile.clone(),
        ..project::in_directory(options.project_directory())?
    })
}

/// The paths on the command line.
fn named_paths(options: &DeployOptions, has_project: bool) -> Vec<PathBuf> {
    let directory = options.project_directory();
    let mut named = [&options.file[..], &options.env_file].concat();
    if let Some(dockerfile) = &options.app.dockerfile {
        named.extend([dockerfile.into(), format!("{dockerfile}.dockerignore").into()]);
    }
    if !has_project && !options.env_file.is_empty() {
        // Their values can use its variables.
        named.push(".env".into());
    }

    // The manager says which file is missing.
    let named = named.iter().map(|path| directory.join(path)).filter(|path| path.exists());
    named.chain(options.allow_path.iter().cloned()).collect()
}

/// Shares the project, and what the command line names. For an image, the working directory counts
/// as a project only if the stack has kept env files in it.
pub(super) fn share(
    files: &mut SharedFiles<'_>,
    options: &DeployOptions,
    has_project: bool,
) -> anyhow::Result<()> {
    let values = json!({"image": options.app.image, "values": [options.env, options.build_arg]});
    files.local.mention(&values.to_string());

    let project = has_project.then_some(options.project_directory());
    files.share(project, &named_paths(options, has_project))
}

/// Has the manager read the project with only the settings of the command line and the shell.
pub(super) async fn scan(
    files: &mut SharedFiles<'_>,
    stack: &StackName,
    options: &DeployOptions,
) -> anyhow::Result<ProjectScan> {
    let mut settings = StackVersion::default();
    settings::update_version(&mut settings, options);
    // A preview reads no `.env` unless it is named, so neither does its scan.
    settings.preview = options.preview.is_some().then(Preview::default);

    let order = ScanOrder { project: project_of(options)?, settings: json!(settings) };
    files.order(stack, &order).await
}

/// Keeps the settings that another user has stored from choosing root's files. A remote cluster
/// is always confined to the project. `order` has those settings.
pub(super) async fn confine_root(
    files: &mut SharedFiles<'_>,
    client: StackClient<'_>,
    stack: &Stack,
    options: &DeployOptions,
    order: &VersionOrder,
    has_project: bool,
) -> anyhow::Result<()> {
    if client.cluster.is_remote() {
        return Ok(());
    }
    let Some(user) = limited_writer(client, stack).await? else { return Ok(()) };

    // The default files can be those of another stack, such as production's beside staging's.
    files.local.forget_requested_paths();
    let scan = match has_project && !has_stored_selection(order, options)? {
        true => scan(files, &client.id(), options).await?,
        false => ProjectScan::default(),
    };
    let named = named_paths(options, has_project);
    let project = has_project.then_some(options.project_directory());
    // A home directory is never shared as a whole, but the scanned files in it still are.
    let scope = confined_scope(project, &named).or_else(|_| confined_scope(None, &named))?;
    files.local.confine(scope, &scan.build_contexts, &user);
    Ok(())
}

/// Whether stored settings select other Compose files or env files than a scan would load.
fn has_stored_selection(order: &VersionOrder, options: &DeployOptions) -> anyhow::Result<bool> {
    let (own, mut own_settings) = (project_of(options)?, StackVersion::default());
    settings::update_version(&mut own_settings, options);
    let all_settings = StackVersion::deserialize(&order.earlier)?;

    let is_stored =
        |name: &&str| all_settings.variables.get(*name) != own_settings.variables.get(*name);
    Ok((&own.files, &own.env_files) != (&order.project.files, &order.project.env_files)
        || ["COMPOSE_FILE", "COMPOSE_ENV_FILES"].iter().any(is_stored))
}

/// A preview also gets variables and options from its parent.
async fn limited_writer(client: StackClient<'_>, stack: &Stack) -> anyhow::Result<Option<String>> {
    let parent = match stack.preview() {
        Some(preview) => Some(StackClient { name: &preview.parent, ..client }.get().await?),
        None => None,
    };
    Ok(stack.limited_writer().or_else(|| parent.as_ref()?.limited_writer()).map(str::to_owned))
}
