//! `pontoon stack` and `pontoon rollback`.

pub(super) mod adjust;
mod chosen;
pub(super) mod client;
mod data;
pub(super) mod domain;
mod edit;
pub(super) mod env;
mod grants;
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
mod watch;
pub(super) mod written;

use anyhow::{Context, bail, ensure};
use pontoon_model::stack::{DeploymentPhase, StackName};
use pontoon_stack_edits::{EditContext, EditError, StackEdit};
use pontoon_stack_types::plan::ANNOTATION_EXACT;
use pontoon_stack_types::rollback::{has_only_lasting_changes, rollback_target};
use pontoon_stack_types::{Stack, StackDeployment, StackSpec};
use serde_json::json;

use self::client::{StackClient, new_request};
use self::edit::{apply_edit, deploy_edit, note_warnings};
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
    deploy_edit(deployer, &StackEdit::Reset).await
}

async fn set_stopped(deployer: Deployer<'_>, is_stopped: bool) -> anyhow::Result<()> {
    let client = deployer.client;
    let name = client.name;
    let edit = if is_stopped { StackEdit::Stop } else { StackEdit::Start };
    let mut stack = client.get().await?;
    let history = client.history().await?;
    match edit.apply(&mut stack, EditContext { request: "", history: &history }) {
        Err(EditError::NotStopped) => {
            let result = json!({"namespace": client.namespace, "stack": name});
            let text = format!("{name} is not stopped");
            return output::print_result(deployer.output, &result, &text);
        }
        checked => checked?,
    }

    if is_stopped {
        deployer
            .confirm(format!("This stops all replicas of the stack {}.", client.id().argument()))?;
    }
    deploy_edit(deployer, &edit).await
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

/// Waits for the deployment of an edit, and then runs the site check for `domain`, if there is one.
async fn wait_for_edit(
    deployer: Deployer<'_>,
    written: Written,
    domain: Option<&str>,
) -> anyhow::Result<()> {
    let Deployer { client, output, .. } = deployer;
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
    wait::until_ended(client, &client.change_version(None, None, withdraw).await?).await?;
    Ok(true)
}

async fn redeploy(deployer: Deployer<'_>) -> anyhow::Result<()> {
    let client = deployer.client;
    let present = &client.find_whole().await?.with_context(|| client.not_found())?;
    let Some(git) = &present.known.spec.git else {
        return deploy_edit(deployer, &StackEdit::Redeploy).await;
    };

    let commit = NextCommit { deployer, present, git, credentials: &[].into() };
    let Some(accepted) = commit.review(|_| {}).await? else { return Ok(()) };
    let request = new_request();
    let again = |stack: &mut Stack| {
        ensure!(stack.spec.git.is_some(), EditError::NoBranch);
        apply_edit(
            client,
            &StackEdit::Redeploy,
            stack,
            EditContext { request: &request, history: &[] },
        )?;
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
    let edit = StackEdit::RollBack { to: number, exact: options.exact };
    note_warnings(&edit, &stack.spec.version, &history);

    let deployer = Deployer::new(client, options.plan, global.output).implied(is_implied);
    if let Some(migration) = migration {
        return data::roll_back(deployer, &history, target, &migration, options.exact).await;
    }
    let result = deploy_edit(deployer, &edit).await;
    data::offer(client, &history, number);
    result
}
