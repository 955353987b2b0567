//! Saves the SQLite databases and uploads that an app with a generated image has in its container.
//!
//! A deployment that would end such a container [moves](move_to_volumes) the files to a volume, or
//! is refused. The volume belongs to the running service rather than to a version, so later
//! deployments and rollbacks [keep] it. See [`pontoon_mounts::app_files`] for the node's part.

mod layout;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::Cache;
use pontoon_compose::{DesiredService, DesiredStack};
use pontoon_docker_types::app::AppService;
use pontoon_model::docker_volumes::has_run;
use pontoon_model::node_state::NodeExt;
use pontoon_model::pod_state::PodExt;
use pontoon_mounts::app_files::{APP_FILES_PATH, AppFiles};
use pontoon_recipe::{DatabaseMode, VARIABLE_DATABASE};
use pontoon_services::mounted::tasks;
use pontoon_services::{UpdateEffect, effect, named};
use pontoon_stack_types::{StackDeployment, StackVersion};
use tokio::time::{Instant, sleep};

pub(crate) use self::layout::{keep, moved_files, volume_at};
use self::layout::{mode_of, variable};
use crate::plan::volumes::groups;
use crate::read::history;
use crate::read::host::StackHost;
use crate::shared::lines::list;
use crate::shared::workloads::{present_spec, present_specs};

/// How long a node may take to search a container.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(20);
/// For how long a node is asked again, because its daemon may be restarting.
const RETRY_TIME: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The recipes whose images have no program of the user's, and the name for no recipe.
const WITHOUT_DATA: [&str; 2] = ["static", ""];

/// A running service whose containers may have data.
struct Candidate {
    spec: AppService,
    tasks: Vec<Arc<Pod>>,
}

/// Gives a volume to each service whose data would end with its container. The images must be
/// pinned. Returns notices.
///
/// # Errors
/// If data would be lost, or a node can't tell. The message has the next step.
pub(crate) async fn move_to_volumes(
    host: &StackHost,
    desired: &mut DesiredStack,
    version: &StackVersion,
    history: &[StackDeployment],
) -> Result<Vec<String>, String> {
    let Some(running) = history::current(history) else { return Ok(Vec::new()) };
    let mut ending = candidates(desired, &running.spec.version, version, &host.view.read());
    ending.retain(|candidate| is_ending(desired, &candidate.spec, &host.view.read()));

    let mut notices = Vec::new();
    for candidate in &ending {
        if let Some(files) = candidate.files(host).await? {
            notices.push(layout::add_move(desired, version, candidate, &files, &host.view.read())?);
        }
    }
    if !notices.is_empty() {
        groups::label(desired);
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
        if let Some(files) = candidate.files(host).await? {
            return Err(format!(
                "{} would lose {}; {}",
                candidate.spec.name,
                list(files.paths()),
                restart_advice(desired)
            ));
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
        if spec.is_job() || WITHOUT_DATA.contains(&build.recipe.as_str()) {
            return None;
        }
        // Such an image already puts the data where it's kept.
        let is_placed = match mode_of(&spec, desired, running, cache) {
            _ if moved_files(&spec).is_some() => false,
            Some(DatabaseMode::Server) => true,
            Some(DatabaseMode::Sqlite) => spec.mounts().next().is_some(),
            Some(DatabaseMode::Temporary) | None => false,
        };
        let new = successor(desired, &spec).map_or(&spec, |new| &new.spec);
        if is_placed || mode_of(new, desired, version, cache) == Some(DatabaseMode::Temporary) {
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
        Some(Candidate { spec, tasks })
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
    /// The data of the first replica that has any.
    async fn files(&self, host: &StackHost) -> Result<Option<AppFiles>, String> {
        for task in &self.tasks {
            let files = self.files_of(host, task).await?;
            if !files.is_empty() {
                return Ok(Some(files));
            }
        }
        Ok(None)
    }

    async fn files_of(&self, host: &StackHost, task: &Pod) -> Result<AppFiles, String> {
        let node = task.node_name().unwrap_or_default();
        let path = format!("{APP_FILES_PATH}{}", task.metadata.uid.as_deref().unwrap_or_default());
        let deadline = Instant::now() + RETRY_TIME;
        let problem = loop {
            match host.volumes.dialer.get(node, &path, SEARCH_TIMEOUT).await {
                Ok(files) => return Ok(files),
                Err(error) if error.status == http::StatusCode::NOT_FOUND.as_u16() => {
                    break "it runs an earlier release; upgrade that node first".to_owned();
                }
                Err(error) if Instant::now() >= deadline => {
                    break format!("{}; see `pontoon status`, and try again", error.message);
                }
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        };
        Err(format!(
            "{} may have SQLite files or uploads in its container, but the node {node} can't \
             check that: {problem}. {}",
            self.spec.name,
            opt_out()
        ))
    }
}

/// Refuses a new `DATABASE_URL` for an app with SQLite data, which may switch to that database.
fn check_database(
    desired: &DesiredStack,
    service: &DesiredService,
    version: &StackVersion,
    cache: &Cache,
) -> Result<(), String> {
    let moved = moved_files(&service.spec).filter(|moved| moved.framework.is_some());
    let Some(moved) = moved.filter(|moved| !moved.databases.is_empty()) else { return Ok(()) };
    let has_server = |spec: &AppService| {
        let url = variable(spec, "DATABASE_URL", desired, cache).unwrap_or_default();
        url.contains("://") && !url.starts_with("sqlite")
    };
    let old = present_spec(&desired.name.namespace, &service.spec.name, cache);
    if old.is_none_or(|old| has_server(&old))
        || !has_server(&service.spec)
        || mode_of(&service.spec, desired, version, cache).is_some()
    {
        return Ok(());
    }
    Err(format!(
        "{} has its data in {}, and DATABASE_URL could switch it to an empty database; first deploy \
         with the variable {VARIABLE_DATABASE}=sqlite, so that it stays on SQLite until you choose \
         {VARIABLE_DATABASE}=server",
        service.spec.name,
        list(&moved.databases)
    ))
}

fn restart_advice(desired: &DesiredStack) -> String {
    let stack = desired.name.argument();
    format!("first run `pontoon restart --stack {stack}`, which moves the files to a volume")
}

fn opt_out() -> String {
    format!("If you don't need the files, set the variable {VARIABLE_DATABASE}=temporary")
}
