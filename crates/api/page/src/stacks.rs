//! `/ui/stack` and `/ui/templates`: what the forms of stacks need. Neither changes anything.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Method, Request, Response};
use k8s_openapi::api::core::v1::ConfigMap;
use pontoon_http::Body;
use pontoon_manager::view::View;
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::resource::{CONFIG_MAPS, STACKS};
use pontoon_model::stack::{LABEL_TEMPLATES, StackVersion, VERSION_BYTES_MAX};
use pontoon_model::status::Status;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use crate::endpoint::{Action, Endpoint, PageUser};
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

fn templates(view: &View) -> Value {
    let sources: Vec<ConfigMap> = {
        let cache = view.read();
        let all = cache.entries(CONFIG_MAPS, Some(NAMESPACE_DEFAULT)).map(|(_, entry)| entry);
        let labelled = all.filter(|entry| entry.meta().labels.contains_key(LABEL_TEMPLATES));
        labelled.filter_map(|entry| entry.object.typed().ok()).collect()
    };
    json!({"templates": pontoon_compose::templates(&sources)})
}

/// What a version would run, or why it cannot.
fn check(body: &[u8]) -> Result<Value, Status> {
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
            "a stack has at most {} KiB",
            VERSION_BYTES_MAX >> 10
        )));
    }

    let stack = pontoon_compose::load_kept(&name, &version);
    let stack = stack.map_err(|error| Status::bad_request(error.to_string()))?;
    Ok(json!({"services": stack.outline(), "notices": stack.notices}))
}

impl Endpoint for StackForms {
    fn paths(&self) -> &'static [&'static str] {
        &[CHECK, TEMPLATES]
    }

    fn handle(
        self: Arc<Self>,
        user: PageUser,
        request: Request<Bytes>,
    ) -> BoxFuture<'static, Result<Response<Body>, Status>> {
        Box::pin(async move {
            let (group, resource, namespace) = (STACKS.group, STACKS.plural, NAMESPACE_DEFAULT);
            let may = |verb| {
                user.permissions.allows(&Action {
                    verb,
                    group,
                    resource,
                    namespace,
                    ..Action::default()
                })
            };
            if !may("list") && !may("create") {
                return Err(Status::forbidden(
                    STACKS,
                    "",
                    "this is for those who may list or create stacks",
                ));
            }

            // The turn lasts as long as the work, also if the client has left.
            let turn = self.turns.clone().acquire_owned().await;
            let work = tokio::task::spawn_blocking(move || {
                let _turn = turn;
                match (request.method(), request.uri().path()) {
                    (&Method::POST, CHECK) => check(request.body()),
                    (&Method::GET, TEMPLATES) => Ok(templates(&self.view)),
                    (method, path) => Err(respond::method_not_allowed(method, path)),
                }
            });
            let failed = |error| Status::internal(format!("read the stack: {error}"));
            Ok(respond::json(work.await.map_err(failed)??.to_string()))
        })
    }
}
