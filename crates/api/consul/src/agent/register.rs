//! Registers services and checks of this node, deregisters them, and sets maintenance mode.

use super::request::{CheckDefinition, ServiceDefinition, validate_name};
use crate::allowed_fields;
use crate::call::ConsulCall;
use crate::catalog::record::{Check, CheckStatus, ServiceAddress, ServiceInstance, StatusSource};
use crate::catalog::state::Catalog;
use crate::catalog::{CatalogBatch, CatalogPut};
use crate::error::ApiError;
use crate::json;
use crate::permission::Permission;
use crate::response::ApiResponse;

/// The id of the critical check that a node has in maintenance mode, as in Consul.
const NODE_MAINTENANCE: &str = "_node_maintenance";
/// The prefix of the id of that check for a service. The service's id follows.
const SERVICE_MAINTENANCE: &str = "_service_maintenance:";

pub(crate) async fn service(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    let definition: ServiceDefinition = json::read_strict(&call.body, &allowed_fields::SERVICE)?;
    if definition.name().is_empty() {
        return Err(ApiError::bad_request("Missing service name"));
    }
    let mut service = definition.service()?;
    tag_address(&mut service);
    let checks = definition.checks(&service)?;
    let replaces_checks = call.query.has("replace-existing-checks");
    let node = call.node();
    call.update_node(node, |catalog| {
        call.require_for_agent(Permission::ServiceWrite(&service.name))?;
        let mut batch = CatalogBatch::default();
        let existing = catalog.node(node);
        if let Some(existing) = existing.and_then(|entry| entry.service(&service.id)) {
            call.require_for_agent(Permission::ServiceWrite(&existing.name))?;
        }
        catalog.check_service_name(&call.authz, existing, &service)?;
        for check in &checks {
            authorize_check(&call, catalog, node, &check.id)?;
            authorize_alias(&call, catalog, check, Some(&service))?;
        }
        if replaces_checks {
            delete_missing_checks(&mut batch, catalog, node, &service, &checks);
        }
        batch.put(catalog, CatalogPut::Service(node.to_owned(), service.clone()))?;
        for check in &checks {
            batch.put(
                catalog,
                CatalogPut::Check(node.to_owned(), with_current_status(catalog, node, check)),
            )?;
        }
        Ok((batch, ()))
    })
    .await?;
    // If this fails, the leader starts the TTLs within a minute.
    let ids: Vec<_> = checks.iter().map(|check| check.id.clone()).collect();
    call.server.start_timeouts(node, &ids).await?;
    Ok(ApiResponse::ok())
}

/// Deletes checks of a service that are missing in its new registration.
fn delete_missing_checks(
    batch: &mut CatalogBatch,
    catalog: &Catalog,
    node: &str,
    service: &ServiceInstance,
    checks: &[Check],
) {
    let existing = catalog.node(node).into_iter().flat_map(|entry| entry.checks.values());
    for check in existing.filter(|check| check.service_id.eq_ignore_ascii_case(&service.id)) {
        if !checks.iter().any(|new| new.id.eq_ignore_ascii_case(&check.id)) {
            batch.delete_check(node, &check.id);
        }
    }
}

/// Adds tagged addresses for an IP address, as Consul does.
fn tag_address(service: &mut ServiceInstance) {
    let Ok(ip) = service.address.parse::<std::net::IpAddr>() else { return };
    let kind = if ip.is_ipv4() { "ipv4" } else { "ipv6" };
    for network in ["lan", "wan"] {
        let address = ServiceAddress { address: service.address.clone(), port: service.port };
        service.tagged_addresses.entry(format!("{network}_{kind}")).or_insert(address);
    }
}

/// The check to store. An unchanged one keeps its status when it is registered again.
fn with_current_status(catalog: &Catalog, node: &str, check: &Check) -> Check {
    let mut check = check.clone();
    let existing = catalog.node(node).and_then(|entry| entry.check(&check.id));
    if let Some(existing) = existing.filter(|existing| existing.source == check.source) {
        (check.status, check.output) = (existing.status, existing.output.clone());
        check.ttl_lease = existing.ttl_lease;
        // A changed timeout starts over.
        let has_same_timeout = existing.deregister_after == check.deregister_after;
        check.critical_lease = existing.critical_lease.filter(|_| has_same_timeout);
    }
    check
}

pub(crate) async fn deregister_service(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    // For a missing id, Consul returns status 500 here, and not 400.
    let id = call.path_param("").map_err(|_| ApiError::failed("ServiceID missing"))?;
    let node = call.node();
    call.update_node(node, |catalog| {
        let mut batch = CatalogBatch::default();
        if let Some(existing) = catalog.node(node).and_then(|entry| entry.service(&id)) {
            call.require_for_agent(Permission::ServiceWrite(&existing.name))?;
            batch.delete_service(catalog, node, &id)?;
        }
        Ok((batch, ()))
    })
    .await?;
    Ok(ApiResponse::ok())
}

pub(crate) async fn check(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    let definition: CheckDefinition = json::read_strict(&call.body, &allowed_fields::CHECK)?;
    if definition.name.is_empty() {
        return Err(ApiError::bad_request("Missing check name"));
    }
    let mut check = definition.check()?;
    if check.id.is_empty() {
        check.name.clone_into(&mut check.id);
    }
    validate_name(&check.id, "Missing check name")?;
    let node = call.node();
    call.update_node(node, |catalog| {
        let service = catalog.node(node).and_then(|entry| entry.service(&check.service_id));
        match service {
            Some(service) => call.require_for_agent(Permission::ServiceWrite(&service.name))?,
            None if check.service_id.is_empty() => {
                call.require_for_agent(Permission::NodeWrite(node))?
            }
            None => {
                let message = format!("ServiceID {:?} does not exist", check.service_id);
                return Err(ApiError::Failed(message));
            }
        }
        authorize_check(&call, catalog, node, &check.id)?;
        let new_service = None;
        authorize_alias(&call, catalog, &check, new_service)?;
        let mut batch = CatalogBatch::default();
        let new = if definition.has_status() {
            check.clone()
        } else {
            with_current_status(catalog, node, &check)
        };
        batch.put(catalog, CatalogPut::Check(node.to_owned(), new))?;
        Ok((batch, ()))
    })
    .await?;
    call.server.start_timeouts(node, &[check.id.clone()]).await?;
    Ok(ApiResponse::ok())
}

pub(crate) async fn deregister_check(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    // For a missing id, Consul returns status 500 here, and not 400.
    let id = call.path_param("").map_err(|_| ApiError::failed("CheckID missing"))?;
    let node = call.node();
    call.update_node(node, |catalog| {
        let mut batch = CatalogBatch::default();
        if catalog.node(node).is_some_and(|entry| entry.check(&id).is_some()) {
            authorize_check(&call, catalog, node, &id)?;
            batch.delete_check(node, &id);
        }
        Ok((batch, ()))
    })
    .await?;
    Ok(ApiResponse::ok())
}

/// The permission required to change an existing check: that for its service or node. `None` if the
/// check does not exist.
pub(crate) fn check_write_permission<'c>(
    catalog: &'c Catalog,
    node: &str,
    id: &str,
) -> Option<Permission<'c>> {
    let entry = catalog.node(node)?;
    Some(match entry.service_of(entry.check(id)?) {
        Some(service) => Permission::ServiceWrite(&service.name),
        None => Permission::NodeWrite(&entry.node.name),
    })
}

/// Requires the permission to change an existing check.
pub(super) fn authorize_check(
    call: &ConsulCall,
    catalog: &Catalog,
    node: &str,
    id: &str,
) -> Result<(), ApiError> {
    check_write_permission(catalog, node, id)
        .map_or(Ok(()), |permission| call.require_for_agent(permission))
}

/// Requires that the token can read the target of an alias check, whose status the check reveals.
/// `new_service` is the service that the same request registers, if any: it may be the target.
fn authorize_alias(
    call: &ConsulCall,
    catalog: &Catalog,
    check: &Check,
    new_service: Option<&ServiceInstance>,
) -> Result<(), ApiError> {
    let StatusSource::Alias { node, service: id } = &check.source else { return Ok(()) };
    let node = if node.is_empty() { call.node() } else { node };
    call.require(Permission::NodeRead(node))?;
    if id.is_empty() {
        return Ok(());
    }
    let is_target =
        |service: &&ServiceInstance| node == call.node() && service.id.eq_ignore_ascii_case(id);
    let existing = || catalog.node(node).and_then(|entry| entry.service(id));
    // The id is the default name of a service.
    let name = new_service.filter(is_target).or_else(existing).map_or(id, |service| &service.name);
    call.require(Permission::ServiceRead(name))
}

/// Node maintenance mode.
pub(crate) async fn maintenance(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    call.require(Permission::NodeWrite(call.node()))?;
    let check = Check {
        id: NODE_MAINTENANCE.to_owned(),
        name: "Node Maintenance Mode".to_owned(),
        notes: reason(&call, "node"),
        ..maintenance_check()
    };
    set_maintenance(&call, check).await
}

/// Service maintenance mode.
pub(crate) async fn service_maintenance(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    let id = call.path_param("Missing service ID")?;
    // An invalid parameter is reported before a missing service.
    parse_enable(&call)?;
    let (catalog, _) = call.server.catalog(pontoon_store::Read::Linearizable).await?;
    let existing = catalog.node(call.node()).and_then(|entry| entry.service(&id));
    let missing = || ApiError::NotFound(format!("No service registered with ID {id:?}"));
    let service = existing.ok_or_else(missing)?;
    call.require_for_agent(Permission::ServiceWrite(&service.name))?;
    let check = Check {
        id: format!("{SERVICE_MAINTENANCE}{}", service.id),
        name: "Service Maintenance Mode".to_owned(),
        notes: reason(&call, "service"),
        service_id: service.id.clone(),
        ..maintenance_check()
    };
    set_maintenance(&call, check).await
}

fn maintenance_check() -> Check {
    Check { status: CheckStatus::Critical, source: StatusSource::Maintenance, ..Check::default() }
}

/// The reason for maintenance mode, for which `what` is `node` or `service`.
fn reason(call: &ConsulCall, what: &str) -> String {
    match call.query.text("reason").as_ref() {
        "" => format!(
            "Maintenance mode is enabled for this {what}, but no reason was provided. This is a default message."
        ),
        reason => reason.to_owned(),
    }
}

/// Parses `?enable=`: whether maintenance mode begins or ends.
fn parse_enable(call: &ConsulCall) -> Result<bool, ApiError> {
    let text = call.query.text("enable");
    if text.is_empty() {
        return Err(ApiError::bad_request("Missing value for enable"));
    }
    match text.to_ascii_lowercase().as_str() {
        "1" | "t" | "true" => Ok(true),
        "0" | "f" | "false" => Ok(false),
        _ => Err(ApiError::BadRequest(format!("Invalid value for enable: {:?}", text))),
    }
}

/// Begins maintenance mode by adding this check, or ends it by deleting the check.
async fn set_maintenance(call: &ConsulCall, check: Check) -> Result<ApiResponse, ApiError> {
    let enable = parse_enable(call)?;
    let node = call.node();
    call.update_node(node, |catalog| {
        let mut batch = CatalogBatch::default();
        if enable {
            batch.put(catalog, CatalogPut::Check(node.to_owned(), check.clone()))?;
        } else if catalog.node(node).is_some_and(|entry| entry.check(&check.id).is_some()) {
            batch.delete_check(node, &check.id);
        }
        Ok((batch, ()))
    })
    .await?;
    Ok(ApiResponse::ok())
}
