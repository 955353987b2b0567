//! The part of BuildKit's protocol that buildx speaks.
//!
//! A client makes two connections. On `/grpc` it calls this node. On `/session` the roles are
//! reversed, and this node asks it for files, secrets and credentials.
//!
//! A build is a call of `Control.Solve`, which stays open as a *job*. Meanwhile the client has the
//! Dockerfile built by `LLBBridge.Solve`, and names the result in `Return`. Then the job stores the
//! image, and ends. The client never sends a build graph.

mod client;
mod control;
mod files;
mod frontend;
mod jobs;
mod messages;
mod session;
mod state;
mod status;
mod table;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Response, StatusCode};
use pontoon_audit::RequestAudit;
use pontoon_docker_types::call::DockerCall;
use pontoon_docker_types::error::DockerResult;
use pontoon_docker_types::respond;
use pontoon_grpc::{
    Code, GRPC_STATUS, GrpcCall, GrpcStatus, HttpResponse, ServerSettings, error_response, unary,
};
use pontoon_http::Body;
use pontoon_http::server::{ConnectionLimits, Http2Limits};

pub(super) use self::client::{ContextOptions, SessionClient};
use self::messages::Empty;
pub(crate) use self::messages::MESSAGE_LIMITS;
use self::session::SessionNames;
pub(crate) use self::state::BuildKit;
pub(super) use self::status::Vertices;
use super::upgrade;
use crate::server::DockerServer;

const SETTINGS: ServerSettings = ServerSettings {
    connection: ConnectionLimits {
        head_timeout: Duration::from_secs(30),
        read_buffer: 64 << 10,
        http2: Some(Http2Limits {
            max_streams: 1000,
            max_header_bytes: 64 << 10,
            ping_after: Duration::from_secs(60),
            ping_timeout: Duration::from_secs(60),
        }),
    },
    messages: MESSAGE_LIMITS,
    stream_window: 1 << 20,
    connection_window: 4 << 20,
    send_buffer: 256 << 10,
};

/// `POST /grpc`.
pub(super) fn upgrade_control(
    server: &DockerServer,
    call: &mut DockerCall,
) -> DockerResult<Response<Body>> {
    let server = server.clone();
    upgrade(call, "h2c", move |stream| {
        pontoon_grpc::serve(stream, SETTINGS, move |call| handle(server.clone(), call)).boxed()
    })
}

/// `POST /session`.
pub(super) fn upgrade_session(
    server: &DockerServer,
    call: &mut DockerCall,
) -> DockerResult<Response<Body>> {
    let (names, sessions) =
        (SessionNames::of(&call.headers)?, Arc::clone(&server.buildkit.sessions));
    upgrade(call, "h2c", move |stream| session::serve(sessions, names, stream).boxed())
}

/// Answers a call, which came by `/grpc` or by HTTP/2 on the socket itself.
pub(crate) fn handle(server: DockerServer, call: GrpcCall) -> BoxFuture<'static, HttpResponse> {
    Box::pin(async move {
        let (server, path) = (&server, call.uri().path().to_owned());
        let job = call.headers().get("buildkit-controlapi-buildid").and_then(|id| id.to_str().ok());
        let job = &job.unwrap_or_default().to_owned();

        match path.strip_prefix("/moby.buildkit.v1.").unwrap_or_default() {
            "Control/ListWorkers" => unary(call, |Empty {}| control::workers(server)).await,
            "Control/Info" => unary(call, async |Empty {}| Ok(control::info())).await,
            "Control/DiskUsage" => {
                unary(call, |request| control::disk_usage(server, request)).await
            }
            "Control/Prune" => {
                audited(RequestAudit::begin_docker(&call), control::prune(server, call).await)
            }
            "Control/Solve" => audited(
                RequestAudit::begin_docker(&call),
                unary(call, |request| jobs::run(server, request)).await,
            ),
            "Control/Session" => {
                session::serve_in_call(Arc::clone(&server.buildkit.sessions), call)
            }
            "Control/Status" => jobs::status(server, call).await,
            "frontend.LLBBridge/Ping" => {
                unary(call, async |Empty {}| Ok(control::capabilities())).await
            }
            "frontend.LLBBridge/Solve" => {
                unary(call, |request| jobs::solve(server, job, request)).await
            }
            // A result is complete when its Solve returns.
            "frontend.LLBBridge/Evaluate" => unary(call, async |Empty {}| Ok(Empty {})).await,
            "frontend.LLBBridge/Return" => {
                unary(call, |request| jobs::finish(server, job, request)).await
            }
            _ => error_response(&GrpcStatus::new(
                Code::Unimplemented,
                super::unsupported(&path).message,
            )),
        }
    })
}

/// Writes a call to the audit log, which knows only the statuses of HTTP.
fn audited(audit: RequestAudit, response: HttpResponse) -> HttpResponse {
    let has_failed = response.headers().contains_key(GRPC_STATUS);
    drop(audit.finish(respond::empty(if has_failed {
        StatusCode::BAD_REQUEST
    } else {
        StatusCode::OK
    })));
    response
}

/// The request of a call in which the server streams.
async fn only_request<T: prost::Message + Default>(call: GrpcCall) -> Result<T, GrpcStatus> {
    pontoon_grpc::decode(call.into_messages().next().await?.unwrap_or_default())
}
