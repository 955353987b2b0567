//! The verbs `get` and `list`.

use bytes::Bytes;
use http::{Response, StatusCode};
use jiff::Timestamp;
use pontoon_apiserver::List;
use pontoon_http::Body;
use pontoon_model::bookkeeping;
use pontoon_model::object::Object;
use pontoon_model::resource::Resource;
use pontoon_model::status::Status;
use serde_json::{Map, Value, json};

use crate::accept::{self, ResponseFormat};
use crate::call::ResourceCall;
use crate::custom_version::CustomVersion;
use crate::options;
use crate::respond;
use crate::table::{self, IncludeObject, TablePrinter};

pub(super) async fn get(call: ResourceCall) -> Result<Response<Body>, Status> {
    let format = accept::object_format(&call.headers)?;
    let target = &call.target;
    let min_version = options::version(&call.query)?.unwrap_or(0);
    let object = call.objects().get(target.resource, target.namespace(), target.name()).await?;
    // The client may require a minimum `resourceVersion`; one in the future is an error.
    let current = call.objects().store().revision();
    if min_version > current {
        return Err(Status::too_large_resource_version(min_version, current));
    }
    object_response(StatusCode::OK, &object, format, &call)
}

/// Encodes an object as the client accepts it.
pub(super) fn object_response(
    code: StatusCode,
    object: &Object,
    format: ResponseFormat,
    call: &ResourceCall,
) -> Result<Response<Body>, Status> {
    let hidden = call.objects().hides_bookkeeping().then(|| bookkeeping::hide(object.clone()));
    let object = hidden.as_ref().unwrap_or(object);
    match format {
        ResponseFormat::Json | ResponseFormat::Discovery(_) => {
            Ok(respond::json_bytes(code, object.json()))
        }
        ResponseFormat::Yaml => respond::yaml(code, &value(object)?),
        ResponseFormat::Partial(version) => {
            Ok(respond::json_bytes(code, table::partial_json(object, version).concat()))
        }
        ResponseFormat::Table(version) => {
            let meta = json!({"resourceVersion": object.meta.resource_version.to_string()});
            let printer = table_printer(call, version)?;
            let table = printer.table(std::slice::from_ref(object), meta, Timestamp::now());
            respond::value(code, &table, ResponseFormat::Json)
        }
    }
}

pub(super) async fn list(call: ResourceCall) -> Result<Response<Body>, Status> {
    let format = accept::object_format(&call.headers)?;
    let resource = call.target.resource;
    let options = options::list(resource, &call.query)?;
    let list = call.objects().list(resource, call.target.namespace(), &options).await?;
    list_response(list, format, &call)
}

/// Encodes a list as the client accepts it.
pub(super) fn list_response(
    mut list: List,
    format: ResponseFormat,
    call: &ResourceCall,
) -> Result<Response<Body>, Status> {
    if call.objects().hides_bookkeeping() {
        list.items = list.items.into_iter().map(bookkeeping::hide).collect();
    }
    let list = &list;
    let resource = call.target.resource;
    match format {
        ResponseFormat::Json | ResponseFormat::Discovery(_) => {
            Ok(respond::json_bytes(StatusCode::OK, list_json(resource, list)))
        }
        ResponseFormat::Yaml => {
            let value: Value = serde_json::from_slice(&list_json(resource, list))
                .map_err(|error| Status::internal(format!("encoding a list: {error}")))?;
            respond::yaml(StatusCode::OK, &value)
        }
        ResponseFormat::Partial(version) => {
            Ok(respond::json_bytes(StatusCode::OK, partial_list_json(list, version)))
        }
        ResponseFormat::Table(version) => {
            let printer = table_printer(call, version)?;
            let table = printer.table(&list.items, list_meta(list), Timestamp::now());
            respond::value(StatusCode::OK, &table, ResponseFormat::Json)
        }
    }
}

/// The table format, with the query's `includeObject`.
pub(super) fn table_printer(
    call: &ResourceCall,
    version: &'static str,
) -> Result<TablePrinter, Status> {
    let given = call.query.get("includeObject");
    let include = IncludeObject::parse(given).ok_or_else(|| {
        options::invalid_option(("meta.k8s.io", "TableOptions"), "includeObject", |errors, at| {
            let supported = ["Metadata", "None", "Object"];
            errors.not_supported(at, given.unwrap_or_default(), &supported);
        })
    })?;
    let resource = call.target.resource;
    Ok(TablePrinter::new(resource, CustomVersion::of(call.objects(), resource), version, include))
}

/// The object as a JSON value.
pub(super) fn value(object: &Object) -> Result<Value, Status> {
    object.value().map_err(|error| Status::internal(error.to_string()))
}

fn list_meta(list: &List) -> Value {
    let mut meta = Map::new();
    meta.insert("resourceVersion".to_owned(), list.revision.to_string().into());
    if let Some(token) = &list.continue_token {
        meta.insert("continue".to_owned(), token.as_str().into());
    }
    if let Some(remaining) = list.remaining.filter(|_| list.continue_token.is_some()) {
        meta.insert("remainingItemCount".to_owned(), remaining.into());
    }
    Value::Object(meta)
}

/// Builds the JSON of a list from the stored bytes of its objects.
fn list_json(resource: &Resource, list: &List) -> Bytes {
    let size = list.items.iter().map(|item| item.max_json_len() + 1).sum();
    join_items(&resource.list_kind(), &resource.api_version(), list, size, Object::put_json)
}

/// The same with only their metadata.
fn partial_list_json(list: &List, version: &str) -> Bytes {
    let put = |item: &Object, text: &mut Vec<u8>| {
        table::partial_json(item, version).iter().for_each(|part| text.extend_from_slice(part));
    };
    join_items("PartialObjectMetadataList", &format!("meta.k8s.io/{version}"), list, 0, put)
}

/// The JSON of a list whose items `put` appends. Room for `size` bytes of them is reserved.
fn join_items(
    kind: &str,
    api_version: &str,
    list: &List,
    size: usize,
    put: impl Fn(&Object, &mut Vec<u8>),
) -> Bytes {
    let meta = list_meta(list);
    let head =
        format!(r#"{{"kind":"{kind}","apiVersion":"{api_version}","metadata":{meta},"items":["#);
    let mut text = Vec::with_capacity(head.len() + size + 2);
    text.extend_from_slice(head.as_bytes());
    for (index, item) in list.items.iter().enumerate() {
        if index > 0 {
            text.push(b',');
        }
        put(item, &mut text);
    }
    text.extend_from_slice(b"]}");
    text.into()
}
