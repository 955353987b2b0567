//! `exec --new`: orders a [one-off task](pontoon_model::one_off), runs it, and removes it.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use http::Method;
use k8s_openapi::api::core::v1::Pod;
use pontoon_backoff::Schedule;
use pontoon_http::percent::encode;
use pontoon_model::conditions::ConditionExt;
use pontoon_model::one_off::{OneOffCommand, REASON_AWAITS_CLIENT, TASKS_PATH};
use pontoon_model::pod_state::{PodConditionType, PodExt};
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::session::{self, PodCommand};
use crate::client::{DaemonClient, is_not_found, is_refusal};
use crate::command::entry::{Target, read_pod};
use crate::output;

const POLLS: Schedule = Schedule::new(Duration::from_millis(20), Duration::from_millis(300));
/// How long a task may take to be ready for its command, and how long an obstacle may last.
const START_TIMEOUT: Duration = Duration::from_mins(10);
const OBSTACLE_TIMEOUT: Duration = Duration::from_secs(20);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(20);
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn run(
    client: &DaemonClient,
    target: &Target,
    mut options: PodCommand,
) -> anyhow::Result<ExitCode> {
    let service = match target {
        Target::Service(service) if target.stack().is_some() => &service.workloads[0],
        _ => bail!(
            "--new only works with services in a stack, and {} is not in a stack",
            options.pod
        ),
    };
    options.pod = create(client, service.name(), &options).await?;
    let path = task_path(&options.namespace, &options.pod);

    let command = async {
        wait_until_prepared(client, &options).await.context("the command was not run")?;
        session::run(client, &options).await
    };
    let leased = async {
        tokio::select! {
            result = command => result,
            Err(error) = renew(client, &path) => Err(error),
        }
    };
    let result = session::until_interrupted(Box::pin(leased)).await;

    // If this fails, the cluster removes the task by itself.
    timeout(REMOVAL_TIMEOUT, client.call(Method::DELETE, &path, None)).await.ok();
    result
}

fn task_path(namespace: &str, name: &str) -> String {
    format!("{TASKS_PATH}{}/{}", encode(namespace), encode(name))
}

/// Returns the name of the pod.
async fn create(
    client: &DaemonClient,
    service: &str,
    options: &PodCommand,
) -> anyhow::Result<String> {
    let (command, stdin, tty) = (options.command.clone(), options.stdin, options.tty);
    let body = json!(OneOffCommand { command, stdin, tty });
    let created = client.post(&task_path(&options.namespace, service), &body).await?;
    Ok(output::text(&created["name"]))
}

/// Renews the lease until the task is gone. Its output may still be on the way then.
async fn renew(client: &DaemonClient, path: &str) -> anyhow::Result<()> {
    loop {
        sleep(RENEWAL_INTERVAL).await;
        let renewal = timeout(RENEWAL_INTERVAL, client.call(Method::PUT, path, None)).await;
        match renewal {
            Ok(Err(error)) if is_not_found(&error) => return Ok(()),
            Ok(Err(error)) if is_refusal(&error) => {
                return Err(error.context("the command was stopped"));
            }
            // A command goes on while the cluster has no leader.
            _ => {}
        }
    }
}

async fn wait_until_prepared(client: &DaemonClient, options: &PodCommand) -> anyhow::Result<()> {
    let name = &options.pod;
    let spinner = output::spinner(format!("starting {name} …"));
    let (begun, mut unhindered_at, mut polls) = (Instant::now(), Instant::now(), 0);
    while begun.elapsed() < START_TIMEOUT {
        match Preparation::of(&read_pod(client, &options.namespace, name).await?) {
            Preparation::Done => return Ok(()),
            Preparation::UnderWay => unhindered_at = Instant::now(),
            Preparation::Hindered(why) if unhindered_at.elapsed() < OBSTACLE_TIMEOUT => {
                spinner.set_message(format!("starting {name}: {why}"));
            }
            Preparation::Hindered(why) | Preparation::Failed(why) => bail!("{why}"),
        }
        sleep(POLLS.delay(polls)).await;
        polls += 1;
    }
    bail!("timed out waiting for {name} to start; see `pontoon problems`")
}

/// How far a task is before its command.
#[derive(Debug, PartialEq, Eq)]
enum Preparation {
    Done,
    UnderWay,
    Hindered(String),
    Failed(String),
}

impl Preparation {
    fn of(pod: &Pod) -> Self {
        let status = pod.status.clone().unwrap_or_default();
        let container = status.container_statuses.into_iter().flatten().next();
        let state = container.and_then(|container| container.state).unwrap_or_default();
        if pod.is_finished() || pod.is_terminating() {
            let why = status.message.or(state.terminated.and_then(|end| end.message));
            return Self::Failed(why.unwrap_or_else(|| "its container was removed".to_owned()));
        }

        let waiting = state.waiting.unwrap_or_default();
        if waiting.reason.as_deref() == Some(REASON_AWAITS_CLIENT) {
            return Self::Done;
        }
        let unscheduled =
            pod.condition(PodConditionType::Scheduled).filter(|found| found.is_false());
        let obstacle = waiting.message.or_else(|| unscheduled?.message.clone());
        obstacle.map_or(Self::UnderWay, Self::Hindered)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_keeps_a_task_from_starting_is_named() {
        let waits = |waiting| json!({"containerStatuses": [{"state": {"waiting": waiting}}]});
        let full = json!([{"type": "PodScheduled", "status": "False", "message": "no room"}]);
        for (status, expected) in [
            (waits(json!({"reason": "ContainerCreating"})), Preparation::UnderWay),
            (waits(json!({"reason": REASON_AWAITS_CLIENT})), Preparation::Done),
            (waits(json!({"message": "no image"})), Preparation::Hindered("no image".into())),
            (json!({"conditions": full}), Preparation::Hindered("no room".into())),
            (
                json!({"phase": "Failed", "message": "evicted"}),
                Preparation::Failed("evicted".into()),
            ),
        ] {
            let pod = Pod { status: serde_json::from_value(status).unwrap(), ..Pod::default() };
            assert_eq!(Preparation::of(&pod), expected);
        }
    }
}
