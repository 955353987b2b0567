//! The group `metrics.k8s.io`, for `kubectl top`: what nodes and pods use. Its objects are not
//! stored. They are made from the Nodes and Pods that a request selects, and their samples.

mod render;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use http::{HeaderMap, Response, StatusCode};
use pontoon_http::Body;
use pontoon_metrics::usage::UsageSource;
use pontoon_model::object::Object;
use pontoon_model::pod_state::PodPhase;
use pontoon_model::resource::{NODES, Resource};
use pontoon_model::status::Status;
use pontoon_rbac::Identity;
use serde_json::{Value, json};

use crate::accept::{self, ResponseFormat};
use crate::authorize::{self, AccessDecision, Attributes};
use crate::metrics_group::{GROUP, MetricsTarget, kind_of};
use crate::query::KubeQuery;
use crate::server::ServerContext;
use crate::{authenticate, options, respond};

/// Authorizes and serves a `GET`.
pub(crate) async fn serve(
    shared: &ServerContext,
    identity: &Identity,
    target: &MetricsTarget,
    query: &KubeQuery,
    headers: &HeaderMap,
) -> Result<Response<Body>, Status> {
    let MetricsTarget { resource, namespace, name, .. } = target;
    let namespace = namespace.as_deref();
    let attributes = Attributes {
        group: GROUP,
        resource: resource.plural,
        namespace: namespace.unwrap_or_default(),
        name: name.as_deref().unwrap_or_default(),
        ..Attributes::of_verb(if name.is_some() { "get" } else { "list" })
    };
    require(shared, identity, &attributes).await?;
    if query.flag("watch") {
        let mut status = Status::method_not_allowed(resource, "watch");
        status.message = format!("watch is not supported in {GROUP}; list again");
        return Err(status);
    }
    check_fields(query)?;
    let format = accept::object_format(headers)?;
    let (mut meta, objects) = (json!({}), &shared.objects);
    let selected = match name {
        Some(name) => vec![objects.get(resource, namespace, name).await?],
        None => {
            let list = objects.list(resource, namespace, &options::list(resource, query)?).await?;
            if let Some(token) = list.continue_token {
                meta["continue"] = token.into();
            }
            list.items
        }
    };
    let mut items = match shared.usage.get() {
        Some(source) => measure(source, resource, &selected).await,
        None => Vec::new(),
    };
    if let Some(name) = name.as_deref().filter(|_| items.is_empty()) {
        let mut status = Status::not_found(resource, name);
        status.message = format!(
            "{}.{GROUP} \"{name}\" not found: it has no recent sample, because it is not running or \
             has just started",
            resource.plural
        );
        return Err(status);
    }
    let value = match format {
        ResponseFormat::Table(version) => render::table(target, items, meta, version, query)?,
        _ if name.is_some() => render::object(target, items.remove(0), format),
        _ => render::list(target, items, meta, format),
    };
    respond::value(StatusCode::OK, &value, format)
}

/// 400 for a selector of other fields than those that metrics have. It would tell these fields to a
/// user who may not read the pods.
fn check_fields(query: &KubeQuery) -> Result<(), Status> {
    let terms = query.get("fieldSelector").unwrap_or_default().split(',');
    let mut fields = terms.filter_map(|term| term.split(['=', '!']).next()).map(str::trim);
    match fields.find(|field| !["", "metadata.name", "metadata.namespace"].contains(field)) {
        Some(field) => Err(Status::bad_request(format!(
            "field label not supported: {field}; metrics have metadata.name and metadata.namespace"
        ))),
        None => Ok(()),
    }
}

/// The metrics of those objects that have a sample.
async fn measure(
    source: &Arc<dyn UsageSource>,
    resource: &'static Resource,
    objects: &[Object],
) -> Vec<render::Item> {
    if resource == NODES {
        let nodes = source.nodes().await;
        let item = |node: &Object| Some(render::node(&node.meta, nodes.get(&node.meta.name)?));
        return objects.iter().filter_map(item).collect();
    }
    let nodes: BTreeSet<String> = objects
        .iter()
        .filter(|pod| !PodPhase::parse(&pod.field("status.phase")).is_finished())
        .map(|pod| pod.field("spec.nodeName").into_owned())
        .collect();
    let pods = source.pods(nodes.into_iter().collect()).await;
    let by_uid: HashMap<&str, _> = pods.iter().map(|pod| (pod.uid.as_str(), pod)).collect();
    let item = |pod: &Object| render::pod(&pod.meta, by_uid.get(pod.meta.uid.as_str())?);
    objects.iter().filter_map(item).collect()
}

/// 403 unless the user has this permission.
async fn require(
    shared: &ServerContext,
    identity: &Identity,
    attributes: &Attributes<'_>,
) -> Result<(), Status> {
    match authorize::authorize(shared, identity, attributes).await {
        AccessDecision::Allowed => Ok(()),
        _ => Err(authorize::denial(identity, attributes, None, "")),
    }
}

/// 401 or 403 unless the client may get this subresource of a node. A token takes the place of the
/// identity.
pub(crate) async fn authorize_node_read(
    shared: &ServerContext,
    mut identity: Identity,
    token: Option<&str>,
    [node, subresource]: [&str; 2],
) -> Result<(), Status> {
    if let Some(token) = token {
        let verified = authenticate::authenticate(shared, token, &[pontoon_tokens::ISSUER]).await?;
        identity = verified.map_err(|_| Status::unauthorized())?.identity;
    }
    shared.roles.wait_until_synced().await?;
    let attributes = Attributes {
        resource: NODES.plural,
        subresource,
        name: node,
        ..Attributes::of_verb("get")
    };
    require(shared, &identity, &attributes).await
}

/// The `apiVersion` and `kind` of the objects of a target.
fn type_meta(target: &MetricsTarget) -> Value {
    json!({"kind": kind_of(target.resource), "apiVersion": format!("{GROUP}/{}", target.version)})
}
