//! Saves the SQLite databases and uploads that an app with a built image has in its container.
//!
//! A deployment that would end such a container [moves](move_to_volumes) the files to a volume, or
//! is refused. The volume belongs to the running service rather than to a version, so later
//! deployments and rollbacks [keep] it. See [`pontoon_mounts::app_files`] for the node's part.
//!
//! A service of a Compose file only gets a volume that its file names.

mod layout;
mod obstacles;
mod search;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::Cache;
use pontoon_compose::{DesiredService, DesiredStack};
use pontoon_docker_types::app::AppService;
use pontoon_model::docker_volumes::has_run;
use pontoon_model::node_state::NodeExt;
use pontoon_model::pod_state::PodExt;
use pontoon_mounts::app_files::OWN_DIRECTORY;
use pontoon_recipe::{DatabaseMode, VARIABLE_DATABASE};
use pontoon_services::mounted::tasks;
use pontoon_services::{UpdateEffect, effect, named};
use pontoon_stack_types::{StackDeployment, StackVersion};

use self::layout::{discards_files, follows_mode, mode_of, targets, variable};
pub(crate) use self::layout::{is_handing_over, keep, moved_files, volume_at};
use self::search::{Finding, expects_database};
use crate::plan::changes::variables::of_service;
use crate::plan::volumes::{ImageConfigs, groups};
use crate::read::history;
use crate::read::host::StackHost;
use crate::shared::lines::list;
use crate::shared::workloads::{present_spec, present_specs};

/// The recipe whose images have no program of the user's.
const RECIPE_STATIC: &str = "static";
/// The environment variable that lets the files go. Unlike [`DatabaseMode::Temporary`], it leaves
/// the app on its database.
const VARIABLE_FILES: &str = "PONTOON_CONTAINER_FILES";
const DISCARD: &str = "discard";

/// A running service whose containers may have data.
struct Candidate {
    spec: AppService,
    tasks: Vec<Arc<Pod>>,
    /// Whether its Dockerfile was generated.
    has_recipe: bool,
    mode: Option<DatabaseMode>,
}

/// Gives a volume to each service whose data would end with its container. The images must be
/// pinned. Returns notices.
///
/// # Errors
/// If data would be lost that a later deployment could save. The message has the next step.
pub(crate) async fn move_to_volumes(
    host: &StackHost,
    desired: &mut DesiredStack,
    version: &StackVersion,
    history: &[StackDeployment],
    configs: &ImageConfigs,
) -> Result<Vec<String>, String> {
    let running = history::current(history).filter(|it| !it.spec.version.has_only_databases());
    let Some(running) = running else {
        return Ok(Vec::from_iter(layout::left_behind(desired, version, &host.view.read())));
    };
    let mut ending = candidates(desired, &running.spec.version, version, &host.view.read());
    ending.retain(|candidate| is_ending(desired, &candidate.spec, &host.view.read()));

    let mut searches = Vec::new();
    for candidate in &ending {
        searches.push(candidate.search(host));
    }
    let findings = join_all(searches).await;

    let mut notices = Vec::new();
    for (candidate, finding) in ending.iter().zip(findings) {
        let cache = &host.view.read();
        match finding {
            Finding::Nothing => {}
            Finding::Files(files) => {
                notices.push(layout::add_move(desired, version, candidate, files, cache)?);
                groups::label(desired);
            }
            Finding::Unknown(unchecked) => {
                let is_expected = candidate.expects_data(desired, configs, cache);
                notices.extend(unchecked.allow(&candidate.spec.name, is_expected)?);
            }
        }
    }
    for service in &desired.services {
        check_database(desired, service, version, &host.view.read())?;
    }
    Ok(notices)
}

/// Fails if the running version would lose data by going to sleep.
pub(crate) async fn check_sleep(
    host: &StackHost,
    desired: &DesiredStack,
    version: &StackVersion,
) -> Result<(), String> {
    let all = candidates(desired, version, version, &host.view.read());
    for candidate in &all {
        let name = &candidate.spec.name;
        match candidate.search(host).await {
            Finding::Nothing => {}
            Finding::Files(files) => {
                let advice = move_advice(desired, version);
                return Err(format!("{name} would lose {}; {advice}", list(files.paths())));
            }
            Finding::Unknown(unchecked) => {
                return Err(format!("the node {} can't check {name} for data", unchecked.node));
            }
        }
    }
    Ok(())
}

fn candidates(
    desired: &DesiredStack,
    running: &StackVersion,
    version: &StackVersion,
    cache: &Cache,
) -> Vec<Candidate> {
    if desired.is_preview || running.builds.is_empty() {
        return Vec::new();
    }
    let prefix = format!("{}_", desired.name.name);
    let candidate = |spec: AppService| {
        let (_, build) = running.build_of(spec.name.strip_prefix(&prefix)?)?;
        let new = successor(desired, &spec).map_or(&spec, |new| &new.spec);
        if spec.is_job()
            || build.recipe == RECIPE_STATIC
            || discards_files(new, desired, version, cache)
            || mode_of(new, desired, version, cache) == Some(DatabaseMode::Temporary)
        {
            return None;
        }
        let mut tasks = tasks(&desired.name.namespace, &spec, cache);
        tasks.retain(|task| has_run(task));
        // One failed node must not block a service that runs elsewhere. Its files couldn't be moved.
        let is_up = |task: &Arc<Pod>| {
            task.node_name().and_then(|node| cache.node(node)).is_some_and(|node| node.is_ready())
        };
        if tasks.iter().any(is_up) {
            tasks.retain(is_up);
        }
        let mode = mode_of(&spec, desired, running, cache);
        Some(Candidate { spec, tasks, has_recipe: !build.recipe.is_empty(), mode })
    };
    present_specs(desired, cache).into_iter().filter_map(candidate).collect()
}

fn successor<'d>(desired: &'d DesiredStack, old: &AppService) -> Option<&'d DesiredService> {
    desired.services.iter().find(|new| new.spec.name == old.name)
}

/// Whether the deployment ends all of a service's containers.
fn is_ending(desired: &DesiredStack, old: &AppService, cache: &Cache) -> bool {
    let Some(new) = successor(desired, old) else { return !desired.declared.contains(&old.name) };
    new.spec.mode.tasks_at_once() == Some(0)
        || named(cache, &desired.name.namespace, &old.name)
            .is_some_and(|found| effect(&found, &new.spec, cache) == UpdateEffect::Tasks)
}

impl Candidate {
    /// Whether there is a reason to expect data in a container that couldn't be searched.
    fn expects_data(&self, desired: &DesiredStack, configs: &ImageConfigs, cache: &Cache) -> bool {
        // An earlier attempt has found some.
        if self.tasks.iter().any(|task| is_handing_over(task)) {
            return true;
        }
        if moved_files(&self.spec).is_some() || self.mode == Some(DatabaseMode::Server) {
            return false;
        }

        let image = configs.get(&self.spec.container.config.image);
        let lines = image.into_iter().flat_map(|image| &image.env);
        let pairs = lines.filter_map(|line| line.split_once('='));
        let mut variables =
            BTreeMap::from_iter(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
        for (name, mut values) in of_service(&self.spec, desired, cache) {
            variables.extend(values.pop_last().map(|value| (name, value)));
        }
        expects_database(&variables, &targets(&self.spec))
    }
}

/// Refuses a new `DATABASE_URL` for an app with SQLite data, which may switch to that database.
fn check_database(
    desired: &DesiredStack,
    service: &DesiredService,
    version: &StackVersion,
    cache: &Cache,
) -> Result<(), String> {
    let moved = moved_files(&service.spec).filter(|moved| !moved.databases.is_empty());
    let Some(moved) = moved else { return Ok(()) };
    let has_server = |spec: &AppService| {
        let url = variable(spec, "DATABASE_URL", desired, cache).unwrap_or_default();
        url.contains("://") && !url.starts_with("sqlite")
    };
    let old = present_spec(&desired.name.namespace, &service.spec.name, cache);
    let is_decided = match mode_of(&service.spec, desired, version, cache) {
        Some(DatabaseMode::Sqlite) => follows_mode(&moved, &service.name, version),
        mode => mode.is_some(),
    };
    if is_decided || old.is_none_or(|old| has_server(&old)) || !has_server(&service.spec) {
        return Ok(());
    }

    let advice = match moved.framework {
        Some(_) => format!(
            "first deploy with the variable {VARIABLE_DATABASE}=sqlite, so that it stays on SQLite \
             until you choose {VARIABLE_DATABASE}=server"
        ),
        None => format!(
            "to allow that, first set the variable {VARIABLE_DATABASE}=server. Your rows aren't \
             copied. To add a database under another name, use `pontoon db add --variable NAME`"
        ),
    };
    Err(format!(
        "{} has its data in {}, and DATABASE_URL could switch it to an empty database; {advice}",
        service.spec.name,
        list(&moved.databases)
    ))
}

/// How to move the files without any other change.
fn move_advice(desired: &DesiredStack, version: &StackVersion) -> String {
    if version.app.is_none() {
        return format!(
            "first deploy the service with a new volume at {OWN_DIRECTORY} that only it uses, and \
             without a pre-deploy command"
        );
    }
    let stack = desired.name.argument();
    format!("first run `pontoon restart --stack {stack}`, which moves the files to a volume")
}

fn opt_out() -> String {
    format!("If you don't need the files, set the variable {VARIABLE_FILES}={DISCARD}")
}
