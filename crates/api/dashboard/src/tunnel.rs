//! `/ui/tunnel`: how this manager reaches the other nodes through the encrypted tunnel. The figures
//! change all the time and are in no object, so the views that show them ask for them.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use http::{Method, Request, Response};
use pontoon_dialect::TunnelView;
use pontoon_http::Body;
use pontoon_model::resource::NODES;
use pontoon_model::status::Status;
use serde_json::{Value, json};

use crate::endpoint::{Action, DashboardUser, Endpoint};
use crate::respond;

const PATH: &str = "/ui/tunnel";

pub(crate) struct TunnelLinks {
    /// This manager's name.
    pub node: String,
    pub tunnel: TunnelView,
}

impl TunnelLinks {
    /// Null while the tunnel is off.
    fn links(&self, user: &DashboardUser, method: &Method) -> Result<Value, Status> {
        if method != Method::GET {
            return Err(respond::method_not_allowed(method, PATH));
        }
        let list_nodes = Action { verb: "list", resource: "nodes", ..Action::default() };
        if !user.permissions.allows(&list_nodes) {
            return Err(Status::forbidden(
                NODES,
                "",
                "you need permission to list nodes to see the tunnel",
            ));
        }

        let describe = |links| json!({"from": self.node, "links": links});
        Ok((self.tunnel)().map_or(Value::Null, |status| describe(status.links)))
    }
}

impl Endpoint for TunnelLinks {
    fn paths(&self) -> &'static [&'static str] {
        &[PATH]
    }

    fn handle(
        self: Arc<Self>,
        user: DashboardUser,
        request: Request<Bytes>,
    ) -> BoxFuture<'static, Result<Response<Body>, Status>> {
        let links = self.links(&user, request.method());
        ready(links.map(|links| respond::json(links.to_string().into_bytes()))).boxed()
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::tunnel::TunnelStatus;

    use super::*;

    fn ask(status: Option<TunnelStatus>, readable: &'static str) -> Result<Value, Status> {
        let endpoint = TunnelLinks { node: "a".into(), tunnel: Arc::new(move || status.clone()) };
        let permissions = Arc::new(move |action: &Action<'_>| action.resource == readable);
        endpoint.links(&DashboardUser { name: "kim".into(), permissions }, &Method::GET)
    }

    #[test]
    fn readers_of_nodes_get_the_links_while_the_tunnel_is_on() {
        let link =
            json!({"relay": "c", "roundTripMs": 41.5, "lastHandshakeSeconds": 7, "endpoint": null});
        let status = json!({
            "address": "241.76.0.1", "publicKey": format!("{}=", "A".repeat(43)), "port": 1,
            "isInKernel": true, "links": {"b": link},
        });
        let status: TunnelStatus = serde_json::from_value(status).unwrap();

        let links = ask(Some(status.clone()), "nodes").unwrap();
        assert_eq!(links, json!({"from": "a", "links": {"b": link}}));
        assert_eq!(ask(None, "nodes").unwrap(), Value::Null);
        assert_eq!(ask(Some(status), "pods").unwrap_err().code, 403);
    }
}
