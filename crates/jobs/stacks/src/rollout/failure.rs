//! Says why a task does not run, with its last output.

use std::time::Duration;

use pontoon_compose::DesiredService;
use pontoon_model::task_runs::UNHEALTHY_SUFFIX;
use pontoon_services::tasks::Task;

use super::progress::has_failed;
use crate::StackHost;

/// How many lines of a task's output are shown. An error may come before a long stack trace.
const LINES_OF_FAILURE: u32 = 30;
pub(super) const LINES_OF_STEP: u32 = 100;
const LINE_CHARS_MAX: usize = 300;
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
    let mut what = match (has_failed(&task.status), port) {
        (true, _) if error.ends_with(UNHEALTHY_SUFFIX) => {
            "failed its health check; if it starts slowly, set `start_period`".to_owned()
        }
        (true, _) => format!("failed: {}", error.trim_start_matches("task: ")),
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

/// The end of a task's output, indented.
pub(super) async fn last_lines(host: &StackHost, task: &Task, count: u32) -> Vec<String> {
    let output = tokio::time::timeout(OUTPUT_TIMEOUT, host.services.last_output(task, count)).await;
    let output = output.unwrap_or_default();
    let shown = |line: &str| format!("  {}", String::from_iter(line.chars().take(LINE_CHARS_MAX)));

    let mut lines = Vec::from_iter(String::from_utf8_lossy(&output).lines().map(shown));
    lines.drain(..lines.len().saturating_sub(count as usize));
    lines
}
