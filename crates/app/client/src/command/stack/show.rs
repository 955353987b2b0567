//! Prints stacks and their deployments.

use anyhow::Context;
use jiff::Timestamp;
use pontoon_model::grant;
use pontoon_model::stack::{DeploymentPhase, Stack, StackDeployment, StackName, StackVersion};
use serde_json::{Value, json};

use super::client::{API, StackClient};
use super::{plan, sleep};
use crate::cli::OutputFormat;
use crate::client::{DaemonClient, suggest_namespace};
use crate::command::project::{self, ManagerTooOld};
use crate::output::{self, TextTable, age, one_line, print_line, text};

fn is_document(output: OutputFormat) -> bool {
    matches!(output, OutputFormat::Json | OutputFormat::Yaml)
}

/// The sentences about what is wrong, by namespace and stack.
async fn problems(cluster: &DaemonClient, stacks: &StackName) -> anyhow::Result<Value> {
    match project::list(cluster, "problems", stacks).await {
        Err(error) if error.is::<ManagerTooOld>() => {
            output::note("warning: the manager is too old to name the problems of stacks");
            Ok(Value::Null)
        }
        problems => problems,
    }
}

/// What a list shows of a stack: no file and no variable.
pub(super) fn summary(stack: &Stack, problems: &Value) -> Value {
    let StackName { namespace, name } = StackName::of(stack);
    let (git, status) = (stack.spec.git.as_ref(), &stack.status);
    let state = match &status.git {
        _ if stack.metadata.deletion_timestamp.is_some() => json!("Removing"),
        Some(git) if git.is_building => json!("Building"),
        Some(git) if !git.fetch_error.is_empty() => json!("FetchFailed"),
        Some(git) if !git.needs.is_empty() || !git.harms.is_empty() => json!("AwaitingApproval"),
        Some(git) if !git.build_error.is_empty() => json!("BuildFailed"),
        _ if !status.drift.is_empty() => json!("Drifted"),
        _ if stack.spec.version.stopped && status.phase == Some(DeploymentPhase::Succeeded) => {
            json!("Stopped")
        }
        _ if stack.spec.version.controls.maintenance
            && status.phase == Some(DeploymentPhase::Succeeded) =>
        {
            json!("Maintenance")
        }
        _ if status.asleep_since.is_some() => json!("Asleep"),
        _ => status.phase.map_or(json!("Pending"), |phase| json!(phase)),
    };
    json!({
        "namespace": stack.metadata.namespace, "grants": stack.spec.grants,
        "name": stack.metadata.name, "state": state, "current": status.current, "latest": status.latest,
        "urls": status.urls, "since": status.since,
        "repository": git.map(|git| &git.url), "branch": git.map(|git| &git.branch),
        "problems": problems[namespace][name].as_array().cloned().unwrap_or_default(),
    })
}

pub(super) fn joined(list: &Value) -> String {
    Vec::from_iter(list.as_array().into_iter().flatten().map(text)).join(", ")
}

/// Lists the stacks of a namespace, or of all.
pub(super) async fn list(
    cluster: &DaemonClient,
    namespace: Option<&String>,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let scope = namespace.map(|namespace| format!("/namespaces/{namespace}")).unwrap_or_default();
    let suggest = |error| suggest_namespace(namespace.map_or("", String::as_str), error);
    let stacks =
        cluster.get(&format!("{API}{scope}/stacks")).await.map_err(suggest)?["items"].take();
    let stacks: Vec<Stack> = serde_json::from_value(stacks)?;
    let all = StackName::new(namespace.map_or("", String::as_str), "");
    let problems = if is_document(output) { problems(cluster, &all).await? } else { Value::Null };
    let summaries = Vec::from_iter(stacks.iter().map(|stack| summary(stack, &problems)));

    let hidden = usize::from(namespace.is_some());
    output::print(output, &json!({"stacks": summaries}), |list| {
        let headings = ["NAMESPACE", "NAME", "STATE", "RUNS", "AGE", "URLS", "REPOSITORY"];
        let mut table = TextTable::new(&headings[hidden..]).with_wide_columns(1);
        for stack in list["stacks"].as_array().into_iter().flatten() {
            let runs = if stack["current"] == 0 { String::new() } else { text(&stack["current"]) };
            let age = age(&stack["since"], Timestamp::now());
            let cells = [
                text(&stack["namespace"]),
                text(&stack["name"]),
                text(&stack["state"]),
                runs,
                age,
                joined(&stack["urls"]),
                text(&stack["repository"]),
            ];
            table.row(cells[hidden..].to_vec());
        }
        table
    })
}

/// The options that the next deployment keeps, without the values of build arguments.
fn options(version: &StackVersion) -> String {
    let build_args = Vec::from_iter(version.build_args.keys().cloned());
    let lists = [
        ("file", &version.compose_files),
        ("env-file", &version.env_files),
        ("profile", &version.profiles),
        ("build-arg", &build_args),
    ];
    let words = lists
        .into_iter()
        .flat_map(|(option, values)| values.iter().map(move |value| format!("--{option} {value}")));
    Vec::from_iter(words).join(" ")
}

pub(super) async fn stack(client: StackClient<'_>, output: OutputFormat) -> anyhow::Result<()> {
    let stack = client.find_whole().await?.with_context(|| client.not_found())?;
    if is_document(output) {
        return output::print_document(output, &stack.json());
    }

    let (stack, problems) = (stack.known, problems(client.cluster, &client.id()).await?);
    let (summary, version) = (summary(&stack, &problems), &stack.spec.version);
    let files = version.files.keys().chain(version.binary_files.keys());
    let files = files.filter(|path| !version.file_modes.contains_key(*path));
    let images = version.builds.values().map(|built| &built.image);
    let domains =
        version.domains.iter().map(|(host, to)| format!("{host} → {}:{}", to.service, to.port));
    let number =
        |number: u32| if number == 0 { String::new() } else { format!("deployment {number}") };
    let waiting = stack.status.git.as_ref().filter(|git| !git.needs.is_empty());
    let approval = waiting.map(|git| {
        format!("pontoon stack grant {} {}", client.id().argument(), grant::arguments(&git.needs))
    });

    let fields = [
        ("Name", client.name.to_owned()),
        ("Namespace", client.namespace.to_owned()),
        ("State", text(&summary["state"])),
        ("Runs", number(stack.status.current)),
        ("Latest", number(stack.status.latest)),
        ("Sleeps", sleep::describe(&stack)),
        ("URLs", joined(&summary["urls"])),
        ("Repository", summary["repository"].as_str().unwrap_or_default().to_owned()),
        ("Branch", summary["branch"].as_str().unwrap_or_default().to_owned()),
        ("Directory", stack.spec.git.as_ref().map(|git| git.directory.clone()).unwrap_or_default()),
        ("Commit", format!("{} {}", version.commit, version.message).trim().to_owned()),
        ("Options", options(version)),
        ("Builds", joined(&json!(Vec::from_iter(images)))),
        ("Files", joined(&json!(Vec::from_iter(files)))),
        ("Settings", version.app.as_ref().map(|app| json!(app).to_string()).unwrap_or_default()),
        ("Variables", joined(&json!(Vec::from_iter(version.variables.keys())))),
        ("Domains", Vec::from_iter(domains).join(", ")),
        ("Grants", joined(&summary["grants"])),
        ("To approve", approval.unwrap_or_default()),
        ("Problem", joined(&summary["problems"])),
    ];
    for (name, value) in fields.iter().filter(|(_, value)| !value.is_empty()) {
        print_line(&format!("{:<12}{}", format!("{name}:"), one_line(value)))?;
    }
    Ok(())
}

fn entry(deployment: &StackDeployment, current: u32) -> Value {
    let (spec, status) = (&deployment.spec, &deployment.status);
    json!({
        "number": spec.number, "isCurrent": spec.number == current, "phase": status.phase,
        "user": spec.user, "created": deployment.metadata.creation_timestamp, "finished": status.finished_at,
        "commit": spec.version.commit, "rollbackTo": spec.rollback_to, "images": status.images, "cause": status.cause,
        "message": spec.version.message, "isStopped": spec.version.stopped, "plan": status.plan,
        "adjustment": spec.version.controls.adjustment.as_ref().map(ToString::to_string),
    })
}

pub(super) async fn history(client: StackClient<'_>, output: OutputFormat) -> anyhow::Result<()> {
    let (current, history) = (client.get().await?.status.current, client.history().await?);
    let entries = Vec::from_iter(history.iter().map(|deployment| entry(deployment, current)));
    output::print(output, &json!({ "deployments": entries }), |list| {
        let headings = ["NUMBER", "PHASE", "AGE", "USER", "COMMIT", "CHANGES", "NOTE", "IMAGES"];
        let mut table = TextTable::new(&headings).with_wide_columns(1);
        for one in list["deployments"].as_array().into_iter().flatten() {
            let cause = one["cause"].as_str().and_then(|cause| cause.lines().next());
            let cause = cause.map(|line| line.trim_end_matches(", after printing:").to_owned());
            let adjustment = one["adjustment"].as_str().map(str::to_owned);
            let back = one["rollbackTo"].as_u64().map(|number| format!("back to {number}"));
            let message = one["message"].as_str().filter(|message| !message.is_empty());
            let message = message.map(|message| format!("{message:.50}"));
            let what = (one["isStopped"] == true)
                .then(|| "stopped".to_owned())
                .or(adjustment)
                .or(back)
                .or(message);
            let plan = serde_json::from_value(one["plan"].clone()).unwrap_or_default();
            let runs = (one["isCurrent"] == true).then(|| "current".to_owned());
            let images =
                one["images"].as_object().into_iter().flatten().map(|(_, image)| text(image));
            table.row(vec![
                text(&one["number"]),
                text(&one["phase"]),
                age(&one["created"], Timestamp::now()),
                text(&one["user"]),
                format!("{:.12}", text(&one["commit"])),
                plan::summary(&plan),
                Vec::from_iter([runs, what, cause].into_iter().flatten()).join(", "),
                Vec::from_iter(images).join(", "),
            ]);
        }
        table
    })
}

pub(super) async fn logs(
    client: StackClient<'_>,
    number: Option<u32>,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let (name, status) = (client.id().argument(), client.get().await?.status);
    let mut deployment = client.deployment(number.unwrap_or(status.latest)).await?;
    if let Some(number) = number {
        let advice =
            || format!("deployment {number} not found; see `pontoon stack history {name}`");
        deployment = Some(deployment.with_context(advice)?);
    }

    // The build is that of the newest commit, which may not have a deployment.
    let git = status.git.filter(|_| number.is_none());
    let mut logs = Vec::from_iter(git.map(|git| {
        let error = if git.fetch_error.is_empty() { git.build_error } else { git.fetch_error };
        let title = if git.commit.is_empty() {
            "repository".to_owned()
        } else {
            format!("commit {:.12}", git.commit)
        };
        (git.since, title, git.log.text, error)
    }));
    logs.extend(deployment.map(|StackDeployment { spec, status, .. }| {
        let plan = status.plan.map(|plan| plan::describe(client.name, &plan) + "\n");
        (
            status.finished_at.or(Some(Timestamp::MAX)),
            format!("deployment {}", spec.number),
            plan.unwrap_or_default() + &status.log.text,
            status.cause,
        )
    }));
    logs.sort();

    if is_document(output) {
        let entries = logs
            .iter()
            .map(|(_, title, log, error)| json!({"of": title, "log": log, "error": error}));
        return output::print_document(output, &json!({"logs": Vec::from_iter(entries)}));
    }
    for (_, title, log, error) in logs {
        let error = if error.is_empty() { error } else { format!("error: {error}") };
        print_line(&format!("== {title}"))?;
        log.lines().chain(error.lines()).try_for_each(|line| print_line(&one_line(line)))?;
    }
    Ok(())
}
