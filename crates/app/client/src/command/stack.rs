//! `pontoon stack` and `pontoon rollback`.

pub(super) mod adjust;
mod chosen;
pub(super) mod client;
mod data;
pub(super) mod domain;
pub(super) mod env;
pub(super) mod grants;
mod implied;
pub(super) mod plan;
pub(super) mod previews;
pub(super) mod promote;
mod removal;
pub(super) mod retained;
mod show;
mod site_check;
pub(crate) mod sleep;
pub(super) mod updates;
pub(super) mod wait;
pub(super) mod written;

use anyhow::{Context, bail, ensure};
use pontoon_model::stack::{DeploymentPhase, StackName};
use pontoon_stack_types::plan::ANNOTATION_EXACT;
use pontoon_stack_types::rollback::{has_only_lasting_changes, rollback_target};
use pontoon_stack_types::{ImageRequest, Stack, StackDeployment, StackSpec, StackVersion};
use serde_json::json;

use self::client::{StackClient, new_request};
use self::plan::{Deployer, accept};
use self::written::Written;
use super::deploy::git::NextCommit;
use super::namespace_choice::{Subject, choose_scope};
use super::resolver;
use super::stack_scope::{self, StackScope};
use crate::cli::{
    Confirm, Global, NamespaceOptions, OutputFormat, Question, RollbackOptions, StackArgument,
    StackChoice, StackCommand, StackOptions,
};
use crate::client::DaemonClient;
use crate::output::{self, UsageError};

pub(super) async fn run(global: &Global, options: StackOptions) -> anyhow::Result<()> {
    let StackOptions { mut command, choice } = options;
    let cluster = &DaemonClient::choose(global, &choice.cluster).await?;
    let output = global.output;
    let mut grants = Vec::new();
    let argument = match &mut command {
        StackCommand::Ls { all_namespaces } => {
            return list(cluster, choice, *all_namespaces, output).await;
        }
        StackCommand::Logs { argument, number } => {
            if number.is_none() {
                *number = take_number(cluster, &choice, argument).await;
            }
            argument.clone()
        }
        StackCommand::Grant(words) | StackCommand::Revoke(words) => {
            let argument;
            (argument, grants) = words.parse()?;
            argument
        }
        StackCommand::Show { argument }
        | StackCommand::History { argument }
        | StackCommand::Stop { argument, .. }
        | StackCommand::Start { argument, .. }
        | StackCommand::Redeploy { argument, .. }
        | StackCommand::Reset { argument, .. }
        | StackCommand::Sleep { argument, .. }
        | StackCommand::Wake { argument }
        | StackCommand::Unfollow { argument, .. }
        | StackCommand::Rm { argument, .. } => argument.clone(),
    };
    let StackScope { stack, is_implied } =
        stack_scope::require(cluster, &choice.with_argument(&argument)?).await?;
    let client = StackClient { cluster, namespace: &stack.namespace, name: &stack.name };
    if matches!(command, StackCommand::Stop { .. } | StackCommand::Start { .. }) && !is_implied {
        let is_stop = matches!(command, StackCommand::Stop { .. });
        refuse_service(client, &choice, u32::from(!is_stop)).await?;
    }
    let deployer = |plan| Deployer::new(client, plan, output).implied(is_implied);
    match command {
        StackCommand::Ls { .. } => unreachable!("the list was printed above"),
        StackCommand::Show { .. } => show::stack(client, output).await,
        StackCommand::History { .. } => show::history(client, output).await,
        StackCommand::Logs { number, .. } => show::logs(client, number, output).await,
        StackCommand::Redeploy { plan, .. } => redeploy(deployer(plan)).await,
        StackCommand::Reset { plan, .. } => reset(deployer(plan)).await,
        StackCommand::Stop { plan, .. } => set_stopped(deployer(plan), true).await,
        StackCommand::Start { plan, .. } => set_stopped(deployer(plan), false).await,
        StackCommand::Sleep { after, .. } => sleep::set(client, after, output).await,
        StackCommand::Wake { .. } => sleep::wake(client, output).await,
        StackCommand::Grant(_) => grants::give(client, &grants, output).await,
        StackCommand::Revoke(_) => grants::revoke(client, &grants, output).await,
        StackCommand::Unfollow { confirm, .. } => {
            unfollow(client, confirm, is_implied, output).await
        }
        StackCommand::Rm { confirm, .. } => removal::run(client, confirm, is_implied, output).await,
    }
}

async fn list(
    cluster: &DaemonClient,
    choice: StackChoice,
    all_namespaces: bool,
    output: OutputFormat,
) -> anyhow::Result<()> {
    if let Some(name) = &choice.stack {
        let text = format!("`stack ls` lists all stacks; to see one, use `stack show {name}`");
        return Err(UsageError(text).into());
    }
    let scope = NamespaceOptions { namespace: choice.namespace, all_namespaces };
    let namespace = choose_scope(cluster, &scope, Subject::Listing).await?;
    show::list(cluster, namespace.as_ref(), output).await
}

/// Explains how to stop or start one service, if the user has named that instead of a stack.
async fn refuse_service(
    client: StackClient<'_>,
    choice: &StackChoice,
    replicas: u32,
) -> anyhow::Result<()> {
    let StackClient { cluster, name, .. } = client;
    if client.find().await?.is_none()
        && let Ok(Some(StackScope { stack, .. })) = stack_scope::find(cluster, choice).await
        && resolver::full_service_name(cluster, &stack, name).await?.is_some()
    {
        bail!(
            "{name} is a service of {}, not a stack; run `pontoon scale {name}={replicas} {}`",
            stack.name,
            choice.advice(&stack)
        );
    }
    Ok(())
}

/// In `stack logs 7`, the only argument is a deployment if something else chooses the stack.
async fn take_number(
    cluster: &DaemonClient,
    choice: &StackChoice,
    argument: &mut StackArgument,
) -> Option<u32> {
    let number = argument.name.as_ref()?.parse().ok()?;
    let scope = stack_scope::find(cluster, choice).await.ok()??;
    argument.name.take_if(|name| *name != scope.stack.name).map(|_| number)
}

async fn unfollow(
    client: StackClient<'_>,
    confirm: Confirm,
    is_implied: bool,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let (name, argument) = (client.name, client.argument());
    let unfollow = |spec: &mut StackSpec| {
        ensure!(
            spec.version.is_deployable(),
            "{name} has never been built; remove it with `pontoon stack rm {argument}`"
        );
        spec.git.take().with_context(|| format!("{name} doesn't deploy from a Git branch"))
    };
    let url = unfollow(&mut client.get().await?.spec)?.url;
    let effect = format!("This stops deploying {name} from {url}. The stack keeps running.");
    if confirm.ask(output, &Question::undoable(effect).implied(is_implied))?.is_dry_run() {
        return Ok(());
    }

    change(client, |spec| unfollow(spec).map(drop)).await?;
    output::print_result(
        output,
        &json!({ "stack": name }),
        &format!("{name} follows no branch now"),
    )
}

/// Deploys the last good deployment again, with its images, and without its steps and jobs.
async fn reset(deployer: Deployer<'_>) -> anyhow::Result<()> {
    let client = deployer.client;
    let (stack, name) = (client.get().await?, client.name);
    let current = client.deployment(stack.status.current).await?;
    let current = current.with_context(|| format!("no deployment of {name} has succeeded"))?;
    deployer.confirm(format!(
        "This discards all changes to the stack {} since deployment {}.",
        client.id().argument(),
        current.spec.number
    ))?;
    if current.spec.version != stack.spec.version {
        output::note(&format!("discarding the changes from deployment {}", stack.status.latest));
    }
    go_back(deployer, &current, true).await
}

/// Unless the rollback is exact, the manager adds the stack's domains and variables.
async fn go_back(
    deployer: Deployer<'_>,
    target: &StackDeployment,
    is_exact: bool,
) -> anyhow::Result<()> {
    let restore = |stack: &mut Stack| {
        set_rollback(stack, target, is_exact);
        Ok(())
    };
    deploy_change(deployer, restore).await
}

fn set_rollback(
    Stack { metadata, spec, .. }: &mut Stack,
    target: &StackDeployment,
    is_exact: bool,
) {
    (spec.version, spec.rollback_to) = (target.spec.version.clone(), Some(target.spec.number));
    let exact = is_exact.then(|| (ANNOTATION_EXACT.to_owned(), "true".to_owned()));
    metadata.annotations.get_or_insert_default().extend(exact);
}

/// Stops or starts the version that has last succeeded. A start is like any deployment, since a
/// commit may have brought a migration meanwhile.
async fn set_stopped(deployer: Deployer<'_>, is_stopped: bool) -> anyhow::Result<()> {
    let (client, name) = (deployer.client, deployer.client.name);
    let stack = client.get().await?;
    ensure!(stack.spec.version.is_deployable(), "{name} has never been built");
    let current = client.deployment(stack.status.current).await?.map(|current| current.spec);

    let is_running = current.as_ref().is_some_and(|current| !current.version.stopped);
    if is_running && !is_stopped && !stack.spec.version.stopped {
        let result = json!({"namespace": client.namespace, "stack": name});
        return output::print_result(deployer.output, &result, &format!("{name} is not stopped"));
    }

    if is_stopped {
        deployer
            .confirm(format!("This stops all replicas of the stack {}.", client.id().argument()))?;
    }

    let set = |Stack { spec, .. }: &mut Stack| {
        if let Some(current) = current.as_ref().filter(|it| is_stopped && it.version.has_source()) {
            spec.version = current.version.inheriting(&spec.version);
            spec.rollback_to = Some(current.number);
        }
        spec.version.stopped = is_stopped;
        Ok(())
    };
    deploy_change(deployer, set).await
}

/// Changes a stack that exists.
async fn change(
    client: StackClient<'_>,
    change: impl Fn(&mut StackSpec) -> anyhow::Result<()>,
) -> anyhow::Result<Stack> {
    let existing = |stack: &mut Stack| {
        ensure!(stack.metadata.uid.is_some(), client.not_found());
        change(&mut stack.spec)
    };
    client.change(existing).await
}

/// Changes a stack's version, and waits for its deployment. Services keep their digests, unless the
/// edit says otherwise.
async fn deploy_change(
    deployer: Deployer<'_>,
    edit: impl Fn(&mut Stack) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    deploy_change_and_check(deployer, edit, None).await
}

/// Like [`deploy_change`], and then runs the site check for `domain`, if there is one.
async fn deploy_change_and_check(
    deployer: Deployer<'_>,
    edit: impl Fn(&mut Stack) -> anyhow::Result<()>,
    domain: Option<&str>,
) -> anyhow::Result<()> {
    let (Deployer { client, output, .. }, request) = (deployer, new_request());
    let requested = |stack: &mut Stack| {
        ensure!(stack.metadata.uid.is_some(), client.not_found());
        (stack.spec.request, stack.spec.rollback_to) = (request.clone(), None);
        stack.spec.images = Some(ImageRequest::keep(&request));
        edit(stack)?;

        let spec = &mut stack.spec;
        if let Some(git) = spec.git.as_mut().filter(|_| !spec.version.has_source()) {
            git.request.clone_from(&request);
        }
        Ok(())
    };

    let Some(written) = deployer.submit(requested).await? else { return Ok(()) };
    let StackSpec { version, git, .. } = &written.stack.spec;
    let is_commit = !version.has_source() && (git.is_some() || !version.has_only_databases());
    let result = match (domain, is_commit) {
        (Some(_), _) => wait::for_sites(client, &written, is_commit, domain, output).await,
        (None, true) => wait::for_commit(client, &written.stack, output).await,
        (None, false) => wait::for_version(client, &written, output).await,
    };
    let Err(error) = result else { return Ok(()) };

    let text = format!("{error:#}");
    if withdraw_domain(client, &written).await.unwrap_or(false) {
        bail!("{text}\nThe domain wasn't saved.");
    }
    match version.domains.keys().find(|host| text.contains(&format!("the site {host}"))) {
        Some(host) => bail!(
            "{text}\nLater deploys may also fail until you remove the domain with `pontoon domain \
             rm --stack {} {host}`.",
            client.argument()
        ),
        None => Err(error),
    }
}

/// Takes back a domain whose deployment was rolled back, or it would fail the next deploy too.
/// Returns whether it has done that.
async fn withdraw_domain(client: StackClient<'_>, written: &Written) -> anyhow::Result<bool> {
    let Written { stack: own, replaced } = written;
    let mut domains = own.spec.version.domains.iter();
    let is_added = domains.any(|(host, to)| replaced.version.domains.get(host) != Some(to));
    // Otherwise the stack has other changes that are pending.
    if !is_added || own.status.phase != Some(DeploymentPhase::Succeeded) {
        return Ok(false);
    }

    let is_own_failure = |last: &StackDeployment| {
        last.spec.request == own.spec.request && last.status.phase == DeploymentPhase::RolledBack
    };
    if !client.history().await?.last().is_some_and(is_own_failure) {
        return Ok(false);
    }

    let request = new_request();
    let withdraw = |stack: &mut Stack| {
        ensure!(stack.spec.request == own.spec.request, "the stack has changed");
        let annotations = stack.metadata.annotations.get_or_insert_default();
        annotations.insert(ANNOTATION_EXACT.to_owned(), "true".to_owned());
        stack.spec.version.clone_from(&replaced.version);
        stack.spec.request.clone_from(&request);
        stack.spec.rollback_to = Some(stack.status.current);
        Ok(())
    };
    wait::until_ended(client, &client.change_version(None, withdraw).await?).await?;
    Ok(true)
}

async fn redeploy(deployer: Deployer<'_>) -> anyhow::Result<()> {
    let client = deployer.client;
    let present = &client.find_whole().await?.with_context(|| client.not_found())?;
    let Some(git) = &present.known.spec.git else {
        let resolve = |Stack { spec, .. }: &mut Stack| {
            spec.images = Some(ImageRequest::resolve_all(&spec.request));
            Ok(())
        };
        return deploy_change(deployer, resolve).await;
    };

    let commit = NextCommit { deployer, present, git, credentials: &[].into() };
    let Some(accepted) = commit.review(|_| {}).await? else { return Ok(()) };
    let again = |stack: &mut Stack| {
        let git =
            stack.spec.git.as_mut().context("the stack no longer deploys from a Git branch")?;
        git.request = new_request();
        accept(stack, &accepted);
        Ok(())
    };
    wait::for_commit(client, &client.change(again).await?, deployer.output).await
}

pub(super) async fn roll_back(global: &Global, options: RollbackOptions) -> anyhow::Result<()> {
    let choice = options.choice.with_argument(&options.argument)?;
    let cluster = &DaemonClient::choose(global, &choice.cluster).await?;
    let StackScope { stack: StackName { namespace, name }, is_implied } =
        stack_scope::require(cluster, &choice).await?;
    let client = StackClient { cluster, namespace: &namespace, name: &name };
    let is_misplaced_number = options.restore_data == Some(None) && name.parse::<u32>().is_ok();
    let stack = client.get().await.map_err(|error| match is_misplaced_number {
        true => error.context(format!("to choose a deployment, write --restore-data={name}")),
        false => error,
    })?;
    let history = client.history().await?;

    let advice = format!("see `pontoon stack history {}`", client.argument());
    let wanted = match (options.to, options.restore_data) {
        (None, Some(migration)) => data::implied_target(&history, migration)?,
        (number, _) => number,
    };
    let target = match wanted {
        Some(number) => history
            .iter()
            .find(|deployment| deployment.spec.number == number)
            .with_context(|| format!("deployment {number} not found; {advice}"))?,
        None if !options.exact && has_only_lasting_changes(&history) => bail!(
            "the last deployment only changed domains or options; add --exact to undo those \
             changes, or --to NUMBER to choose an earlier version"
        ),
        None => rollback_target(&history, options.exact).with_context(|| {
            format!("{name} has no other successful version to roll back to; {advice}")
        })?,
    };
    let number = target.spec.number;
    ensure!(
        target.status.phase == DeploymentPhase::Succeeded,
        "deployment {number} did not succeed; {advice}"
    );

    let migration = options.restore_data.map(|chosen| data::choose(&history, number, chosen));
    let migration = migration.transpose()?;

    let until = if stack.spec.git.is_some() {
        "; the next commit to the branch will replace this version"
    } else {
        ""
    };
    output::note(&format!("rolling back to deployment {number}{until}"));
    note_reverted(&stack.spec.version, &target.spec.version);

    let deployer = Deployer::new(client, options.plan, global.output).implied(is_implied);
    if let Some(migration) = migration {
        return data::roll_back(deployer, &history, target, &migration, options.exact).await;
    }
    let result = go_back(deployer, target, options.exact).await;
    data::offer(client, &history, number);
    result
}

/// Warns of what later deployments would have kept, and what goes back because it chooses the
/// version, as a variable `TAG` does.
fn note_reverted(present: &StackVersion, target: &StackVersion) {
    for (name, value) in &present.environment {
        if target.environment.get(name) != Some(value) && !present.variables.contains_key(name) {
            output::note(&format!(
                "warning: {name} is also rolled back, because it was set from a shell variable. \
                 Use `pontoon env set` for values that you want to keep after a rollback"
            ));
        }
    }

    for (option, present, target) in [
        ("--file", &present.compose_files, &target.compose_files),
        ("--env-file", &present.env_files, &target.env_files),
        ("--profile", &present.profiles, &target.profiles),
    ] {
        if present != target {
            output::note(&format!(
                "warning: {option} is also rolled back to its earlier value. To change it, pass \
                 {option} on your next deploy"
            ));
        }
    }
}
