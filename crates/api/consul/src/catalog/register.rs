//! `/v1/catalog/register` and `deregister`: registrations on any node, which bypass its agent.

use serde::Deserialize;

use super::record::{Check, ConsulNode, ServiceInstance};
use super::state::Catalog;
use super::write::{self, CatalogBatch, CatalogPut};
use crate::agent::register::check_write_permission;
use crate::agent::request::{CatalogCheckRequest, ServiceDefinition, StringMap, validate_name};
use crate::allowed_fields;
use crate::call::ConsulCall;
use crate::error::ApiError;
use crate::json;
use crate::permission::Permission;
use crate::response::ApiResponse;

/// The body of `catalog/register`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Registration {
    id: String,
    node: String,
    address: String,
    datacenter: String,
    #[serde(rename = "taggedaddresses")]
    tagged_addresses: StringMap,
    #[serde(rename = "nodemeta")]
    node_meta: StringMap,
    service: Option<ServiceDefinition>,
    check: Option<CatalogCheckRequest>,
    checks: Vec<CatalogCheckRequest>,
    #[serde(rename = "skipnodeupdate")]
    skip_node_update: bool,
}

pub(crate) async fn register(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    let request: Registration = json::read_strict(&call.body, &allowed_fields::REGISTRATION)?;
    validate_name(&request.node, "Must provide node")?;
    if request.address.is_empty() && !request.skip_node_update {
        return Err(ApiError::failed("Must provide address if SkipNodeUpdate is not set"));
    }
    call.check_datacenter(&request.datacenter)?;
    let node = ConsulNode {
        id: request.id.clone(),
        name: request.node.clone(),
        address: request.address.clone(),
        tagged_addresses: request.tagged_addresses.clone(),
        meta: request.node_meta.clone(),
        ..ConsulNode::default()
    };
    let service = request.service.as_ref().map(ServiceDefinition::service).transpose()?;
    let checks = request.check.into_iter().chain(request.checks);
    let checks: Vec<Check> = checks.map(validate_check).collect::<Result<_, _>>()?;
    call.update_node(&request.node, |catalog| {
        authorize(&call, catalog, &node.name, service.as_ref(), &checks)?;
        let mut batch = CatalogBatch::default();
        // Even with `SkipNodeUpdate`, a missing node is created.
        let keeps_node = request.skip_node_update && catalog.node(&node.name).is_some();
        if !keeps_node && write::changes_node(catalog, &node) {
            // Changing a node needs its own permission, even together with a service.
            call.require(Permission::NodeWrite(&node.name))?;
        }
        if !keeps_node {
            catalog.check_node_address(&call.authz, catalog.node(&node.name), &node)?;
            batch.put(catalog, CatalogPut::Node(node.clone()))?;
        }
        if let Some(service) = &service {
            catalog.check_service_name(&call.authz, catalog.node(&node.name), service)?;
            batch.put(catalog, CatalogPut::Service(node.name.clone(), service.clone()))?;
        }
        for check in &checks {
            // The check's service is registered by the same request, or was before.
            let has_new_service = service
                .as_ref()
                .is_some_and(|service| service.id.eq_ignore_ascii_case(&check.service_id));
            let has_existing_service = || {
                let entry = catalog.node(&node.name);
                entry.is_some_and(|entry| entry.service(&check.service_id).is_some())
            };
            if !check.service_id.is_empty() && !has_new_service && !has_existing_service() {
                let message = format!(
                    "failed inserting check: Missing service registration on node {:?}",
                    node.name
                );
                return Err(ApiError::Failed(message));
            }
            batch.put(catalog, CatalogPut::Check(node.name.clone(), check.clone()))?;
        }
        Ok((batch, ()))
    })
    .await?;
    call.json(&true)
}

/// Checks all permissions that a registration needs.
fn authorize(
    call: &ConsulCall,
    catalog: &Catalog,
    node: &str,
    service: Option<&ServiceInstance>,
    checks: &[Check],
) -> Result<(), ApiError> {
    // The request is about the node itself, or has a check of the node.
    if service.is_none() || checks.iter().any(|check| check.service_id.is_empty()) {
        call.require(Permission::NodeWrite(node))?;
    }
    // Creating a node needs its own permission as well.
    if catalog.node(node).is_none() {
        call.require(Permission::NodeWrite(node))?;
    }
    let existing = |id: &str| catalog.node(node).and_then(|entry| entry.service(id));
    if let Some(service) = service {
        call.require(Permission::ServiceWrite(&service.name))?;
        // A registration may replace a service with another name.
        if let Some(existing) = existing(&service.id) {
            call.require(Permission::ServiceWrite(&existing.name))?;
        }
    }
    for check in checks.iter().filter(|check| !check.service_id.is_empty()) {
        if let Some(existing) = existing(&check.service_id) {
            call.require(Permission::ServiceWrite(&existing.name))?;
        }
    }
    // A registration may also replace an existing check, which may be another service's.
    for check in checks {
        if let Some(permission) = check_write_permission(catalog, node, &check.id) {
            call.require(permission)?;
        }
    }
    Ok(())
}

/// Validates a check. Its id defaults to its name.
fn validate_check(request: CatalogCheckRequest) -> Result<Check, ApiError> {
    let mut check = request.check().map_err(ApiError::Failed)?;
    if check.id.is_empty() {
        check.name.clone_into(&mut check.id);
    }
    validate_name(&check.id, "Must provide a CheckID or a Name of the check")?;
    Ok(check)
}

/// The body of `catalog/deregister`: a node, or a service or check on it.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Deregistration {
    node: String,
    datacenter: String,
    #[serde(rename = "serviceid")]
    service_id: String,
    #[serde(rename = "checkid")]
    check_id: String,
}

pub(crate) async fn deregister(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    let request: Deregistration = json::read_strict(&call.body, &allowed_fields::DEREGISTRATION)?;
    validate_name(&request.node, "Must provide node")?;
    call.check_datacenter(&request.datacenter)?;
    call.update_node(&request.node, |catalog| {
        let mut batch = CatalogBatch::default();
        // Without permission for the node, a client does not learn what is missing.
        let Some(entry) = catalog.node(&request.node) else {
            call.require(Permission::NodeWrite(&request.node))?;
            return Ok((batch, ()));
        };
        let (service, check) = (&request.service_id, &request.check_id);
        if !service.is_empty() {
            if let Some(existing) = entry.service(service) {
                call.require(Permission::ServiceWrite(&existing.name))?;
                batch.delete_service(catalog, &request.node, service)?;
            } else {
                call.require(Permission::NodeWrite(&request.node))?;
            }
        } else if !check.is_empty() {
            if let Some(permission) = check_write_permission(catalog, &request.node, check) {
                call.require(permission)?;
                batch.delete_check(&request.node, check);
            } else {
                call.require(Permission::NodeWrite(&request.node))?;
            }
        } else {
            call.require(Permission::NodeWrite(&request.node))?;
            batch.delete_node(&request.node);
        }
        Ok((batch, ()))
    })
    .await?;
    call.json(&true)
}
