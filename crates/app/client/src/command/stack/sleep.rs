//! `pontoon stack sleep` and `wake`, and what keeps a stack awake during another command.

use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use pontoon_model::sleep::ANNOTATION_WAKE;
use pontoon_model::stack::StackName;
use pontoon_stack_types::Stack;
use pontoon_units::format_span;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::client::{StackClient, new_request};
use crate::cli::OutputFormat;
use crate::client::{DaemonClient, is_not_found};
use crate::output;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(120);
const ANSWER_PAUSE: Duration = Duration::from_millis(100);
/// How often a command asks a stack to stay awake within the time after which it would sleep.
const RENEWALS: u32 = 3;

/// Keeps a stack awake until it is dropped.
#[derive(Default)]
pub(crate) struct KeptAwake(JoinSet<()>);

/// Returns when the stack is awake. Does nothing if it never sleeps, or does not exist.
pub(crate) async fn keep_awake(
    cluster: &DaemonClient,
    stack: &StackName,
) -> anyhow::Result<KeptAwake> {
    let client = StackClient { cluster, namespace: &stack.namespace, name: &stack.name };
    let mut kept = KeptAwake::default();
    let stack = match cluster.get(&client.path()).await {
        Err(error) if is_not_found(&error) => return Ok(kept),
        stack => Stack::deserialize(&stack?)?,
    };
    let Some(seconds) = stack.spec.sleep_after_seconds else { return Ok(kept) };
    wake_with(client, json!({})).await?;

    let (cluster, path) = (cluster.clone(), client.path());
    kept.0.spawn(async move {
        loop {
            tokio::time::sleep(Duration::from_secs(seconds.into()) / RENEWALS).await;
            // The next renewal is still in time.
            drop(cluster.merge(&path, &wake_patch(json!({}))).await);
        }
    });
    Ok(kept)
}

pub(super) async fn wake(client: StackClient<'_>, output: OutputFormat) -> anyhow::Result<()> {
    let (name, argument) = (client.name, client.argument());
    let before = client.get().await?;
    ensure!(
        !before.spec.version.stopped,
        "{name} is stopped; run `pontoon stack start {argument}`"
    );

    // It had no obstacle when it fell asleep.
    let obstacle = wake_with(client, json!({})).await?.status.sleep_obstacle;
    ensure!(
        before.status.asleep_since.is_none() || obstacle.is_empty(),
        "{name} no longer sleeps, but {obstacle}"
    );

    let result = json!({"namespace": client.namespace, "stack": name});
    output::print_result(output, &result, &format!("{name} is awake"))
}

/// Sets the idle time after which a stack sleeps. A stack that cannot sleep keeps its setting.
pub(super) async fn set(
    client: StackClient<'_>,
    seconds: Option<u32>,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let (name, before) = (client.name, client.get().await?);
    ensure!(
        seconds.is_none() || !is_deploying(&before),
        "{name} is being deployed; try again when the deploy has finished"
    );

    let stack = wake_with(client, json!({ "sleepAfterSeconds": seconds })).await?;
    if seconds.is_some() && !stack.status.sleep_obstacle.is_empty() {
        let undo = json!({"spec": {"sleepAfterSeconds": before.spec.sleep_after_seconds}});
        client.cluster.merge(&client.path(), &undo).await?;
        bail!("{name} cannot sleep: {}", stack.status.sleep_obstacle);
    }

    let message = match seconds {
        Some(_) => format!("{name} sleeps {}", describe(&stack)),
        None => format!("{name} stays awake"),
    };
    let result =
        json!({"namespace": client.namespace, "stack": name, "sleepAfterSeconds": seconds});
    output::print_result(output, &result, &message)
}

/// When a stack sleeps; empty if never.
pub(super) fn describe(stack: &Stack) -> String {
    let Some(seconds) = stack.spec.sleep_after_seconds else { return String::new() };
    let rule = format!("after {} without a request", format_span(seconds.into()));
    match stack.status.sleep_obstacle.as_str() {
        "" => rule,
        obstacle => format!("{rule}, but not now: {obstacle}"),
    }
}

fn wake_patch(spec: Value) -> Value {
    let mut patch = json!({"metadata": {"annotations": { ANNOTATION_WAKE: new_request() }}});
    patch["spec"] = spec;
    patch
}

/// Merges fields into the specification, and returns the stack once the leader has woken it.
async fn wake_with(client: StackClient<'_>, spec: Value) -> anyhow::Result<Stack> {
    let written = client.cluster.merge(&client.path(), &wake_patch(spec)).await?;
    let mut stack = Stack::deserialize(&written)?;
    let name = client.name;

    let _spinner = stack.status.asleep_since.map(|_| output::spinner(format!("waking {name}")));
    let began = Instant::now();
    while !stays_awake(&stack) {
        ensure!(
            began.elapsed() < ANSWER_TIMEOUT,
            "{name} did not wake up within {} s; see `pontoon problems`",
            ANSWER_TIMEOUT.as_secs()
        );
        tokio::time::sleep(ANSWER_PAUSE).await;
        stack = client.get().await?;
    }
    Ok(stack)
}

fn is_deploying(stack: &Stack) -> bool {
    stack.status.phase.is_some_and(|phase| !phase.is_final())
}

/// Until the leader has answered, an awake stack may be about to fall asleep.
fn stays_awake(stack: &Stack) -> bool {
    let request = stack.metadata.annotations.as_ref().and_then(|all| all.get(ANNOTATION_WAKE));
    let is_answered = request.is_none_or(|request| *request == stack.status.wake_request);
    stack.status.asleep_since.is_none()
        && (is_answered || is_deploying(stack) || stack.spec.sleep_after_seconds.is_none())
}
