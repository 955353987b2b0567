//! `/ui/stack` and `/ui/templates`: what the forms of stacks need. Neither changes anything.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Method, Request, Response};
use k8s_openapi::api::core::v1::ConfigMap;
use pontoon_http::{Body, UrlQuery};
use pontoon_manager::view::View;
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::resource::{CONFIG_MAPS, Resource, STACKS};
use pontoon_model::stack::{LABEL_TEMPLATES, StackName};
use pontoon_model::status::Status;
use pontoon_model::validate::name::dns_label;
use pontoon_stack_types::{StackVersion, VERSION_BYTES_MAX};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use crate::endpoint::{Action, DashboardUser, Endpoint, Permissions};
use crate::respond;

const CHECK: &str = "/ui/stack";
const TEMPLATES: &str = "/ui/templates";

/// The endpoint. It reads one project at a time.
pub(crate) struct StackForms {
    view: Arc<View>,
    turns: Arc<Semaphore>,
}

impl StackForms {
    pub(crate) fn new(view: Arc<View>) -> Self {
        Self { view, turns: Arc::new(Semaphore::new(1)) }
    }
}

fn may(permissions: &dyn Permissions, verb: &str, resource: &Resource, namespace: &str) -> bool {
    let (group, resource) = (resource.group, resource.plural);
    permissions.allows(&Action { verb, group, resource, namespace, ..Action::default() })
}

fn has_stacks(permissions: &dyn Permissions, namespace: &str) -> bool {
    ["list", "create"].iter().any(|verb| may(permissions, verb, STACKS, namespace))
}

/// The namespace that a query names, if the user has stacks there.
fn allowed_namespace(permissions: &dyn Permissions, query: &str) -> Result<String, Status> {
    let query: UrlQuery =
        UrlQuery::parse(query).ok_or_else(|| Status::bad_request("the query is malformed"))?;
    let namespace = query.first("namespace").map_or(NAMESPACE_DEFAULT, String::as_str);
    if let Some(why) = dns_label(namespace).first() {
        return Err(Status::bad_request(format!("the namespace is invalid: {why}")));
    }
    if !has_stacks(permissions, namespace) {
        let why = format!("you need permission to list or create stacks in {namespace}");
        return Err(Status::forbidden(STACKS, "", &why));
    }
    Ok(namespace.to_owned())
}

/// The added ones are ConfigMaps in `default`, so it takes a role there to get them.
fn templates(view: &View, permissions: &dyn Permissions) -> Value {
    let mut sources = Vec::<ConfigMap>::new();
    if has_stacks(permissions, NAMESPACE_DEFAULT)
        || may(permissions, "list", CONFIG_MAPS, NAMESPACE_DEFAULT)
    {
        let cache = view.read();
        let all = cache.entries(CONFIG_MAPS, Some(NAMESPACE_DEFAULT)).map(|(_, entry)| entry);
        let labelled = all.filter(|entry| entry.meta().labels.contains_key(LABEL_TEMPLATES));
        sources.extend(labelled.filter_map(|entry| entry.object.typed().ok()));
    }
    let templates = pontoon_compose::templates(&sources);
    let catalog = pontoon_compose::catalog_entries(&sources, &templates);
    json!({"templates": templates, "catalog": catalog})
}

/// What a version would run, or why it cannot.
fn check(namespace: &str, body: &[u8]) -> Result<Value, Status> {
    #[derive(Deserialize)]
    struct Draft {
        name: String,
        version: StackVersion,
    }
    let Draft { name, version } = serde_json::from_slice(body)
        .map_err(|error| Status::bad_request(format!("read the request: {error}")))?;
    if let Some(why) = (STACKS.validate_name)(&name).first() {
        return Err(Status::bad_request(format!("the name of a stack {why}")));
    }
    if version.bytes() > VERSION_BYTES_MAX {
        return Err(Status::too_large(format!(
            "a stack can be at most {} KiB",
            VERSION_BYTES_MAX >> 10
        )));
    }

    let stack = pontoon_compose::load_kept(&StackName::new(namespace, &name), &version);
    let stack = stack.map_err(|error| Status::bad_request(error.to_string()))?;
    Ok(json!({"services": stack.outline(), "notices": stack.notices}))
}

impl Endpoint for StackForms {
    fn paths(&self) -> &'static [&'static str] {
        &[CHECK, TEMPLATES]
    }

    fn handle(
        self: Arc<Self>,
        user: DashboardUser,
        request: Request<Bytes>,
    ) -> BoxFuture<'static, Result<Response<Body>, Status>> {
        Box::pin(async move {
            let query = request.uri().query().unwrap_or_default();
            let namespace = allowed_namespace(&*user.permissions, query)?;

            // The turn lasts as long as the work, also if the client has left.
            let turn = self.turns.clone().acquire_owned().await;
            let work = pontoon_blocking::spawn(move || {
                let _turn = turn;
                match (request.method(), request.uri().path()) {
                    (&Method::POST, CHECK) => check(&namespace, request.body()),
                    (&Method::GET, TEMPLATES) => Ok(templates(&self.view, &*user.permissions)),
                    (method, path) => Err(respond::method_not_allowed(method, path)),
                }
            });
            let failed = |error| Status::internal(format!("read the stack: {error}"));
            Ok(respond::json(work.await.map_err(failed)??.to_string()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_forms_take_a_role_in_their_namespace() {
        let of_team = |action: &Action<'_>| action.namespace == "team";
        let asked = |query| allowed_namespace(&of_team, query).map_err(|status| status.code);

        assert_eq!(asked("namespace=team"), Ok("team".to_owned()));
        assert_eq!(asked("namespace=other"), Err(403));
        assert_eq!(asked(""), Err(403));
        assert_eq!(asked("namespace="), Err(400));
    }
}
