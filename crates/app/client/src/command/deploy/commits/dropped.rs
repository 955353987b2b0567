//! Decides whether a checkout would drop a commit that was deployed from elsewhere. Pure.
//!
//! It is a destructive change only if that is certain. If the checkout may contain the commit after
//! all, or may have been chosen on purpose, it is a question.

use pontoon_stack_types::plan::DestructiveChange;
use pontoon_stack_types::{Checkout, StackDeployment, StackVersion};

use super::{Candidate, Finding, known_branch, live};
use crate::command::git_head::{CommitLog, GitHead, LoggedCommit};
use crate::output::one_line;

/// Reads the history of a commit in the checkout's repository.
type LogReader<'r> = &'r dyn Fn(&str) -> CommitLog;

pub(super) fn check(
    new: &Candidate,
    history: &[StackDeployment],
    read_log: LogReader<'_>,
) -> Option<Finding> {
    let deployment = foreign_deployment(new, history, read_log)?;
    let old = &deployment.spec.version;
    let commit = describe(deployment, history);
    let Some(head) = &new.head else {
        return Some(Finding::Question(format!(
            "can't check that this directory has {commit}, because it isn't a readable Git checkout"
        )));
    };

    if new.log.contains(&old.commit) {
        // With newer commits, those changes have probably been committed since.
        let loses_changes =
            old.has_uncommitted_changes() && head.id == old.commit && !is_automated(old);
        return loses_changes.then(|| {
            Finding::Question(format!(
                "{commit}, had uncommitted changes that this deploy replaces; to keep them, have \
                 them committed and pull first"
            ))
        });
    }

    let old_log = read_log(&old.commit);
    let comparison = Comparison {
        new,
        head,
        old,
        original: old_log.tip().cloned().unwrap_or_else(|| recorded_commit(old)),
        is_fetched: old_log.tip().is_some(),
        is_behind: old_log.contains(&head.id),
    };
    comparison.finding(&commit)
}

/// The newest deployment from elsewhere whose commit still runs. The checkout's own deployments
/// since then may be amended or rebased freely.
fn foreign_deployment<'h>(
    new: &Candidate,
    history: &'h [StackDeployment],
    read_log: LogReader<'_>,
) -> Option<&'h StackDeployment> {
    let is_own = |version: &StackVersion| {
        !is_promoted(version) && version.checkout().is_some_and(|old| old.id == new.checkout.id)
    };
    let running = &live(history).next()?.spec.version;
    let foreign = live(history).find(|deployment| !is_own(&deployment.spec.version))?;

    let commit = &foreign.spec.version.commit;
    let still_runs = || *commit == running.commit || read_log(&running.commit).contains(commit);
    (!commit.is_empty() && still_runs()).then_some(foreign)
}

fn is_promoted(version: &StackVersion) -> bool {
    version.commit_details().is_some_and(|details| details.is_promoted)
}

fn is_followed(version: &StackVersion) -> bool {
    version.origin.as_ref().is_some_and(|origin| origin.is_followed)
}

/// Whether the commit was deployed from a Git host, so that it must have been pushed.
fn is_automated(version: &StackVersion) -> bool {
    is_followed(version) || version.checkout().is_some_and(|checkout| checkout.is_ci)
}

/// What the stack knows of a commit that the checkout hasn't fetched.
fn recorded_commit(version: &StackVersion) -> LoggedCommit {
    let details = version.commit_details().cloned().unwrap_or_default();
    LoggedCommit {
        id: version.commit.clone(),
        tree: details.tree,
        parents: Vec::new(),
        authored_at: details.authored_at,
        committed_at: details.committed_at,
        message: version.message.clone(),
    }
}

/// Such as `commit 0123456789ab ("Add a cart"), which alice deployed to shop`.
fn describe(deployment: &StackDeployment, history: &[StackDeployment]) -> String {
    let version = &deployment.spec.version;
    // A change of variables is a deployment too, often by someone else.
    let first = live(history).filter(|one| one.spec.version.commit == version.commit).last();
    let user = match version.checkout() {
        Some(Checkout { user, .. }) if !user.is_empty() && !is_promoted(version) => user,
        _ => &first.unwrap_or(deployment).spec.user,
    };

    let stack = &deployment.spec.stack;
    let how = if is_promoted(version) {
        format!("{user} promoted to {stack}")
    } else if is_followed(version) {
        format!("{stack} deployed from its repository")
    } else {
        format!("{user} deployed to {stack}")
    };
    one_line(&match version.message.as_str() {
        "" => format!("commit {:.12}, which {how}", version.commit),
        message => format!("commit {:.12} (\"{message}\"), which {how}", version.commit),
    })
}

/// A checkout whose history doesn't have the deployed commit.
struct Comparison<'c> {
    new: &'c Candidate,
    head: &'c GitHead,
    old: &'c StackVersion,
    /// The deployed commit.
    original: LoggedCommit,
    /// Whether the checkout's repository has that commit.
    is_fetched: bool,
    /// Whether the checked-out commit is one of its ancestors.
    is_behind: bool,
}

impl Comparison<'_> {
    fn finding(&self, commit: &str) -> Option<Finding> {
        let Self { new, head, .. } = *self;
        if self.is_behind && head.is_tagged && head.branch.is_empty() {
            return Some(Finding::Note(format!("this tag is older than {commit}")));
        }
        if !self.is_behind && new.log.has_copy_of(&self.original) {
            return None;
        }

        if !self.is_behind && (head.is_shallow || new.log.ends_after(&self.original)) {
            // Nearly every CI job has such a clone, and only moves its branch forward.
            let is_next_push =
                is_automated(self.old) && self.other_branch().is_none() && self.is_newer();
            let advice =
                if head.is_shallow { "; to check, run `git fetch --unshallow`" } else { "" };
            return (!is_next_push).then(|| {
                Finding::Question(format!(
                    "this checkout has too little history to tell whether it includes \
                     {commit}{advice}"
                ))
            });
        }

        let advice = match self.other_branch() {
            Some(branch) => format!("merge the branch {} first", one_line(branch)),
            None if head.branch.is_empty() => "check out a commit that includes it".to_owned(),
            None if self.is_fetched && !self.is_behind => "merge it first".to_owned(),
            None => "run `git pull` first (it may have to be pushed before that)".to_owned(),
        };
        let message = format!("this checkout doesn't include {commit}. To keep it, {advice}");
        Some(match self.may_be_intended() {
            true => Finding::Question(message),
            false => Finding::DestructiveChange(DestructiveChange::new(
                format!("commit={:.12}", self.old.commit),
                message,
            )),
        })
    }

    /// The deployed branch, if the checkout is on another one.
    fn other_branch(&self) -> Option<&str> {
        known_branch(self.old)
            .filter(|old| !self.head.branch.is_empty() && *old != self.head.branch)
    }

    fn is_newer(&self) -> bool {
        let new = self.new.log.tip().and_then(|commit| commit.committed_at);
        !self.is_behind && self.original.committed_at.is_some_and(|old| new >= Some(old))
    }

    fn may_be_intended(&self) -> bool {
        let Self { new, head, old, .. } = *self;
        let is_other_branch = self.other_branch().is_some();
        let is_chosen =
            head.branch.is_empty() || head.is_shallow || (head.is_tagged && is_other_branch);
        // A pipeline names its stack for each branch, and follows a force push.
        let is_pipeline =
            new.checkout.is_ci && (is_other_branch || (is_automated(old) && self.is_newer()));
        // Older clients recorded no checkout, so it may have been this one.
        let is_unattributed = old.checkout().is_none() && !is_followed(old) && !is_promoted(old);
        let may_be_own = is_unattributed && (self.is_fetched || new.checkout.is_ci);

        is_chosen || is_pipeline || may_be_own || !self.is_same_repository()
    }

    /// Some scripts deploy from a new repository each time.
    fn is_same_repository(&self) -> bool {
        let root = self.old.commit_details().map(|details| details.root.as_str());
        self.is_fetched
            || self.old.origin.as_ref().is_some_and(|origin| origin.project == self.new.project)
            || root.is_some_and(|root| self.new.log.contains(root))
    }
}
