//! Requests to the Kubernetes API on behalf of a user. They pass the same RBAC rules, admission and
//! audit as the user's own requests.

use std::sync::Arc;

use http::header::{CONTENT_TYPE, USER_AGENT};
use http::{Method, Request};
use pontoon_audit::{AuditedClient, DASHBOARD, RequestAudit};
use pontoon_cluster::rpc::read_body;
use pontoon_codec::Codec;
use pontoon_dialect::KubernetesApi;
use pontoon_http::full;
use pontoon_model::stack::StackName;
use pontoon_model::status::Status;
use pontoon_rbac::Identity;
use pontoon_stack_types::Stack;
use serde_json::{Value, json};

const FIELD_MANAGER: &str = "pontoon-ui";

/// One user's access to one stack, whose name must be valid.
pub(crate) struct StackApi {
    pub kube: Arc<dyn KubernetesApi>,
    pub user: Identity,
    pub name: StackName,
}

fn decode_stack(object: Value) -> Result<Stack, Status> {
    Stack::from_json_value(&object)
        .map_err(|why| Status::internal(format!("read the stack: {why}")))
}

impl StackApi {
    fn collection(&self) -> String {
        format!("/apis/pontoon.io/v1/namespaces/{}/stacks", self.name.namespace)
    }

    fn path(&self) -> String {
        format!("{}/{}", self.collection(), self.name.name)
    }

    pub(crate) async fn get(&self) -> Result<Stack, Status> {
        decode_stack(self.call(Method::GET, &self.path(), None).await?)
    }

    /// Replaces the stack, or creates it if it has no uid. Returns what admission has made of it.
    pub(crate) async fn write(&self, stack: &Stack, is_dry_run: bool) -> Result<Stack, Status> {
        let (method, path) = match stack.metadata.uid {
            Some(_) => (Method::PUT, self.path()),
            None => (Method::POST, self.collection()),
        };
        let dry_run = if is_dry_run { "&dryRun=All" } else { "" };
        let path = format!("{path}?fieldManager={FIELD_MANAGER}{dry_run}");
        decode_stack(self.call(method, &path, Some(&json!(stack))).await?)
    }

    /// Sends a request for any object. The body of a `PATCH` is a merge patch.
    pub(crate) async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, Status> {
        let content_type = match method {
            Method::PATCH => "application/merge-patch+json",
            _ => "application/json",
        };
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(CONTENT_TYPE, content_type)
            .header(USER_AGENT, FIELD_MANAGER)
            .body(full(body.map(Value::to_string).unwrap_or_default()))
            .map_err(|why| Status::bad_request(format!("request {path}: {why}")))?;

        let audit = RequestAudit::begin(&request, || AuditedClient {
            api: DASHBOARD,
            user: self.user.user.clone(),
            groups: self.user.groups.clone(),
            certificate: None,
            address: None,
        });
        let response = audit.finish(self.kube.call(self.user.clone(), request).await);

        let is_success = response.status().is_success();
        let bytes = read_body(response.into_body()).await;
        let bytes = bytes.map_err(|error| Status::internal(error.message))?;
        let unreadable = |why| Status::internal(format!("read the response for {path}: {why}"));
        match is_success {
            true => serde_json::from_slice(&bytes).map_err(unreadable),
            false => Err(serde_json::from_slice::<Status>(&bytes).unwrap_or_else(unreadable)),
        }
    }
}
