//! The rows as the problems and changes that the leader records.

use std::collections::BTreeSet;

use jiff::Timestamp;
use pontoon_cache::Key;
use pontoon_diagnosis::cause::{AppCause, HostCause, Topic};
use pontoon_diagnosis::{Cause, Finding, Show, Sight, State};
use pontoon_model::resource::{JOBS, PODS};
use pontoon_notify::problem::{Change, Observer, Origin, Problem, Severity, Subject};

use super::backups::settings_key;
use super::fields::{Fields, Ref};
use super::hub::Observation;
use super::row::{List, Row, id_of};
use super::tables::Tables;

/// The most changes that a problem names.
const CHANGES_MAX: usize = 3;

pub(super) struct RowObserver {
    observation: Observation,
    /// The generation and the versions of the lists that were returned last.
    problems: [u64; 3],
    changes: [u64; 3],
}

impl RowObserver {
    pub(super) fn new(observation: Observation) -> Self {
        Self { observation, problems: [0; 3], changes: [0; 3] }
    }
}

/// The tables, if they are built and one of the lists has changed.
fn news(observation: &Observation, seen: &mut [u64; 3], lists: [List; 2]) -> Option<Tables> {
    let tables = observation.tables.borrow();
    let [first, second] = lists.map(|list| tables.version(list));
    let versions = [tables.generation, first, second];
    (tables.generation > 0 && std::mem::replace(seen, versions) != versions).then(|| tables.clone())
}

impl Observer for RowObserver {
    fn is_undecided(&self, problem: &Problem) -> bool {
        let tables = self.observation.tables.borrow();
        match problem.is_sampled {
            true => self.observation.reads_counters && !tables.has_counters,
            false => is_starting(&tables, problem),
        }
    }

    fn problems(&mut self) -> Option<Vec<Problem>> {
        let tables = news(&self.observation, &mut self.problems, [List::Problems, List::Changes])?;
        let mut all = problems(&tables);
        // An open tab also has the counters read, but its errors would end with that tab.
        all.retain(|problem| self.observation.reads_counters || !problem.is_sampled);
        Some(all)
    }

    fn changes(&mut self) -> Option<Vec<Change>> {
        let tables = news(&self.observation, &mut self.changes, [List::Changes; 2])?;
        // Single pods and jobs come and go all the time, and a move belongs to its node's loss.
        let lasting = tables
            .rows(List::Changes, "")
            .filter(|row| ![PODS.kind, JOBS.kind].contains(&&*row.kind));
        Some(lasting.filter_map(|row| change(row)).collect())
    }
}

fn subject(row: &Row) -> Subject {
    let title = match &row.fields {
        Fields::Host(host) => host.host.clone(),
        _ if *row.id == id_of(&settings_key()) => "the cluster".to_owned(),
        _ => row.title.clone().unwrap_or_else(|| row.name.clone()),
    };
    Subject {
        kind: row.kind.to_string(),
        namespace: row.namespace.clone(),
        name: row.name.clone(),
        title,
    }
}

fn plurals(sight: Sight) -> Vec<String> {
    sight.resources().map(|resource| resource.plural.to_owned()).collect()
}

/// `None` for a failure, which is a problem of its own.
fn change(row: &Row) -> Option<Change> {
    let Fields::Change(fields) = &row.fields else { return None };
    let (at, what) = (Timestamp::from_second(fields.at).ok()?, row.status.clone());
    let change = Change {
        subject: subject(row),
        at,
        what,
        needs: plurals(row.needs),
        id: row.id.to_string(),
    };
    (!row.id.ends_with(",ofailed")).then_some(change)
}

/// The first problem of each topic in each row.
pub(super) fn problems(tables: &Tables) -> Vec<Problem> {
    let mut all = Vec::new();
    for row in tables.rows(List::Problems, "") {
        let mut topics = BTreeSet::new();
        let firsts =
            row.findings.iter().filter(|it| it.is_problem && topics.insert(it.cause.topic()));
        all.extend(firsts.map(|finding| problem(tables, row, finding)));
    }
    all
}

/// Whether the subject of a problem makes a new attempt, which has neither failed nor succeeded.
fn is_starting(tables: &Tables, Problem { subject, topic, .. }: &Problem) -> bool {
    let Some(resource) = subject.resource() else { return false };
    let id = id_of(&Key::new(resource, Some(&subject.namespace), &subject.name));

    let is_short = |finding: &Finding| matches!(finding.cause, Cause::App(AppCause::Short { .. }));
    match topic {
        Topic::Health => {
            tables.row(List::Apps, &id).is_some_and(|row| row.findings.iter().any(is_short))
        }
        Topic::Deployment => tables
            .row(List::Stacks, &id)
            .is_some_and(|row| matches!(&row.fields, Fields::Stack(stack) if stack.is_busy)),
        _ => false,
    }
}

fn problem(tables: &Tables, row: &Row, finding: &Finding) -> Problem {
    let (topic, since) =
        (finding.cause.topic(), finding.since.and_then(|it| Timestamp::from_second(it).ok()));
    let apps: &[Ref] = match &row.fields {
        Fields::Host(host) if topic == Topic::Health => &host.apps,
        _ => &[],
    };
    let app_rows = apps.iter().filter_map(|app| tables.row(List::Apps, &id_of(&app.0)));

    let own = [row].into_iter().filter(|row| topic == Topic::Health && row.list != List::Nodes);
    let related = own.chain(app_rows.clone().map(|row| &**row));
    let rows = related.flat_map(|row| {
        tables.rows(List::Changes, &format!("{},{},{},o", row.namespace, row.name, row.kind))
    });
    let mut changes = Vec::from_iter(rows.filter_map(|row| change(row)));
    changes.retain(|change| since.is_none_or(|since| change.at <= since));
    changes.sort_by_key(|change| std::cmp::Reverse(change.at));
    changes.truncate(CHANGES_MAX);

    let is_sampled = matches!(finding.cause, Cause::Host(HostCause::ServerErrors { .. }));
    let lacks_backend =
        is_sampled || matches!(finding.cause, Cause::Host(HostCause::NoEndpoint { .. }));
    let origin = match row.findings.iter().find_map(|finding| finding.cause.node()) {
        Some(node) if row.list != List::Configs || finding.cause.node().is_some() => {
            Origin::Node(node.to_owned())
        }
        _ if lacks_backend => Origin::Apps(app_rows.map(|row| subject(row)).collect()),
        _ => Origin::Unknown,
    };
    Problem {
        subject: subject(row),
        severity: if finding.state == State::Failing {
            Severity::Failing
        } else {
            Severity::Warning
        },
        verdict: finding.cause.verdict().unwrap_or(&row.status).to_owned(),
        cause: finding.cause.sentence(),
        pod: finding.evidence.pod.clone().filter(|_| finding.evidence.show == Show::Log),
        needs: plurals(finding.needs),
        topic,
        since,
        changes,
        is_sampled,
        origin,
    }
}
