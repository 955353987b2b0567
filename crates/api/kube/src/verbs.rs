//! The request handlers, one for each verb and subresource.

mod connect;
mod container;
mod edit;
mod feed;
mod log;
mod node_client;
mod node_proxy;
mod pod_action;
mod pod_streams;
mod proxy;
mod read;
mod scale;
mod token;
pub(crate) mod upgrade;
mod watch;
mod write;

use futures::FutureExt;
use http::Response;
use pontoon_http::{Body, in_own_task};
use pontoon_model::resource::NODES;
use pontoon_model::status::Status;

use crate::call::ResourceCall;
use crate::content;

/// Handles an authorized request. All but reads of one object have a task of their own: they take
/// far longer than it takes to start one, and a client may send many over its only connection.
pub(crate) async fn serve(call: ResourceCall) -> Result<Response<Body>, Status> {
    match call.verb {
        "get" => route(call).await,
        _ => in_own_task(route(call).boxed()).await,
    }
}

/// Calls the handler of the verb and subresource.
async fn route(call: ResourceCall) -> Result<Response<Body>, Status> {
    connect::admit(&call).await?;
    match (call.target.subresource.as_deref(), call.verb) {
        (None | Some("status" | "approval" | "ephemeralcontainers" | "resize"), "get") => {
            read::get(call).await
        }
        (None, "list") => read::list(call).await,
        (None, "watch") => watch::watch(call).await,
        (None, "create") => write::create(call).await,
        (None | Some("status" | "approval" | "finalize"), "update") => write::update(call).await,
        (None, "patch") if content::media_type(&call.headers) == crate::edit::CONTENT_TYPE => {
            edit::edit(call).await
        }
        (None | Some("status" | "approval"), "patch") => write::patch(call).await,
        (None, "delete") => write::delete(call).await,
        (None, "deletecollection") => write::delete_collection(call).await,
        (Some("scale"), "get") => scale::get(call).await,
        (Some("scale"), "update") => scale::update(call).await,
        (Some("scale"), "patch") => scale::patch(call).await,
        (Some("binding"), "create") => pod_action::bind(call).await,
        (Some("eviction"), "create") => pod_action::evict(call).await,
        (Some("log"), "get") => log::log(call).await,
        (Some("exec" | "attach"), "get" | "create") => pod_streams::command(call).await,
        (Some("portforward"), "get" | "create") => pod_streams::port_forward(call).await,
        (Some("ephemeralcontainers" | "resize"), "update") => write::update(call).await,
        (Some("ephemeralcontainers" | "resize"), "patch") => write::patch(call).await,
        (Some("proxy"), _) if call.target.resource == NODES => node_proxy::get(call).await,
        (Some("proxy"), _) => proxy::proxy(call).await,
        (Some("token"), "create") => token::create(call).await,
        _ => Err(Status::no_such_path()),
    }
}
