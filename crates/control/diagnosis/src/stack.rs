//! Why a stack does not run its newest version, or not as it was deployed.

use jiff::Timestamp;
use pontoon_model::grant;
use pontoon_model::resource::STACKS;
use pontoon_model::stack::{DeploymentPhase, Stack, StackName};

use crate::cause::{AppCause, Cause};
use crate::finding::{Finding, Show, State};

/// A longer command would be cut off with its sentence, and then grant something else.
const GRANTS_BYTES_MAX: usize = 600;

/// These are warnings: the apps of the stack have their own findings if they do not work.
pub fn findings(stack: &Stack) -> Vec<Finding> {
    let (name, status) = (StackName::of(stack).argument(), &stack.status);
    let warning = |cause: AppCause, since: Option<Timestamp>| {
        let finding = Finding::new(State::Warning, Show::Events, Cause::App(cause));
        finding.remark("not deployed").since(since.map(Timestamp::as_second)).read_from(STACKS)
    };
    let finding = |what: String, why: &str, since: Option<Timestamp>| {
        let why = why.lines().next().unwrap_or_default().trim_end_matches(", after printing:");
        warning(AppCause::NotDeployed { stack: name.clone(), what, why: why.to_owned() }, since)
    };

    let mut all = Vec::new();
    if let Some(git) = &status.git {
        if let Some(why) = git.fetch_error.lines().next() {
            all.push(warning(AppCause::RepositoryUnreadable(why.to_owned()), git.since));
        } else if !git.needs.is_empty() {
            let command = match grant::arguments(&git.needs) {
                grants if grants.len() > GRANTS_BYTES_MAX => format!("pontoon stack show {name}"),
                grants => format!("pontoon stack grant {name} {grants}"),
            };
            all.push(warning(
                AppCause::AwaitsApproval { commit: git.commit.clone(), command },
                git.since,
            ));
        } else if !git.build_error.is_empty() {
            let what = format!("Commit {:.12} was not deployed", git.commit);
            all.push(finding(what, &git.build_error, git.since));
        }
    }
    if let Some(previews) = &status.previews
        && status.git.as_ref().is_none_or(|git| git.fetch_error.is_empty())
    {
        let causes = [&previews.fetch_error, &previews.refusal];
        let why = causes.into_iter().find(|why| !why.is_empty());
        all.extend(why.map(|why| finding("Previews are not up to date".to_owned(), why, None)));
    }
    if !status.refusal.is_empty() {
        all.push(finding("The next deployment is refused".to_owned(), &status.refusal, None));
    }
    if matches!(status.phase, Some(DeploymentPhase::Failed | DeploymentPhase::RolledBack)) {
        let mut what = format!("Deployment {} has failed", status.latest);
        if status.phase == Some(DeploymentPhase::RolledBack) {
            what += ", and the previous version is running";
        }
        all.push(finding(what, &status.cause, status.since));
    }

    let lasting =
        |cause| Finding::new(State::Warning, Show::Events, Cause::App(cause)).read_from(STACKS);
    if !status.drift.is_empty() {
        all.push(lasting(AppCause::Drifted {
            stack: name.clone(),
            differences: status.drift.join("; "),
        }));
    }
    if status.has_plain_variables {
        all.push(lasting(AppCause::PlainVariables { stack: name }));
    }
    all
}
