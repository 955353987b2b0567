//! Why a stack does not run its newest version, or not as it was deployed.

use std::cmp::Reverse;
use std::fmt;

use jiff::Timestamp;
use pontoon_model::grant;
use pontoon_model::resource::STACKS;
use pontoon_model::stack::{DeploymentPhase, StackName};
use pontoon_stack_types::{LoginState, ServerRestart, Stack, UpdateFailure};

use crate::cause::{AppCause, Cause};
use crate::finding::{Finding, Show, State};
use crate::printed::error_line;

/// A longer command would be cut off with its sentence, and then grant something else.
const GRANTS_BYTES_MAX: usize = 600;

/// These are warnings: the apps of the stack have their own findings if they do not work.
pub fn findings(stack: &Stack) -> Vec<Finding> {
    let (name, status) = (stack.full_name().argument(), &stack.status);
    let warning = |cause: AppCause, since: Option<Timestamp>| {
        let finding = Finding::new(State::Warning, Show::Events, Cause::App(cause));
        finding.remark("not deployed").since(since.map(Timestamp::as_second)).read_from(STACKS)
    };
    let finding = |what: String, why: &str, since: Option<Timestamp>| {
        warning(not_deployed(&name, what, why), since)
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
    if let Some(failure) = update_failure(stack) {
        let later =
            (has_failed(stack) && status.latest != failure.deployment).then_some(status.latest);
        all.push(warning(not_updated(&name, failure, later), failure.since));
    } else if has_failed(stack) {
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
    all.extend(rejected_logins(stack).map(|rejected| {
        let since = rejected.since.map(Timestamp::as_second);
        lasting(AppCause::PasswordRejected(rejected.to_string())).since(since)
    }));
    all.extend(restarts(stack).map(|(cause, since)| lasting(cause).since(Some(since))));
    let read_only = Vec::from_iter(read_only_databases(stack).map(|(_, text)| text));
    if !read_only.is_empty() {
        all.push(lasting(AppCause::DatabaseReadOnly(read_only.join(". "))));
    }
    let stale = Vec::from_iter(stale_indexes(stack).map(|(_, text)| text));
    if !stale.is_empty() {
        all.push(lasting(AppCause::StaleIndexes(stale.join(". "))));
    }
    all
}

fn not_deployed(stack: &str, what: String, cause: &str) -> AppCause {
    let first = cause.lines().next().unwrap_or_default();
    let (why, printed) = match first.strip_suffix(", after printing:") {
        Some(why) => (why, error_line(cause)),
        None => (first, None),
    };
    AppCause::NotDeployed { stack: stack.to_owned(), what, why: why.to_owned(), printed }
}

/// The servers whose indexes have another sort order than their image, each with a description.
/// [`read_only_databases`] has those that are read-only for that reason.
pub fn stale_indexes(stack: &Stack) -> impl Iterator<Item = (&str, String)> {
    let servers = stack.status.servers.iter().filter(|(_, server)| !server.read_only);
    servers.filter(|(_, server)| !server.stale_indexes.is_empty()).map(|(service, server)| {
        let text = format!(
            "The database {service} has indexes in {} that another image has sorted, so queries can \
             miss rows and unique keys can get duplicates. To rebuild them, run `pontoon restart \
             {service} --stack {}`. If that doesn't help, its log says why",
            server.stale_indexes.join(", "),
            stack.full_name().argument()
        );
        (service.as_str(), text)
    })
}

/// The databases that should accept writes but don't, each with a description.
pub fn read_only_databases(stack: &Stack) -> impl Iterator<Item = (&str, String)> {
    let upgraded = stack.status.read_only.iter().map(|(database, why)| {
        let text = format!(
            "The database {database} is still read-only from an upgrade: {}. Pontoon keeps trying \
             to allow writes",
            why.lines().next().unwrap_or_default()
        );
        (database.as_str(), text)
    });
    let failed = stack.status.servers.iter().filter(|(_, server)| server.read_only);
    upgraded
        .chain(failed.map(|(name, _)| (name.as_str(), failed_rebuild(&stack.full_name(), name))))
}

/// Describes a server that is read-only because it couldn't rebuild its indexes, and the fix.
#[must_use]
pub fn failed_rebuild(stack: &StackName, database: &str) -> String {
    format!(
        "The database {database} is read-only, because it couldn't rebuild its indexes for this \
         image, and queries can miss rows. Fix the error in `{}`, then run `pontoon restart \
         {database} --stack {}`. To change rows for that, first run `SET \
         default_transaction_read_only = off` in your session",
        logs_command(stack, database, ""),
        stack.argument()
    )
}

fn logs_command(stack: &StackName, service: &str, options: &str) -> String {
    let command = format!("pontoon logs {}_{service}{options}", stack.name);
    match stack.namespace.as_str() {
        "default" => command,
        namespace => format!("{command} -n {namespace}"),
    }
}

/// A password that a stack has, and its database doesn't accept.
pub struct RejectedLogin<'s> {
    pub database: &'s str,
    user: &'s str,
    stack: StackName,
    since: Option<Timestamp>,
}

/// Says how to fix it.
impl fmt::Display for RejectedLogin<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { database, user, stack, .. } = self;
        write!(
            f,
            "The database {database} rejects the stack's password for the user {user}. Set the \
             stack's password variable to the real password, or rotate it for an added database. \
             To overwrite the database's password instead, unless the stack's has leaked, run \
             `pontoon db reset-password {database} --stack {}`",
            stack.argument()
        )
    }
}

pub fn rejected_logins(stack: &Stack) -> impl Iterator<Item = RejectedLogin<'_>> {
    let rejected = stack.status.logins.values().filter(|it| it.state == LoginState::Rejected);
    rejected.map(|login| RejectedLogin {
        database: &login.database,
        user: &login.user,
        stack: stack.full_name(),
        since: login.since,
    })
}

/// A database that has recently restarted by itself.
pub struct RestartedDatabase<'s> {
    pub database: &'s str,
    stack: StackName,
    restart: ServerRestart,
}

impl fmt::Display for RestartedDatabase<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { database, stack, restart } = self;
        match restart.exit_code {
            Some(code) => write!(f, "The database {database} exited with code {code}")?,
            None => write!(f, "A process of the database {database} crashed")?,
        }
        write!(
            f,
            ". The server restarted at {:.0}, which closed all connections. To find the cause, run \
             `{}`",
            restart.at,
            logs_command(stack, database, " --since 2h")
        )
    }
}

pub fn restarted_databases(stack: &Stack) -> impl Iterator<Item = RestartedDatabase<'_>> {
    stack.status.servers.iter().filter_map(|(database, server)| {
        Some(RestartedDatabase { database, stack: stack.full_name(), restart: server.restart? })
    })
}

/// A stack has one problem for each topic, so one cause names all of the restarted databases. Also
/// returns the earliest restart, in seconds since 1970.
fn restarts(stack: &Stack) -> Option<(AppCause, i64)> {
    let mut restarted = Vec::from_iter(restarted_databases(stack));
    restarted.sort_by_key(|it| Reverse(it.restart.at));
    let since = restarted.last()?.restart.at.as_second();
    let text = Vec::from_iter(restarted.iter().map(ToString::to_string)).join(". ");
    Some((AppCause::DatabaseRestarted(text), since))
}

fn has_failed(stack: &Stack) -> bool {
    matches!(stack.status.phase, Some(DeploymentPhase::Failed | DeploymentPhase::RolledBack))
}

/// The scheduled update that needs attention most. Unless there is a snapshot to restore, a failed
/// deploy of a user goes first, and so does a failed rollback.
fn update_failure(stack: &Stack) -> Option<&UpdateFailure> {
    let status = &stack.status;
    let failures = || status.updates.iter().flat_map(|updates| &updates.failures);
    let is_latest = |it: &UpdateFailure| it.deployment == status.latest && !it.services.is_empty();
    let open = failures().filter(|failure| !failure.is_acknowledged);
    let worst = open.max_by_key(|it| (it.has_snapshot, !it.digests.is_empty(), it.deployment))?;
    let is_shown = match status.phase {
        _ if worst.has_snapshot => true,
        Some(DeploymentPhase::Failed) => false,
        Some(DeploymentPhase::RolledBack) => failures().any(is_latest),
        _ => true,
    };
    is_shown.then_some(worst)
}

/// `later` is the number of a deployment that has failed since the update.
fn not_updated(stack: &str, failure: &UpdateFailure, later: Option<u32>) -> AppCause {
    let services = Vec::from_iter(failure.services.iter().take(3).map(String::as_str)).join(", ");
    let subject = match services.as_str() {
        "" => "The scheduled image update".to_owned(),
        _ => format!("The scheduled update of {services}"),
    };
    let number = failure.deployment;
    let (outcome, mut advice) = if failure.digests.is_empty() {
        ("was skipped", "The next scheduled run tries again".to_owned())
    } else if failure.has_snapshot {
        let command = format!("pontoon rollback {stack} --restore-data={number}");
        let advice = format!(
            "The new image may have changed your data. To restore the snapshot from before the \
             update, which discards all later writes, run `{command}`"
        );
        ("has failed", advice)
    } else {
        ("has failed, and was rolled back", format!("See `pontoon stack logs {stack} {number}`"))
    };
    if let Some(later) = later {
        advice = format!(
            "{advice}. Deployment {later} has also failed (see `pontoon stack logs {stack} {later}`)"
        );
    }
    AppCause::NotUpdated {
        what: format!("{subject} {outcome}"),
        why: failure.cause.clone(),
        advice,
    }
}

#[cfg(test)]
mod tests {
    use pontoon_stack_types::{ServerStatus, UpdateStatus};

    use super::*;

    #[test]
    fn the_apps_error_leads_in_the_dashboard_and_stays_out_of_alerts() {
        let mut stack = Stack::default();
        stack.metadata.name = Some("blog".to_owned());
        stack.status.latest = 2;
        stack.status.phase = Some(DeploymentPhase::Failed);
        stack.status.cause = "web failed, after printing:\n  ImportError: no flask".to_owned();

        let Cause::App(cause) = &findings(&stack)[0].cause else { panic!("another cause") };

        let shown = "ImportError: no flask (deployment 2 has failed: web failed)";
        assert_eq!(cause.dashboard_sentence(), shown);
        let sent = "Deployment 2 has failed: web failed. See `pontoon stack logs blog`";
        assert_eq!(findings(&stack)[0].cause.sentence(), sent);
    }

    #[test]
    fn one_restarted_database_does_not_hide_another() {
        let mut stack = Stack::default();
        stack.metadata.name = Some("shop".to_owned());
        for (name, second, exit_code) in [("db", 10, None), ("redis", 20, Some(137))] {
            let at = Timestamp::from_second(second).unwrap();
            let restart = Some(ServerRestart { at, exit_code });
            let server = ServerStatus { restart, ..ServerStatus::default() };
            stack.status.servers.insert(name.to_owned(), server);
        }

        let found = findings(&stack);

        assert_eq!(found.len(), 1);
        let text = found[0].cause.sentence();
        assert!(text.starts_with("The database redis exited with code 137"), "{text}");
        assert!(text.contains("A process of the database db crashed"), "{text}");
    }

    #[test]
    fn a_database_that_stays_read_only_is_a_problem() {
        let mut stack = Stack::default();
        assert!(findings(&stack).is_empty());

        stack.status.read_only.insert("db".to_owned(), "the disk is full\ndetails".to_owned());

        let text = findings(&stack)[0].cause.sentence();
        assert!(
            text.contains("db is still read-only from an upgrade: the disk is full."),
            "{text}"
        );
    }

    #[test]
    fn a_failed_index_rebuild_is_one_problem_that_names_the_mode_and_the_fix() {
        let mut stack = Stack::default();
        stack.metadata.name = Some("shop".to_owned());
        stack.metadata.namespace = Some("default".to_owned());
        let stale_indexes = vec!["app".to_owned()];
        let server = ServerStatus { stale_indexes, read_only: true, ..ServerStatus::default() };
        stack.status.servers.insert("db".to_owned(), server);

        let found = findings(&stack);

        assert_eq!(found.len(), 1);
        let text = found[0].cause.sentence();
        assert!(text.starts_with("The database db is read-only"), "{text}");
        assert!(text.contains("`pontoon logs shop_db`, then run `pontoon restart db"), "{text}");
    }

    #[test]
    fn a_failed_update_names_the_restore_command_until_a_user_acts() {
        let failure = UpdateFailure {
            services: ["db".to_owned()].into(),
            digests: ["new".to_owned()].into(),
            deployment: 7,
            has_snapshot: true,
            cause: "db exited".to_owned(),
            ..UpdateFailure::default()
        };
        for (latest, phase, is_acknowledged, expected) in [
            (7, DeploymentPhase::RolledBack, false, "`pontoon rollback shop --restore-data=7`"),
            (8, DeploymentPhase::Succeeded, false, "`pontoon rollback shop --restore-data=7`"),
            (8, DeploymentPhase::RolledBack, false, "=7`. Deployment 8 has also failed"),
            (8, DeploymentPhase::Failed, false, "=7`. Deployment 8 has also failed"),
            (9, DeploymentPhase::RolledBack, true, "Deployment 9 has failed"),
            (8, DeploymentPhase::Succeeded, true, ""),
        ] {
            let mut stack = Stack::default();
            stack.metadata.name = Some("shop".to_owned());
            stack.status.latest = latest;
            stack.status.phase = Some(phase);
            let failures = vec![UpdateFailure { is_acknowledged, ..failure.clone() }];
            stack.status.updates = Some(UpdateStatus { failures, ..UpdateStatus::default() });

            let found = findings(&stack);
            assert_eq!(found.len(), usize::from(!expected.is_empty()));
            assert!(found.iter().all(|it| it.cause.sentence().contains(expected)), "{expected}");
        }
    }
}
