//! Reads the problems from the rows, each with what may explain it. Pure.

use std::collections::BTreeSet;

use jiff::Timestamp;
use pontoon_apiserver::history::AUTOSCALER;
use pontoon_cache::Key;
use pontoon_diagnosis::cause::{AppCause, HostCause, NodeCause, RouteOwner, Topic};
use pontoon_diagnosis::{Cause, Finding, State};
use pontoon_model::resource::{NODES, STACKS};
use pontoon_model::stack::DeploymentPhase;

use crate::backups::settings_key;
use crate::deployment::Deployment;
use crate::fields::{ChangeFields, Fields, Ref, StackFields};
use crate::problem::{Change, Origin, Problem, Subject, plurals};
use crate::row::{List, Row, id_of};
use crate::tables::Tables;

/// The most changes that a problem names.
const CHANGES_MAX: usize = 3;

/// The first problem of each topic in each row.
pub(crate) fn problems(tables: &Tables) -> Vec<Problem> {
    tables.rows(List::Problems, "").flat_map(|row| of_row(tables, row)).collect()
}

pub(crate) fn of_row(tables: &Tables, row: &Row) -> Vec<Problem> {
    of_findings(tables, row, |_| true)
}

/// The problems of a row, if it had only some of its findings.
pub(crate) fn of_findings(
    tables: &Tables,
    row: &Row,
    is_wanted: impl Fn(&Finding) -> bool,
) -> Vec<Problem> {
    let mut topics = BTreeSet::new();
    let problems = row.findings.iter().filter(|finding| finding.is_problem && is_wanted(finding));
    let firsts = problems.filter(|finding| topics.insert(finding.cause.topic()));
    firsts.map(|finding| problem(tables, row, finding)).collect()
}

/// The ids of the rows whose problems may differ between two tables. Those of apps and sites also
/// name changes and deployments, and those of sites name apps, all in their own namespace.
pub(crate) fn outdated<'t>(old: &'t Tables, new: &'t Tables) -> BTreeSet<&'t str> {
    let mut ids = BTreeSet::new();
    ids.extend(new.changed_since(old, List::Problems).into_iter().map(|row| &*row.id));

    for named in [List::Changes, List::Stacks, List::Apps] {
        let changed = new.changed_since(old, named).into_iter();
        for namespace in BTreeSet::from_iter(changed.map(|row| &row.namespace)) {
            let readers = new.rows(List::Problems, &format!("{namespace},")).filter(|row| {
                row.list == List::Hosts || (row.list == List::Apps && named != List::Apps)
            });
            ids.extend(readers.map(|row| &*row.id));
        }
    }
    ids
}

/// Whether the subject of an absent problem makes a new attempt, or cannot say how it is.
pub(crate) fn is_undecided(tables: &Tables, problem: &Problem) -> bool {
    if problem.is_of_paths() {
        return is_unmeasured(tables, problem);
    }

    let Problem { subject, topic, .. } = problem;
    let Some(id) = subject.key().as_ref().map(id_of) else { return false };
    let has = |list: List, is_wanted: fn(&Cause) -> bool| {
        let row = tables.row(list, &id);
        row.is_some_and(|row| row.findings.iter().any(|finding| is_wanted(&finding.cause)))
    };

    match topic {
        Topic::Health => {
            has(List::Apps, |cause| matches!(cause, Cause::App(AppCause::Short { .. })))
        }
        Topic::Deployment => tables
            .row(List::Stacks, &id)
            .is_some_and(|row| matches!(&row.fields, Fields::Stack(stack) if stack.is_busy)),
        _ => has(List::Nodes, |cause| matches!(cause, Cause::Node(NodeCause::Silent { .. }))),
    }
}

/// Whether a problem's paths are not probed, because their ends are not ready.
fn is_unmeasured(tables: &Tables, problem: &Problem) -> bool {
    let is_away = |name: &str| {
        let row = tables.row(List::Nodes, &id_of(&Key::new(NODES, None, name)));
        row.is_some_and(|row| matches!(&row.fields, Fields::Node(node) if !node.is_ready))
    };
    is_away(&problem.subject.name) || problem.nodes.iter().filter(|node| !is_away(node)).count() < 2
}

pub(crate) fn subject(row: &Row) -> Subject {
    let title = match &row.fields {
        Fields::Host(host) => host.host.clone(),
        _ if *row.id == id_of(&settings_key()) => Subject::cluster().title,
        _ => row.title.clone().unwrap_or_else(|| row.name.clone()),
    };
    Subject {
        kind: row.kind.to_string(),
        namespace: row.namespace.clone(),
        name: row.name.clone(),
        title,
    }
}

/// The recent changes of an app, and the deployments of its stack that concern it.
fn changes_of<'t>(tables: &'t Tables, app: &Row) -> Vec<(&'t Row, &'t ChangeFields)> {
    let of = |subject: &Row| {
        tables.rows(List::Changes, &subject.id).filter_map(|row| match &row.fields {
            Fields::Change(fields) => Some((&**row, &**fields)),
            _ => None,
        })
    };
    let title = app.title.as_ref().unwrap_or(&app.name);
    let deployments = stack_of(tables, app).into_iter().flat_map(|(stack, _)| of(stack));
    of(app).chain(deployments.filter(|(_, fields)| fields.concerns(title))).collect()
}

/// The changes that may explain a problem that began at `since`, newest first.
fn changes_before(tables: &Tables, apps: &[&Row], since: Option<Timestamp>) -> Vec<Change> {
    let mut all = Vec::from_iter(apps.iter().flat_map(|app| changes_of(tables, app)));
    all.retain(|(_, fields)| {
        // An autoscaler or moved replicas would crowd out the changes that people made.
        fields.user.as_ref().is_none_or(|(user, _)| user != AUTOSCALER)
            && fields.nodes.is_empty()
            && since.is_none_or(|since| fields.at <= since.as_second())
    });
    all.sort_by_key(|&(row, fields)| std::cmp::Reverse((fields.at, fields.revision, &row.id)));
    all.dedup_by_key(|(row, _)| row.id.clone());

    let change = |(row, fields): (&Row, &ChangeFields)| {
        let at = Timestamp::from_second(fields.at).ok()?;
        let what = row.status.clone();
        Some(Change { subject: subject(row), at, what, needs: plurals(row.needs) })
    };
    all.into_iter().filter_map(change).collect()
}

fn problem(tables: &Tables, row: &Row, finding: &Finding) -> Problem {
    let mut problem = Problem::of(subject(row), finding);
    if problem.verdict.is_empty() {
        problem.verdict.clone_from(&row.status);
    }

    let apps = if problem.topic == Topic::Health { apps_of(tables, row) } else { Vec::new() };
    let mut changes = changes_before(tables, &apps, problem.since);
    // A route's errors are only dated to the minute, so the last change before `since` can be the
    // healthy version. The cause has the deployments that matter.
    changes.truncate(if names_deployment(finding) { 0 } else { CHANGES_MAX });

    let stack = apps.iter().find_map(|app| stack_of(tables, app));
    let of_stack = stack.and_then(|(stack, fields)| origin_in_stack(stack, fields, finding));
    let sites = match &row.fields {
        Fields::App(app) if app.ready == 0 => app.hosts.clone(),
        _ => Vec::new(),
    };
    Problem {
        changes,
        sites,
        // The cause of failing routes names a deployment, which need not be the running one.
        deployment: deployment(row, stack.map(|(_, fields)| fields))
            .filter(|_| problem.routes.is_empty()),
        origin: lost_node(row, finding).or(of_stack).unwrap_or_else(|| origin(&apps, finding)),
        ..problem
    }
}

fn names_deployment(finding: &Finding) -> bool {
    let Cause::Host(HostCause::FailingRoutes(cause)) = &finding.cause else { return false };
    matches!(cause.owner, RouteOwner::Stack { deployment: Some(_), .. })
}

/// The app of a row, or the apps that serve its site.
fn apps_of<'t>(tables: &'t Tables, row: &'t Row) -> Vec<&'t Row> {
    let find = |Ref(key, _): &Ref| tables.row(List::Apps, &id_of(key)).map(|app| &**app);
    match &row.fields {
        Fields::App(_) => vec![row],
        Fields::Host(host) => host.apps.iter().filter_map(find).collect(),
        _ => Vec::new(),
    }
}

fn stack_of<'t>(tables: &'t Tables, app: &Row) -> Option<(&'t Row, &'t StackFields)> {
    let Fields::App(fields) = &app.fields else { return None };
    let key = Key::new(STACKS, Some(&app.namespace), fields.swarm.as_ref()?.stack.as_ref()?);
    let row = tables.row(List::Stacks, &id_of(&key))?;
    let Fields::Stack(stack) = &row.fields else { return None };
    Some((&**row, &**stack))
}

/// The deployment that has failed, or the deployment that an app of `stack` runs.
fn deployment(row: &Row, stack: Option<&StackFields>) -> Option<Deployment> {
    match &row.fields {
        Fields::Stack(own) => own.failed.clone(),
        _ => stack?.running.clone(),
    }
}

fn lost_node(row: &Row, finding: &Finding) -> Option<Origin> {
    let node = row.findings.iter().find_map(|finding| finding.cause.node())?;
    (row.list != List::Configs || finding.cause.node().is_some())
        .then(|| Origin::Node(node.to_owned()))
}

/// A deployment explains only what no visitor notices: the former version still serves, or there
/// has never been a version that works.
fn origin_in_stack(stack: &Row, fields: &StackFields, finding: &Finding) -> Option<Origin> {
    let is_unnoticed = finding.state != State::Failing || fields.current == 0;
    match fields.phase.filter(|_| is_unnoticed)? {
        DeploymentPhase::Failed => Some(Origin::Deployment(subject(stack))),
        phase => (!phase.is_final()).then_some(Origin::Rollout),
    }
}

fn origin(apps: &[&Row], finding: &Finding) -> Origin {
    match &finding.cause {
        Cause::Host(HostCause::CutOff { node, .. }) => {
            Origin::Paths(Subject::node_or_cluster(node.as_deref()))
        }
        Cause::Host(HostCause::ServerErrors { .. } | HostCause::NoEndpoint { .. }) => {
            Origin::Apps(apps.iter().map(|app| subject(app)).collect())
        }
        _ if finding.cause.lacks_proxy() => Origin::Proxy,
        _ => Origin::Unknown,
    }
}
