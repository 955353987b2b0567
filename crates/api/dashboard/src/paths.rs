//! `/ui/paths?node=NAME`: how a node's pods reach those of the others. Only that node knows.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Method, Request, Response};
use pontoon_cluster::dialer::NodeDialer;
use pontoon_http::{Body, UrlQuery};
use pontoon_manager::path_survey;
use pontoon_model::resource::NODES;
use pontoon_model::status::Status;
use serde_json::json;

use crate::endpoint::{Action, DashboardUser, Endpoint};
use crate::respond;

const PATH: &str = "/ui/paths";

pub(crate) struct PathsOfNode(pub NodeDialer);

impl Endpoint for PathsOfNode {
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
            let list_nodes = Action { verb: "list", resource: NODES.plural, ..Action::default() };
            if !user.permissions.allows(&list_nodes) {
                let why = "you need permission to list nodes to see network paths";
                return Err(Status::forbidden(NODES, "", why));
            }

            let query: Option<UrlQuery> = request.uri().query().and_then(UrlQuery::parse);
            let node = query.as_ref().and_then(|query| query.first("node"));
            let node = node.ok_or_else(|| Status::bad_request("name a node: ?node=NAME"))?;

            let answer = match path_survey::ask(&self.0, node).await {
                Ok(answer) => json!({"paths": answer.paths, "total": answer.total}),
                Err(why) => json!({"paths": {}, "total": 0, "error": why}),
            };
            Ok(respond::json(answer.to_string().into_bytes()))
        })
    }
}
