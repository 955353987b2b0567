//! The ConversionReview that a definition's webhook gets, and the checks of its answer.

use bytes::Bytes;
use futures::future::BoxFuture;
use k8s_openapi::ByteString;
use k8s_openapi::api::admissionregistration::v1::{ServiceReference, WebhookClientConfig};
use pontoon_crd::ConversionWebhook;
use pontoon_model::resource::Resource;
use pontoon_model::validate;
use serde::Serialize;
use serde_json::{Value, json};
use uuid::Uuid;

const KIND: &str = "ConversionReview";

/// Calls the conversion webhooks of CustomResourceDefinitions.
pub trait ConversionWebhooks: Send + Sync {
    /// Posts the JSON of a review, and returns the body of a successful answer, or why there is
    /// none.
    fn post<'a>(
        &'a self,
        config: &'a WebhookClientConfig,
        review: Vec<u8>,
    ) -> BoxFuture<'a, Result<Bytes, String>>;
}

#[derive(Serialize)]
struct Review<'r> {
    #[serde(rename = "apiVersion")]
    api_version: &'r str,
    kind: &'r str,
    request: Request<'r>,
}

#[derive(Serialize)]
struct Request<'r> {
    uid: &'r str,
    #[serde(rename = "desiredAPIVersion")]
    to: &'r str,
    objects: Vec<&'r Value>,
}

/// Replaces objects by what the webhook makes of them in the `apiVersion` `to`.
pub(super) async fn convert(
    webhooks: &dyn ConversionWebhooks,
    config: &ConversionWebhook,
    resource: &Resource,
    to: &str,
    objects: &mut [&mut Value],
) -> Result<(), String> {
    let version = config.review_versions.iter().find(|v| ["v1", "v1beta1"].contains(&v.as_str()));
    let version = version.ok_or("no supported conversion review versions")?;
    let (api_version, uid) =
        (format!("apiextensions.k8s.io/{version}"), Uuid::new_v4().to_string());
    let request = Request { uid: &uid, to, objects: objects.iter().map(|o| &**o).collect() };
    let review = serde_json::to_vec(&Review { api_version: &api_version, kind: KIND, request });
    let answer = webhooks.post(&client_config(config), review.map_err(|e| e.to_string())?).await?;
    let answer: Value =
        serde_json::from_slice(&answer).map_err(|e| format!("the answer is no {KIND}: {e}"))?;
    // Webhooks of the beta version never had to send these.
    if version == "v1" {
        check_text(&answer["apiVersion"], &api_version, "the response's apiVersion")?;
        check_text(&answer["kind"], KIND, "the response's kind")?;
        check_text(&answer["response"]["uid"], &uid, "response.uid")?;
    }
    let converted = converted_objects(answer)?;
    if converted.len() != objects.len() {
        return Err(format!("returned {} objects, expected {}", converted.len(), objects.len()));
    }
    for (index, (object, converted)) in objects.iter_mut().zip(converted).enumerate() {
        **object = accept(resource, object, converted, to)
            .map_err(|why| format!("returned invalid object at index {index}: {why}"))?;
    }
    Ok(())
}

fn client_config(config: &ConversionWebhook) -> WebhookClientConfig {
    let service = config.service.as_ref().map(|service| ServiceReference {
        namespace: service.namespace.clone(),
        name: service.name.clone(),
        path: Some(service.path.clone()).filter(|path| !path.is_empty()),
        port: Some(service.port.into()),
    });
    let ca_bundle = (!config.ca_bundle.is_empty()).then(|| ByteString(config.ca_bundle.clone()));
    WebhookClientConfig { url: config.url.clone(), service, ca_bundle }
}

fn check_text(found: &Value, expected: &str, what: &str) -> Result<(), String> {
    match found.as_str().unwrap_or_default() {
        found if found == expected => Ok(()),
        found => Err(format!("expected {what} to be {expected:?}, got {found:?}")),
    }
}

fn converted_objects(mut answer: Value) -> Result<Vec<Value>, String> {
    let response = answer.get_mut("response").filter(|response| response.is_object());
    let response = response.ok_or("no response provided")?;
    let text = |field: &str| response["result"][field].as_str().unwrap_or_default();
    match (text("status"), text("message")) {
        ("Success", _) => {}
        (status, "") => {
            return Err(format!("response.result.status was '{status}', not 'Success'"));
        }
        (_, message) => return Err(message.to_owned()),
    }
    match response["convertedObjects"].take() {
        Value::Array(objects) => Ok(objects),
        _ => Ok(Vec::new()),
    }
}

/// The converted object with the metadata of the original, except for labels and annotations.
fn accept(
    resource: &Resource,
    original: &Value,
    mut converted: Value,
    to: &str,
) -> Result<Value, String> {
    check_text(&converted["apiVersion"], to, "apiVersion")?;
    check_text(&converted["kind"], resource.kind, "kind")?;
    let mut metadata = original["metadata"].as_object().cloned().unwrap_or_default();
    for field in ["name", "namespace", "uid"] {
        let expected = original["metadata"][field].as_str().unwrap_or_default();
        check_text(&converted["metadata"][field], expected, &format!("metadata.{field}"))?;
    }
    for field in ["labels", "annotations"] {
        match &converted["metadata"][field] {
            Value::Null => drop(metadata.remove(field)),
            same if *same == original["metadata"][field] => {}
            changed => {
                check_metadata(resource, field, changed)?;
                metadata.insert(field.to_owned(), changed.clone());
            }
        }
    }
    converted["metadata"] = Value::Object(metadata);
    Ok(converted)
}

/// Validates labels or annotations.
fn check_metadata(resource: &Resource, field: &str, value: &Value) -> Result<(), String> {
    // The object itself may have no name yet.
    let namespace = resource.namespaced.then_some("any");
    let object = json!({"metadata": {"name": "any", "namespace": namespace, field: value}});
    match validate::create(resource, &object).map_err(|e| e.to_string())?.first() {
        Some(error) => Err(format!("{}: {}", error.field, error.detail)),
        None => Ok(()),
    }
}
