//! Decides whether a stack is about to switch to another stack's branch, as when `--name` is
//! forgotten. Pure.

use pontoon_model::stack::StackName;
use pontoon_stack_types::plan::DestructiveChange;
use pontoon_stack_types::{Stack, StackDeployment};

use super::{Finding, known_branch, live};
use crate::output::one_line;

/// What a repository's default branch is usually called.
const DEFAULT_BRANCHES: [&str; 2] = ["main", "master"];

pub(super) struct BranchChoice<'b> {
    pub stack: StackName,
    pub project: &'b str,
    /// Empty if it is unknown.
    pub branch: &'b str,
    /// Whether the command line names the stack.
    pub is_named: bool,
    pub is_ci: bool,
}

impl BranchChoice<'_> {
    /// Whether a running stack gets another branch than the last one that it is known to have had.
    pub(super) fn is_switch(&self, history: &[StackDeployment]) -> bool {
        !self.branch.is_empty()
            && live(history).next().is_some()
            && branches(history).next() != Some(self.branch)
    }

    /// Checks a [switch](Self::is_switch) against the cluster's stacks.
    pub(super) fn check(&self, history: &[StackDeployment], stacks: &[Stack]) -> Option<Finding> {
        let other = stacks.iter().find(|stack| self.is_run_by(stack))?;
        let advice = match (other.preview(), other.full_name()) {
            (Some(preview), _) => format!("To deploy its preview, use --preview {}", preview.name),
            (None, other) if other.namespace == self.stack.namespace => {
                format!("To deploy to that stack, use --name {}", other.name)
            }
            (None, StackName { namespace, name }) => {
                format!("To deploy to that stack, use --name {name} --namespace {namespace}")
            }
        };

        let from = branches(history).next().map(|old| format!(" from {old}")).unwrap_or_default();
        let message = one_line(&format!(
            "{} would switch{from} to the branch {}, which the stack {} runs. {advice}",
            self.stack.name,
            self.branch,
            other.full_name().name
        ));
        Some(match self.may_be_intended(history) {
            true => Finding::Question(message),
            false => Finding::DestructiveChange(DestructiveChange::new(
                format!("branch={}", self.stack.name),
                message,
            )),
        })
    }

    fn is_run_by(&self, stack: &Stack) -> bool {
        let version = &stack.spec.version;
        let is_same_app = version.origin.as_ref().is_some_and(|it| it.project == self.project);
        is_same_app && known_branch(version) == Some(self.branch) && stack.full_name() != self.stack
    }

    fn may_be_intended(&self, history: &[StackDeployment]) -> bool {
        // Staging often returns to the main branch after a feature branch.
        let is_return = self.is_named && branches(history).any(|old| old == self.branch);

        let running = live(history).next().and_then(|one| one.spec.version.origin.as_ref());
        let leaves_default = running.is_some_and(|origin| origin.branch == "HEAD")
            && !DEFAULT_BRANCHES.contains(&self.branch);
        let may_be_same = branches(history).next().is_none() && !leaves_default;

        self.is_ci || is_return || may_be_same
    }
}

/// The branches that a stack has run, the newest first.
fn branches(history: &[StackDeployment]) -> impl Iterator<Item = &str> {
    live(history).filter_map(|deployment| known_branch(&deployment.spec.version))
}
