//! Why a database with a standby has no primary, or wouldn't survive the loss of it.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use pontoon_cache::{Cache, Key};
use pontoon_model::names::LABEL_CONTROL_PLANE;
use pontoon_model::node_state::NodeExt;
use pontoon_model::pod_state::PodExt;
use pontoon_model::postgres_pair::{PostgresPair, Progress, ServerProblem, Status};
use pontoon_model::resource::{DEPLOYMENTS, STACKS};
use pontoon_model::stack::StackName;
use pontoon_stack_types::Stack;

use crate::cause::{AppCause, Cause};
use crate::clock::{Clock, LONG_SECONDS};
use crate::finding::{Finding, Show, State};
use crate::words::{clause, seconds, text};

/// How long a standby may take to catch up, as after a switchover, before that is a problem.
const CATCHING_UP_SECONDS: i64 = 60;
/// The most settings that a cause names.
const SETTINGS_MAX: usize = 3;

/// A stack has one problem for each topic, so each cause names all of its databases.
pub fn findings(cache: &Cache, stack: &Stack, clock: &Clock) -> Vec<Finding> {
    if stack.spec.version.stopped || stack.status.asleep_since.is_some() {
        return Vec::new();
    }
    let mut outages = Vec::new();
    let mut risks = Vec::new();
    for pair in cache.list::<PostgresPair>(stack.metadata.namespace.as_deref()) {
        if pair.spec.stack != text(&stack.metadata.name) {
            continue;
        }
        if pair.is_forgotten() {
            outages.extend(forgotten(cache, pair));
        }
        if pair.is_forgotten() || pair.is_released() {
            continue;
        }
        match outage(cache, pair) {
            Some(outage) => outages.push(outage),
            None => risks.extend(unready_standby(cache, pair, clock)),
        }
        risks.extend(weak_settings(pair));
        risks.extend(fragile_quorum(cache, pair));
    }

    let finding = |state, cause: fn(String) -> AppCause, texts: Vec<String>| {
        let cause = (!texts.is_empty()).then(|| Cause::App(cause(texts.join(". "))))?;
        Some(Finding::new(state, Show::Pods, cause).read_from(STACKS))
    };
    let outage = finding(State::Failing, AppCause::NoPrimary, outages);
    outage.into_iter().chain(finding(State::Warning, AppCause::NoFailover, risks)).collect()
}

/// A database works without its standby, so the findings of that service are at most warnings. They
/// are no problems of their own: the stack has one if the standby stays away.
pub(crate) fn of_app(cache: &Cache, app: &Key, mut findings: Vec<Finding>) -> Vec<Finding> {
    let pairs = cache.list::<PostgresPair>(app.namespace.as_deref());
    let mut standbys = pairs.map(|pair| pair.standby_seat());
    if app.is(DEPLOYMENTS) && standbys.any(|seat| seat.service == app.name) {
        for finding in &mut findings {
            finding.state = finding.state.max(State::Warning);
            finding.is_problem = false;
        }
    }
    findings
}

/// A `pontoon db` command for the pair's database, such as `standby rm`.
#[must_use]
pub fn command(pair: &PostgresPair, words: &str) -> String {
    let stack = StackName::new(text(&pair.metadata.namespace), &pair.spec.stack);
    format!("pontoon db {words} {} --stack {}", pair.spec.database, stack.argument())
}

/// Whether a seat's machine is lost or was removed. Its server outlives a stopped daemon.
#[must_use]
pub fn is_down(cache: &Cache, node: &str) -> bool {
    cache.node(node).is_none_or(|node| node.is_recorded_lost())
}

/// Whether a seat's server has stopped, and its node takes no new one.
fn is_drained(cache: &Cache, pair: &PostgresPair, node: &str) -> bool {
    let is_cordoned = cache.node(node).and_then(|it| it.spec.as_ref()?.unschedulable) == Some(true);
    is_cordoned && !cache.pods_on(node).any(|it| it.is_active() && pair.seat_of_pod(it).is_some())
}

/// The store was restored to before the standby, which may have the newest data.
fn forgotten(cache: &Cache, pair: &PostgresPair) -> Option<String> {
    let [home, peer] = pair.seats().map(|seat| &seat.node);
    let chosen = pair.is_released().then(|| pair.primary_seat().node.as_str());
    let why = match chosen.or_else(|| pair.noted_primary()) {
        Some(node) if node == home => return None,
        Some(_) => "was its last primary",
        None if pair.recalled(peer).is_none() && !is_down(cache, peer) => return None,
        None => "may have newer data",
    };
    Some(format!(
        "The database {} is down, because the cluster's state was restored to before its standby \
         was added, and that server on node {peer} {why}. To go on with its data, run `{force} \
         --force --node {peer}`. To give that up, run `{force} --force --node {home}`",
        pair.spec.database,
        force = command(pair, "failover")
    ))
}

/// The primary is out, and no server is known to have every acknowledged commit.
fn outage(cache: &Cache, pair: &PostgresPair) -> Option<String> {
    let database = &pair.spec.database;
    let primary = &pair.primary_seat().node;
    let standby = &pair.standby_seat().node;
    let force = command(pair, "failover");
    if pair.status.recovery.is_some() {
        let has_note = |node: &str| pair.recalled(node).is_none_or(|it| it.note.is_some());
        let why = match [primary, standby].into_iter().find(|node| is_down(cache, node)) {
            Some(node) => format!("node {node} doesn't respond"),
            None if !has_note(primary) && !has_note(standby) => {
                return Some(format!(
                    "The database {database} is down, because the cluster's state was restored to \
                     before its standby was removed, and either node may have its newest data. \
                     Choose one with `{force} --force --node {primary}` or `{force} --force --node \
                     {standby}`"
                ));
            }
            None if !has_note(primary) => format!("node {primary} has lost its record of them"),
            None => return None,
        };
        return Some(format!(
            "The roles of the database {database} are unknown since the cluster's state was \
             restored, because {why}. To go on with the remaining server, which may lack commits, \
             run `{force} --force`. If that finds none, see `pontoon db restore`"
        ));
    }

    let record = pair.status.record.as_ref()?;
    let why = match pair.status_of(primary) {
        _ if is_down(cache, primary) => "is lost",
        Some(Status::Unavailable) => "isn't running",
        Some(Status::Disconnected(own)) if !record.fits_primary(own.copy) => "has outdated data",
        _ => return None,
    };
    let choices = match pair.candidate(standby).filter(|_| !is_down(cache, standby)) {
        Some(other) if record.is_promotable() && record.fits_standby(other.copy) => return None,
        Some(_) => format!(
            "Its standby on node {standby} may lack commits. Bring the primary back, or accept the \
             loss with `{force} --force`"
        ),
        // It has yet to report, or the whole database is restarting.
        None if !is_down(cache, standby) && !is_down(cache, primary) => return None,
        None if !is_down(cache, standby) && pair.status_of(standby).is_none() => return None,
        None => format!(
            "Its standby on node {standby} is unavailable too. Bring a server back, or restore a \
             backup with `{}`",
            command(pair, "restore")
        ),
    };
    Some(format!("The database {database} is down: its primary on node {primary} {why}. {choices}"))
}

/// The primary commits alone. A standby that is being added is no problem unless it is stuck.
fn unready_standby(cache: &Cache, pair: &PostgresPair, clock: &Clock) -> Option<String> {
    let is_safe = pair.status.record.as_ref().is_some_and(|record| record.is_promotable());
    if is_safe || pair.status.dissolution.is_some() {
        return None;
    }
    let node = &pair.standby_seat().node;
    let since = pair.status.alone_since.map(Timestamp::as_second);
    let created = seconds(&pair.metadata.creation_timestamp);
    let progress = pair.status.reports.get(node).and_then(|server| server.progress);
    let is_late = match since {
        Some(_) => clock.has_passed(since, CATCHING_UP_SECONDS),
        None => progress.is_none() && created.is_some() && clock.has_passed(created, LONG_SECONDS),
    };
    let mut problems = pair.status.reports.values().flat_map(|server| &server.problems);
    let obstacle = problems.find(|problem| match problem {
        ServerProblem::Unsuitable { .. } | ServerProblem::NoSpace { .. } => true,
        ServerProblem::StepFailed { .. } => is_late,
        _ => false,
    });

    let why = match (obstacle, progress) {
        _ if is_down(cache, node) => format!(
            "doesn't respond. If it stays away, run `{}`, and add another standby",
            command(pair, "standby rm")
        ),
        _ if is_drained(cache, pair, node) => format!(
            "is drained. Run `pontoon node activate {node}`, or run `{}`, and add another standby",
            command(pair, "standby rm")
        ),
        (Some(obstacle), _) => format!("can't catch up: {}", clause(&obstacle.to_string())),
        (None, _) if !is_late => return None,
        (None, Some(Progress::Copying { .. })) => "is still copying the data".to_owned(),
        (None, _) => format!("hasn't caught up. See `{}`", stack_command(pair, "ls")),
    };
    let database = &pair.spec.database;
    Some(format!("The database {database} runs without its standby, whose node {node} {why}"))
}

fn stack_command(pair: &PostgresPair, words: &str) -> String {
    let stack = StackName::new(text(&pair.metadata.namespace), &pair.spec.stack);
    format!("pontoon db {words} --stack {}", stack.argument())
}

fn weak_settings(pair: &PostgresPair) -> Option<String> {
    let problems = pair.status.reports.values().flat_map(|server| &server.problems);
    let weak = problems.filter(|problem| matches!(problem, ServerProblem::WeakSetting { .. }));
    let mut settings = Vec::from_iter(weak.map(ToString::to_string));
    settings.sort();
    settings.dedup();
    settings.truncate(SETTINGS_MAX);
    (!settings.is_empty()).then(|| {
        format!(
            "The database {} can lose commits in a failover, because {}. Reset that setting",
            pair.spec.database,
            settings.join(", and ")
        )
    })
}

/// The managers decide a failover, so most of them must survive the loss of either seat's node.
fn fragile_quorum(cache: &Cache, pair: &PostgresPair) -> Option<String> {
    let is_manager = |node: &Node| {
        node.metadata.labels.as_ref().is_some_and(|all| all.contains_key(LABEL_CONTROL_PLANE))
    };
    let managers = cache.list::<Node>(None).filter(|node| is_manager(node)).count();
    let mut nodes = pair.seats().into_iter().map(|seat| &seat.node);
    let node = nodes.find(|name| cache.node(name).is_some_and(|node| is_manager(node)))?;
    (managers < 3).then(|| {
        format!(
            "The database {} would stop with node {node}, because the managers would lose their \
             quorum. Use three managers: see `pontoon node promote`",
            pair.spec.database
        )
    })
}

#[cfg(test)]
mod tests;
