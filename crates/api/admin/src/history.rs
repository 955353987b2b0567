//! The history of problems and changes, on managers. A user gets what they could see on the
//! dashboard.

mod filter;
pub(crate) mod response;

use std::collections::BTreeMap;

use jiff::Timestamp;
use pontoon_admin_types::services::history::{ChangeList, ListedProblem, ProblemList};
use pontoon_cluster::rpc::RpcError;
use pontoon_http::UrlQuery;
use pontoon_index::problem::{Origin, Problem, Subject};
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::resource::{self, INGRESSES, SECRETS, SERVICES, STACK_DEPLOYMENTS};
use pontoon_model::settings::HISTORY_RETENTION;
use pontoon_notify::incident::{Incident, Incidents};
use pontoon_notify::records::Records;
use pontoon_notify::silence::covers;
use pontoon_store::Read;
use serde_json::{Value, json};

use crate::caller::Caller;
use crate::member::Manager;
use crate::status::NOT_INDEXED;

/// Which records a request asks for.
struct Selection<'q> {
    caller: Caller<'q>,
    namespace: Option<&'q String>,
    name: Option<&'q String>,
    since: Option<Timestamp>,
}

impl<'q> Selection<'q> {
    fn of(caller: Caller<'q>, query: &'q UrlQuery) -> Result<Self, RpcError> {
        let option = |name: &str| query.first(name).filter(|value| !value.is_empty());
        let since = option("since").map(|time| time.parse()).transpose();
        let since = since.map_err(|_| {
            RpcError::bad_request("since must be a time such as 2026-01-31T12:00:00Z")
        })?;
        let namespace = option("namespace");
        // An empty list would read as an all-clear.
        let is_hidden = |namespace: &&String| {
            !resource::ALL.iter().any(|kind| kind.namespaced && caller.may("list", kind, namespace))
        };
        if let Some(hidden) = namespace.filter(is_hidden) {
            let user = &caller.user.user;
            let refusal = format!("{user} cannot list anything in the namespace {hidden:.63}");
            return Err(RpcError::forbidden(refusal));
        }
        Ok(Self { caller, namespace, name: option("name"), since })
    }

    fn has(&self, subject: &Subject, needs: &[String], at: Timestamp) -> bool {
        self.namespace.is_none_or(|namespace| *namespace == subject.namespace)
            && self.name.is_none_or(|name| filter::has_name(subject, name))
            && self.may_see(subject, needs, at)
    }

    /// Removes what the user may not see.
    fn redact(&self, problem: &mut Problem) {
        problem.changes.retain(|change| self.may_see(&change.subject, &change.needs, change.at));
        problem
            .deployment
            .take_if(|_| !self.caller.may("list", STACK_DEPLOYMENTS, &problem.subject.namespace));
        let may_list = |resource| self.caller.may("list", resource, &problem.subject.namespace);
        if !(may_list(INGRESSES) && may_list(SERVICES)) {
            problem.sites.clear();
        }
    }

    fn may_see(&self, subject: &Subject, needs: &[String], at: Timestamp) -> bool {
        self.caller.may_see(subject, needs) && at >= self.caller.past_begins(&subject.namespace)
    }
}

/// The open problems, and those that have ended since a time. The newest is the first.
pub(crate) async fn problems(caller: Caller<'_>, query: &UrlQuery) -> Result<Value, RpcError> {
    let manager = caller.manager;
    let selection = Selection::of(caller, query)?;
    let records = Records::new(&manager.store);
    let stored = records.incidents(manager.best_read()).await?;
    let silences = records.silences(Read::Local).await?;
    let present = manager.problems().await;

    let outdated = manager.quorum.problem().map(|why| format!("this list may be outdated: {why}"));
    let is_recorded = outdated.is_none() && is_history_written(manager);
    let warning = outdated.or((present.is_none() && !is_recorded).then(|| NOT_INDEXED.to_owned()));

    let now = Timestamp::now();
    let mut all = merge(&stored, present.as_deref(), is_recorded, now);
    all.retain(|Listed { incident, .. }| {
        (incident.is_open() || selection.since.is_some_and(|since| incident.ended >= Some(since)))
            && selection.has(&incident.problem.subject, &incident.problem.needs, incident.opened)
    });

    let has_cluster_channels = caller.may("update", SECRETS, NAMESPACE_SYSTEM);
    for Listed { incident, silenced_until, .. } in &mut all {
        let applying =
            silences.iter().filter(|silence| silence.is_of_cluster || !has_cluster_channels);
        let covering = applying.filter(|silence| {
            incident.is_open() && covers(silence, &incident.problem.subject, now)
        });
        *silenced_until = covering.map(|silence| silence.until).max();
        selection.redact(&mut incident.problem);
    }
    Ok(json!(ProblemList { problems: all.into_iter().map(ListedProblem::from).collect(), warning }))
}

/// Whether a new problem soon gets its incident, given a quorum.
fn is_history_written(manager: &Manager) -> bool {
    let store = manager.store.status();
    let has_history = manager.view.read().setting(HISTORY_RETENTION) > 0;
    has_history && store.failed.is_none() && !store.writes_refused
}

/// An entry of the list of problems.
pub(crate) struct Listed {
    incident: Incident,
    /// Whether the problem is gone, and its all-clear waits for it to stay away.
    is_recovering: bool,
    silenced_until: Option<Timestamp>,
}

/// The stored incidents in the light of the `present` problems. Unless the leader records those,
/// each that lacks an incident is listed with the id 0.
pub(crate) fn merge(
    stored: &Incidents,
    present: Option<&[Problem]>,
    is_recorded: bool,
    now: Timestamp,
) -> Vec<Listed> {
    let all = present.into_iter().flatten();
    let mut new =
        BTreeMap::from_iter(all.map(|problem| ((&problem.subject, problem.topic), problem)));

    let mut listed = Vec::new();
    for incident in stored.values() {
        let Problem { subject, topic, is_sampled, .. } = &incident.problem;
        let current = if incident.is_open() { new.remove(&(subject, *topic)) } else { None };
        let is_absent = incident.is_open() && current.is_none();
        // The leader may know more of these than another manager.
        let is_known = present.is_some() && !is_sampled && !subject.is_cluster();
        let mut incident = Incident::clone(incident);
        // The leader stores a new cause a moment later, but its command must name the right node.
        if let Some(current) = current.filter(|current| {
            matches!(current.origin, Origin::Node(_)) && current.needs == incident.problem.needs
        }) {
            incident.problem.cause.clone_from(&current.cause);
        }
        listed.push(Listed {
            incident,
            is_recovering: is_absent && is_known,
            silenced_until: None,
        });
    }

    for problem in new.into_values().filter(|_| !is_recorded) {
        let problem = Problem { since: problem.since.or(Some(now)), ..problem.clone() };
        let incident = Incident { problem, opened: now, ..Incident::default() };
        listed.push(Listed { incident, is_recovering: false, silenced_until: None });
    }
    listed.reverse();
    listed
}

/// The changes since a time. The newest is the first.
pub(crate) async fn changes(caller: Caller<'_>, query: &UrlQuery) -> Result<Value, RpcError> {
    let Selection { namespace, name, since, .. } = Selection::of(caller, query)?;
    let stack = query.first("stack").filter(|stack| !stack.is_empty());
    let filter = filter::ChangeFilter {
        namespace: namespace.map(String::as_str),
        stack: stack.map(String::as_str),
        name: name.map(String::as_str),
    };
    let records = Records::new(&caller.manager.store);
    let all = records.changes(since.unwrap_or_default(), caller.manager.best_read()).await?;

    let mut changes = Vec::new();
    for mut entry in all.into_iter().rev().filter(|entry| filter.has(entry)) {
        let may_list = |resource| caller.may("list", resource, &entry.namespace);
        let is_visible =
            entry.required_resources().is_some_and(|all| all.into_iter().all(may_list));
        if !is_visible || entry.at < caller.past_begins(&entry.namespace) {
            continue;
        }
        if entry.is_of_stack() && !may_list(STACK_DEPLOYMENTS) {
            entry.user.clear();
            entry.commit.clear();
        }
        // The filter has matched a volume, or an entry of release 0.6.0, by its name.
        if let Some(stack) = stack {
            entry.stack.clone_from(stack);
        }
        changes.push(response::entry(entry));
    }
    Ok(json!(ChangeList { changes }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_index_corrects_the_stored_incidents() {
        let problem = |node| Problem { subject: Subject::node(node), ..Problem::default() };
        let incident =
            |id, node| (id, Incident { id, problem: problem(node), ..Incident::default() }.into());
        let stored = Incidents::from([incident(1, "mended"), incident(2, "broken")]);
        let list = |present: Option<&[Problem]>, is_recorded| {
            let all = merge(&stored, present, is_recorded, Timestamp::UNIX_EPOCH);
            Vec::from_iter(all.iter().map(|listed| (listed.incident.id, listed.is_recovering)))
        };

        let present = [problem("broken"), problem("new")];
        assert_eq!(list(Some(&present), true), [(2, false), (1, true)]);
        assert_eq!(list(Some(&present), false), [(0, false), (2, false), (1, true)]);
        assert_eq!(list(None, true), [(2, false), (1, false)]);
    }
}
