//! Route statistics and request search, on managers. They need the same permission as logs, and no
//! quorum.

mod parameters;

use std::collections::BTreeMap;
use std::sync::Arc;

use http::Response;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, Node};
use pontoon_admin_types::services::traffic::{
    MissingNode, RequestList, TrafficReport, TrafficSummary,
};
use pontoon_cluster::rpc::{RpcError, json};
use pontoon_http::{Body, UrlQuery};
use pontoon_index::downtime::planned_downtime;
use pontoon_model::node_state::NodeExt;
use pontoon_model::settings::INGRESS_ACCESS_LOG;
use pontoon_model::stack::StackName;
use pontoon_proxy::ProxyPaths;
use pontoon_rbac::Identity;
use pontoon_route_stats::query::{Scope, StatsQuery, Window};
use pontoon_stack_types::Stack;
use pontoon_traffic::owners::ingresses_of;
use pontoon_traffic::report::ClusterStats;
use pontoon_traffic::requests::{self, RequestQuery};

use crate::caller::Caller;
use crate::daemon::Daemon;
use parameters::Parameters;

/// The most steps in a report's series, and in each series of a summary.
const REPORT_STEPS: u16 = 100;
const SUMMARY_STEPS: u16 = 30;
/// How many queries of each type a user can run at once.
const USER_QUERIES_MAX: usize = 8;
const USER_SEARCHES_MAX: usize = 4;

/// Answers a GET request.
pub(crate) async fn serve(
    caller: Caller<'_>,
    path: &[&str],
    query: &UrlQuery,
) -> Result<Response<Body>, RpcError> {
    match path {
        ["traffic"] => Ok(json(&report(caller, query).await?)),
        ["traffic", "summary"] => Ok(json(&summary(caller, query).await?)),
        ["requests"] => Ok(json(&search(caller, query).await?)),
        _ => Err(RpcError::not_found(format!("GET {path:?}: no such request"))),
    }
}

async fn report(caller: Caller<'_>, query: &UrlQuery) -> Result<TrafficReport, RpcError> {
    let parameters = Parameters::new(query, &["namespace", "stack", "period", "host", "route"])?;
    let query = StatsQuery {
        scope: scope(caller, parameters.namespace()?, parameters.text("stack"))?,
        window: Window::covering(Timestamp::now().as_second(), parameters.period()?, REPORT_STEPS),
        host: parameters.host(),
        path: parameters.text("route").map(str::to_owned),
        is_per_ingress: false,
    };
    let _turn = caller.take_turn("traffic queries", USER_QUERIES_MAX)?;
    let (nodes, down) = nodes(caller);
    let stats = ClusterStats::collect(&caller.manager.dialer, &nodes, &query).await;
    let namespace = parameters.namespace()?;
    let stack = parameters.text("stack").map(|name| StackName::new(namespace, name));
    let downtime = stack.map(|stack| planned_downtime(&caller.manager.view.read(), &stack));
    let mut report = stats.into_report(&downtime.unwrap_or_default());
    report.missing_nodes.extend(down);
    Ok(report)
}

async fn summary(caller: Caller<'_>, query: &UrlQuery) -> Result<TrafficSummary, RpcError> {
    let parameters = Parameters::new(query, &["namespace", "period"])?;
    let scope = match parameters.text("namespace") {
        Some(namespace) => scope(caller, namespace, None)?,
        None => Scope { namespaces: visible_namespaces(caller), ingresses: None },
    };
    let window =
        Window::covering(Timestamp::now().as_second(), parameters.period()?, SUMMARY_STEPS);
    if scope.namespaces.is_empty() {
        return Ok(TrafficSummary::default());
    }
    let query = StatsQuery { scope, window, host: None, path: None, is_per_ingress: true };
    let _turn = caller.take_turn("traffic queries", USER_QUERIES_MAX)?;
    let (nodes, down) = nodes(caller);
    let stats = ClusterStats::collect(&caller.manager.dialer, &nodes, &query).await;
    let cache = caller.manager.view.read();
    let mut summary = stats.into_summary(&cache, |stack| planned_downtime(&cache, stack));
    summary.missing_nodes.extend(down);
    Ok(summary)
}

async fn search(caller: Caller<'_>, query: &UrlQuery) -> Result<RequestList, RpcError> {
    let parameters = Parameters::new(query, &parameters::OF_SEARCH)?;
    let query = RequestQuery {
        scope: scope(caller, parameters.namespace()?, parameters.text("stack"))?,
        ..parameters.request_filters(Timestamp::now())?
    };
    search_nodes(caller, &query).await
}

async fn search_nodes(caller: Caller<'_>, query: &RequestQuery) -> Result<RequestList, RpcError> {
    let _turn = caller.take_turn("request searches", USER_SEARCHES_MAX)?;
    let (nodes, down) = nodes(caller);
    let mut list = requests::search(&caller.manager.dialer, &nodes, query).await;
    list.missing_nodes.extend(down);
    list.is_log_off = !INGRESS_ACCESS_LOG.is_on(caller.manager.view.read().setting_annotations());
    Ok(list)
}

/// Searches the whole access logs of all nodes. A request that matched no route belongs to no
/// namespace, so the caller must be able to read all logs.
pub(crate) async fn whole_log(
    caller: Caller<'_>,
    query: &UrlQuery,
) -> Result<RequestList, RpcError> {
    caller.require_logs("")?;
    let scope = Scope { namespaces: visible_namespaces(caller), ingresses: None };
    search_nodes(caller, &RequestQuery { scope, ..whole_log_filters(query)? }).await
}

/// On the socket: like [`whole_log`] on a manager. Any other node searches its own log.
pub(crate) async fn whole_log_for_root(
    daemon: &Arc<dyn Daemon>,
    query: &UrlQuery,
) -> Result<RequestList, RpcError> {
    let member = daemon.member().await.ok();
    if let Some(manager) = member.as_ref().and_then(|member| member.manager().ok())
        && manager.view.is_synced()
    {
        return whole_log(Caller { user: &Identity::admin(), manager }, query).await;
    }

    let node = member.map(|member| member.membership.node).unwrap_or_default();
    let config = daemon.config();
    let directory = ProxyPaths::new(&config.data_dir, &config.run_dir).logs;
    let query = whole_log_filters(query)?;
    let search =
        pontoon_blocking::spawn(move || requests::search_directory(&directory, &node, &query));
    let result = search.await.map_err(|error| RpcError::internal(&error))?;
    result.map_err(|error| RpcError::internal(&error))
}

fn whole_log_filters(query: &UrlQuery) -> Result<RequestQuery, RpcError> {
    let parameters = Parameters::new(query, &["host", "since", "limit", "settled"])?;
    Ok(RequestQuery { is_whole_log: true, ..parameters.request_filters(Timestamp::now())? })
}

/// Checks the caller's permission, and selects a namespace or one of its stacks.
fn scope(caller: Caller<'_>, namespace: &str, stack: Option<&str>) -> Result<Scope, RpcError> {
    caller.require_logs(namespace)?;
    let namespaces = [(namespace.to_owned(), caller.past_begins(namespace).as_second())].into();
    let Some(name) = stack else { return Ok(Scope { namespaces, ingresses: None }) };

    let cache = caller.manager.view.read();
    // `docker stack deploy` creates Ingresses without a Stack object.
    let ingresses = ingresses_of(&cache, &StackName::new(namespace, name));
    if ingresses.is_empty() && cache.get::<Stack>(Some(namespace), name).is_none() {
        return Err(RpcError::not_found(format!(
            "there is no stack {name:?} in the namespace {namespace}; run `pontoon stack ls -A` to \
             find your stack"
        )));
    }
    Ok(Scope { namespaces, ingresses: Some(ingresses) })
}

/// The namespaces whose logs the caller may read, each with the first second that they may see.
fn visible_namespaces(caller: Caller<'_>) -> BTreeMap<String, i64> {
    let names: Vec<String> = {
        let cache = caller.manager.view.read();
        cache.list::<Namespace>(None).filter_map(|one| one.metadata.name.clone()).collect()
    };
    let visible = names.into_iter().filter(|name| caller.require_logs(name).is_ok());
    visible.map(|name| (name.clone(), caller.past_begins(&name).as_second())).collect()
}

/// The nodes to ask, and those that are known to be down. Any node may have served requests in the
/// last week, even if it doesn't now.
fn nodes(caller: Caller<'_>) -> (Vec<String>, Vec<MissingNode>) {
    let mut up = Vec::new();
    let mut down = Vec::new();
    for node in caller.manager.view.read().list::<Node>(None) {
        let name = node.metadata.name.clone().unwrap_or_default();
        match node.is_recorded_down() {
            true => down.push(MissingNode { node: name, error: "it is down".to_owned() }),
            false => up.push(name),
        }
    }
    (up, down)
}
