//! Searches the logs on all nodes, on managers.

mod name;

use std::io;

use futures::StreamExt;
use futures::stream;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use k8s_openapi::api::core::v1::Node;
use pontoon_admin_types::workload_names::{KINDS, split_namespace};
use pontoon_cluster::rpc::RpcError;
use pontoon_http::Body;
use pontoon_logs::LogQuery;
use pontoon_logs::cluster::{Found, search};
use pontoon_model::node_state::NodeExt;
use pontoon_model::resource::PODS;

use self::name::{Meaning, without_kind};
use crate::caller::Caller;

/// The most lines in one frame of the response.
const FRAME_LINES_MAX: usize = 256;
/// A node serves few searches, and one lasts until its client has read everything.
const USER_SEARCHES_MAX: usize = 4;

/// Streams the lines as JSON. It needs no quorum.
pub(crate) async fn serve(caller: Caller<'_>, query: &str) -> Result<Response<Body>, RpcError> {
    let mut query = LogQuery::parse(query).map_err(RpcError::bad_request)?;
    if query.resolves_name {
        take_namespace(&mut query)?;
    }
    caller.require_logs(&query.namespace)?;
    let turn = caller.take_turn("searches of logs", USER_SEARCHES_MAX)?;
    let begin = caller.past_begins(&query.namespace);
    query.since = query.since.max(Some(begin).filter(|begin| begin.as_second() > 0));

    // A node that is known to be off is not waited for.
    let (mut alive, mut gaps) = (Vec::new(), Vec::new());
    for node in caller.manager.view.read().list::<Node>(None) {
        let name = node.metadata.name.clone().unwrap_or_default();
        match node.is_recorded_down() {
            true => gaps.push(Found::Gap { node: name, error: "it does not respond".to_owned() }),
            false => alive.push(name),
        }
    }

    if query.resolves_name && !query.name.is_empty() {
        resolve(caller, &mut query, &alive, gaps.is_empty()).await?;
    }

    let found = stream::iter(gaps).chain(search(&caller.manager.dialer, alive, &query));
    let frames = found.ready_chunks(FRAME_LINES_MAX).map(move |lines| {
        let (mut json, _turn) = (Vec::new(), &turn);
        for line in &lines {
            serde_json::to_writer(&mut json, line)?;
            json.push(b'\n');
        }
        Ok::<_, io::Error>(Frame::data(json.into()))
    });
    let mut response = Response::new(BodyExt::boxed_unsync(StreamBody::new(frames)));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/x-ndjson"));
    Ok(response)
}

/// Moves the namespace of `NAMESPACE/NAME` to its own field, and drops spaces around the name.
fn take_namespace(query: &mut LogQuery) -> Result<(), RpcError> {
    let typed = std::mem::take(&mut query.name);
    let (namespace, name) = split_namespace(typed.trim());
    name.clone_into(&mut query.name);
    if let Some(namespace) = namespace {
        namespace.clone_into(&mut query.namespace);
        // The nodes would refuse a namespace that is not valid.
        LogQuery::parse(&query.to_url()).map_err(RpcError::bad_request)?;
    }
    Ok(())
}

/// Replaces the typed name with the name that the nodes keep the logs under. As in `pontoon logs`,
/// the typed name is tried first, because its app may have been deleted.
async fn resolve(
    caller: Caller<'_>,
    query: &mut LogQuery,
    nodes: &[String],
    are_all_up: bool,
) -> Result<(), RpcError> {
    let namespace = query.namespace.clone();
    let mut kinds = Vec::from_iter(KINDS.into_iter().chain([PODS]));
    kinds.retain(|kind| caller.may("list", kind, &namespace));
    let meaning = name::look_up(&caller.manager.view.read(), &kinds, &namespace, &query.name);
    query.name = without_kind(&query.name).to_owned();
    if meaning == Meaning::Itself {
        return Ok(());
    }

    let any = LogQuery { grep: String::new(), is_regex: false, tail: Some(1), ..query.clone() };
    let found: Vec<Found> = search(&caller.manager.dialer, nodes.to_vec(), &any).collect().await;
    if found.iter().any(|found| matches!(found, Found::Line(_))) {
        return Ok(());
    }

    let typed = &query.name;
    match meaning {
        Meaning::Other { name, container } => {
            query.name = name;
            if query.container.is_empty() {
                query.container = container.unwrap_or_default();
            }
            Ok(())
        }
        Meaning::Ambiguous(names) => Err(RpcError::conflict(format!(
            "{typed} could mean {}; specify which one",
            Vec::from_iter(names).join(" or ")
        ))),
        Meaning::Unknown if are_all_up && found.is_empty() => Err(RpcError::not_found(format!(
            "no app, stack or pod is called {typed:?} in the namespace {namespace}, and no logs \
             from this period have that name"
        ))),
        // A node that doesn't answer may have its logs.
        Meaning::Unknown | Meaning::Itself => Ok(()),
    }
}
