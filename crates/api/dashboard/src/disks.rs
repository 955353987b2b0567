//! `/ui/disks`: how full the disks of the nodes are. That is in no object, so the nodes are asked.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use http::{Method, Request, Response};
use k8s_openapi::api::core::v1::Node;
use pontoon_cluster::dialer::NodeDialer;
use pontoon_http::Body;
use pontoon_manager::view::View;
use pontoon_model::node_state::NodeExt;
use pontoon_model::resource::NODES;
use pontoon_model::status::Status;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::endpoint::{Action, DashboardUser, Endpoint};
use crate::respond;

const PATH: &str = "/ui/disks";
/// A larger cluster has no cards that would show them.
const NODES_MAX: usize = 64;
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long all tabs share an answer.
const LIFETIME: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
struct Disk {
    capacity: u64,
    used: u64,
}

pub(crate) struct Disks {
    view: Arc<View>,
    dialer: NodeDialer,
    last: Mutex<Option<(Instant, Bytes)>>,
}

impl Disks {
    pub(crate) fn new(view: Arc<View>, dialer: NodeDialer) -> Self {
        Self { view, dialer, last: Mutex::default() }
    }

    async fn ask(&self) -> Bytes {
        let name = |node: &Arc<Node>| node.metadata.name.clone().filter(|_| node.is_ready());
        let mut nodes = Vec::from_iter(self.view.read().list::<Node>(None).filter_map(name));
        if nodes.len() > NODES_MAX {
            nodes.clear();
        }

        let disks = join_all(
            nodes.iter().map(|node| self.dialer.get::<Disk>(node, "/usage/disk", TIMEOUT)),
        )
        .await;
        let known =
            nodes.into_iter().zip(disks).filter_map(|(node, disk)| Some((node, json!(disk.ok()?))));
        Value::Object(Map::from_iter(known)).to_string().into()
    }
}

impl Endpoint for Disks {
    fn paths(&self) -> &'static [&'static str] {
        &[PATH]
    }

    fn handle(
        self: Arc<Self>,
        user: DashboardUser,
        request: Request<Bytes>,
    ) -> BoxFuture<'static, Result<Response<Body>, Status>> {
        Box::pin(async move {
            if request.method() != Method::GET {
                return Err(respond::method_not_allowed(request.method(), PATH));
            }
            if !user.permissions.allows(&Action {
                verb: "list",
                resource: NODES.plural,
                ..Action::default()
            }) {
                return Err(Status::forbidden(
                    NODES,
                    "",
                    "you need permission to list nodes to see their disks",
                ));
            }

            let mut last = self.last.lock().await;
            let (at, json) = match last.take().filter(|(at, _)| at.elapsed() < LIFETIME) {
                Some(recent) => recent,
                None => (Instant::now(), self.ask().await),
            };
            *last = Some((at, json.clone()));
            Ok(respond::json(json))
        })
    }
}
