//! Orders that arrive as plain requests, with the answers that they are likely to need. That takes
//! one round trip, while a stream takes at least three.

use http::header::CONTENT_TYPE;
use http::{Method, Request, Response};
use pontoon_build_wire::{AnsweredOrder, PLAIN_ORDER_TYPE, ProjectClient};
use pontoon_cluster::rpc::{RpcError, json, read_json};
use pontoon_http::Body;
use pontoon_stack_types::requests::{NameOrder, OutlineOrder, ProjectOrder, UnusedVariablesOrder};

use super::caller::Caller;
use super::session::{self, Session};
use super::{Projects, stored, versions};

pub(super) fn is_plain(request: &Request<Body>) -> bool {
    let content_type = request.headers().get(CONTENT_TYPE);
    request.method() == Method::POST && content_type.is_some_and(|it| it == PLAIN_ORDER_TYPE)
}

impl Projects {
    /// Serves only orders that have no effect and no notes, since the client may repeat them on a
    /// stream, and checks the `x-context` afterwards.
    pub(super) async fn serve_plain(
        &self,
        caller: Caller,
        kind: &str,
        request: Request<Body>,
    ) -> Result<Response<Body>, RpcError> {
        match kind {
            NameOrder::KIND => {
                self.answer(caller.with_any_stack().await?, request, versions::name).await
            }
            OutlineOrder::KIND => self.answer(caller.with_stack()?, request, stored::outline).await,
            UnusedVariablesOrder::KIND => {
                self.answer(caller.with_stack()?, request, versions::unused_variables).await
            }
            _ => Err(RpcError::bad_request("this request needs a stream")),
        }
    }

    async fn answer<O, F>(
        &self,
        caller: Caller,
        request: Request<Body>,
        answer: fn(Session, O) -> F,
    ) -> Result<Response<Body>, RpcError>
    where
        O: ProjectOrder + Send,
        F: Future<Output = Result<O::Result, String>> + Send,
    {
        let _turn = self.turn_of(&caller, O::KIND)?;
        let AnsweredOrder { order, answers } = read_json(request.into_body()).await?;
        let order = session::parse(order).map_err(RpcError::bad_request)?;

        let client = ProjectClient::absent(answers);
        let result = answer(Session { caller, client: client.clone() }, order).await.ok();
        Ok(json(&result.map(|result| client.plain_result(serde_json::json!(result)))))
    }
}
