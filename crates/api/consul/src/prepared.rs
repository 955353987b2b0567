//! `/v1/query`: prepared queries, which clients store once, and execute by name over HTTP or DNS. A
//! template is a query for all names that begin with its own.

mod record;
mod run;
mod template;

use bytes::Bytes;
use http::Method;
use pontoon_go_compat::duration::GoDuration;
use pontoon_store::{Compare, DeleteRange, Put, Range, Read, Txn};
use serde::Deserialize;
use serde_json::json;
use uuid::Uuid;

use crate::acl::Secret;
use crate::blocking;
use crate::call::ConsulCall;
use crate::error::ApiError;
use crate::json;
use crate::keyspace::{self, QUERIES};
use crate::permission::Permission;
use crate::response::ApiResponse;

pub(crate) use record::PreparedQuery;
use record::{DnsOptions, ServiceQuery, TemplateOptions};
use run::{by_id, not_found};
pub(crate) use template::{CompiledTemplate, matches_prefix};

/// The limit on retries after a conflict.
const ATTEMPTS: usize = 100;
/// Replaces tokens if the token of the request lacks `acl:write`.
const HIDDEN: &str = "<hidden>";

/// The body of a request that creates or updates a query.
#[derive(Default, Deserialize)]
#[serde(default)]
struct PreparedQueryRequest {
    id: String,
    name: String,
    session: String,
    token: Secret,
    template: TemplateOptions,
    service: ServiceQuery,
    dns: DnsOptions,
}

impl PreparedQuery {
    /// The query in responses: with the token redacted, unless the client has `acl:write`.
    fn redacted_for(mut self, call: &ConsulCall) -> PreparedQuery {
        if !self.token.reveal().is_empty() && !call.authz.allows(Permission::AclWrite) {
            self.token = Secret::from(HIDDEN.to_owned());
        }
        self
    }

    /// Whether the client may read the query.
    fn is_readable(&self, call: &ConsulCall) -> bool {
        call.authz.allows(Permission::QueryRead(&self.name))
    }

    /// Builds a query from a request, if that is valid.
    fn of(id: Uuid, request: PreparedQueryRequest) -> Result<PreparedQuery, ApiError> {
        let PreparedQueryRequest { name, session, token, template, service, dns, .. } = request;
        let invalid =
            |message: &str| ApiError::Failed(format!("Invalid prepared query: {message}"));
        let unsupported =
            |what: &str| Err(ApiError::Unsupported(format!("a prepared query {what}")));
        if !session.is_empty() {
            return unsupported("that is bound to a session");
        }
        // Only a template may have an empty name, which matches every name. The message is
        // Consul's.
        if name.is_empty() && template.r#type.is_empty() {
            return Err(invalid("Must be bound to a session"));
        }
        if token.reveal() == HIDDEN {
            return Err(invalid(
                "Bad Token '<hidden>', it looks like a query definition with a redacted token was submitted",
            ));
        }
        if service.connect {
            return unsupported("for Connect");
        }
        if service.service.is_empty() {
            return Err(invalid("Must provide a Service name to query"));
        }
        if !dns.ttl.is_empty()
            && let Err(error) = dns.ttl.parse::<GoDuration>()
        {
            return Err(invalid(&format!("Bad DNS TTL '{}': {error}", dns.ttl)));
        }
        // The indexes are set when the query is read.
        let (create_index, modify_index) = (0, 0);
        let query = PreparedQuery {
            id,
            name,
            session,
            token,
            template,
            service,
            dns,
            create_index,
            modify_index,
        };
        if query.is_template() {
            let compiled = CompiledTemplate::of(query.clone());
            compiled
                .map_err(|why| ApiError::Failed(format!("failed compiling template: {why}")))?;
        }
        Ok(query)
    }
}

/// `/v1/query`: lists queries, or creates one.
pub(crate) async fn list_or_create(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    if call.method == Method::POST {
        let request: PreparedQueryRequest = json::read(&call.body)?;
        if !request.id.is_empty() {
            let message = "ID must be empty when creating a new prepared query";
            return Err(ApiError::failed(message));
        }
        let query = PreparedQuery::of(Uuid::new_v4(), request)?;
        store_query(&call, &query).await?;
        return call.json(&json!({ "ID": query.id }));
    }
    list(&call).await
}

/// `/v1/query/`: reads, changes, executes or explains a query.
pub(crate) async fn single(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    // `ID`, `ID/execute`, `NAME/execute`, and the same for `explain`.
    let subpath = String::from_utf8_lossy(&call.subpath).into_owned();
    if let Some(id_or_name) = subpath.strip_suffix("/execute") {
        return run::execute(&call, id_or_name).await;
    }
    if let Some(id_or_name) = subpath.strip_suffix("/explain") {
        return run::explain(&call, id_or_name).await;
    }
    let id = keyspace::parse_id("prepared query", &subpath);
    // As in Consul, the message for an invalid id depends on the method.
    let id = match call.method {
        Method::GET => id.map_err(ApiError::Failed)?,
        _ => id.map_err(|why| ApiError::Failed(format!("Prepared Query lookup failed: {why}")))?,
    };
    match call.method {
        Method::PUT => {
            let query = PreparedQuery::of(id, json::read(&call.body)?)?;
            store_query(&call, &query).await?;
            Ok(ApiResponse::ok())
        }
        Method::DELETE => {
            let query = by_id(&call, id).await?.ok_or_else(|| unknown_id(id))?;
            call.require(Permission::QueryWrite(&query.name))?;
            call.store().txn(Txn::new().then(DeleteRange::key(keyspace::query(id)))).await?;
            Ok(ApiResponse::ok())
        }
        _ => read(&call, id).await,
    }
}

fn unknown_id(id: Uuid) -> ApiError {
    ApiError::Failed(format!("Cannot modify non-existent prepared query: '{id}'"))
}

async fn read(call: &ConsulCall, id: Uuid) -> Result<ApiResponse, ApiError> {
    let options = call.options()?;
    let range = Range::key(keyspace::query(id));
    let result = blocking::query(call.store(), &options, range).await?;
    let kv = result.response.kvs.first().ok_or_else(not_found)?;
    let query = PreparedQuery::decode(kv)?;
    call.require(Permission::QueryRead(&query.name))?;
    Ok(call.json(&[query.redacted_for(call)])?.with_meta(call.meta(&options, Some(result.index))))
}

async fn list(call: &ConsulCall) -> Result<ApiResponse, ApiError> {
    let options = call.options()?;
    let result = blocking::query(call.store(), &options, Range::prefix(QUERIES)).await?;
    let mut queries = Vec::with_capacity(result.response.kvs.len());
    for kv in &result.response.kvs {
        let query = PreparedQuery::decode(kv)?;
        if query.is_readable(call) {
            queries.push(query.redacted_for(call));
        }
    }
    Ok(call.json(&queries)?.with_meta(call.meta(&options, Some(result.index))))
}

/// Stores a query, whose name must be unique. `PUT` changes an existing one, and `POST` creates
/// one.
async fn store_query(call: &ConsulCall, query: &PreparedQuery) -> Result<(), ApiError> {
    call.require(Permission::QueryWrite(&query.name))?;
    let value = serde_json::to_vec(query);
    let value = value.map_err(|error| ApiError::Failed(format!("write a query: {error}")))?;
    let value = Bytes::from(value);
    let key = keyspace::query(query.id);
    for _ in 0..ATTEMPTS {
        let response = call.store().range(Range::prefix(QUERIES), Read::Linearizable).await?;
        let mut exists = false;
        for existing in PreparedQuery::readable(&response.kvs) {
            if existing.id == query.id {
                call.require(Permission::QueryWrite(&existing.name))?;
                exists = true;
            } else if existing.name.eq_ignore_ascii_case(&query.name) {
                return Err(ApiError::Failed(match query.name.as_str() {
                    "" => "a query template with an empty name already exists".to_owned(),
                    name => format!("name '{name}' aliases an existing query name"),
                }));
            }
        }
        if call.method == Method::PUT && !exists {
            return Err(unknown_id(query.id));
        }
        let condition =
            if exists { Compare::present(key.clone()) } else { Compare::absent(key.clone()) };
        let txn = Txn::new()
            .when(keyspace::unchanged_since(Bytes::from(QUERIES), response.revision))
            .when(condition)
            .then(Put::new(key.clone(), value.clone()));
        if call.commit(txn).await?.succeeded {
            return Ok(());
        }
    }
    Err(ApiError::Busy("too many concurrent changes of queries; try again".to_owned()))
}
