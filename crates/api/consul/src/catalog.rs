//! `/v1/catalog/`: nodes and services.
//!
//! Each query handler, here and in `health.rs`, passes [`respond()`] a function that renders the
//! catalog as JSON. [`CatalogQuery`] filters and sorts the results.

pub(crate) mod blocking;
pub(crate) mod blocking_queries;
pub(crate) mod cache;
mod definition;
pub(crate) mod failed_node;
mod hide_failed_nodes;
pub(crate) mod items;
pub(crate) mod node;
pub(crate) mod op;
pub(crate) mod reaper;
pub(crate) mod record;
mod register;
mod reserved_names;
pub(crate) mod respond;
pub(crate) mod response_cache;
pub(crate) mod sources;
pub(crate) mod state;
pub(crate) mod txn_builder;
mod update;
pub(crate) mod views;
mod write;

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::call::ConsulCall;
use crate::error::ApiError;
use crate::filter::{FilterExpression, FilterFieldType, item_types};
use crate::permission::Permission;
use crate::response::ApiResponse;
use node::CatalogNode;
use record::{ConsulNode, ServiceInstance, StringMap};
pub(crate) use register::{deregister, register};
use respond::respond;
use state::Catalog;
use views::{EmptyObject, NodeView, ServiceNode, ServiceView};
pub(crate) use write::{CatalogBatch, CatalogPut, revoke_leases};

pub(crate) async fn datacenters(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    call.json(&[&call.server.inner.settings.datacenter])
}

pub(crate) async fn nodes(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    let query = CatalogQuery::of(&call, &item_types::NODE)?;
    respond(&call, |catalog| {
        let mut entries: Vec<_> =
            catalog.nodes().filter(|entry| query.selects(&entry.node)).collect();
        query.sort(catalog, &mut entries, |entry| &entry.node.name);
        let view = entries.iter().map(|entry| NodeView::of(&entry.node, query.datacenter()));
        call.encode(&query.filtered(view)?)
    })
    .await
}

/// The names of all services, with their tags.
pub(crate) async fn services(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    let query = CatalogQuery::of(&call, &item_types::SERVICE_NODE)?;
    respond(&call, |catalog| {
        let mut names: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        // Consul lists services even if their nodes are not visible.
        for entry in catalog.nodes().filter(|entry| query.has_meta(&entry.node)) {
            for service in entry.services.values().filter(|service| query.can_read(service)) {
                let view = ServiceNode::of(&entry.node, service, query.datacenter());
                if query.matches(&view)? {
                    let tags = names.entry(&service.name).or_default();
                    tags.extend(service.tags.iter().map(String::as_str));
                }
            }
        }
        call.encode(&names)
    })
    .await
}

/// The instances of a service with their nodes.
pub(crate) async fn service(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    let name = call.path_param("Missing service name")?;
    let query = CatalogQuery::of(&call, &item_types::SERVICE_NODE)?;
    respond(&call, |catalog| {
        let instances = query.instances(catalog, &name);
        let view = instances
            .iter()
            .map(|(entry, service)| ServiceNode::of(&entry.node, service, query.datacenter()));
        call.encode(&query.filtered(view)?)
    })
    .await
}

/// A node with its services. `S` is an object by id, or a list.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct NodeServices<'c, S> {
    node: Option<NodeView<'c>>,
    services: Option<S>,
}

/// A node with its services as an object by id.
pub(crate) async fn node(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    let name = call.path_param("Missing node name")?;
    let query = CatalogQuery::of(&call, &item_types::SERVICE)?;
    respond(&call, |catalog| {
        let Some(entry) = catalog.node(&name).filter(|entry| query.selects(&entry.node)) else {
            let null = None::<EmptyObject>;
            return call.encode(&null);
        };
        let node = Some(NodeView::of(&entry.node, query.datacenter()));
        let mut services = BTreeMap::new();
        for service in entry.services.values().filter(|service| query.can_read(service)) {
            let view = ServiceView::of(service);
            if query.matches(&view)? {
                services.insert(&service.id, view);
            }
        }
        call.encode(&NodeServices { node, services: Some(services) })
    })
    .await
}

/// A node with its services as a list.
pub(crate) async fn node_services(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    let name = call.path_param("Missing node name")?;
    let query = CatalogQuery::of(&call, &item_types::SERVICE)?;
    respond(&call, |catalog| {
        let Some(entry) = catalog.node(&name).filter(|entry| query.selects(&entry.node)) else {
            return call.encode(&NodeServices { node: None, services: None::<EmptyObject> });
        };
        let services = entry.services.values().filter(|service| query.can_read(service));
        let services = query.filtered(services.map(|service| ServiceView::of(service)))?;
        let node = Some(NodeView::of(&entry.node, query.datacenter()));
        call.encode(&NodeServices { node, services: Some(services) })
    })
    .await
}

/// The filters of a catalog request, and its permissions.
pub(crate) struct CatalogQuery<'c> {
    call: &'c ConsulCall,
    /// The expression in `?filter=`.
    filter: Option<FilterExpression>,
    /// The metadata that nodes must have.
    node_meta: StringMap,
    /// The tags that instances must have.
    tags: Vec<String>,
}

impl<'c> CatalogQuery<'c> {
    pub(crate) fn of(
        call: &'c ConsulCall,
        item_type: &'static FilterFieldType,
    ) -> Result<CatalogQuery<'c>, ApiError> {
        let expression = call.query.text("filter");
        let filter = match expression.as_ref() {
            "" => None,
            text => {
                let parsed = FilterExpression::parse(text, item_type);
                Some(parsed.map_err(|error| ApiError::Failed(error.to_string()))?)
            }
        };
        // `?node-meta=rack:7`.
        let pair = |text: String| match text.split_once(':') {
            Some((name, value)) => (name.to_owned(), value.to_owned()),
            None => (text, String::new()),
        };
        let node_meta = call.query.all("node-meta").map(pair).collect();
        Ok(CatalogQuery { call, filter, node_meta, tags: call.query.all("tag").collect() })
    }

    pub(crate) fn datacenter(&self) -> &'c str {
        &self.call.server.inner.settings.datacenter
    }

    /// Whether a node is visible and has the required metadata.
    pub(crate) fn selects(&self, node: &ConsulNode) -> bool {
        self.has_meta(node) && self.call.authz.allows(Permission::NodeRead(&node.name))
    }

    fn has_meta(&self, node: &ConsulNode) -> bool {
        let has = |(name, value): (&String, &String)| node.meta.get(name) == Some(value);
        self.node_meta.iter().all(has)
    }

    pub(crate) fn can_read(&self, service: &ServiceInstance) -> bool {
        self.call.authz.allows(Permission::ServiceRead(&service.name))
    }

    /// The instances of a service with the requested tags, sorted by distance for `?near=`.
    pub(crate) fn instances<'s>(
        &self,
        catalog: &'s Catalog,
        name: &str,
    ) -> Vec<(&'s CatalogNode, &'s ServiceInstance)> {
        let has_tag = |service: &ServiceInstance, wanted: &String| {
            service.tags.iter().any(|tag| tag.eq_ignore_ascii_case(wanted))
        };
        let selected = catalog.instances(name).filter(|(entry, service)| {
            let is_tagged = self.tags.iter().all(|tag| has_tag(service, tag));
            is_tagged && self.selects(&entry.node) && self.can_read(service)
        });
        let mut instances: Vec<_> = selected.collect();
        self.sort(catalog, &mut instances, |(entry, _)| &entry.node.name);
        instances
    }

    /// Sorts items by the distance of their nodes for `?near=`. `node_name` returns the node of an
    /// item.
    pub(crate) fn sort<T>(
        &self,
        catalog: &Catalog,
        items: &mut [T],
        node_name: impl Fn(&T) -> &String,
    ) {
        self.sort_near(catalog, &self.call.query.text("near"), items, node_name);
    }

    /// Sorts items by the distance of their nodes from the node `near`, if it exists. `_agent`
    /// means the agent that serves the request.
    pub(crate) fn sort_near<T>(
        &self,
        catalog: &Catalog,
        near: &str,
        items: &mut [T],
        node_name: impl Fn(&T) -> &String,
    ) {
        catalog.sort_near(near, self.call.node(), items, node_name);
    }

    /// Whether the filter matches an item.
    pub(crate) fn matches(&self, item: &impl Serialize) -> Result<bool, ApiError> {
        let Some(filter) = &self.filter else { return Ok(true) };
        let item = serde_json::to_value(item);
        Ok(filter.matches(&item.map_err(|error| ApiError::Failed(format!("filter: {error}")))?))
    }

    /// The items that match the filter.
    pub(crate) fn filtered<T: Serialize>(
        &self,
        items: impl Iterator<Item = T>,
    ) -> Result<Vec<T>, ApiError> {
        let mut matching = Vec::new();
        for item in items {
            if self.matches(&item)? {
                matching.push(item);
            }
        }
        Ok(matching)
    }
}
