//! [`ResourceCall`]: a parsed request for a resource.

use std::net::IpAddr;
use std::sync::Arc;

use http::{HeaderMap, Method, Uri};
use hyper::upgrade::OnUpgrade;
use parking_lot::Mutex;
use pontoon_apiserver::{ObjectRef, Objects, Operation};
use pontoon_model::defaults;
use pontoon_model::status::Status;
use pontoon_rbac::Identity;
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use crate::authorize::{self, Attributes};
use crate::content::{self, DecodedBody, RequestBody};
use crate::in_flight::{InFlightGuard, RequestClass};
use crate::path::{PathForm, RequestInfo};
use crate::query::KubeQuery;
use crate::server::ServerContext;
use crate::stall::ManagerStall;

/// A request for a resource, with everything that its handler needs.
pub(crate) struct ResourceCall {
    pub shared: Arc<ServerContext>,
    /// With a guard against escalation, if the request needs one.
    pub objects: Objects,
    pub identity: Identity,
    /// The client's address; `None` for a request over the daemon's socket.
    pub client: Option<IpAddr>,
    /// Ends connections that outlive the request, when the client's access is revoked or the server
    /// shuts down.
    pub cancellation: CancellationToken,
    pub target: RequestInfo,
    pub verb: &'static str,
    pub method: Method,
    pub uri: Uri,
    /// Empty for a proxied request.
    pub query: KubeQuery,
    pub headers: HeaderMap,
    /// The lock is only there to make `ResourceCall` `Sync`, which a body is not.
    pub body: Mutex<RequestBody>,
    /// Set when the client asks for an upgrade.
    pub upgrade: Option<OnUpgrade>,
    /// Ends a watch over a WebSocket, which has no response body that could be ended.
    pub stall: Option<ManagerStall>,
    /// Counts the request as in flight. The response of a long-running request takes it over.
    pub in_flight: Option<InFlightGuard>,
}

impl ResourceCall {
    pub(crate) fn objects(&self) -> &Objects {
        &self.objects
    }

    /// The attributes for authorization. A list or watch of one object has its name.
    pub(crate) fn attributes(&self) -> Attributes<'_> {
        let attributes = Attributes::of_target(self.verb, &self.target);
        if !matches!(self.verb, "list" | "watch") {
            return attributes;
        }
        let field_selector = self.query.get("fieldSelector");
        let selected = field_selector
            .and_then(|selector| authorize::required_value(selector, "metadata.name"));
        let name = self.target.name.as_deref().or(selected).unwrap_or_default();
        Attributes { name, field_selector, ..attributes }
    }

    /// Admits a request for a subresource that writes no object, and returns `object` as admission
    /// has changed it.
    pub(crate) async fn admit(
        &self,
        operation: Operation,
        object: Value,
        dry_run: bool,
    ) -> Result<Value, Status> {
        let (target, subresource) = (&self.target, self.target.subresource());
        let (resource, namespace, name) = (target.resource, target.namespace(), target.name());
        let parent = ObjectRef { resource, namespace, name };
        self.objects.admit_subresource(parent, subresource, operation, object, dry_run).await
    }

    /// Takes the body, without reading it.
    pub(crate) fn take_body(&mut self) -> RequestBody {
        std::mem::take(self.body.get_mut())
    }

    /// Takes the body and decodes it.
    pub(crate) async fn decode_body(&mut self) -> Result<DecodedBody, Status> {
        let format = content::body_format(&self.headers)?;
        if self.target.resource.is_custom && self.target.subresource() != "scale" {
            content::check_is_text(format)?;
        }
        let bytes = content::read(self.take_body()).await?;
        let mut decoded = content::decode(format, &bytes)?;
        defaults::remove_nulls(self.target.resource, &mut decoded.value);
        content::base64_lines::join(self.target.resource, &mut decoded.value);
        Ok(decoded)
    }

    /// Takes the body and decodes it; `None` when it is empty.
    pub(crate) async fn decode_optional_body(&mut self) -> Result<Option<Value>, Status> {
        let bytes = content::read(self.take_body()).await?;
        if bytes.is_empty() {
            return Ok(None);
        }
        let format = content::body_format(&self.headers)?;
        content::decode(format, &bytes).map(|decoded| Some(decoded.value))
    }
}

/// Whether the subresource connects the client with a pod's containers or ports.
pub(crate) fn connects_to_pod(target: &RequestInfo) -> bool {
    matches!(target.subresource(), "attach" | "exec" | "portforward")
}

/// Whether admission knows the request as CONNECT, whatever its method.
pub(crate) fn is_connect(target: &RequestInfo) -> bool {
    connects_to_pod(target) || target.subresource() == "proxy"
}

/// Long-running requests have their own limit, and no deadline.
pub(crate) fn request_class(verb: &str, target: &RequestInfo, query: &KubeQuery) -> RequestClass {
    let is_long_running = verb == "watch"
        || connects_to_pod(target)
        || target.is_proxied()
        || (target.subresource() == "log" && query.flag("follow"));
    if is_long_running { RequestClass::LongRunning } else { RequestClass::Short }
}

/// Kubernetes' verb for a method on a target; 405 when the resource does not support it.
pub(crate) fn verb(
    method: &Method,
    target: &RequestInfo,
    query: &KubeQuery,
) -> Result<&'static str, Status> {
    let has_name = target.name.is_some();
    let has_subresource = target.subresource.is_some();
    let is_watch_path = target.form == PathForm::Watch;
    let verb = match *method {
        Method::GET | Method::HEAD if is_watch_path => "watch",
        _ if is_watch_path => {
            return Err(Status::method_not_allowed(target.resource, method.as_str()));
        }
        Method::GET | Method::HEAD if has_name => "get",
        Method::GET | Method::HEAD if query.flag("watch") => "watch",
        Method::GET | Method::HEAD => "list",
        // Only the pod can answer it. For other targets this server does, without a verb.
        Method::OPTIONS if target.is_proxied() => "get",
        Method::POST if !has_name || has_subresource => "create",
        Method::PUT if has_name => "update",
        Method::PATCH if has_name => "patch",
        Method::DELETE if has_name => "delete",
        Method::DELETE => "deletecollection",
        _ => return Err(Status::method_not_allowed(target.resource, method.as_str())),
    };
    // Across all namespaces a resource can only be read.
    let is_in_all_namespaces = target.resource.namespaced && target.namespace.is_none();
    let is_supported = match &target.subresource {
        Some(name) => {
            let subresource = target.resource.subresource(name);
            subresource.ok_or_else(Status::no_such_path)?.verbs.contains(&verb)
        }
        None => target.resource.verbs.contains(&verb),
    };
    if !is_supported || (is_in_all_namespaces && !matches!(verb, "list" | "watch")) {
        return Err(Status::method_not_allowed(target.resource, verb));
    }
    Ok(verb)
}

/// The methods that a target supports, for the header `Allow`.
pub(crate) fn methods(target: &RequestInfo) -> String {
    let all = [
        Method::GET,
        Method::HEAD,
        Method::POST,
        Method::PUT,
        Method::PATCH,
        Method::DELETE,
        Method::OPTIONS,
    ];
    let query = KubeQuery::default();
    let supported = all
        .iter()
        .filter(|method| **method == Method::OPTIONS || verb(method, target, &query).is_ok());
    supported.map(Method::as_str).collect::<Vec<_>>().join(", ")
}
