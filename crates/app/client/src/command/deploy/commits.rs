//! Checks a deploy against the commits and branches that stacks run. The client does this, and not
//! the manager's plan, because only the client has the repository, and it can stop before the build.

mod branch;
mod dropped;
#[cfg(test)]
mod tests;

use std::path::Path;

use pontoon_model::stack::DeploymentPhase;
use pontoon_model::stack_git::project_name;
use pontoon_stack_types::plan::{DeploymentPlan, DestructiveChange};
use pontoon_stack_types::{
    Checkout, CommitDetails, GitSource, ProjectOrigin, Stack, StackDeployment, StackVersion,
};
use serde::Deserialize;

use self::branch::BranchChoice;
use crate::cli::DeployOptions;
use crate::client::is_refusal;
use crate::command::checkout;
use crate::command::git_head::{self, CommitLog, GitHead};
use crate::command::stack::client::{API, StackClient};
use crate::command::stack::plan::Deployer;
use crate::output;

#[derive(Clone, Debug, PartialEq, Eq)]
enum Finding {
    Note(String),
    /// See [`DeploymentPlan::questions`].
    Question(String),
    DestructiveChange(DestructiveChange),
}

/// The directory or image that is about to be deployed.
#[derive(Default)]
pub(super) struct Candidate {
    /// See [`ProjectOrigin::project`].
    pub project: String,
    is_image: bool,
    checkout: Checkout,
    /// `None` outside of a repository.
    head: Option<GitHead>,
    log: CommitLog,
}

impl Candidate {
    /// `path` stands for the project if its repository has no remote.
    pub(super) fn read(directory: &Path, path: &str) -> Self {
        let head = git_head::read(directory);
        let remote = head.as_ref().and_then(|head| head.origin.as_ref());
        Self {
            project: remote.map_or_else(|| path.to_owned(), |(url, dir)| project_name(url, dir)),
            is_image: false,
            checkout: checkout::describe(directory, &[]),
            log: head.as_ref().map(|head| git_head::log(directory, &head.id)).unwrap_or_default(),
            head,
        }
    }

    pub(super) fn of_image(name: &str) -> Self {
        Self { project: name.to_owned(), is_image: true, ..Self::default() }
    }

    /// Empty outside of a repository.
    pub(super) fn commit(&self) -> String {
        self.head.as_ref().map(|head| head.id.clone()).unwrap_or_default()
    }

    /// Says in the version that was built from this where it comes from.
    pub(super) fn record(self, version: &mut StackVersion, checkout: Option<Checkout>) {
        let commit = self.details();
        let head = self.head.unwrap_or_default();
        version.message = head.subject;
        version.origin = Some(ProjectOrigin {
            project: self.project,
            branch: head.branch,
            commit,
            checkout,
            ..ProjectOrigin::default()
        });
    }

    fn details(&self) -> Option<CommitDetails> {
        let commit = self.log.tip()?;
        Some(CommitDetails {
            has_uncommitted_changes: self.head.as_ref()?.has_uncommitted_changes,
            is_promoted: false,
            tree: commit.tree.clone(),
            root: self.log.root().unwrap_or_default().to_owned(),
            authored_at: commit.authored_at,
            committed_at: commit.committed_at,
        })
    }
}

/// The deployments that have run or are starting, the newest first.
fn live(history: &[StackDeployment]) -> impl Iterator<Item = &StackDeployment> {
    use DeploymentPhase::{Preparing, RollingOut, Succeeded};
    history
        .iter()
        .rev()
        .filter(|one| matches!(one.status.phase, Preparing | RollingOut | Succeeded))
}

fn known_branch(version: &StackVersion) -> Option<&str> {
    let branch = version.origin.as_ref()?.branch.as_str();
    (!matches!(branch, "" | "HEAD")).then_some(branch)
}

/// The checks of one command.
pub(super) struct CommitReview<'r> {
    deployer: Deployer<'r>,
    options: &'r DeployOptions,
    /// What the user has seen and accepted.
    accepted: Vec<Finding>,
}

impl<'r> CommitReview<'r> {
    pub(super) fn new(deployer: Deployer<'r>, options: &'r DeployOptions) -> Self {
        Self { deployer, options, accepted: Vec::new() }
    }

    /// Fails unless the user accepts what is new since the last call. A dry run returns that
    /// instead, for its plan. Previews aren't checked, because they are meant to be replaced.
    pub(super) async fn check_directory(
        &mut self,
        stack: &Stack,
        new: &Candidate,
    ) -> anyhow::Result<DeploymentPlan> {
        if new.is_image || stack.preview().is_some() {
            return Ok(DeploymentPlan::default());
        }

        let history = self.history().await?;
        let branch = new.head.as_ref().map_or("", |head| &head.branch);
        let switch = self.check_branch(&history, &new.project, branch).await?;
        let read_log = |commit: &str| match new.head {
            Some(_) => git_head::log(self.options.project_directory(), commit),
            None => CommitLog::default(),
        };
        let dropped = dropped::check(new, &history, &read_log);

        let findings = Vec::from_iter(switch.into_iter().chain(dropped));
        if self.deployer.options.dry_run {
            return Ok(plan_of(findings));
        }
        self.confirm(findings).map(|()| DeploymentPlan::default())
    }

    /// Fails unless the user accepts that the stack follows this branch.
    pub(super) async fn check_repository(&mut self, git: &GitSource) -> anyhow::Result<()> {
        let project = project_name(&git.url, Path::new(&git.directory));
        let switch = self.check_branch(&self.history().await?, &project, &git.branch).await?;
        self.confirm(Vec::from_iter(switch))
    }

    /// A custom role may allow deploys without it.
    async fn history(&self) -> anyhow::Result<Vec<StackDeployment>> {
        match self.deployer.client.history().await {
            Err(error) if is_refusal(&error) => Ok(Vec::new()),
            history => history,
        }
    }

    async fn check_branch(
        &self,
        history: &[StackDeployment],
        project: &str,
        branch: &str,
    ) -> anyhow::Result<Option<Finding>> {
        let client = self.deployer.client;
        let is_named = self.options.name.is_some();
        let choice = BranchChoice {
            stack: client.id(),
            project,
            branch,
            is_named,
            is_ci: checkout::is_ci(),
        };
        if !choice.is_switch(history) {
            return Ok(None);
        }
        Ok(choice.check(history, &visible_stacks(client).await?))
    }

    fn confirm(&mut self, mut findings: Vec<Finding>) -> anyhow::Result<()> {
        findings.retain(|finding| !self.accepted.contains(finding));
        self.accepted.extend(findings.iter().cloned());

        let plan = plan_of(findings);
        plan.warnings.iter().for_each(|text| output::warn_once(text));
        self.deployer.consent(&plan).map(drop)
    }
}

/// A plan repeats its questions as warnings.
fn plan_of(findings: Vec<Finding>) -> DeploymentPlan {
    let mut plan = DeploymentPlan::default();
    for finding in findings {
        match finding {
            Finding::Note(text) => plan.warnings.push(text),
            Finding::Question(text) => {
                plan.warnings.push(text.clone());
                plan.questions.push(text);
            }
            Finding::DestructiveChange(change) => plan.destructive_changes.push(change),
        }
    }
    plan
}

/// The stacks of all namespaces, or of the stack's own if the user may list only those.
async fn visible_stacks(client: StackClient<'_>) -> anyhow::Result<Vec<Stack>> {
    #[derive(Deserialize)]
    struct StackList {
        items: Vec<Stack>,
    }

    for scope in [String::new(), format!("/namespaces/{}", client.namespace)] {
        match client.cluster.get(&format!("{API}{scope}/stacks")).await {
            Err(error) if is_refusal(&error) => {}
            list => return Ok(StackList::deserialize(&list?)?.items),
        }
    }
    Ok(Vec::new())
}
