//! A request as its handler gets it: path, query, body, and the permissions of its token.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Method};
use pontoon_store::{Store, Txn, TxnResponse};
use serde::Serialize;

use crate::acl::Secret;
use crate::caller::CallerPolicy;
use crate::catalog::response_cache::QueryKey;
use crate::distance::AGENT;
use crate::endpoint_authorizer::EndpointAuthorizer;
use crate::error::ApiError;
use crate::json;
use crate::options::Options;
use crate::permission::{Authorizer, Permission, RouteAcl};
use crate::query::QueryParams;
use crate::response::{ApiResponse, QueryMeta};
use crate::server::ConsulServer;

/// The parameters of blocking queries: `hash` for `/v1/agent/service/`, and `index` for all others.
const BLOCKING_PARAMS: [&str; 2] = ["index", "hash"];
/// Parameters that do not affect the data in the response: consistency, wait time and token.
const READ_PARAMS: [&str; 6] = ["wait", "stale", "max_stale", "consistent", "cached", "token"];

/// A request.
#[derive(Clone)]
pub(crate) struct ConsulCall {
    pub(crate) server: ConsulServer,
    pub(crate) method: Method,
    /// The path of the endpoint's route, such as `/v1/kv/`.
    pub(crate) path: &'static str,
    /// What follows `path` in the URL: a key, an id or a name.
    pub(crate) subpath: Bytes,
    pub(crate) query: QueryParams,
    pub(crate) body: Bytes,
    /// The token of the request; empty if none.
    pub(crate) token: Secret,
    /// What the token permits.
    pub(crate) authz: EndpointAuthorizer,
    /// What the caller is permitted where no ACL rule applies.
    pub(crate) caller_policy: Arc<CallerPolicy>,
}

impl ConsulCall {
    pub(crate) fn store(&self) -> &Store {
        &self.server.inner.store
    }

    /// Runs a transaction that may add data, within the client's quota.
    pub(crate) async fn commit(&self, txn: Txn) -> Result<TxnResponse, ApiError> {
        self.check_quota(&txn).await?;
        Ok(self.store().txn(txn).await?)
    }

    pub(crate) async fn check_quota(&self, txn: &Txn) -> Result<(), ApiError> {
        self.server.inner.anonymous_quota.check(self.store(), &self.authz, txn).await
    }

    /// Resolves the token again by the leader's current state.
    pub(crate) async fn refresh_authz(&self) -> Result<EndpointAuthorizer, ApiError> {
        self.server.catch_up().await?;
        self.authz_for(&self.token).await
    }

    /// Resolves another token for this endpoint.
    pub(crate) async fn authz_for(&self, token: &Secret) -> Result<EndpointAuthorizer, ApiError> {
        self.server.resolve_authz(self.authz.acl, token, &self.caller_policy).await
    }

    /// The request without blocking, to repeat it after a change of the data or of the permissions.
    /// `None` if that is never necessary.
    pub(crate) fn without_blocking(&self) -> Option<ConsulCall> {
        let can_block = BLOCKING_PARAMS.iter().any(|name| self.query.has(name));
        let can_repeat = self.method == Method::GET && (can_block || self.needs_authz());
        can_repeat
            .then(|| ConsulCall { query: self.query.without(&BLOCKING_PARAMS), ..self.clone() })
    }

    /// The parameters that affect the data in the response.
    pub(crate) fn cache_params(&self) -> QueryParams {
        self.query.without(&BLOCKING_PARAMS).without(&READ_PARAMS)
    }

    /// The request as a stale read. That suffices after a watch on this server has reported a
    /// change.
    pub(crate) fn with_stale_read(&self) -> ConsulCall {
        ConsulCall { query: self.cache_params().with("stale"), ..self.clone() }
    }

    /// Whether the endpoint checks permissions.
    pub(crate) fn needs_authz(&self) -> bool {
        self.authz.acl != RouteAcl::Public
    }

    /// The key of the response in the cache of catalog queries.
    pub(crate) fn cache_key(&self) -> QueryKey {
        QueryKey {
            path: self.path,
            subpath: self.subpath.clone(),
            params: self.cache_params(),
            authz: (!self.authz.can_read_all()).then(|| self.authz.clone()),
            agent: self.depends_on_agent().then(|| self.node().to_owned()),
        }
    }

    /// The key, id or name in the path; fails with `missing` if it is empty.
    pub(crate) fn path_param(&self, missing: &str) -> Result<String, ApiError> {
        match self.subpath.is_empty() {
            true => Err(ApiError::bad_request(missing)),
            false => Ok(String::from_utf8_lossy(&self.subpath).into_owned()),
        }
    }

    pub(crate) fn options(&self) -> Result<Options, ApiError> {
        Options::parse(&self.query)
    }

    /// Fails if the request does not have a permission.
    pub(crate) fn require(&self, permission: Permission<'_>) -> Result<(), ApiError> {
        match self.authz.allows(permission) {
            true => Ok(()),
            // The token is not the reason: only operators are permitted to do this.
            false if self.authz.token_allows(permission) => {
                Err(self.caller_policy.denial(permission))
            }
            false => Err(ApiError::Denied),
        }
    }

    /// Like [`ConsulCall::require`], with the messages of Consul's agents.
    pub(crate) fn require_for_agent(&self, permission: Permission<'_>) -> Result<(), ApiError> {
        self.require(permission).map_err(|error| match (&error, permission) {
            (ApiError::Denied, Permission::ServiceWrite(name)) => {
                ApiError::DeniedBecause(format!("Missing service:write on {name}"))
            }
            (ApiError::Denied, Permission::NodeWrite(name)) => {
                ApiError::DeniedBecause(format!("Missing node:write on {name}"))
            }
            _ => error,
        })
    }

    /// The node whose agent responds: the worker that forwarded the request, or this server.
    pub(crate) fn node(&self) -> &str {
        self.caller_policy.caller.worker().unwrap_or(&self.server.inner.settings.node)
    }

    /// Whether a worker forwarded the request.
    pub(crate) fn is_forwarded(&self) -> bool {
        self.caller_policy.caller.worker().is_some()
    }

    /// Whether the response depends on the node whose agent responds.
    pub(crate) fn depends_on_agent(&self) -> bool {
        self.path.starts_with("/v1/agent/") || self.query.text("near") == AGENT
    }

    /// Rejects a body for another datacenter.
    pub(crate) fn check_datacenter(&self, name: &str) -> Result<(), ApiError> {
        match name.is_empty() || name == self.server.inner.settings.datacenter {
            true => Ok(()),
            false => Err(ApiError::failed("No path to datacenter")),
        }
    }

    /// The metadata of a response at `index`; none if the endpoint cannot block.
    pub(crate) fn meta(&self, options: &Options, index: Option<u64>) -> QueryMeta {
        let known_leader = self.server.inner.leadership.borrow().leader.is_some();
        QueryMeta { index, known_leader, consistency: options.consistency }
    }

    /// Responds with a value as JSON; `?pretty` indents it.
    pub(crate) fn json(&self, value: &impl Serialize) -> Result<ApiResponse, ApiError> {
        ApiResponse::json(value, self.pretty())
    }

    /// Encodes a value as JSON for a response that is cached; `?pretty` indents it.
    pub(crate) fn encode(&self, value: &impl Serialize) -> Result<Vec<u8>, ApiError> {
        json::encode(value, self.pretty())
    }

    pub(crate) fn pretty(&self) -> bool {
        self.query.has("pretty")
    }
}

/// Rejects namespaces, a feature of Consul Enterprise, with Consul's message.
pub(crate) fn reject_namespaces(query: &QueryParams, headers: &HeaderMap) -> Result<(), ApiError> {
    let reject = |location: &str| {
        let message =
            format!("Bad request: Invalid {location} - Namespaces are a Consul Enterprise feature");
        Err(ApiError::BadRequest(message))
    };
    if headers.get("x-consul-namespace").is_some_and(|value| !value.is_empty()) {
        return reject("header: \"X-Consul-Namespace\"");
    }
    if !query.text("ns").is_empty() {
        return reject("query parameter: \"ns\"");
    }
    Ok(())
}
