//! `/v1/health/`: the health of nodes and services.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::call::ConsulCall;
use crate::catalog::CatalogQuery;
use crate::catalog::node::CatalogNode;
use crate::catalog::record::CheckStatus;
use crate::catalog::respond::respond;
use crate::catalog::state::{Catalog, worst_status};
use crate::catalog::views::{CheckView, ServiceHealth};
use crate::error::ApiError;
use crate::filter::item_types;
use crate::response::ApiResponse;

/// The checks of a node.
pub(crate) async fn node(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    let name = call.path_param("Missing node name")?;
    let query = CatalogQuery::of(&call, &item_types::CHECK)?;
    respond(&call, |catalog| {
        let entry = catalog.node(&name).filter(|entry| query.selects(&entry.node));
        let view = entry.into_iter().flat_map(|entry| checks(&query, entry));
        call.encode(&query.filtered(view)?)
    })
    .await
}

/// The checks of a service, without those of its nodes.
pub(crate) async fn of_service(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    let name = call.path_param("Missing service name")?;
    let query = CatalogQuery::of(&call, &item_types::CHECK)?;
    respond(&call, |catalog| {
        let view = query.instances(catalog, &name).into_iter().flat_map(|(entry, service)| {
            let service_checks =
                entry.checks_of(service).filter(|check| !check.service_id.is_empty());
            service_checks.map(|check| CheckView::of(entry, check))
        });
        let mut view: Vec<_> = view.collect();
        // With `?near=`, the checks are in the order of their nodes.
        if !call.query.has("near") {
            view.sort_by_key(CheckView::sort_key);
        }
        call.encode(&query.filtered(view.into_iter())?)
    })
    .await
}

/// All checks with the status in the path, or all checks for `any`.
pub(crate) async fn state(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    let status = call.path_param("Missing check state")?;
    let query = CatalogQuery::of(&call, &item_types::CHECK)?;
    if call.query.has("by-service") {
        return respond(&call, |catalog| call.encode(&summarize(&query, catalog))).await;
    }
    respond(&call, |catalog| {
        let mut entries: Vec<_> =
            catalog.nodes().filter(|entry| query.selects(&entry.node)).collect();
        query.sort(catalog, &mut entries, |entry| &entry.node.name);
        let all = entries.into_iter().flat_map(|entry| checks(&query, entry));
        let selected = all.filter(|check| status == "any" || check.status() == status);
        call.encode(&query.filtered(selected)?)
    })
    .await
}

/// The instances of one service.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct ServiceSummary<'c> {
    instances: usize,
    passing: usize,
    critical: usize,
    is_kubernetes: bool,
    tags: BTreeSet<&'c str>,
}

/// `?by-service`, for the dashboard's list. Consul's own lists of checks leave out the instances
/// that have none, and its lists of instances take one request for each service.
fn summarize<'c>(
    query: &CatalogQuery<'_>,
    catalog: &'c Catalog,
) -> BTreeMap<&'c str, ServiceSummary<'c>> {
    let mut summaries = BTreeMap::<&str, ServiceSummary<'_>>::new();
    for entry in catalog.nodes().filter(|entry| query.selects(&entry.node)) {
        for service in entry.services.values().filter(|service| query.can_read(service)) {
            let status = worst_status(entry.checks_of(service));
            let summary = summaries.entry(&service.name).or_default();
            summary.instances += 1;
            summary.passing += usize::from(status == CheckStatus::Passing);
            summary.critical += usize::from(status == CheckStatus::Critical);
            summary.is_kubernetes |=
                service.meta.get("external-source").is_some_and(|source| source == "kubernetes");
            summary.tags.extend(service.tags.iter().map(String::as_str));
        }
    }
    summaries
}

/// The visible checks of a node.
fn checks<'c>(query: &CatalogQuery<'_>, entry: &'c CatalogNode) -> Vec<CheckView<'c>> {
    let can_read = |service| query.can_read(service);
    let readable =
        entry.checks.values().filter(|check| entry.service_of(check).is_none_or(can_read));
    readable.map(|check| CheckView::of(entry, check)).collect()
}

/// The instances of a service with their nodes and checks.
pub(crate) async fn service(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    let name = call.path_param("Missing service name")?;
    let query = CatalogQuery::of(&call, &item_types::SERVICE_HEALTH)?;
    let only_passing = match call.query.text("passing").as_ref() {
        "" => call.query.has("passing"),
        "1" | "t" | "T" | "true" | "TRUE" | "True" => true,
        "0" | "f" | "F" | "false" | "FALSE" | "False" => false,
        _ => return Err(ApiError::bad_request("Invalid value for ?passing")),
    };
    respond(&call, |catalog| {
        let mut instances = query.instances(catalog, &name);
        if only_passing {
            instances.retain(|(entry, service)| {
                worst_status(entry.checks_of(service)) == CheckStatus::Passing
            });
        }
        let view = instances.into_iter();
        let view =
            view.map(|(entry, service)| ServiceHealth::of(entry, service, query.datacenter()));
        call.encode(&query.filtered(view)?)
    })
    .await
}
