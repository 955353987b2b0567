//! Asks the nodes for the data in a service's containers, and decides what follows if one can't
//! tell. Most services have no such data, so that only stops a deployment if the service's settings
//! point to some, and its container still runs.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use pontoon_model::pod_state::PodExt;
use pontoon_mounts::app_files::{APP_FILES_PATH, AppFiles};
use tokio::time::{Instant, sleep};

use super::layout::is_within;
use super::{Candidate, opt_out};
use crate::plan::lost_nodes::Outage;
use crate::read::host::StackHost;

/// How long a node may take to search a container.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(20);
/// For how long a node is asked again, because its daemon may be restarting.
const RETRY_TIME: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Variables of Django, Rails and Laravel, which use SQLite by default.
const FRAMEWORK_VARIABLES: [&str; 3] = ["DJANGO_SETTINGS_MODULE", "RAILS_ENV", "APP_KEY"];

/// What the nodes say about a service.
pub(super) enum Finding {
    Nothing,
    /// The data of the first replica that has any.
    Files(AppFiles),
    Unknown(Unchecked),
}

/// A container that its node hasn't searched.
pub(super) struct Unchecked {
    pub node: String,
    /// With the next step. `None` if the node is lost, so that its replica is replaced in any case.
    pub problem: Option<String>,
    /// Whether the node has seen data, or more files than it could search.
    pub has_files: bool,
}

impl Candidate {
    pub(super) async fn search(&self, host: &StackHost) -> Finding {
        let mut searches = Vec::new();
        for task in &self.tasks {
            searches.push(files_of(host, task));
        }

        let mut finding = Finding::Nothing;
        for result in join_all(searches).await {
            match result {
                Ok(files) if files.is_empty() => {}
                Ok(files) => return Finding::Files(files),
                Err(_) if matches!(&finding, Finding::Unknown(earlier) if earlier.has_files) => {}
                Err(unchecked) => finding = Finding::Unknown(unchecked),
            }
        }
        finding
    }
}

async fn files_of(host: &StackHost, task: &Pod) -> Result<AppFiles, Unchecked> {
    let node = task.node_name().unwrap_or_default();
    let path = format!("{APP_FILES_PATH}{}", task.metadata.uid.as_deref().unwrap_or_default());
    let deadline = Instant::now() + RETRY_TIME;
    let mut has_files = false;
    let problem = loop {
        let result = tokio::select! {
            biased;
            problem = until_down(host, node, deadline) => break problem,
            result = host.volumes.dialer.get::<AppFiles>(node, &path, SEARCH_TIMEOUT) => result,
        };
        match result {
            Ok(files) => return Ok(files),
            Err(_) if has_ended(host, task) => return Ok(AppFiles::default()),
            Err(error) if error.status == http::StatusCode::NOT_FOUND.as_u16() => {
                break Some("it runs an earlier release, and needs an upgrade".to_owned());
            }
            Err(error) if Instant::now() >= deadline => {
                has_files = error.status == http::StatusCode::CONFLICT.as_u16();
                break Some(format!("{}; see `pontoon status`, and try again", error.message));
            }
            Err(_) => sleep(RETRY_PAUSE).await,
        }
    };
    Err(Unchecked { node: node.to_owned(), problem, has_files })
}

fn has_ended(host: &StackHost, task: &Pod) -> bool {
    let name = task.metadata.name.as_deref().unwrap_or_default();
    let cache = host.view.read();
    cache.get::<Pod>(task.metadata.namespace.as_deref(), name).is_none_or(|pod| !pod.is_active())
}

/// Returns the [problem](Unchecked::problem) once it's no use to wait for a node.
async fn until_down(host: &StackHost, node: &str, deadline: Instant) -> Option<String> {
    loop {
        let outage = Outage::of(node, &host.view.read());
        match outage {
            Some(Outage::NotResponding | Outage::Removed) => return None,
            Some(Outage::DaemonDown) if Instant::now() >= deadline => {
                return Some("its daemon is not responding; see `pontoon status`".to_owned());
            }
            Some(Outage::DaemonDown) | None => sleep(RETRY_PAUSE).await,
        }
    }
}

impl Unchecked {
    /// The warning with which a deployment continues, if any.
    ///
    /// # Errors
    /// If data `is_expected` or was seen, and a later deployment could still save it.
    pub(super) fn allow(&self, service: &str, is_expected: bool) -> Result<Option<String>, String> {
        let node = &self.node;
        match (&self.problem, is_expected || self.has_files) {
            (Some(problem), true) => Err(format!(
                "{service} probably has data in its container, but the node {node} can't \
                 check that: {problem}. {}",
                opt_out()
            )),
            (Some(problem), false) => Ok(Some(format!(
                "any SQLite files and uploads in the container of {service} are discarded, because \
                 the node {node} can't look for them: {problem}"
            ))),
            (None, true) => Ok(Some(format!(
                "{service} starts without the files in its container on the lost node {node}"
            ))),
            (None, false) => Ok(None),
        }
    }
}

/// Whether a container with these variables and mounts probably has a SQLite database of its own.
pub(super) fn expects_database(variables: &BTreeMap<String, String>, mounts: &[String]) -> bool {
    let mut files = variables.values().filter_map(|value| sqlite_path(value)).peekable();
    if files.peek().is_some() {
        // A relative path may lead into any mount.
        let is_mounted = |path: &str| {
            mounts.iter().any(|mount| !path.starts_with('/') || is_within(path, mount))
        };
        return !files.all(is_mounted);
    }

    let names_server = |name: &String| {
        let is_address = ["HOST", "_URL", "_URI"].iter().any(|end| name.ends_with(end));
        is_address
            && ["DATABASE", "DB_", "PG", "POSTGRES", "SQL"].iter().any(|it| name.contains(it))
    };
    mounts.is_empty()
        && FRAMEWORK_VARIABLES.iter().any(|name| variables.contains_key(*name))
        && !variables.keys().any(names_server)
}

/// The file in a value such as `file:/data/app.db` or `sqlite:////data/app.db`.
fn sqlite_path(value: &str) -> Option<&str> {
    let value = value.split('?').next()?;
    let (scheme, path) = value.split_once(':').unwrap_or(("", value));
    let has_extension = [".db", ".sqlite", ".sqlite3"].iter().any(|end| path.ends_with(end));
    let is_file = scheme.starts_with("sqlite") || scheme == "file" || path.starts_with(['/', '.']);
    let is_remote = path.starts_with("//") && !scheme.starts_with("sqlite") && scheme != "file";
    let is_scratch = path.contains("/tmp/") || path.starts_with("/usr/share/");
    (has_extension && is_file && !is_remote && !is_scratch).then_some(path)
}
