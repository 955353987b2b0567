//! Applies the operations of transactions on nodes, services and checks.

use super::record::{Check, ConsulNode, ServiceInstance};
use super::txn_builder::CatalogTxnBuilder;
use crate::error::ApiError;
use crate::op::outcome::{OpCheck, OpError, OpResult};
use crate::permission::{Authorizer, Permission};

/// The verb of a catalog operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CatalogVerb {
    Get,
    Set,
    Cas,
    Delete,
    DeleteCas,
}

impl CatalogVerb {
    pub(crate) fn parse(word: &str) -> Option<CatalogVerb> {
        match word {
            "get" => Some(CatalogVerb::Get),
            "set" => Some(CatalogVerb::Set),
            "cas" => Some(CatalogVerb::Cas),
            "delete" => Some(CatalogVerb::Delete),
            "delete-cas" => Some(CatalogVerb::DeleteCas),
            _ => None,
        }
    }

    /// Parses a verb; fails with Consul's message.
    fn parse_for(record_type: &str, word: &str) -> Result<CatalogVerb, OpError> {
        let unknown = || OpError::Failed(format!("unknown {record_type} verb {word:?}"));
        CatalogVerb::parse(word).ok_or_else(unknown)
    }
}

/// A record of the catalog.
#[derive(Clone, Debug)]
pub(crate) enum CatalogRecord {
    Node(ConsulNode),
    /// A service with its node's name.
    Service(String, ServiceInstance),
    /// A check with its node's name.
    Check(String, Check),
}

/// An operation on a record.
#[derive(Clone, Debug)]
pub(crate) struct CatalogOp {
    /// The verb as the client wrote it. An unknown one fails when the operation is applied.
    pub(crate) verb: String,
    /// The record to write. To read or delete one, only its name or id is used.
    pub(crate) target: CatalogRecord,
    /// The expected index, for verbs that compare it.
    pub(crate) index: u64,
}

impl CatalogOp {
    /// Whether it changes nothing.
    pub(crate) fn only_reads(&self) -> bool {
        CatalogVerb::parse(&self.verb) == Some(CatalogVerb::Get)
    }

    /// Applies the operation, and returns the record that it reads or writes; `None` if it deletes.
    pub(crate) fn apply(
        &self,
        txn: &mut CatalogTxnBuilder,
        authz: &dyn Authorizer,
    ) -> Result<Option<OpResult>, OpError> {
        match &self.target {
            CatalogRecord::Node(node) => self.apply_node(txn, authz, node),
            CatalogRecord::Service(node, service) => self.apply_service(txn, authz, node, service),
            CatalogRecord::Check(node, check) => self.apply_check(txn, authz, node, check),
        }
    }

    fn apply_node(
        &self,
        txn: &mut CatalogTxnBuilder,
        authz: &dyn Authorizer,
        node: &ConsulNode,
    ) -> Result<Option<OpResult>, OpError> {
        if !self.only_reads() {
            validate_name(&node.name, "Must provide node")?;
        }
        let verb = CatalogVerb::parse_for("Node", &self.verb)?;
        // Reads and deletions find the node by its id, if there is one. Writes identify it by its
        // name, even if another node has the id.
        let is_found_by_id =
            !matches!(verb, CatalogVerb::Set | CatalogVerb::Cas) && !node.id.is_empty();
        let name_by_id = is_found_by_id.then(|| txn.node_name_by_id(&node.id));
        let name = name_by_id.flatten().unwrap_or_else(|| node.name.clone());
        require(
            authz,
            match verb {
                CatalogVerb::Get => Permission::NodeRead(&name),
                _ => Permission::NodeWrite(&name),
            },
        )?;
        let existing = txn.node(&name).map(|entry| entry.node.clone());
        let existing_index = existing.as_ref().map(|existing| existing.modify_index);
        let target_name = format!("node {name:?}");
        self.compare(verb, existing_index, &target_name)?;
        match verb {
            CatalogVerb::Get => {
                existing.map(|node| Some(OpResult::Node(node))).ok_or_else(|| missing(&target_name))
            }
            CatalogVerb::Set | CatalogVerb::Cas => {
                txn.catalog().check_node_address(authz, txn.node(&name), node)?;
                Ok(Some(OpResult::Node(txn.put_node(node.clone())?)))
            }
            CatalogVerb::Delete | CatalogVerb::DeleteCas if existing_index.is_none() => Ok(None),
            CatalogVerb::Delete | CatalogVerb::DeleteCas => txn.delete_node(&name).map(|()| None),
        }
    }

    fn apply_service(
        &self,
        txn: &mut CatalogTxnBuilder,
        authz: &dyn Authorizer,
        node: &str,
        service: &ServiceInstance,
    ) -> Result<Option<OpResult>, OpError> {
        let mut service = service.clone();
        if !self.only_reads() {
            if service.id.is_empty() {
                service.id.clone_from(&service.name);
            }
            validate_name(node, "Must provide node")?;
            validate_name(&service.name, "Must provide service name with ID")?;
            validate_name(&service.id, "Must provide service name with ID")?;
        }
        let verb = CatalogVerb::parse_for("Service", &self.verb)?;
        let existing = txn.service(node, &service.id).cloned();
        // The write may rename the service, which needs permission for both names.
        let existing_name = existing.as_ref().map_or(&service.name, |existing| &existing.name);
        for name in [&service.name, existing_name] {
            match verb {
                CatalogVerb::Get if existing.is_none() => {}
                CatalogVerb::Get => require(authz, Permission::ServiceRead(name))?,
                _ => require(authz, Permission::ServiceWrite(name))?,
            }
        }
        let existing_index = existing.as_ref().map(|existing| existing.modify_index);
        let target_name = format!("service {:?} on node {node:?}", service.id);
        self.compare(verb, existing_index, &target_name)?;
        match verb {
            CatalogVerb::Get => existing
                .map(|found| Some(OpResult::Service(found)))
                .ok_or_else(|| missing(&target_name)),
            CatalogVerb::Set | CatalogVerb::Cas => {
                txn.node(node).ok_or_else(no_node)?;
                txn.catalog().check_service_name(authz, txn.node(node), &service)?;
                Ok(Some(OpResult::Service(txn.put_service(node, service)?)))
            }
            CatalogVerb::Delete | CatalogVerb::DeleteCas if existing_index.is_none() => Ok(None),
            CatalogVerb::Delete | CatalogVerb::DeleteCas => {
                txn.delete_service(node, &service.id).map(|()| None)
            }
        }
    }

    fn apply_check(
        &self,
        txn: &mut CatalogTxnBuilder,
        authz: &dyn Authorizer,
        node: &str,
        check: &Check,
    ) -> Result<Option<OpResult>, OpError> {
        let mut check = check.clone();
        if !self.only_reads() {
            if check.id.is_empty() {
                check.id.clone_from(&check.name);
            }
            validate_name(node, "Must provide node")?;
            validate_name(&check.id, "Must provide a CheckID or a Name of the check")?;
        }
        let verb = CatalogVerb::parse_for("Check", &self.verb)?;
        let existing = txn.check(node, &check.id).cloned();
        // The write may move the check to another service, which needs permission for both.
        for new_or_existing in [Some(&check), existing.as_ref()].into_iter().flatten() {
            let service = txn.node(node).and_then(|entry| entry.service_of(new_or_existing));
            require(
                authz,
                match (service, verb) {
                    (Some(service), CatalogVerb::Get) => Permission::ServiceRead(&service.name),
                    (Some(service), _) => Permission::ServiceWrite(&service.name),
                    (None, CatalogVerb::Get) => Permission::NodeRead(node),
                    (None, _) => Permission::NodeWrite(node),
                },
            )?;
        }
        let existing_index = existing.as_ref().map(|existing| existing.modify_index);
        let target_name = format!("check {:?} on node {node:?}", check.id);
        self.compare(verb, existing_index, &target_name)?;
        match verb {
            CatalogVerb::Get => existing
                .ok_or_else(|| missing(&target_name))
                .map(|found| check_result(txn, node, found)),
            CatalogVerb::Set | CatalogVerb::Cas => {
                txn.node(node).ok_or_else(no_node)?;
                if !check.service_id.is_empty() && txn.service(node, &check.service_id).is_none() {
                    return Err(OpError::Failed("Missing service registration".to_owned()));
                }
                let written = txn.put_check(node, check)?;
                Ok(check_result(txn, node, written))
            }
            CatalogVerb::Delete | CatalogVerb::DeleteCas if existing_index.is_none() => Ok(None),
            CatalogVerb::Delete | CatalogVerb::DeleteCas => {
                txn.delete_check(node, &check.id).map(|()| None)
            }
        }
    }

    /// Fails if the modify index of the existing record is not the one that the client expects.
    /// `existing_index` is `None` if the record does not exist.
    fn compare(
        &self,
        verb: CatalogVerb,
        existing_index: Option<u64>,
        target_name: &str,
    ) -> Result<(), OpError> {
        let (matches_index, action) = match verb {
            // As in Consul, the index 0 means that the record must not exist.
            CatalogVerb::Cas => (existing_index.unwrap_or(0) == self.index, "set"),
            CatalogVerb::DeleteCas => (existing_index == Some(self.index), "delete"),
            CatalogVerb::Get | CatalogVerb::Set | CatalogVerb::Delete => return Ok(()),
        };
        let stale = || OpError::Failed(format!("failed to {action} {target_name}, index is stale"));
        if matches_index { Ok(()) } else { Err(stale()) }
    }
}

/// A check in a result, with its service.
fn check_result(txn: &mut CatalogTxnBuilder, node: &str, check: Check) -> Option<OpResult> {
    let entry = txn.node(node)?;
    let service = entry.service_of(&check).cloned();
    let node = entry.node.name.clone();
    Some(OpResult::Check(Box::new(OpCheck { node, service, check })))
}

/// Rejects an invalid name, and an empty one with the message `missing`.
fn validate_name(name: &str, missing: &str) -> Result<(), OpError> {
    crate::agent::request::validate_name(name, missing).map_err(|error| match error {
        ApiError::Failed(message) => OpError::Failed(message),
        error => OpError::Request(error),
    })
}

fn require(authz: &dyn Authorizer, permission: Permission<'_>) -> Result<(), OpError> {
    if authz.allows(permission) { Ok(()) } else { Err(OpError::Denied) }
}

fn missing(target_name: &str) -> OpError {
    OpError::Failed(format!("{target_name} doesn't exist"))
}

fn no_node() -> OpError {
    OpError::Failed("Missing node registration".to_owned())
}
