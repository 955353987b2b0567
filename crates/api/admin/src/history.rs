//! The history of problems and changes, on managers. A user gets what they could see on the page.

use jiff::Timestamp;
use pontoon_cluster::rpc::RpcError;
use pontoon_http::UrlQuery;
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::resource;
use pontoon_model::resource::SECRETS;
use pontoon_notify::incident::Incident;
use pontoon_notify::problem::{Change, Subject};
use pontoon_notify::records::Records;
use pontoon_store::Read;
use serde_json::{Value, json};

use crate::caller::Caller;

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
        Ok(Self { caller, namespace: option("namespace"), name: option("name"), since })
    }

    fn has(&self, subject: &Subject, needs: &[String], at: Timestamp) -> bool {
        self.namespace.is_none_or(|namespace| *namespace == subject.namespace)
            && self.name.is_none_or(|name| subject.is_called(name))
            && self.may_see(subject, needs, at)
    }

    fn may_see(&self, subject: &Subject, needs: &[String], at: Timestamp) -> bool {
        let named = |plural: &String| resource::ALL.iter().copied().find(|it| it.plural == plural);
        let mut resources = needs.iter().map(named).chain([subject.resource()]);
        resources.all(|it| it.is_some_and(|it| self.caller.may("list", it, &subject.namespace)))
            && at >= self.caller.past_begins(&subject.namespace)
    }
}

/// The open problems, and those that have ended since a time. The newest is the first.
pub(crate) async fn problems(caller: Caller<'_>, query: &UrlQuery) -> Result<Value, RpcError> {
    let (selection, records) = (Selection::of(caller, query)?, Records::new(&caller.manager.store));
    let (all, silences) = (
        records.incidents(caller.manager.best_read()).await?,
        records.silences(Read::Local).await?,
    );

    let selected = all.values().rev().filter(|it| {
        (it.is_open() || selection.since.is_some_and(|since| it.ended >= Some(since)))
            && selection.has(&it.problem.subject, &it.problem.needs, it.opened)
    });
    let has_cluster_channels = caller.may("update", SECRETS, NAMESPACE_SYSTEM);
    let describe = |incident: &std::sync::Arc<Incident>| {
        let (mut shown, now) = (Incident::clone(incident), Timestamp::now());
        shown.problem.changes.retain(|it| selection.may_see(&it.subject, &it.needs, it.at));
        shown.problem.changes.iter_mut().for_each(|change| change.needs.clear());
        (shown.problem.needs, shown.problem.is_sampled) = (Vec::new(), false);

        let applying = silences.iter().filter(|it| it.is_of_cluster || !has_cluster_channels);
        let covering =
            applying.filter(|it| shown.is_open() && it.covers(&shown.problem.subject, now));
        let mut value = json!(shown);
        covering
            .map(|it| it.until)
            .max()
            .into_iter()
            .for_each(|end| value["silencedUntil"] = json!(end));
        value
    };
    Ok(json!({ "problems": Vec::from_iter(selected.map(describe)) }))
}

/// The changes since a time. The newest is the first.
pub(crate) async fn changes(caller: Caller<'_>, query: &UrlQuery) -> Result<Value, RpcError> {
    let (selection, records) = (Selection::of(caller, query)?, Records::new(&caller.manager.store));
    let all =
        records.changes(selection.since.unwrap_or_default(), caller.manager.best_read()).await?;

    let selected = all.into_iter().rev().filter(|it| selection.has(&it.subject, &it.needs, it.at));
    Ok(json!({ "changes": Vec::from_iter(selected.map(|it| Change { needs: Vec::new(), ..it })) }))
}
