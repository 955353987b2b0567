//! The paths that lead to no objects: the version, discovery and schemas.

use bytes::Bytes;
use http::header::{CONTENT_TYPE, ETAG, HOST, IF_NONE_MATCH, VARY};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use pontoon_http::{Body, full};
use pontoon_model::resource::ResourceRegistry;
use pontoon_model::status::Status;

use super::ServerContext;
use crate::accept::{self, ResponseFormat};
use crate::openapi::{self, Encoding, GroupVersion};
use crate::path::ApiRoute;
use crate::query::KubeQuery;
use crate::{discovery, gzip, issuer, respond};

/// Answers an authorized GET.
pub(super) async fn serve(
    shared: &ServerContext,
    registry: &ResourceRegistry,
    route: &ApiRoute,
    query: &KubeQuery,
    headers: &HeaderMap,
) -> Result<Response<Body>, Status> {
    let (objects, openapi) = (&shared.objects, &shared.openapi);
    let value = match route {
        ApiRoute::Root => {
            let mut groups = discovery::groups(registry);
            shared.aggregator.remotes().await?.add_to_groups(&mut groups);
            discovery::root(&groups)
        }
        ApiRoute::Version => shared.build.to_json(),
        ApiRoute::CoreVersions | ApiRoute::Groups => {
            return groups(shared, registry, route, headers).await;
        }
        ApiRoute::Group(group) => {
            let mut document = discovery::group_document(registry, group);
            shared.aggregator.remotes().await?.add_to_group(&mut document);
            document
        }
        ApiRoute::GroupVersion { group, version } => discovery::resources(registry, group, version),
        ApiRoute::OpenApiIndex => {
            let mut index = openapi.index(&GroupVersion::all(objects, registry));
            shared.aggregator.remotes().await?.add_to_schemas(&mut index);
            index
        }
        ApiRoute::OpenApiDocument { group, version } => {
            check_accepts_json(headers)?;
            let kinds = GroupVersion::of(objects, registry, group, version);
            let hash = openapi.hash(std::slice::from_ref(&kinds));
            let document = compressed(openapi.v3(kinds), respond::JSON, headers);
            let response = tagged(&hash, headers, document).await?;
            let is_current = query.get("hash") == Some(hash.as_str());
            return Ok(if is_current { respond::immutable(response) } else { response });
        }
        ApiRoute::OpenApiV2 => {
            let (encoding, content_type) = match accept::wants_openapi_protobuf(headers) {
                true => (Encoding::Protobuf, respond::OPENAPI_PROTOBUF),
                false => check_accepts_json(headers).map(|()| (Encoding::Json, respond::JSON))?,
            };
            let all = GroupVersion::all(objects, registry);
            let tag = format!("{}-{encoding:?}", openapi.hash(&all));
            let document = compressed(openapi.v2(all, encoding), content_type, headers);
            return tagged(&tag, headers, document).await;
        }
        ApiRoute::HealthMetrics => return Ok(crate::monitoring::health_metrics()),
        ApiRoute::Issuer => return issuer::configuration(),
        ApiRoute::TokenKeys => return issuer::key_set(shared),
        // `dispatch` has handled these.
        ApiRoute::Liveness
        | ApiRoute::Readiness
        | ApiRoute::Scrape(_)
        | ApiRoute::Objects(_)
        | ApiRoute::Aggregated(_)
        | ApiRoute::ResourceMetrics(_)
        | ApiRoute::ComponentStatuses(_)
        | ApiRoute::Review { .. } => return Err(Status::no_such_path()),
    };
    respond::value(StatusCode::OK, &value, accept::document_format(headers)?)
}

/// `/api` or `/apis`, in the first format of the client's that is supported.
async fn groups(
    shared: &ServerContext,
    registry: &ResourceRegistry,
    route: &ApiRoute,
    headers: &HeaderMap,
) -> Result<Response<Body>, Status> {
    let is_core = *route == ApiRoute::CoreVersions;
    for format in accept::accepted_formats(headers)? {
        match format {
            ResponseFormat::Discovery(version) => {
                let json = respond::to_json(&match is_core {
                    true => discovery::aggregated_core(registry, version),
                    false => {
                        let mut document = discovery::aggregated_groups(registry, version);
                        shared.aggregator.remotes().await?.add_to_aggregated(&mut document);
                        document
                    }
                })?;
                let tag = format!("{:016X}", openapi::hash_of(&json));
                let content_type = format!(
                    "application/json;g=apidiscovery.k8s.io;v={version};as=APIGroupDiscoveryList"
                );
                let content_type = content_type.parse().unwrap_or(respond::JSON);
                let response = respond::with_type(StatusCode::OK, content_type, full(json));
                return tagged(&tag, headers, async { Ok(response) }).await;
            }
            ResponseFormat::Json | ResponseFormat::Yaml => {
                let host = headers.get(HOST).and_then(|host| host.to_str().ok());
                let document = match is_core {
                    true => discovery::core_versions(host.unwrap_or_default()),
                    false => {
                        let mut document = discovery::groups(registry);
                        shared.aggregator.remotes().await?.add_to_groups(&mut document);
                        document
                    }
                };
                return respond::value(StatusCode::OK, &document, format);
            }
            ResponseFormat::Table(_) | ResponseFormat::Partial(_) => {}
        }
    }
    Err(Status::not_acceptable("only application/json and application/yaml are supported here"))
}

fn check_accepts_json(headers: &HeaderMap) -> Result<(), Status> {
    match accept::accepted_formats(headers)?.contains(&ResponseFormat::Json) {
        true => Ok(()),
        false => Err(Status::not_acceptable("only application/json is supported here")),
    }
}

/// The response with a compressed document, as the client accepts it.
async fn compressed(
    document: impl Future<Output = Result<Bytes, Status>>,
    content_type: HeaderValue,
    headers: &HeaderMap,
) -> Result<Response<Body>, Status> {
    let document = document.await?;
    let respond = |bytes| respond::with_type(StatusCode::OK, content_type, full(bytes));
    if accept::accepts_gzip(headers) {
        return Ok(gzip::marked(respond(document)));
    }
    Ok(respond(gzip::off_runtime(move || gzip::decompress(&document)).await?))
}

/// The response with its `ETag`; 304 if the client has that version, which is then not even built.
async fn tagged(
    tag: &str,
    headers: &HeaderMap,
    response: impl Future<Output = Result<Response<Body>, Status>>,
) -> Result<Response<Body>, Status> {
    let tag = format!("\"{tag}\"");
    let lists = headers.get_all(IF_NONE_MATCH).iter().filter_map(|list| list.to_str().ok());
    let is_tag = |known: &str| known.trim().trim_start_matches("W/") == tag;
    let is_known = lists.flat_map(|list| list.split(',')).any(is_tag);
    let mut response = if is_known {
        let mut unchanged = respond::json_bytes(StatusCode::NOT_MODIFIED, Bytes::new());
        // Caches would take it for the type of their copy.
        unchanged.headers_mut().remove(CONTENT_TYPE);
        unchanged
    } else {
        response.await?
    };
    response.headers_mut().extend(HeaderValue::try_from(tag).ok().map(|tag| (ETAG, tag)));
    response.headers_mut().insert(VARY, HeaderValue::from_static("Accept, Accept-Encoding"));
    Ok(response)
}
