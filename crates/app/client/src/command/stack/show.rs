//! Prints stacks and their deployments.

use std::collections::BTreeMap;

use anyhow::Context;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pontoon_admin_types::services::projects::StackProblems;
use pontoon_model::grant;
use pontoon_model::stack::{DeploymentPhase, StackName};
use pontoon_stack_types::plan::DeploymentPlan;
use pontoon_stack_types::{Stack, StackDeployment, StackVersion};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::client::{API, StackClient};
use super::{plan, sleep};
use crate::cli::OutputFormat;
use crate::client::{DaemonClient, suggest_namespace};
use crate::command::project::{self};
use crate::output::{self, TextTable, age, one_line, print_line, text};

fn is_document(output: OutputFormat) -> bool {
    matches!(output, OutputFormat::Json | OutputFormat::Yaml)
}

/// The sentences about what is wrong, by namespace and stack.
async fn problems(cluster: &DaemonClient, stacks: &StackName) -> anyhow::Result<StackProblems> {
    Ok(serde_json::from_value(project::list(cluster, "problems", stacks).await?)?)
}

/// What a list shows of a stack: no file and no variable.
#[derive(Serialize)]
struct Summary<'s> {
    namespace: String,
    name: String,
    grants: Option<&'s [String]>,
    state: String,
    current: u32,
    latest: u32,
    urls: Vec<String>,
    since: Option<Timestamp>,
    repository: Option<&'s str>,
    branch: Option<&'s str>,
    problems: Vec<String>,
}

fn summary<'s>(cluster: &DaemonClient, stack: &'s Stack, problems: &StackProblems) -> Summary<'s> {
    let StackName { namespace, name } = stack.full_name();
    let git = stack.spec.git.as_ref();
    let problems = problems.get(&namespace).and_then(|stacks| stacks.get(&name));
    Summary {
        namespace,
        name,
        grants: stack.spec.grants.as_deref(),
        state: state(stack),
        current: stack.status.current,
        latest: stack.status.latest,
        urls: stack.status.urls.iter().map(|url| cluster.reachable_url(url)).collect(),
        since: stack.status.since,
        repository: git.map(|git| git.url.as_str()),
        branch: git.map(|git| git.branch.as_str()),
        problems: problems.cloned().unwrap_or_default(),
    }
}

pub(super) fn state(stack: &Stack) -> String {
    let status = &stack.status;
    let state = match &status.git {
        _ if stack.metadata.deletion_timestamp.is_some() => "Removing",
        Some(git) if git.is_building => "Building",
        Some(git) if !git.fetch_error.is_empty() => "FetchFailed",
        Some(git) if !git.needs.is_empty() || !git.destructive_changes.is_empty() => {
            "AwaitingApproval"
        }
        Some(git) if !git.build_error.is_empty() => "BuildFailed",
        _ if !status.drift.is_empty() => "Drifted",
        _ if stack.spec.version.stopped && status.phase == Some(DeploymentPhase::Succeeded) => {
            "Stopped"
        }
        _ if stack.spec.version.controls.maintenance
            && status.phase == Some(DeploymentPhase::Succeeded) =>
        {
            "Maintenance"
        }
        _ if status.asleep_since.is_some() => "Asleep",
        _ if status.phase.is_none() => "Pending",
        _ => return text(&json!(status.phase)),
    };
    state.to_owned()
}

fn joined<'t>(list: impl IntoIterator<Item = &'t String>) -> String {
    Vec::from_iter(list.into_iter().map(String::as_str)).join(", ")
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
    let stacks = Vec::<Stack>::deserialize(&stacks)?;
    let all = StackName::new(namespace.map_or("", String::as_str), "");
    let problems =
        if is_document(output) { problems(cluster, &all).await? } else { StackProblems::new() };
    let summaries = Vec::from_iter(stacks.iter().map(|stack| summary(cluster, stack, &problems)));

    let hidden = usize::from(namespace.is_some());
    output::print(output, &json!({"stacks": summaries}), |_| {
        let headings = ["NAMESPACE", "NAME", "STATE", "RUNS", "AGE", "URLS", "REPOSITORY"];
        let mut table = TextTable::new(&headings[hidden..]).with_wide_columns(1);
        for stack in summaries {
            let runs = if stack.current == 0 { String::new() } else { stack.current.to_string() };
            let cells = [
                stack.namespace,
                stack.name,
                stack.state,
                runs,
                age(&json!(stack.since), Timestamp::now()),
                joined(&stack.urls),
                stack.repository.unwrap_or("-").to_owned(),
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
    let (summary, version) = (summary(client.cluster, &stack, &problems), &stack.spec.version);
    let files = version.files.keys().chain(version.binary_files.keys());
    let files = files.filter(|path| !version.file_modes.contains_key(*path));
    let images = version.builds.values().map(|built| &built.image);
    let domains =
        version.domains.iter().map(|(host, to)| format!("{host} → {}:{}", to.service, to.port));
    let number =
        |number: u32| if number == 0 { String::new() } else { format!("deployment {number}") };
    let waiting = stack.status.git.as_ref().filter(|git| !git.needs.is_empty());
    let approval = waiting.map(|git| {
        format!("pontoon stack grant {} {}", client.argument(), grant::arguments(&git.needs))
    });

    let fields = [
        ("Name", client.name.to_owned()),
        ("Namespace", client.namespace.to_owned()),
        ("State", summary.state),
        ("Runs", number(stack.status.current)),
        ("Latest", number(stack.status.latest)),
        ("Sleeps", sleep::describe(&stack)),
        ("URLs", joined(&summary.urls)),
        ("Repository", summary.repository.unwrap_or_default().to_owned()),
        ("Branch", summary.branch.unwrap_or_default().to_owned()),
        ("Directory", stack.spec.git.as_ref().map(|git| git.directory.clone()).unwrap_or_default()),
        ("Commit", commit_line(version)),
        ("Options", options(version)),
        ("Builds", joined(images)),
        ("Files", joined(files)),
        ("Settings", version.app.as_ref().map(|app| json!(app).to_string()).unwrap_or_default()),
        ("Scale", super::adjust::describe_scale(&version.controls)),
        ("Variables", joined(version.variables.keys())),
        ("Domains", Vec::from_iter(domains).join(", ")),
        ("Grants", joined(summary.grants.unwrap_or_default())),
        ("To approve", approval.unwrap_or_default()),
        ("Problem", joined(&summary.problems)),
    ];
    for (name, value) in fields.iter().filter(|(_, value)| !value.is_empty()) {
        print_line(&format!("{:<12}{}", format!("{name}:"), one_line(value)))?;
    }
    Ok(())
}

fn commit_line(version: &StackVersion) -> String {
    let changes =
        if version.has_uncommitted_changes() { " (with uncommitted changes)" } else { "" };
    format!("{} {}{changes}", version.commit, version.message).trim().to_owned()
}

/// A deployment in `pontoon stack history`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct HistoryEntry<'d> {
    number: u32,
    is_current: bool,
    phase: DeploymentPhase,
    user: &'d str,
    created: Option<&'d Time>,
    finished: Option<Timestamp>,
    commit: &'d str,
    has_uncommitted_changes: bool,
    rollback_to: Option<u32>,
    images: &'d BTreeMap<String, String>,
    cause: &'d str,
    message: &'d str,
    is_stopped: bool,
    plan: Option<&'d DeploymentPlan>,
    adjustment: Option<String>,
}

impl<'d> HistoryEntry<'d> {
    fn new(deployment: &'d StackDeployment, current: u32) -> Self {
        let StackDeployment { metadata, spec, status, .. } = deployment;
        Self {
            number: spec.number,
            is_current: spec.number == current,
            phase: status.phase,
            user: &spec.user,
            created: metadata.creation_timestamp.as_ref(),
            finished: status.finished_at,
            commit: &spec.version.commit,
            has_uncommitted_changes: spec.version.has_uncommitted_changes(),
            rollback_to: spec.rollback_to.filter(|_| !deployment.is_adjustment()),
            images: &status.images,
            cause: &status.cause,
            message: &spec.version.message,
            is_stopped: spec.version.stopped,
            plan: status.plan.as_ref(),
            adjustment: spec.version.controls.adjustment.as_ref().map(ToString::to_string),
        }
    }

    fn note(&self) -> String {
        let current = self.is_current.then(|| "current".to_owned());
        let stopped = self.is_stopped.then(|| "stopped".to_owned());
        let rollback = self.rollback_to.map(|number| format!("back to {number}"));
        let message = (!self.message.is_empty()).then(|| format!("{:.50}", self.message));
        let what = stopped.or(self.adjustment.clone()).or(rollback).or(message);
        let changes = self.has_uncommitted_changes.then(|| "uncommitted changes".to_owned());
        let cause = self.cause.lines().next();
        let cause = cause.map(|line| line.trim_end_matches(", after printing:").to_owned());
        joined([current, changes, what, cause].iter().flatten())
    }
}

pub(super) async fn history(client: StackClient<'_>, output: OutputFormat) -> anyhow::Result<()> {
    let (stack, history) = tokio::join!(client.get(), client.history());
    let current = stack?.status.current;
    let history = history?;
    let entries =
        Vec::from_iter(history.iter().map(|deployment| HistoryEntry::new(deployment, current)));
    output::print(output, &json!({ "deployments": entries }), |_| {
        let headings = ["NUMBER", "PHASE", "AGE", "USER", "COMMIT", "CHANGES", "NOTE", "IMAGES"];
        let mut table = TextTable::new(&headings).with_wide_columns(1);
        for entry in &entries {
            table.row(vec![
                entry.number.to_string(),
                text(&json!(entry.phase)),
                age(&json!(entry.created), Timestamp::now()),
                entry.user.to_owned(),
                format!("{:.12}", entry.commit),
                plan::summary(client.name, entry.plan.unwrap_or(&DeploymentPlan::default())),
                entry.note(),
                joined(entry.images.values()),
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
    let (name, status) = (client.argument(), client.get().await?.status);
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
