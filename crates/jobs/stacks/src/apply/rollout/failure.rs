//! Says why a task does not run, with its last output.

use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use pontoon_cache::Cache;
use pontoon_compose::DesiredService;
use pontoon_model::conditions::ConditionExt;
use pontoon_model::names::CONDITION_DISK_UNWRITABLE;
use pontoon_model::node_state::{NodeConditionType, NodeExt};
use pontoon_model::task_runs::UNHEALTHY_SUFFIX;
use pontoon_services::tasks::Task;

use super::progress::has_failed;
use crate::read::host::StackHost;

/// How many lines of a task's output are shown. An error may come before a long stack trace.
const LINES_OF_FAILURE: u32 = 30;
pub(super) const LINES_OF_STEP: u32 = 100;
const LINE_CHARS_MAX: usize = 300;
/// How many nodes with disk problems a failure names.
const DISKS_MAX: usize = 3;
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(5);

/// The task has failed, or is still starting after the `timeout`.
pub(super) async fn describe(
    host: &StackHost,
    service: &DesiredService,
    task: &Task,
    timeout: Duration,
) -> String {
    let (error, seconds) = (&task.status.error, timeout.as_secs());
    let port = service.spec.options.ready_port.filter(|port| *port != 0);
    let needs_response = |port: u16| {
        service.spec.routes.iter().any(|route| route.port == port)
            && !service.spec.has_health_check()
    };
    let mut what = match (has_failed(&task.status), port) {
        (true, _) if error.ends_with(UNHEALTHY_SUFFIX) => {
            "failed its health check; if it starts slowly, set `start_period`".to_owned()
        }
        (true, _) => format!("failed: {}", error.trim_start_matches("task: ")),
        (false, Some(port)) if needs_response(port) => format!(
            "is not ready after {seconds} s: it must accept connections at 0.0.0.0:{port}, and \
             respond to an HTTP request, or pass its image's health check if it has one"
        ),
        (false, Some(port)) => format!(
            "is not ready after {seconds} s: it must accept connections at 0.0.0.0:{port}, and \
             pass its health check if it has one"
        ),
        (false, None) => format!("is not healthy after {seconds} s"),
    };
    if !has_failed(&task.status) && !service.sidecars.is_empty() {
        what += " (or a sidecar that shares its network is failing; see `pontoon ps`)";
    }

    let lines = last_lines(host, task, LINES_OF_FAILURE).await;
    if !lines.is_empty() {
        what += &format!(", after printing:\n{}", lines.join("\n"));
    }
    let subject = if service.spec.is_step() { "the pre-deploy command for" } else { "the service" };
    format!("{subject} {} {what}", service.name)
}

/// A line for each node whose disk may explain why these tasks don't run. If a task hasn't been
/// scheduled, that can be any node. An unwritable disk can block an update that has no new tasks.
pub(super) fn disk_problems(cache: &Cache, tasks: &[&Task]) -> String {
    let describe = |node: &Node| {
        node.condition(NodeConditionType::DiskPressure).filter(|it| it.is_true())?;
        let name = node.metadata.name.as_ref()?;
        let has_task = tasks.iter().any(|task| task.node.as_ref().is_none_or(|own| own == name));

        let problem = match node.condition(CONDITION_DISK_UNWRITABLE) {
            Some(condition) if condition.is_true() => "is not writable",
            _ if has_task => "is almost full, or was in the last few minutes",
            _ => return None,
        };
        Some(format!("\nThe disk of node {name} {problem}. For details, run `pontoon problems`."))
    };
    cache.list::<Node>(None).filter_map(|node| describe(node)).take(DISKS_MAX).collect()
}

/// The end of a task's output, indented.
pub(super) async fn last_lines(host: &StackHost, task: &Task, count: u32) -> Vec<String> {
    let output = tokio::time::timeout(OUTPUT_TIMEOUT, host.services.last_output(task, count)).await;
    let output = output.unwrap_or_default();
    let shown = |line: &str| format!("  {}", String::from_iter(line.chars().take(LINE_CHARS_MAX)));

    let mut lines = Vec::from_iter(String::from_utf8_lossy(&output).lines().map(shown));
    lines.drain(..lines.len().saturating_sub(count as usize));
    lines
}
