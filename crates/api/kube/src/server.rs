//! [`ApiServer`]: routes, authorizes and handles authenticated requests.

mod aggregated;
mod documents;
mod questions;
mod routing;

use std::error::Error;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::ALLOW;
use http::{Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::upgrade::OnUpgrade;
use parking_lot::Mutex;
use pontoon_apiserver::{ClientRequest, Objects};
use pontoon_audit::RequestUser;
use pontoon_dialect::{ClientAddress, ConnectionCancellation};
use pontoon_http::{Body, NodeProxy};
use pontoon_metrics::usage::UsageSource;
use pontoon_model::resource::ResourceRegistry;
use pontoon_model::status::Status;
use pontoon_rbac::Identity;
use pontoon_tokens::{PodToken, PodTokenRequest};
use tokio_util::sync::CancellationToken;

use crate::accept;
use crate::aggregation::Aggregator;
use crate::authenticate::{self, TokenIssuer, TokenVerifier};
use crate::authorize::{self, AccessDecision, Attributes};
use crate::build_info::BuildInfo;
use crate::call::{self, ResourceCall};
use crate::component_status;
use crate::content::{self, RequestBody};
use crate::custom_version::CustomVersion;
use crate::flow_control::FlowControl;
use crate::foreign::traefik::{Check, TraefikWarnings};
use crate::in_flight::{ClientLimits, RequestClass, RequestsInFlight};
use crate::metrics_group::MetricsTarget;
use crate::monitoring::{self, RequestKind};
use crate::openapi::OpenApi;
use crate::options;
use crate::path::{self, ApiRoute, RequestInfo};
use crate::query::KubeQuery;
use crate::resource_metrics;
use crate::respond;
use crate::review_kinds::Review;
use crate::roles::Roles;
use crate::stack_entry;
use crate::{
    administrator_notice, escalation, gzip, host_access, impersonation, node_restriction,
    token_request, unsupported, verbs,
};
use routing::Routed;

/// Requests other than long-running ones get 504 after this time.
const DEADLINE: Duration = Duration::from_secs(60);

/// The Kubernetes API of the cluster's objects. Cheap to clone.
#[derive(Clone)]
pub struct ApiServer {
    shared: Arc<ServerContext>,
}

/// What all requests share.
pub(crate) struct ServerContext {
    pub objects: Objects,
    pub nodes: Arc<dyn NodeProxy>,
    pub roles: Roles,
    pub shutdown: CancellationToken,
    pub tokens: TokenVerifier,
    pub usage: OnceLock<Arc<dyn UsageSource>>,
    pub traefik: TraefikWarnings,
    aggregator: Arc<Aggregator>,
    build: BuildInfo,
    flow_control: Arc<FlowControl>,
    in_flight: Arc<RequestsInFlight>,
    openapi: OpenApi,
}

impl ApiServer {
    /// Serves these objects and connects to nodes by `nodes`. Cancelling `shutdown` ends watches,
    /// followed logs and connections to pods, so that the server can stop gracefully. Requires a
    /// tokio runtime.
    pub fn new(
        objects: Objects,
        nodes: Arc<dyn NodeProxy>,
        build: BuildInfo,
        shutdown: CancellationToken,
    ) -> ApiServer {
        ApiServer::with_limits(objects, nodes, build, shutdown, ClientLimits::default())
    }

    /// [`ApiServer::new`] with other limits per user.
    pub fn with_limits(
        objects: Objects,
        nodes: Arc<dyn NodeProxy>,
        build: BuildInfo,
        shutdown: CancellationToken,
        limits: ClientLimits,
    ) -> ApiServer {
        let openapi = OpenApi::new(&build.git_version());
        let in_flight = RequestsInFlight::new(limits);
        let flow_control = FlowControl::start(&objects, &shutdown);
        let aggregator = Aggregator::start(&objects, nodes.clone(), &shutdown);
        let roles = Roles::start(&objects, &shutdown);
        let (tokens, usage) = (TokenVerifier::default(), OnceLock::new());
        let shared = ServerContext {
            objects,
            nodes,
            roles,
            shutdown,
            tokens,
            usage,
            traefik: TraefikWarnings::default(),
            aggregator,
            build,
            flow_control,
            in_flight,
            openapi,
        };
        ApiServer { shared: Arc::new(shared) }
    }

    /// Issues and accepts the tokens of service accounts, with these keys.
    #[must_use]
    pub fn with_tokens(self, issuer: Arc<dyn TokenIssuer>) -> ApiServer {
        self.shared.tokens.set_issuer(issuer);
        self
    }

    /// The leader's work of one term.
    pub(crate) fn lead(&self) -> BoxFuture<'static, ()> {
        self.shared.aggregator.lead()
    }

    pub(crate) fn set_traefik_check(&self, check: Check) {
        self.shared.traefik.set(check);
    }

    /// Serves `metrics.k8s.io` from these samples. Only the first call has an effect.
    pub fn set_usage(&self, source: Arc<dyn UsageSource>) {
        drop(self.shared.usage.set(source));
    }

    /// Decides for a node whether a client of its API may get one of its subresources. A token
    /// takes the place of the identity. The error is 401 or 403, unless this server cannot tell.
    pub fn authorize_node_read<'a>(
        &'a self,
        identity: Identity,
        token: Option<&'a str>,
        node: &'a str,
        subresource: &'a str,
    ) -> BoxFuture<'a, Result<(), Status>> {
        let target = [node, subresource];
        Box::pin(resource_metrics::authorize_node_read(&self.shared, identity, token, target))
    }

    /// Whether requests are authorized by the roles and bindings that the store has now.
    ///
    /// # Errors
    /// When they cannot be listed.
    pub async fn has_current_roles(&self) -> Result<bool, Status> {
        self.shared.roles.are_current(&self.shared.objects).await
    }

    /// Issues a token for a volume of a pod. `node` is the node that asks: it gets only those of
    /// its own pods.
    pub fn pod_token(
        &self,
        node: &str,
        request: PodTokenRequest,
    ) -> BoxFuture<'static, Result<PodToken, Status>> {
        Box::pin(token_request::issue_for_pod(self.shared.clone(), node.to_owned(), request))
    }

    /// Handles an authenticated request. Errors become responses.
    pub fn handle<B>(
        &self,
        identity: Identity,
        request: Request<B>,
    ) -> BoxFuture<'static, Response<Body>>
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<Box<dyn Error + Send + Sync>>,
    {
        let request = request.map(|body| body.map_err(std::io::Error::other).boxed_unsync());
        self.clone().run(identity, request)
    }

    /// The future is boxed, so that it is compiled in this crate and not where it is awaited.
    fn run(
        self,
        identity: Identity,
        request: Request<RequestBody>,
    ) -> BoxFuture<'static, Response<Body>> {
        Box::pin(async move {
            let began = Instant::now();
            let routed = Routed::by(self.shared.objects.kinds().registry(), request.uri().path());
            let kind = RequestKind::of(routed.route.as_ref(), &request);
            let response = self.dispatch(identity, routed, request).await;
            let response = response.unwrap_or_else(|status| respond::status(&status));
            kind.count(response.status(), began.elapsed());
            response
        })
    }

    /// Counts a request that was refused with 503 before it got here.
    pub fn count_unavailable<B>(&self, request: &Request<B>) {
        let route = path::parse(&self.shared.objects.kinds().registry(), request.uri().path());
        let kind = RequestKind::of(route.as_ref(), request);
        kind.count(StatusCode::SERVICE_UNAVAILABLE, Duration::ZERO);
    }

    /// Routes a request.
    async fn dispatch(
        &self,
        identity: Identity,
        routed: Routed,
        mut request: Request<RequestBody>,
    ) -> Result<Response<Body>, Status> {
        if let Some(ApiRoute::Liveness) = routed.route {
            monitoring::count_check("ping", request.uri().path(), StatusCode::OK);
            // Clients learn from these headers that the server has flow control.
            let flow = self.shared.flow_control.classify(&identity, None, &request);
            return Ok(flow.name_in(respond::text(StatusCode::OK, "ok")));
        }
        if let Some(ApiRoute::Readiness) = routed.route {
            let response = self.readiness().await;
            monitoring::count_check("etcd", request.uri().path(), response.status());
            return Ok(response);
        }
        unsupported::check_headers(request.headers())?;
        let identity = authenticate::with_token(&self.shared, identity, request.headers()).await?;
        authenticate::remove_token(request.headers_mut());
        let is_document =
            |routed: &Routed| routed.route.as_ref().is_some_and(ApiRoute::is_document);
        if identity.is_anonymous() && !is_document(&routed) {
            return Err(Status::unauthorized());
        }
        let routed = routed.resolve(&self.shared, request.uri().path()).await?;
        if !identity.is_master() {
            self.shared.roles.wait_until_synced().await?;
        }
        let is_anonymous = identity.is_anonymous();
        let identity = self.effective_identity(identity, &mut request).await?;
        if is_document(&routed) {
            let authorized = self.authorize_path(&identity, request.uri().path()).await;
            authorized.map_err(|denied| match is_anonymous {
                true => Status::unauthorized(),
                false => denied,
            })?;
        }
        let flow = self.shared.flow_control.classify(&identity, routed.route.as_ref(), &request);
        let handler = pin!(self.answer(identity, routed, request));
        Ok(self.shared.flow_control.serve(&flow, handler).await)
    }

    /// Calls the handler of a request that has its seat.
    async fn answer(
        &self,
        identity: Identity,
        routed: Routed,
        request: Request<RequestBody>,
    ) -> Result<Response<Body>, Status> {
        let route = match routed.route {
            // The query belongs to the pod.
            Some(ApiRoute::Objects(target)) if target.is_proxied() => {
                return self.objects(identity, target, KubeQuery::default(), request).await;
            }
            Some(ApiRoute::Aggregated(target)) => {
                return Box::pin(aggregated::serve(&self.shared, &identity, &target, request))
                    .await;
            }
            Some(route) => route,
            None => return Err(Status::no_such_path()),
        };
        let query = KubeQuery::parse(request.uri().query().unwrap_or_default())?;
        unsupported::check_parameters(&query)?;
        let (pretty, accepts_gzip) =
            (query.flag("pretty"), accept::accepts_gzip(request.headers()));
        let response = match route {
            ApiRoute::Objects(target) => self.objects(identity, target, query, request).await,
            ApiRoute::Review { review, namespace } => {
                self.review(&identity, review, namespace.as_deref(), &query, request).await
            }
            ApiRoute::ResourceMetrics(target) => {
                self.resource_metrics(&identity, &target, &query, request).await
            }
            ApiRoute::ComponentStatuses(name) => {
                self.component_statuses(&identity, name.as_deref(), &query, request).await
            }
            ApiRoute::Scrape(endpoint)
                if matches!(*request.method(), Method::GET | Method::HEAD) =>
            {
                return Ok(monitoring::scrape(endpoint).await);
            }
            route => self.document(&routed.registry, &route, &query, request).await,
        };
        let response = response.unwrap_or_else(|status| respond::status(&status));
        let response = if pretty { respond::pretty(response).await } else { response };
        if accepts_gzip { gzip::if_large(response).await } else { Ok(response) }
    }

    /// The user whose permissions count: the impersonated one, or else the authenticated one.
    async fn effective_identity(
        &self,
        identity: Identity,
        request: &mut Request<RequestBody>,
    ) -> Result<Identity, Status> {
        let impersonated =
            impersonation::effective_identity(&self.shared, &identity, request.headers()).await;
        if let Some(user) = request.extensions().get::<RequestUser>() {
            user.set(&identity, impersonated.as_ref().ok().and_then(Option::as_ref));
        }
        impersonation::remove_headers(request.headers_mut());
        Ok(impersonated?.unwrap_or(identity))
    }

    /// Authorizes a request for a document, such as `/version`.
    async fn authorize_path(&self, identity: &Identity, path: &str) -> Result<(), Status> {
        let attributes = Attributes { path: Some(path), ..Attributes::of_verb("get") };
        match authorize::authorize(&self.shared, identity, &attributes).await {
            AccessDecision::Allowed => Ok(()),
            _ => Err(authorize::denial(identity, &attributes, None, "")),
        }
    }

    /// Readiness: a linearizable read, which needs a leader.
    async fn readiness(&self) -> Response<Body> {
        match component_status::has_leader(&self.shared.objects).await {
            true => respond::text(StatusCode::OK, "ok"),
            false => respond::text(StatusCode::SERVICE_UNAVAILABLE, component_status::NO_LEADER),
        }
    }

    /// Non-resource paths: version, discovery and schemas. `dispatch` has authorized the request.
    async fn document(
        &self,
        registry: &ResourceRegistry,
        route: &ApiRoute,
        query: &KubeQuery,
        request: Request<RequestBody>,
    ) -> Result<Response<Body>, Status> {
        match *request.method() {
            Method::GET | Method::HEAD => {}
            Method::OPTIONS => return Ok(options_response("GET, HEAD, OPTIONS")),
            _ => return Err(method_not_allowed(request.method())),
        }
        let headers = request.into_parts().0.headers;
        let serving = documents::serve(&self.shared, registry, route, query, &headers);
        with_deadline(query.deadline(DEADLINE)?, serving).await
    }

    /// Requests for what nodes and pods use.
    async fn resource_metrics(
        &self,
        identity: &Identity,
        target: &MetricsTarget,
        query: &KubeQuery,
        request: Request<RequestBody>,
    ) -> Result<Response<Body>, Status> {
        match *request.method() {
            Method::GET | Method::HEAD => {}
            Method::OPTIONS => return Ok(options_response("GET, HEAD, OPTIONS")),
            _ => return Err(method_not_allowed(request.method())),
        }
        let client = address(&request);
        let _in_flight =
            self.shared.in_flight.enter(&identity.user, client, RequestClass::Short)?;
        let headers = request.into_parts().0.headers;
        let serving = resource_metrics::serve(&self.shared, identity, target, query, &headers);
        with_deadline(query.deadline(DEADLINE)?, serving).await
    }

    /// Requests for the health of the control plane.
    async fn component_statuses(
        &self,
        identity: &Identity,
        name: Option<&str>,
        query: &KubeQuery,
        request: Request<RequestBody>,
    ) -> Result<Response<Body>, Status> {
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            return Err(method_not_allowed(request.method()));
        }
        let client = address(&request);
        let headers = request.into_parts().0.headers;
        let _in_flight =
            self.shared.in_flight.enter(&identity.user, client, RequestClass::Short)?;
        let attributes = Attributes::of_components(name);
        let decision = authorize::authorize(&self.shared, identity, &attributes).await;
        if decision != AccessDecision::Allowed {
            return Err(authorize::denial(identity, &attributes, None, ""));
        }
        component_status::serve(&self.shared.objects, name, query, &headers).await
    }

    /// Access reviews.
    async fn review(
        &self,
        identity: &Identity,
        review: Review,
        namespace: Option<&str>,
        query: &KubeQuery,
        request: Request<RequestBody>,
    ) -> Result<Response<Body>, Status> {
        match *request.method() {
            Method::POST => {}
            Method::OPTIONS => return Ok(options_response("POST, OPTIONS")),
            _ => return Err(method_not_allowed(request.method())),
        }
        let client = address(&request);
        let _in_flight =
            self.shared.in_flight.enter(&identity.user, client, RequestClass::Short)?;
        let attributes = Attributes {
            group: review.group,
            resource: review.plural,
            namespace: namespace.unwrap_or_default(),
            ..Attributes::of_verb("create")
        };
        // Administrators need no roles themselves, but the review may be about another user.
        self.shared.roles.wait_until_synced().await?;
        let decision = authorize::authorize(&self.shared, identity, &attributes).await;
        if decision != AccessDecision::Allowed {
            return Err(authorize::denial(identity, &attributes, None, ""));
        }
        let response_format = accept::document_format(request.headers())?;
        let (parts, body) = request.into_parts();
        let format = content::body_format(&parts.headers)?;
        let bytes = with_deadline(query.deadline(DEADLINE)?, content::read(body)).await?;
        let value = content::decode(format, &bytes)?.value;
        let response = review.evaluate(&self.shared, identity, namespace, value).await?;
        respond::value(StatusCode::CREATED, &response, response_format)
    }

    /// Requests for objects and their subresources.
    async fn objects(
        &self,
        identity: Identity,
        target: RequestInfo,
        query: KubeQuery,
        request: Request<RequestBody>,
    ) -> Result<Response<Body>, Status> {
        if *request.method() == Method::OPTIONS && !target.is_proxied() {
            return Ok(options_response(&call::methods(&target)));
        }
        let verb = match call::verb(request.method(), &target, &query) {
            Err(status) if status.code == 405 => {
                let methods = call::methods(&target);
                return Ok(respond::with_allow(respond::status(&status), &methods));
            }
            verb => verb?,
        };
        let class = call::request_class(verb, &target, &query);
        let deadline = match class {
            RequestClass::Short => query.deadline(DEADLINE)?,
            RequestClass::LongRunning => DEADLINE,
        };
        let is_proxied = target.is_proxied();
        let client = address(&request);
        let in_flight = self.shared.in_flight.enter(&identity.user, client, class)?;
        let (mut parts, body) = request.into_parts();
        let wants_upgrade = verbs::upgrade::is_requested(&parts.headers);
        let upgrade = wants_upgrade.then(|| parts.extensions.remove::<OnUpgrade>()).flatten();
        let cancellation = parts.extensions.remove::<ConnectionCancellation>();
        let cancellation = cancellation
            .map_or_else(|| self.shared.shutdown.clone(), |cancellation| cancellation.0);
        let objects = escalation::guarded_objects(&self.shared, &identity, &target);
        let mut objects = node_restriction::restricted(objects, &identity, &target);
        if !options::shows_bookkeeping(&query, &parts.headers) {
            objects = objects.hiding_bookkeeping();
        }
        // Connections to pods, Services and nodes pass admission, too.
        let is_read = matches!(verb, "get" | "list" | "watch");
        let is_admitted = !is_read || call::is_connect(&target);
        let write = is_admitted.then(Arc::<ClientRequest>::default);
        if let Some(write) = &write {
            objects = host_access::guarded(objects, &self.shared, &identity, &target);
            objects = administrator_notice::added(objects, target.resource);
            objects = objects.as_user(Arc::new(identity.clone())).for_client(Arc::clone(write));
        }
        let call = ResourceCall {
            shared: self.shared.clone(),
            objects,
            identity,
            client,
            cancellation,
            target,
            verb,
            method: parts.method,
            uri: parts.uri,
            query,
            headers: parts.headers,
            body: Mutex::new(body),
            upgrade,
            stall: parts.extensions.remove(),
            in_flight: Some(in_flight),
        };
        // The deadline is for the beginning of the response. Proxied requests have none.
        let response =
            if is_proxied { serve(call).await } else { with_deadline(deadline, serve(call)).await };
        match write {
            Some(write) => Ok(with_notes(response, &write)),
            None => response,
        }
    }
}

/// The response to a write with the warnings of admission, and with its notes for the audit log.
fn with_notes(response: Result<Response<Body>, Status>, write: &ClientRequest) -> Response<Body> {
    let notes = write.notes();
    let response = response.unwrap_or_else(|status| respond::status(&status));
    let mut response = respond::with_warnings(response, &notes.warnings);
    if !notes.audit.is_empty() {
        response.extensions_mut().insert(notes);
    }
    response
}

/// Authorizes a request and calls its handler.
async fn serve(call: ResourceCall) -> Result<Response<Body>, Status> {
    // A WebSocket begins with a GET, but permission to read is too little for a connection to a
    // pod.
    let is_stream = call::connects_to_pod(&call.target);
    let also_create = (is_stream && call.verb == "get").then_some("create");
    for verb in [call.verb].into_iter().chain(also_create) {
        let attributes = Attributes { verb, ..call.attributes() };
        let (shared, identity) = (&call.shared, &call.identity);
        let decision = authorize::authorize_object(shared, identity, &attributes).await?;
        if decision != AccessDecision::Allowed {
            if is_stream && Box::pin(stack_entry::is_allowed(&call)).await? {
                break;
            }
            let (resource, reason) = (Some(call.target.resource), decision.reason());
            return Err(authorize::denial(identity, &attributes, resource, reason));
        }
    }
    let custom = CustomVersion::of(call.objects(), call.target.resource);
    let warning = custom.and_then(|kind| kind.deprecation_warning());
    let response = verbs::serve(call).await.unwrap_or_else(|status| respond::status(&status));
    Ok(respond::with_warnings(response, warning.as_slice()))
}

/// The client's address, which requests over the daemon's socket do not have.
fn address(request: &Request<RequestBody>) -> Option<IpAddr> {
    request.extensions().get::<ClientAddress>().map(|client| client.0)
}

/// 504 if the response does not begin before the deadline. A streamed body may take longer.
async fn with_deadline<T>(
    deadline: Duration,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    match tokio::time::timeout(deadline, work).await {
        Ok(result) => result,
        Err(_) => Err(Status::timeout(format!(
            "request did not complete within {} seconds",
            deadline.as_secs_f32()
        ))),
    }
}

fn options_response(methods: &str) -> Response<Body> {
    let mut response = respond::json_bytes(StatusCode::NO_CONTENT, Bytes::new());
    if let Ok(value) = methods.parse() {
        response.headers_mut().insert(ALLOW, value);
    }
    response
}

fn method_not_allowed(method: &Method) -> Status {
    let mut status = Status::bad_request(format!(
        "the server does not allow {method} on the requested resource"
    ));
    status.code = 405;
    "MethodNotAllowed".clone_into(&mut status.reason);
    status
}
