//! Shows what the leader does for a request, until its deployment has ended. If a newer deployment
//! takes over and [contains the change](super::written), its outcome counts instead.

use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use pontoon_http::percent::encode;
use pontoon_model::grant;
use pontoon_model::pod_state::PodExt;
use pontoon_model::stack::{DeploymentPhase, LogTail};
use pontoon_stack_types::plan::PlannedKind;
use pontoon_stack_types::{
    DataRestore, GitSource, GitStatus, Stack, StackDeployment, TakeoverOutcome,
};
use serde_json::json;
#[cfg(unix)]
use tokio::signal::unix::{Signal as Interrupts, SignalKind, signal};
#[cfg(windows)]
use tokio::signal::windows::{CtrlC as Interrupts, ctrl_c};
use tokio::sync::Mutex;

use super::client::{StackClient, note_grants};
use super::plan;
use super::site_check::{self, SiteCheck};
use super::watch::{Change, DeploymentWatch};
use super::written::Written;
use crate::cli::OutputFormat;
use crate::command::pod_problem;
use crate::command::resolver::Application;
use crate::output::{self, Spinner, summary};

/// The pause between two reads grows with the wait, from the first to the second.
const PAUSES: (Duration, Duration) = (Duration::from_millis(15), Duration::from_millis(150));
/// How long the cluster may not answer, as during an election.
const OUTAGE_MAX: Duration = Duration::from_secs(60);
/// How long the leader may take to withdraw the refusal of an earlier request.
const REFUSAL_TIME: Duration = Duration::from_secs(3);
/// When a deployment without progress says why a task is not ready, and how long it looks for that.
const STALL_TIME: Duration = Duration::from_secs(15);
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(3);

#[cfg(unix)]
fn ctrl_c() -> std::io::Result<Interrupts> {
    signal(SignalKind::interrupt())
}

struct Waiter<'w> {
    client: StackClient<'w>,
    spinner: Spinner,
    interrupts: Mutex<Interrupts>,
    /// How much of the present log is shown.
    position: usize,
    /// Whether the deployment's plan is yet to be shown, as that of a commit is.
    lacks_plan: bool,
    began: Instant,
    progress: String,
    /// Since when the progress is the same; `None` once that is explained.
    stalled_since: Option<Instant>,
    restore: Option<&'w DataRestore>,
    /// The number of another command's deployment, which contains this one's change.
    followed: Option<u32>,
    /// False once a watch has failed from the start.
    can_watch: bool,
}

/// Waits for the deployment of a stack that was just written, and prints the result.
pub(in crate::command) async fn for_version(
    client: StackClient<'_>,
    written: &Written,
    output: OutputFormat,
) -> anyhow::Result<()> {
    report(client, until_ended(client, written).await?, output).await
}

/// The same for a stack whose newest commit is to be built first.
pub(in crate::command) async fn for_commit(
    client: StackClient<'_>,
    stack: &Stack,
    output: OutputFormat,
) -> anyhow::Result<()> {
    report(client, until_commit_ended(client, stack).await?, output).await
}

/// Waits like [`for_version`] or [`for_commit`], and then requests the stack's sites: all of them,
/// or only those of `domain`.
pub(in crate::command) async fn for_sites(
    client: StackClient<'_>,
    written: &Written,
    is_commit: bool,
    domain: Option<&str>,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let stack = &written.stack;
    let deployment = match is_commit {
        true => until_commit_ended(client, stack).await?,
        false => until_ended(client, written).await?,
    };
    let is_serving =
        deployment.status.phase == DeploymentPhase::Succeeded && !deployment.spec.version.stopped;
    let mut urls = if is_serving { deployment.status.urls.clone() } else { Vec::new() };
    urls.retain(|url| domain.is_none_or(|domain| site_check::has_domain(url, domain)));
    let closed_ports = async {
        match is_serving && domain.is_none() {
            true => site_check::closed_ports::find(client).await,
            false => Vec::new(),
        }
    };
    // The result line stays the last one in a log.
    let (checks, closed_ports) =
        tokio::join!(site_check::run(client, &urls, &stack.status.urls), closed_ports);
    site_check::closed_ports::note(closed_ports);
    report_with(client, deployment, Some(&checks), output).await
}

async fn until_commit_ended(
    client: StackClient<'_>,
    stack: &Stack,
) -> anyhow::Result<StackDeployment> {
    let mut waiter = Waiter::new(client, "fetching")?;
    let source = stack.spec.git.as_ref().context("the stack doesn't deploy from a Git branch")?;
    let (git, built) = waiter.commit(source).await?;
    waiter.spinner.suspend(|| note_grants(&built, &stack.spec.granted()));

    (waiter.position, waiter.lacks_plan) = (0, true);
    let written = Written { stack: built, replaced: stack.spec.clone() };
    // Someone may have deployed another version already.
    let change = Some(&written).filter(|it| it.stack.spec.version.commit == git.commit);
    let request = format!("{}/{}", git.request, git.commit);
    waiter.deployment(&request, change, stack.status.latest).await
}

/// Waits for the deployment of a stack that was just written, and returns it.
pub(super) async fn until_ended(
    client: StackClient<'_>,
    written: &Written,
) -> anyhow::Result<StackDeployment> {
    let Stack { spec, status, .. } = &written.stack;
    Waiter::new(client, "deploying")?.deployment(&spec.request, Some(written), status.latest).await
}

/// Whether a request for a commit includes an earlier one. Before the first deploy, `env set` and
/// `domain add` repeat that request.
fn repeats(newer: &GitSource, own: &GitSource) -> bool {
    let settings =
        |git: &GitSource| GitSource { request: String::new(), images: None, ..git.clone() };
    newer.request == own.request
        || (settings(newer) == settings(own)
            && newer.image_request().is_none_or(|images| images.resolve_all)
            && own.image_request().is_none_or(|images| images.services.is_empty()))
}

/// Waits for both deployments of a rollback with data, and prints the result.
pub(super) async fn for_restore(
    client: StackClient<'_>,
    stack: &Stack,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let restore = stack
        .spec
        .restore_data
        .as_ref()
        .context("the manager rolls back without restoring the data; run this command again")?;
    let mut waiter = Waiter::new(client, "stopping")?;
    waiter.restore = Some(restore);
    let stop = waiter.deployment(&restore.stop_request(), None, stack.status.latest).await?;
    check_stopped(&stop)?;
    waiter.position = 0;
    let start = waiter.deployment(&restore.request, None, stop.spec.number).await;
    drop(waiter);
    report(client, start?, output).await
}

fn check_stopped(stop: &StackDeployment) -> anyhow::Result<()> {
    if stop.status.phase != DeploymentPhase::Succeeded {
        bail!("the stack failed to stop, so no data was restored: {}", stop.status.cause);
    }
    Ok(())
}

impl<'w> Waiter<'w> {
    fn new(client: StackClient<'w>, message: &'static str) -> anyhow::Result<Self> {
        let interrupts = Mutex::new(ctrl_c()?);
        Ok(Self {
            client,
            spinner: output::spinner(message),
            interrupts,
            position: 0,
            lacks_plan: false,
            began: Instant::now(),
            progress: String::new(),
            stalled_since: None,
            restore: None,
            followed: None,
            can_watch: true,
        })
    }

    /// Reads after a pause. Retries after an error, because the work continues in the cluster.
    async fn poll<T>(&self, read: impl AsyncFn() -> anyhow::Result<T>) -> anyhow::Result<T> {
        let began = Instant::now();
        let pause = (self.began.elapsed() / 10).clamp(PAUSES.0, PAUSES.1);
        loop {
            let result = tokio::select! {
                result = async {
                    tokio::time::sleep(pause.max(began.elapsed() / 10)).await;
                    read().await
                } => result,
                () = self.interrupted() => bail!(self.after_interrupt()),
            };
            match result {
                Err(error)
                    if began.elapsed() < OUTAGE_MAX && !crate::client::is_refusal(&error) =>
                {
                    self.spinner.set_message(format!("{error:#}"));
                }
                result => {
                    let name = self.client.argument();
                    return result.with_context(|| {
                        format!(
                            "could not check the deployment's progress; see `pontoon stack history \
                             {name}`"
                        )
                    });
                }
            }
        }
    }

    fn after_interrupt(&self) -> String {
        let name = self.client.argument();
        match self.restore {
            Some(_) => format!(
                "the rollback continues in the background; see `pontoon stack history {name}`"
            ),
            None => format!(
                "the deployment continues in the background; cancel it with `pontoon rollback {name}`"
            ),
        }
    }

    /// Whether a request that has no deployment yet will never get one.
    fn is_replaced(&self, stack: &Stack, request: &str) -> bool {
        match self.restore {
            // Nothing replaces a restore once the stack has stopped for it.
            Some(restore) => {
                request != restore.request && stack.spec.restore_data.as_ref() != Some(restore)
            }
            None => stack.spec.request != request,
        }
    }

    async fn interrupted(&self) {
        self.interrupts.lock().await.recv().await;
    }

    async fn stack(&self) -> anyhow::Result<Stack> {
        let stack = self.poll(async || self.client.find().await).await?;
        let stack = stack.filter(|stack| stack.metadata.deletion_timestamp.is_none());
        stack.with_context(|| format!("someone removed {}", self.client.name))
    }

    /// Shows the new lines of a log.
    fn show(&mut self, log: &LogTail) {
        let text = log.read(&mut self.position);
        let (whole, rest) = text.rsplit_once('\n').unwrap_or(("", text));
        whole.lines().for_each(|line| self.spinner.detail(&output::one_line(line)));
        self.position -= rest.len();
    }

    async fn show_progress(&mut self, progress: String) {
        self.spinner.set_message(match progress.as_str() {
            "" => "deploying".to_owned(),
            progress => format!("waiting for {}", output::one_line(progress)),
        });
        if progress != self.progress {
            self.stalled_since = (!progress.is_empty()).then(Instant::now);
            self.progress = progress;
        }

        if self.stalled_since.take_if(|since| since.elapsed() > STALL_TIME).is_some()
            && let Ok(Some(reason)) =
                tokio::time::timeout(DIAGNOSIS_TIMEOUT, why_not_ready(self.client)).await
        {
            self.spinner.note(&output::one_line(&reason));
        }
    }

    /// Waits until the leader has built a commit for this source, and returns it with the stack.
    async fn commit(&mut self, own: &GitSource) -> anyhow::Result<(GitStatus, Stack)> {
        let mut request = own.request.clone();
        loop {
            let stack = self.stack().await?;
            let Some(source) = stack.spec.git.as_ref().filter(|git| repeats(git, own)) else {
                bail!("a newer deploy request for this stack has replaced yours");
            };
            if source.request != request {
                (request, self.position) = (source.request.clone(), 0);
            }
            let Some(git) = stack.status.git.clone().filter(|git| git.request == request) else {
                continue;
            };
            // The leader has not seen the approval yet.
            let awaited = grant::parse_all(&git.needs);
            if !awaited.is_empty() && grant::missing(&awaited, &stack.spec.granted()).is_empty() {
                continue;
            }
            if !git.fetch_error.is_empty() {
                let command = if stack.spec.version.is_deployable() { "unfollow" } else { "rm" };
                bail!(
                    "{}\nThe cluster will keep retrying. To cancel, run `pontoon stack {command} \
                     {}`.",
                    git.fetch_error,
                    self.client.argument()
                );
            }

            self.show(&git.log);
            if !summary::is_active() {
                self.spinner.set_message("building");
            } else if !git.is_building
                && !git.build_error.is_empty()
                && git.needs.is_empty()
                && git.destructive_changes.is_empty()
            {
                git.log.text.lines().for_each(|line| self.spinner.note(line));
            }
            match (git.is_building, git.build_error.as_str()) {
                (true, _) => {}
                (false, "") => return Ok((git.clone(), stack)),
                (false, why) => bail!("commit {:.12} was not deployed: {why}", git.commit),
            }
        }
    }

    /// Shows the deployment with this number as it changes, and returns it once it has ended. `None`
    /// if it isn't the one for the request, or anything else needs reads in a known order.
    async fn watch(
        &mut self,
        request: &str,
        number: u32,
    ) -> anyhow::Result<Option<StackDeployment>> {
        if !self.can_watch {
            return Ok(None);
        }
        let mut watch = DeploymentWatch::new(self.client, number);
        loop {
            let change = tokio::select! {
                change = watch.next() => change,
                () = self.interrupted() => bail!(self.after_interrupt()),
            };
            match change {
                Some(Change::Deployment(own)) if own.spec.request == request => {
                    self.show_deployment(&own, true).await;
                    if own.status.phase.is_final() {
                        return Ok(Some(*own));
                    }
                }
                Some(Change::Stack(stack)) if self.is_undisturbed(&stack, request) => {}
                Some(_) => return Ok(None),
                None => {
                    self.can_watch = watch.has_worked();
                    return Ok(None);
                }
            }
        }
    }

    fn is_undisturbed(&self, stack: &Stack, request: &str) -> bool {
        stack.metadata.deletion_timestamp.is_none()
            && stack.status.refusal.is_empty()
            && !self.is_replaced(stack, request)
    }

    /// Waits until the deployment for a request has ended, or a newer one that contains its
    /// `change`. Their numbers are above `after`.
    async fn deployment(
        &mut self,
        request: &str,
        change: Option<&Written>,
        mut after: u32,
    ) -> anyhow::Result<StackDeployment> {
        let began = Instant::now();
        let mut is_superseded = false;
        let mut is_usual = true;
        loop {
            if is_usual
                && let Some(own) = self.watch(request, after + 1).await?
                && own.status.phase != DeploymentPhase::Superseded
            {
                return Ok(own);
            }

            // Read first: if it has another request, the deployment for this one exists or never will.
            let stack = self.stack().await?;
            is_usual = !is_superseded && self.is_undisturbed(&stack, request);
            match self.client.deployment(after + 1).await {
                Ok(Some(next)) => {
                    let is_own = next.spec.request == request && !is_superseded;
                    // Another request's deployment may be older than this request, or newer.
                    let stack = if is_own { stack } else { self.stack().await? };
                    let is_replaced = is_superseded || self.is_replaced(&stack, request);
                    let has_change = change.is_some_and(|it| it.is_in_deployment(&next.spec));
                    if !(is_own || (is_replaced && has_change)) {
                        let (number, user) = (next.spec.number, &next.spec.user);
                        ensure!(
                            !is_superseded
                                && !(is_replaced && next.spec.request == stack.spec.request),
                            self.replaced(&format!("deployment {number}, by {user}"))
                        );
                        after += 1;
                        continue;
                    }
                    self.show_deployment(&next, is_own).await;
                    if next.status.phase == DeploymentPhase::Superseded && change.is_some() {
                        (is_superseded, after, self.position) = (true, after + 1, 0);
                        is_usual = false;
                    } else if next.status.phase.is_final() {
                        return Ok(next);
                    }
                }
                Ok(None) if stack.status.latest > after => after += 1,
                Ok(None)
                    if self.is_replaced(&stack, request)
                        && !is_superseded
                        && stack.status.phase.is_none_or(DeploymentPhase::is_final)
                        && !change.is_some_and(|change| change.is_in_spec(&stack.spec)) =>
                {
                    bail!(self.replaced("before it started"));
                }
                Ok(None) if !stack.status.refusal.is_empty() && began.elapsed() > REFUSAL_TIME => {
                    bail!(
                        "the deployment was refused, and the cluster will keep retrying: {}",
                        stack.status.refusal
                    );
                }
                Ok(None) => self.spinner.set_message("waiting for the leader"),
                Err(error) if crate::client::is_refusal(&error) => return Err(error),
                Err(error) => self.spinner.set_message(format!("{error:#}")),
            }
        }
    }

    fn replaced(&self, detail: &str) -> String {
        format!(
            "a newer deployment has replaced this one ({detail}), and doesn't include your change; \
             see `pontoon stack history {}`",
            self.client.argument()
        )
    }

    async fn show_deployment(&mut self, deployment: &StackDeployment, is_own: bool) {
        let StackDeployment { spec, status, .. } = deployment;
        if !is_own && self.followed.replace(spec.number) != Some(spec.number) {
            self.spinner.note(&output::one_line(&format!(
                "deployment {}, by {}, has taken over and includes your change",
                spec.number, spec.user
            )));
        }
        if let Some(plan) = status.plan.as_ref().filter(|_| self.lacks_plan) {
            let text = plan::describe_progress(self.client.name, plan);
            text.lines().for_each(|line| self.spinner.note(line));
            self.lacks_plan = false;
        }
        self.show(&status.log);
        if !status.phase.is_final() {
            self.show_progress(status.progress.clone()).await;
        }
    }
}

/// The manager's diagnosis of the newest task that is not ready, if the user may see it.
async fn why_not_ready(client: StackClient<'_>) -> Option<String> {
    let StackClient { cluster, namespace, name } = client;
    let stack = Application::find(cluster, namespace, &format!("stack/{name}")).await.ok()??;
    let selector = encode(&stack.selector);
    let path = format!("/api/v1/namespaces/{namespace}/pods?labelSelector={selector}");
    let list = cluster.get(&path).await.ok()?;

    let pods = list["items"].as_array()?.iter().filter_map(pod_problem::decode);
    let waiting = pods.filter(|pod| !pod.is_ready()).map(|pod| pod.metadata);
    let newest = waiting.max_by_key(|metadata| metadata.creation_timestamp.clone())?.name?;
    Some(format!("{newest}: {}", pod_problem::look_up(cluster, namespace, &newest).await?))
}

/// Whether the last good deployment has stopped the stack.
async fn is_stopped(client: StackClient<'_>) -> bool {
    let current = async { client.deployment(client.get().await?.status.current).await };
    current.await.ok().flatten().is_some_and(|current| current.spec.version.stopped)
}

fn changes_variables(deployment: &StackDeployment) -> bool {
    let mut changes = deployment.status.plan.iter().flat_map(|plan| &plan.changes);
    changes.any(|change| change.kind == PlannedKind::Variable)
}

/// Whether `pontoon scale` has left the stack without any replica.
fn is_scaled_to_zero(deployment: &StackDeployment) -> bool {
    let mut services = deployment.status.services.iter().flatten();
    !deployment.spec.version.controls.scale.is_empty()
        && services.all(|service| service.replicas == Some(0))
}

async fn report(
    client: StackClient<'_>,
    deployment: StackDeployment,
    output: OutputFormat,
) -> anyhow::Result<()> {
    report_with(client, deployment, None, output).await
}

async fn report_with(
    client: StackClient<'_>,
    deployment: StackDeployment,
    site_checks: Option<&[SiteCheck]>,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let (name, number, status) = (client.name, deployment.spec.number, &deployment.status);
    let urls = Vec::from_iter(status.urls.iter().map(|url| client.cluster.reachable_url(url)));
    let mut result = json!({
        "namespace": client.namespace,
        "stack": name, "deployment": number, "phase": status.phase, "cause": status.cause,
        "urls": urls, "images": status.images, "commit": deployment.spec.version.commit,
        "hasUncommittedChanges": deployment.spec.version.has_uncommitted_changes(),
        "plan": status.plan,
    });
    if let Some(checks) = site_checks {
        result["siteChecks"] = json!(checks);
    }
    if status.phase == DeploymentPhase::Succeeded {
        let state = match urls.as_slice() {
            _ if deployment.spec.version.stopped => "is stopped".to_owned(),
            _ if deployment.spec.version.controls.maintenance => {
                "is in maintenance mode".to_owned()
            }
            [] if is_scaled_to_zero(&deployment) => "is scaled to zero".to_owned(),
            [] => "runs".to_owned(),
            urls => format!("runs at {}", urls.join(" and ")),
        };
        return output::print_result(
            output,
            &result,
            &format!("{name} {state} (deployment {number})"),
        );
    }

    if matches!(output, OutputFormat::Json | OutputFormat::Yaml) {
        output::print_document(output, &result)?;
    }
    let outcome = match status.phase {
        DeploymentPhase::Superseded => bail!("a newer deployment has replaced this one"),
        DeploymentPhase::RolledBack if is_stopped(client).await => {
            "The stack is still stopped.".to_owned()
        }
        DeploymentPhase::RolledBack if changes_variables(&deployment) => {
            variables_advice(client, &deployment).await
        }
        DeploymentPhase::RolledBack => "The previous version is running.".to_owned(),
        _ if deployment.is_adjustment() => {
            format!("To find the cause, run `pontoon logs {}`.", client.argument())
        }
        _ => failure_advice(status.takeover, &client.argument()),
    };
    bail!("deployment {number} of {name} failed: {}\n{outcome}", status.cause)
}

/// Says whether the stack still has the variables of a deployment that was rolled back.
async fn variables_advice(client: StackClient<'_>, failed: &StackDeployment) -> String {
    let is_withdrawn = |stack: Stack| {
        stack.spec.request == failed.spec.request
            && stack.spec.version.variables != failed.spec.version.variables
    };
    if client.get().await.is_ok_and(is_withdrawn) {
        return "The previous version is running with its environment variables.".to_owned();
    }
    format!(
        "The previous version is running, but your next deploy will still use the new environment \
         variables. Change them with `pontoon deploy --env`, or discard them with `pontoon \
         rollback {} --exact`.",
        client.argument()
    )
}

/// What runs after a deployment has failed without a rollback, and what to do.
fn failure_advice(takeover: Option<TakeoverOutcome>, stack: &str) -> String {
    match takeover {
        None => format!(
            "The services were left as they are. Fix the cause and deploy again, or remove them \
             with `pontoon stack rm {stack}`."
        ),
        Some(TakeoverOutcome::Undone) => "The takeover was undone before the stack's ports and \
            routes opened, so the original project has all of its data. Fix the cause and deploy \
            again."
            .to_owned(),
        Some(TakeoverOutcome::UndoFailed) => {
            "The original project has all of its data, but may not \
            be running. Start it yourself, or fix the cause and deploy again."
                .to_owned()
        }
        Some(TakeoverOutcome::Committed) => "Users may already have written to the stack, so it \
            keeps the data, and the original project stays stopped. Fix the cause and deploy again."
            .to_owned(),
    }
}
